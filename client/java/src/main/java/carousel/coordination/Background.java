package carousel.coordination;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;

/** The daemon threads of one coordinator, and the deadlines of its connections. The application cannot fill them. */
final class Background {
    static final System.Logger LOG = System.getLogger("carousel.coordination");
    /** The pause between two looks at the deadlines, and between two attempts of a request. */
    static final long TICK_MS = 100;
    private static final int CLEANERS = 4;
    private static final long IDLE_THREAD_S = 10;

    /** For work that blocks: heartbeats, listeners and the dependents of futures. Its threads end when idle. */
    final ExecutorService workers = Executors.newCachedThreadPool(daemons("carousel-worker"));
    /** For releases that nobody waits for. A task makes one attempt, so that it does not hold up the others. */
    final ScheduledThreadPoolExecutor cleaners = new ScheduledThreadPoolExecutor(CLEANERS, daemons("carousel-cleaner"));
    private final Set<Connection> connections = ConcurrentHashMap.newKeySet();
    private volatile boolean isClosed;

    Background() {
        cleaners.setKeepAliveTime(IDLE_THREAD_S, TimeUnit.SECONDS);
        cleaners.allowCoreThreadTimeOut(true);
    }

    private static ThreadFactory daemons(String name) {
        return work -> {
            Thread thread = new Thread(work, name);
            thread.setDaemon(true);
            return thread;
        };
    }

    /** Starts the thread that enforces the deadlines and calls {@code tick}, which must not block. */
    void start(Runnable tick) {
        daemons("carousel-clock").newThread(() -> {
            while (!isClosed) {
                try {
                    long nowMs = Clock.nowMs();
                    connections.removeIf(connection -> !connection.isOpen());
                    connections.forEach(connection -> connection.closeIfOverdue(nowMs));
                    tick.run();
                } catch (RuntimeException | OutOfMemoryError error) {
                    LOG.log(Level.ERROR, "a round of heartbeats has failed", error);
                }
                pause();
            }
        }).start();
    }

    private static void pause() {
        try {
            Thread.sleep(TICK_MS / 2);
        } catch (InterruptedException error) {
            LOG.log(Level.DEBUG, "the clock ignores an interrupt, because locks depend on it");
        }
    }

    Connection newConnection() throws IOException {
        Connection connection = new Connection();
        connections.add(connection);
        if (isClosed) {
            connection.close();
        }
        return connection;
    }

    void checkOpen() {
        if (isClosed) {
            throw new ClosedException("the coordinator is closed", null);
        }
    }

    /** The pools stay usable, so that late tasks run and find the coordinator closed. */
    void close() {
        isClosed = true;
        connections.forEach(Connection::close);
    }
}
