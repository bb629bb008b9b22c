package carousel.coordination;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/** One address or several, and in cluster mode the nodes that those name. */
final class NodeList implements Topology {
    private final List<Address> known;
    private final boolean isCluster;
    private final Login login;
    private final Background background;

    NodeList(List<Address> seeds, boolean isCluster, Login login, Background background) {
        this.known = new ArrayList<>(seeds);
        this.isCluster = isCluster;
        this.login = login;
        this.background = background;
    }

    @Override
    public Address locate(Address failed, long timeoutMs, Limits limits) throws IOException, InterruptedException {
        Address node = after(failed);
        if (isCluster) {
            try {
                learnMembers(node, timeoutMs, limits);
            } catch (IOException | CoordinationException error) {
                putLast(node, failed);
                throw error;
            }
        }
        return node;
    }

    @Override
    public synchronized void learn(Address node) {
        if (!known.contains(node)) {
            known.add(node);
        }
    }

    /** The nodes take turns, so that two that are down cannot hide a third. */
    private synchronized Address after(Address failed) {
        return known.get((known.indexOf(failed) + 1) % known.size());
    }

    /** Makes {@code node} the last one to be tried after {@code failed}. */
    private synchronized void putLast(Address node, Address failed) {
        if (!node.equals(failed)) {
            known.remove(node);
            int index = known.indexOf(failed);
            known.add(index < 0 ? known.size() : index, node);
        }
    }

    private void learnMembers(Address node, long timeoutMs, Limits limits) throws IOException, InterruptedException {
        Object ranges = Pool.askOnce(node, login, background, timeoutMs, limits, List.of("CLUSTER", "SLOTS"));
        // A user without that permission still learns from redirections.
        if (ranges instanceof ServerException) {
            return;
        }
        for (Object range : Wire.list(ranges, 0)) {
            List<?> primary = Wire.list(Wire.list(range, 3).get(2), 2);
            learn(Wire.address(primary.get(0), primary.get(1)));
        }
    }
}
