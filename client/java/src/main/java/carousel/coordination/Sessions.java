package carousel.coordination;

import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;

/** The sessions of one coordinator, and what they share. */
final class Sessions {
    /** Closing waits so long for the server. A session that is not closed by then expires. */
    private static final long CLOSE_MS = 3000;

    final Timing timing;
    final Transport requests;
    final Heartbeats heartbeats;
    final Waits waits;
    final Monitor monitor;
    final Background background;
    private final Map<Integer, Session> bySlot = new ConcurrentHashMap<>();
    private final Set<Session> all = ConcurrentHashMap.newKeySet();
    private volatile boolean isClosed;

    /** Work that has held and written nothing if its session ends, so that it can start again in another. */
    interface Work<T> {
        T run(Session session) throws InterruptedException;
    }

    Sessions(Timing timing, Topology topology, Login login, Background background) {
        this.timing = timing;
        this.background = background;
        requests = Transport.forRequests(topology, login, background);
        heartbeats = new Heartbeats(this, requests.forHeartbeats(timing.ttlMs()));
        waits = new Waits(requests, background);
        monitor = new Monitor(requests, background, timing.retryMs());
    }

    void tick() {
        heartbeats.tick();
        monitor.tick();
    }

    /**
     * There is one session per slot of the name, also in an unsharded database, which may be sharded later. A session
     * that is full of lock entries gets a successor, and ends with its last entry.
     */
    <T> T inSessionOf(Object key, Work<T> work) throws InterruptedException {
        while (true) {
            Session session = bySlot.computeIfAbsent(Wire.slotOf(key), slot -> create(key));
            try {
                checkOpen();
                return work.run(session);
            } catch (SessionEndedException error) {
                bySlot.remove(session.slot, session);
            }
        }
    }

    /** A session that no other call finds. */
    Session create(Object key) {
        Session session = new Session(key, this);
        all.add(session);
        checkOpen();
        return session;
    }

    void forget(Session session) {
        bySlot.remove(session.slot, session);
        all.remove(session);
    }

    /** Tells the server that a session has ended. */
    CompletableFuture<Void> closeOnServer(Session session) {
        if (session.id() == null) {
            return CompletableFuture.completedFuture(null);
        }
        Request request = new Request(List.of("CO.CLOSE", session.key, session.id()));
        long expiryMs = Clock.nowMs() + timing.ttlMs();
        return cleanUp(request, () -> Clock.nowMs() < expiryMs);
    }

    /** Repeats a request in the background through outages, for as long as it is needed. */
    CompletableFuture<Void> cleanUp(Request request, Supplier<Boolean> isNeeded) {
        CompletableFuture<Void> done = new CompletableFuture<>();
        background.cleaners.execute(() -> attemptCleanUp(request, isNeeded, done));
        return done;
    }

    private void attemptCleanUp(Request request, Supplier<Boolean> isNeeded, CompletableFuture<Void> done) {
        try {
            if (isNeeded.get()) {
                requests.attempt(request, Limits.NONE);
            }
            done.complete(null);
        } catch (IOException | InterruptedException | RuntimeException error) {
            if (Transport.isOutage(error)) {
                Runnable again = () -> attemptCleanUp(request, isNeeded, done);
                background.cleaners.schedule(again, Background.TICK_MS, TimeUnit.MILLISECONDS);
            } else {
                done.completeExceptionally(error);
            }
        }
    }

    /** Ends these sessions, and waits a limited time for the server. An interrupt does not end the wait. */
    void closeAll(List<Session> sessions) {
        List<Session> ended = sessions.stream().filter(Session::end).toList();
        CompletableFuture.allOf(ended.stream().map(this::closeOnServer).toArray(CompletableFuture<?>[]::new))
            .exceptionally(error -> null)
            .completeOnTimeout(null, CLOSE_MS, TimeUnit.MILLISECONDS)
            .join();
    }

    synchronized void close() {
        isClosed = true;
        monitor.close();
        closeAll(List.copyOf(all));
        background.close();
    }

    private void checkOpen() {
        if (isClosed) {
            throw new ClosedException("the coordinator is closed", null);
        }
    }
}
