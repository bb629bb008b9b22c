package carousel.coordination;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;

/**
 * Keeps a {@link Mirror} up to date, and has no thread while it waits. It is a chain of steps: read what the mirror
 * lacks, report the state, wait for events. Each step starts the next, so one thread uses the mirror at a time.
 *
 * @param <T> the watched value
 */
final class Feed<T> implements Source {
    private static final long PAUSE_MS_MAX = 2000;

    private final Sessions sessions;
    private final Mirror mirror;
    private final Function<Mirror, T> view;
    private final Sink<T> sink;
    private boolean isWanted;
    /** Whether a step is under way or due. */
    private boolean isRunning;
    /** Whether it was started since the last step, and so owes the sink a current state. */
    private boolean wasStarted;
    private CompletableFuture<Object> wait;
    private long pauseMs = Background.TICK_MS;
    private volatile UnavailableException outage;

    private interface Step {
        void run() throws InterruptedException;
    }

    Feed(Sessions sessions, Mirror mirror, Function<Mirror, T> view, Sink<T> sink) {
        this.sessions = sessions;
        this.mirror = mirror;
        this.view = view;
        this.sink = sink;
    }

    @Override
    public synchronized void start() {
        isWanted = true;
        wasStarted = true;
        if (!isRunning) {
            isRunning = true;
            outage = null;
            sessions.background.readers.execute(() -> run(this::read));
        }
    }

    @Override
    public void stop() {
        CompletableFuture<Object> pending;
        synchronized (this) {
            isWanted = false;
            pending = wait;
        }
        if (pending != null) {
            pending.cancel(false);
        }
    }

    @Override
    public UnavailableException outage() {
        return outage;
    }

    private void run(Step step) {
        try {
            step.run();
        } catch (UnavailableException error) {
            outage = error;
            pause();
        } catch (InterruptedException error) {
            pause();
        } catch (RuntimeException error) {
            fail(error);
        } catch (OutOfMemoryError error) {
            // The step may have left the mirror half changed.
            mirror.markStale();
            fail(new CoordinationException("a watch has run out of memory", error));
        }
    }

    private void fail(RuntimeException error) {
        synchronized (this) {
            isRunning = false;
        }
        sink.fail(error);
    }

    /** The pause is random, so that the watches of an outage do not all come back at once. */
    private void pause() {
        long delayMs = ThreadLocalRandom.current().nextLong(pauseMs / 2, pauseMs);
        pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX);
        sessions.background.retriers.schedule(() -> run(this::read), delayMs, TimeUnit.MILLISECONDS);
    }

    /** Ends the chain if it is no longer wanted. */
    private synchronized boolean goesOn() {
        if (wasStarted) {
            wasStarted = false;
            mirror.markBehind();
        }
        isRunning = isWanted;
        return isRunning;
    }

    private void read() throws InterruptedException {
        if (goesOn()) {
            mirror.complete(sessions.requests::callOnce);
            reportAndWait();
        }
    }

    /** Never blocks, because it runs on the thread that reads the replies of all waits. */
    private void proceed() {
        if (!goesOn()) {
            return;
        }
        if (mirror.isComplete()) {
            reportAndWait();
        } else {
            sessions.background.readers.execute(() -> run(this::read));
        }
    }

    private void reportAndWait() {
        outage = null;
        sink.accept(view.apply(mirror));
        CompletableFuture<Object> next = sessions.waits.submit(mirror.waitCommand());
        boolean isObsolete;
        synchronized (this) {
            wait = next;
            isObsolete = !isWanted || wasStarted;
        }
        if (isObsolete) {
            next.cancel(false);
        }
        next.whenComplete((reply, error) -> run(() -> handle(reply, error)));
    }

    private void handle(Object reply, Throwable error) {
        if (reply == Waits.DENIED) {
            sessions.background.workers.execute(() -> run(this::waitOnOwnConnection));
            return;
        }
        if (error == null) {
            pauseMs = Background.TICK_MS;
            mirror.applyWait(reply);
        } else if (Mirror.isCompacted(error)) {
            mirror.markStale();
        } else if (error instanceof ServerException && ((ServerException) error).isOutage()) {
            pause();
            return;
        } else if (!(error instanceof CancellationException)) {
            throw (RuntimeException) error;
        }
        proceed();
    }

    /** For a user who may not run {@code CO.WAIT}. */
    private void waitOnOwnConnection() throws InterruptedException {
        if (goesOn()) {
            mirror.advance(sessions.requests::callOnce);
            pauseMs = Background.TICK_MS;
            reportAndWait();
        }
    }
}
