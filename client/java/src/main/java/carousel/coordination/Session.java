package carousel.coordination;

import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;

/** The server-side session of one slot: its deadline, its users and its request numbers. */
final class Session {
    /** The server's limit of lock entries. */
    private static final int ENTRIES_MAX = 1024;
    /** The pause before a wait is repeated. Thousands of waiters may make it at once. */
    private static final long WAIT_PAUSE_MS = 250;
    /** How a server before 0.6.0 refuses the options of {@code CO.OPEN}. */
    private static final Pattern UNKNOWN_OPTION = Pattern.compile("ERR (syntax error|wrong number of arguments)");

    final Object key;
    final int slot;
    /** Why the last heartbeat has failed, until one succeeds. */
    volatile Exception heartbeatFailure;
    private final Sessions owner;
    private final RequestNumbers numbers = new RequestNumbers();
    private final Semaphore opening = new Semaphore(1);
    /** One per held lock. All are run, and must not block, when the session is in doubt. */
    private final Set<Runnable> holders = new HashSet<>();
    /** One per waiter. They fail when the session ends, because the server wakes those of a revoked one late. */
    private final Set<CompletableFuture<Object>> waits = new HashSet<>();
    private volatile String id;
    private volatile boolean hasEnded;
    /** When the last answered heartbeat was sent. */
    private volatile long renewedMs;
    private int users;
    private int entries;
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

    /** As {@link #addUser}, for an entry in a lock's queue. */
    synchronized void addEntry() {
        if (entries == ENTRIES_MAX) {
            throw new SessionEndedException("the session is full", null);
        }
        addUser();
        entries++;
    }

    synchronized void removeEntry() {
        entries--;
        removeUser();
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
        waits.forEach(wait -> wait.completeExceptionally(new SessionEndedException("the session has ended", null)));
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
        List<Object> command = List.of("CO.OPEN", key, owner.timing.ttlMs(), "NOFLUSH");
        try {
            return call(new Request(Wire.concat(command, Identity.arguments())), limits);
        } catch (ServerException error) {
            if (UNKNOWN_OPTION.matcher(error.getMessage()).lookingAt()) {
                throw new NotCarouselException(NotCarouselException.NEEDS_CAROUSEL, error);
            }
            throw error;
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

    /** Blocks in a {@code CO.LOCK}, and returns its reply. The caller repeats it after a reply of 0. */
    Object block(List<Object> command, Limits limits) throws InterruptedException {
        CompletableFuture<Object> wait = owner.waits.submit(Wire.concat(command, List.of("BLOCK", 0)));
        Object reply;
        try {
            addWait(wait);
            reply = wait.get(limits.leftMs(), TimeUnit.MILLISECONDS);
        } catch (TimeoutException error) {
            throw new OutOfTimeException("the time is over", null);
        } catch (ExecutionException error) {
            recover((RuntimeException) error.getCause(), limits);
            return 0L;
        } finally {
            wait.cancel(false);
            removeWait(wait);
        }
        return reply == Waits.DENIED ? call(Request.blocking(command), limits) : reply;
    }

    private synchronized void addWait(CompletableFuture<Object> wait) {
        checkNotEnded();
        waits.add(wait);
    }

    private synchronized void removeWait(CompletableFuture<Object> wait) {
        waits.remove(wait);
    }

    /** Pauses if the wait can be repeated, and otherwise throws its error. */
    private void recover(RuntimeException error, Limits limits) throws InterruptedException {
        if (error instanceof SessionEndedException) {
            end();
        }
        // Above maxmemory, a node refuses even the repeat of a request that it has accepted.
        boolean isFull = error instanceof ServerException && ((ServerException) error).code().equals("OOM");
        if (!isFull && !Transport.isOutage(error)) {
            throw error;
        }
        Thread.sleep(Math.max(0, Math.min(WAIT_PAUSE_MS, limits.leftMs())));
        limits.check(error);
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
