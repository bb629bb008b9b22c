package carousel.coordination;

import java.io.IOException;

/** Finds a node that serves or redirects requests. */
interface Topology {
    /** {@code failed} is the last node that did neither, or null. */
    Address locate(Address failed, long timeoutMs, Limits limits) throws IOException, InterruptedException;

    /** Learns of a node that a redirection has named. */
    default void learn(Address node) {
    }
}
