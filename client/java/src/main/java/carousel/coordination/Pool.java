package carousel.coordination;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.Semaphore;

/** The connections to one node. */
final class Pool {
    private static final int IDLE_MAX = 64;
    /** Otherwise the handshakes of many waiters that reconnect at once would delay the heartbeats. */
    private static final int HANDSHAKES_MAX = 4;

    private final Address address;
    private final Login login;
    private final Background background;
    private final Deque<Connection> idle = new ArrayDeque<>();
    private final Semaphore handshakes = new Semaphore(HANDSHAKES_MAX);
    private boolean isClosed;

    /** Some requests and their replies. It returns error replies, and throws only if the connection is spoilt. */
    interface Exchange<T> {
        T run(Connection connection) throws IOException;
    }

    Pool(Address address, Login login, Background background) {
        this.address = address;
        this.login = login;
        this.background = background;
    }

    /** Sends one command on a connection of its own. Returns an error reply. */
    static Object askOnce(Address node, Login login, Background background, long timeoutMs, Limits limits,
            List<?> command) throws IOException, InterruptedException {
        Pool pool = new Pool(node, login, background);
        try {
            return pool.exchange(timeoutMs, 0, limits, connection -> {
                connection.send(Resp.encode(command));
                return connection.read();
            });
        } finally {
            pool.close();
        }
    }

    /** Connecting may take {@code timeoutMs}, and the exchange {@code blockMs} more. */
    <T> T exchange(long timeoutMs, long blockMs, Limits limits, Exchange<T> exchange)
            throws IOException, InterruptedException {
        Connection connection = takeIdle();
        if (connection == null) {
            connection = connect(timeoutMs, limits);
        }
        boolean isReusable = false;
        try {
            connection.deadlineMs = Math.min(Clock.nowMs() + timeoutMs + blockMs, limits.endMs());
            T result = exchange.run(connection);
            connection.deadlineMs = Limits.NEVER;
            isReusable = true;
            return result;
        } catch (IOException error) {
            throw explained(connection, error);
        } finally {
            if (!isReusable || !giveBack(connection)) {
                connection.close();
            }
        }
    }

    synchronized void close() {
        isClosed = true;
        idle.forEach(Connection::close);
        idle.clear();
    }

    private synchronized Connection takeIdle() {
        return idle.pollLast();
    }

    private synchronized boolean giveBack(Connection connection) {
        return !isClosed && connection.isOpen() && idle.size() < IDLE_MAX && idle.add(connection);
    }

    private synchronized void checkUsable() throws IOException {
        if (isClosed) {
            throw new IOException(address + " has failed another request");
        }
    }

    private Connection connect(long timeoutMs, Limits limits) throws IOException, InterruptedException {
        limits.acquire(handshakes);
        try {
            checkUsable();
            IOException failure = null;
            for (InetAddress candidate : InetAddress.getAllByName(address.host())) {
                try {
                    return connectTo(candidate, Math.min(Clock.nowMs() + timeoutMs, limits.endMs()));
                } catch (IOException error) {
                    failure = failure == null ? error : failure;
                }
            }
            throw failure;
        } finally {
            handshakes.release();
        }
    }

    private Connection connectTo(InetAddress host, long deadlineMs) throws IOException, InterruptedException {
        Connection connection = background.newConnection();
        connection.deadlineMs = deadlineMs;
        try {
            connection.open(new InetSocketAddress(host, address.port()), address.host(), login);
            return connection;
        } catch (IOException error) {
            connection.close();
            throw explained(connection, error);
        } catch (RuntimeException error) {
            connection.close();
            throw error;
        }
    }

    private IOException explained(Connection connection, IOException error) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        background.checkOpen();
        return connection.explain(error, address);
    }
}
