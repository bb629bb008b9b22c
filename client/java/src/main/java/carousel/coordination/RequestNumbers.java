package carousel.coordination;

import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.Semaphore;

/** The request numbers of one session. */
final class RequestNumbers {
    /** How far a number may be above the finished ones. The server stores the replies in between. */
    private static final int WINDOW = 32;
    /** Lock requests carry no acknowledgement, so every this many numbers a ping does. The server's limit is 1,024. */
    private static final int UNACKNOWLEDGED_MAX = 512;

    private final Semaphore window = new Semaphore(WINDOW);
    private final Set<Long> finishedEarly = new HashSet<>();
    private long last;
    private long finished;
    private long acknowledged;

    long take(Limits limits) throws InterruptedException {
        limits.acquire(window);
        synchronized (this) {
            return ++last;
        }
    }

    synchronized void finish(long number) {
        finishedEarly.add(number);
        while (finishedEarly.remove(finished + 1)) {
            finished++;
            window.release();
        }
    }

    /** No caller will send this number or a lower one again, so it can be acknowledged. */
    synchronized long finished() {
        return finished;
    }

    synchronized void acknowledged(long number) {
        acknowledged = Math.max(acknowledged, number);
    }

    synchronized boolean needsAcknowledgement(long number) {
        return number > acknowledged + UNACKNOWLEDGED_MAX;
    }
}
