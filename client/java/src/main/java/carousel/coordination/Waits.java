package carousel.coordination;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.regex.Pattern;

/**
 * Carries all blocked watches and lock requests of a coordinator on one connection. Any node takes any key there.
 * When the connection breaks, the waits are sent again on the next one, and their callers do not notice.
 */
final class Waits {
    /** The result of a wait if the user may not run {@code CO.WAIT}. The caller then blocks on a connection of its own. */
    static final Object DENIED = new Object();
    /** After so long, the commands are tried again. The user may have been granted them. */
    private static final long ASK_AGAIN_MS = 30_000;
    /** An outage of a slot moves the waits to another node, but not more often than this. */
    private static final long STAY_MS = 5000;
    /** The refusal of a user who may not run the commands. */
    private static final Pattern REFUSAL = Pattern.compile("(?s)NOPERM .*'co\\.(wait|poll|cancel)'.*");

    private final Transport requests;
    private final Background background;
    private final Map<Long, Wait> waits = new LinkedHashMap<>();
    private long lastId;
    private long refusedUntilMs = Long.MIN_VALUE;
    /** Whether a thread carries the waits, or connects for them. */
    private boolean isRunning;
    private WaitChannel channel;

    private record Wait(Object key, byte[] encoded, CompletableFuture<Object> result) {
    }

    Waits(Transport requests, Background background) {
        this.requests = requests;
        this.background = background;
    }

    /**
     * Starts a {@code CO.WATCH} or {@code CO.LOCK} that blocks. The result is its reply, its error or {@link #DENIED}.
     * Completing the future from outside cancels the wait. Its dependents must not block.
     */
    synchronized CompletableFuture<Object> submit(List<Object> command) {
        if (Clock.nowMs() < refusedUntilMs) {
            return CompletableFuture.completedFuture(DENIED);
        }
        long id = ++lastId;
        byte[] encoded = Resp.encode(Wire.concat(List.of("CO.WAIT", id), command));
        Wait wait = new Wait(command.get(1), encoded, new CompletableFuture<>());
        wait.result().whenComplete((reply, error) -> cancel(id));
        waits.put(id, wait);
        if (channel != null) {
            channel.add(id, encoded);
        }
        if (!isRunning) {
            background.workers.execute(this::run);
            isRunning = true;
        }
        return wait.result();
    }

    private synchronized void cancel(long id) {
        if (waits.remove(id) != null && channel != null) {
            channel.cancel(id);
        }
    }

    /** Connects again and again, for as long as there are waits. A closed coordinator fails them all. */
    private void run() {
        while (hasWaits()) {
            try {
                Address node = requests.nodeOf(null, Limits.NONE);
                requests.exchange(node, 0, Limits.NONE, this::carry);
            } catch (IOException | InterruptedException | RuntimeException error) {
                recover(error);
            } catch (OutOfMemoryError error) {
                recover(new IOException("the process is out of memory", error));
            }
        }
    }

    private synchronized boolean hasWaits() {
        isRunning = !waits.isEmpty();
        if (!isRunning) {
            requests.health.clear(Health.ALL_SLOTS);
        }
        return isRunning;
    }

    private void recover(Exception error) {
        if (error instanceof RuntimeException && !Transport.isOutage(error)) {
            endAll(result -> result.completeExceptionally(error));
            return;
        }
        Background.LOG.log(Level.DEBUG, "the connection of the waits has failed: {0}", error.getMessage());
        requests.health.failed(Health.ALL_SLOTS, null, error, Clock.nowMs());
        Background.pause(Background.TICK_MS);
    }

    /** Returns if the node refuses to carry waits. Otherwise it runs until the connection fails. */
    private Void carry(Connection connection) throws IOException {
        try {
            connection.call(List.of("CO.POLL"));
            requests.health.clear(Health.ALL_SLOTS);
            receive(attach(connection));
        } catch (ServerException error) {
            if (!isRefusal(error)) {
                throw Transport.translated(error);
            }
            Background.LOG.log(Level.DEBUG, "each wait takes a connection: {0}", error.getMessage());
            synchronized (this) {
                refusedUntilMs = Clock.nowMs() + ASK_AGAIN_MS;
            }
        } finally {
            detach();
        }
        endAll(result -> result.complete(DENIED));
        return null;
    }

    private static boolean isRefusal(ServerException error) {
        return REFUSAL.matcher(error.getMessage()).matches();
    }

    private synchronized WaitChannel attach(Connection connection) {
        channel = new WaitChannel(connection);
        waits.forEach((id, wait) -> channel.add(id, wait.encoded()));
        background.workers.execute(channel::write);
        return channel;
    }

    private synchronized void detach() {
        if (channel != null) {
            channel.close();
            channel = null;
        }
    }

    private void receive(WaitChannel current) throws IOException {
        long stayUntilMs = Clock.nowMs() + STAY_MS;
        while (true) {
            ServerException outage = null;
            for (WaitChannel.Outcome outcome : current.read()) {
                ServerException error = outcome.error();
                if (error != null && isRefusal(error)) {
                    throw error;
                }
                if (error != null && error.isOutage()) {
                    outage = error;
                }
                finish(outcome);
            }
            // The node may be cut off from the others.
            if (outage != null && Clock.nowMs() >= stayUntilMs) {
                throw new IOException(outage.getMessage(), outage);
            }
        }
    }

    private void finish(WaitChannel.Outcome outcome) {
        Wait wait;
        synchronized (this) {
            wait = waits.remove(outcome.id());
        }
        // The reply may have crossed a cancellation.
        if (wait == null) {
            return;
        }
        ServerException error = outcome.error();
        if (error == null) {
            wait.result().complete(outcome.reply());
            return;
        }
        if (error.isOutage()) {
            requests.health.failed(Wire.slotOf(wait.key()), wait.key(), error, Clock.nowMs());
        }
        wait.result().completeExceptionally(Transport.translated(error));
    }

    private void endAll(Consumer<CompletableFuture<Object>> end) {
        List<Wait> ended;
        synchronized (this) {
            ended = List.copyOf(waits.values());
            waits.clear();
        }
        ended.forEach(wait -> end.accept(wait.result()));
    }
}
