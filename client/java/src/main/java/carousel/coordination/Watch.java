package carousel.coordination;

import java.lang.System.Logger.Level;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * Follows a value through failovers and moves. It may skip a state that lasts only briefly, but never the last one.
 * Take its states with {@link #next}, or give it one {@linkplain #listen listener}.
 *
 * @param <T> the watched value
 */
public final class Watch<T> implements AutoCloseable {
    private final Sessions sessions;
    private final Mirror mirror;
    private final Function<Mirror, T> view;
    private final Semaphore reading = new Semaphore(1);
    /** The last state that was returned, or null. */
    private T known;
    private volatile boolean isClosed;

    Watch(Sessions sessions, Mirror mirror, Function<Mirror, T> view) {
        this.sessions = sessions;
        this.mirror = mirror;
        this.view = view;
    }

    /**
     * Returns the current state at the first call, and afterwards waits until the state differs.
     *
     * @throws ClosedException if the watch or its coordinator is closed; a waiting call notices that at its next poll
     */
    public T next() throws InterruptedException {
        reading.acquire();
        try {
            while (true) {
                checkOpen();
                try {
                    mirror.advance(sessions.timing.limits());
                } catch (UnavailableException error) {
                    if (known == null) {
                        throw error;
                    }
                    continue;
                }
                checkOpen();
                T current = view.apply(mirror);
                if (!current.equals(known)) {
                    known = current;
                    return current;
                }
            }
        } finally {
            reading.release();
        }
    }

    /**
     * Gives each state to the listener, on a daemon thread, and waits through any outage. The future completes when
     * the watch is closed. It fails, and the failure is logged, if the server refuses or the listener throws.
     */
    public CompletableFuture<Void> listen(Consumer<? super T> listener) {
        CompletableFuture<Void> ended = new CompletableFuture<>();
        sessions.background.workers.execute(() -> {
            try {
                while (true) {
                    listener.accept(nextPatiently());
                }
            } catch (ClosedException error) {
                ended.complete(null);
            } catch (InterruptedException | RuntimeException | Error error) {
                Background.LOG.log(Level.WARNING, "a watch has stopped", error);
                ended.completeExceptionally(error);
            }
        });
        return ended;
    }

    @Override
    public void close() {
        isClosed = true;
    }

    private T nextPatiently() throws InterruptedException {
        while (true) {
            try {
                return next();
            } catch (UnavailableException error) {
                Background.LOG.log(Level.WARNING, "a watch has not started yet: {0}", error.getMessage());
            }
        }
    }

    private void checkOpen() {
        if (isClosed) {
            throw new ClosedException("the watch is closed", null);
        }
    }
}
