package carousel.coordination;

import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Semaphore;

/** The server-side session of one slot: its deadline, its users and its request numbers. */
final class Session {
    final Object key;
    final int slot;
    /** Why the last heartbeat has failed, until one succeeds. */
    volatile Exception heartbeatFailure;
    private final Sessions owner;
    private final RequestNumbers numbers = new RequestNumbers();
    private final Semaphore opening = new Semaphore(1);
    /** One per held lock. All are run, and must not block, when the session is in doubt. */
    private final Set<Runnable> holders = new HashSet<>();
    private volatile String id;
    private volatile boolean hasEnded;
    /** When the last answered heartbeat was sent. */
    private volatile long renewedMs;
    private int users;
    private boolean wasUsed = true;

    /** Sends a request under a new number. */
    interface Numbered<T> {
        T send(long number) throws InterruptedException;
    }

    Session(Object key, Sessions owner) {
        this.key = key;
        this.slot = Wire.slotOf(key);
        this.owner = owner;
    }

    /** Null until it is open. */
    String id() {
        return id;
    }

    boolean hasEnded() {
        return hasEnded;
    }

    long renewedMs() {
        return renewedMs;
    }

    /** Whether the server will keep the session for at least the margin. If not, the holders are told. */
    synchronized boolean checkLive(long nowMs) {
        if (!hasEnded && nowMs < renewedMs + owner.timing.ttlMs() - owner.timing.marginMs()) {
            return true;
        }
        holders.forEach(Runnable::run);
        holders.clear();
        return false;
    }

    synchronized void renew(long sentMs) {
        // A late answer must not revive a lock whose time was up.
        checkLive(Clock.nowMs());
        renewedMs = Math.max(renewedMs, sentMs);
        heartbeatFailure = null;
    }

    synchronized void addHolder(Runnable tell) {
        holders.add(tell);
        checkLive(Clock.nowMs());
    }

    synchronized void removeHolder(Runnable tell) {
        holders.remove(tell);
    }

    /** Keeps the session open until {@link #removeUser}. */
    synchronized void addUser() {
        checkNotEnded();
        users++;
    }

    synchronized void removeUser() {
        users--;
        wasUsed = true;
    }

    /** Ends the session if it has had no user since the last call. */
    synchronized boolean endIfIdle() {
        boolean isIdle = users == 0 && !wasUsed;
        wasUsed = false;
        return isIdle && end();
    }

    /** Tells the holders and stops the heartbeats, so that the session expires. Returns false if it had ended. */
    synchronized boolean end() {
        boolean wasRunning = !hasEnded;
        hasEnded = true;
        checkLive(Clock.nowMs());
        owner.forget(this);
        return wasRunning;
    }

    List<Object> ping() {
        return List.of("CO.PING", key, id, "ACK", numbers.finished());
    }

    void open(Limits limits) throws InterruptedException {
        if (id == null) {
            limits.acquire(opening);
            try {
                if (id == null && !hasEnded) {
                    renewedMs = Clock.nowMs();
                    id = Wire.text(requestId(limits));
                    owner.heartbeats.add(this);
                }
            } finally {
                opening.release();
            }
        }
        checkNotEnded();
    }

    private Object requestId(Limits limits) throws InterruptedException {
        List<Object> command = List.of("CO.OPEN", key, owner.timing.ttlMs());
        try {
            return call(new Request(Wire.concat(command, List.of("NOFLUSH"))), limits);
        } catch (ServerException error) {
            // A cluster refuses the option while it has a node of version 0.3.0.
            if (!error.getMessage().matches("(?s)ERR .*(NOFLUSH|wrong number of arguments).*")) {
                throw error;
            }
            return call(new Request(command), limits);
        }
    }

    /** Opens the session if need be. The number is finished afterwards. */
    <T> T withNumber(Limits limits, Numbered<T> request) throws InterruptedException {
        open(limits);
        long number = numbers.take(limits);
        try {
            if (numbers.needsAcknowledgement(number)) {
                long finished = numbers.finished();
                call(new Request(ping()), limits);
                numbers.acknowledged(finished);
            }
            return request.send(number);
        } finally {
            numbers.finish(number);
        }
    }

    Object call(Request request, Limits limits) throws InterruptedException {
        try {
            return owner.requests.call(request, limits);
        } catch (SessionEndedException error) {
            end();
            throw error;
        }
    }

    /** Runs a {@code CO.EXEC} exactly once. It did nothing if it throws, unless that is an unknown outcome. */
    Object execute(Object firstKey, List<Object> clauses, Limits limits) throws InterruptedException {
        addUser();
        try {
            while (true) {
                try {
                    return withNumber(limits, number -> executeNumbered(firstKey, number, clauses, limits));
                } catch (ServerException error) {
                    // The large replies of other callers fill the session. Only a later number can acknowledge them.
                    if (!error.getMessage().startsWith("LIMIT the session remembers")) {
                        throw error;
                    }
                }
                Thread.sleep(Background.TICK_MS);
            }
        } finally {
            removeUser();
        }
    }

    private Object executeNumbered(Object firstKey, long number, List<Object> clauses, Limits limits)
            throws InterruptedException {
        long finished = numbers.finished();
        List<Object> head = List.of("CO.EXEC", firstKey, "ONCE", id, number, "ACK", finished, "ANYSLOT");
        Request request = new Request(Wire.concat(head, clauses));
        try {
            Object reply = call(request, limits);
            numbers.acknowledged(finished);
            return reply;
        } catch (CoordinationException error) {
            if (request.attemptsInDoubt == 0) {
                throw error;
            }
            throw new OutcomeUnknownException("the commands ran once or not at all: " + error.getMessage(), error);
        }
    }

    void awaitLive(Limits limits) throws InterruptedException {
        while (!checkLive(Clock.nowMs())) {
            checkNotEnded();
            limits.check(heartbeatFailure);
            Thread.sleep(Background.TICK_MS);
        }
    }

    private void checkNotEnded() {
        if (hasEnded) {
            throw new SessionEndedException("the session has ended", null);
        }
    }
}
