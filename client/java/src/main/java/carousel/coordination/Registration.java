package carousel.coordination;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;

/** Keeps an instance in its service's list. If its entry goes, as after an outage or a flush, it registers again. */
public final class Registration implements AutoCloseable {
    /** The pause after the server has refused to register the instance again. */
    private static final long REFUSAL_PAUSE_MS = 1000;

    private final Sessions sessions;
    private final String key;
    private final Semaphore writing = new Semaphore(1);
    private String value;
    /** Nothing else uses it. Closing it thus removes the key, unless another has taken that, and stops a late write. */
    private Session session;
    private Future<?> keeping;
    private boolean isClosed;

    private Registration(Sessions sessions, String key) {
        this.sessions = sessions;
        this.key = key;
    }

    static Registration start(Sessions sessions, String key, String value) throws InterruptedException {
        Registration registration = new Registration(sessions, key);
        try {
            registration.update(value);
        } catch (InterruptedException | RuntimeException error) {
            registration.close();
            throw error;
        }
        synchronized (registration) {
            registration.keeping = sessions.background.workers.submit(registration::keep);
        }
        return registration;
    }

    /** Publishes another value. */
    public void update(String newValue) throws InterruptedException {
        Limits limits = sessions.timing.limits();
        limits.acquire(writing);
        try {
            put(List.of("VALUE", newValue), limits);
            value = newValue;
        } finally {
            writing.release();
        }
    }

    /** Removes the instance. Further calls do nothing. */
    @Override
    public void close() {
        List<Session> own;
        synchronized (this) {
            isClosed = true;
            own = session == null ? List.of() : List.of(session);
            if (keeping != null) {
                keeping.cancel(true);
            }
        }
        sessions.closeAll(own);
    }

    private Void keep() throws InterruptedException {
        Mirror mirror = Mirror.ofKey(sessions.requests, key);
        while (true) {
            try {
                mirror.advance(Limits.NONE);
                // Another process with the same id keeps the key for as long as it lives.
                if (mirror.isEmpty()) {
                    putIfAbsent();
                }
            } catch (ClosedException error) {
                return null;
            } catch (CoordinationException error) {
                Background.LOG.log(Level.WARNING, "cannot keep {0} registered: {1}", key, error.getMessage());
                Thread.sleep(REFUSAL_PAUSE_MS);
            }
        }
    }

    private void putIfAbsent() throws InterruptedException {
        writing.acquire();
        try {
            put(List.of("VALUE", value, "IFVERSION", 0), Limits.NONE);
        } finally {
            writing.release();
        }
    }

    private void put(List<Object> options, Limits limits) throws InterruptedException {
        while (true) {
            try {
                Session current = currentSession();
                current.open(limits);
                current.call(new Request(Wire.concat(List.of("CO.PUT", key, "SESSION", current.id()), options)), limits);
                return;
            } catch (SessionEndedException error) {
                Background.LOG.log(Level.DEBUG, "{0} gets a new session", key);
            }
        }
    }

    private synchronized Session currentSession() {
        if (isClosed) {
            throw new ClosedException("the registration is closed", null);
        }
        if (session == null || session.hasEnded()) {
            session = sessions.create(key);
            session.addUser();
        }
        return session;
    }
}
