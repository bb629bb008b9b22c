package carousel.coordination;

import java.io.IOException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;

/** Sends requests to the right node, with timeouts and retries. A request runs on its caller's thread. */
final class Transport {
    static final long REQUEST_TIMEOUT_MS = 3000;
    static final int REDIRECTIONS_MAX = 5;

    final long timeoutMs;
    /** By slot: what redirections have taught. The other slots go to the default node. */
    final Map<Integer, Address> routes = new ConcurrentHashMap<>();
    /** By slot: why the last attempt has failed, until one succeeds. */
    final Map<Integer, Exception> outages = new ConcurrentHashMap<>();
    private final Topology topology;
    private final Login login;
    private final Background background;
    private final Map<Address, Pool> pools = new ConcurrentHashMap<>();
    private final Semaphore locating = new Semaphore(1);
    private volatile Address defaultNode;
    private volatile Address failed;

    Transport(Topology topology, Login login, Background background, long timeoutMs) {
        this.topology = topology;
        this.login = login;
        this.background = background;
        this.timeoutMs = timeoutMs;
    }

    static boolean isOutage(Exception error) {
        return error instanceof IOException || error instanceof ServerException && ((ServerException) error).isOutage();
    }

    /** Repeats the request through outages. */
    Object call(Request request, Limits limits) throws InterruptedException {
        Exception failure = null;
        while (true) {
            limits.check(failure);
            try {
                Object reply = attempt(request, limits);
                outages.remove(request.slot);
                return reply;
            } catch (IOException | ServerException error) {
                // Above maxmemory, a node refuses even the repeat of a request that it has accepted.
                boolean isRepeat = request.blockMs > 0 || request.attemptsInDoubt > 0;
                if (!isOutage(error) && !(isRepeat && error.getMessage().startsWith("OOM "))) {
                    throw (ServerException) error;
                }
                // The caller's own timeout has closed the connection, which says nothing about the node.
                if (limits.leftMs() > 0) {
                    failure = error;
                    outages.put(request.slot, error);
                }
            }
            Thread.sleep(Math.max(0, Math.min(Background.TICK_MS, limits.leftMs())));
        }
    }

    /** Sends the request once, and follows its redirections. */
    Object attempt(Request request, Limits limits) throws IOException, InterruptedException {
        Address node = nodeOf(routes.get(request.slot), limits);
        boolean isAsking = false;
        for (int redirections = 0; redirections < REDIRECTIONS_MAX; redirections++) {
            boolean asks = isAsking;
            Object reply = exchange(node, request.blockMs, limits, connection -> request.sendOn(connection, asks));
            if (!(reply instanceof ServerException)) {
                return reply;
            }
            ServerException error = (ServerException) reply;
            if (!error.isRedirection()) {
                if (error.isOutage()) {
                    drop(node, pools.get(node));
                }
                throw translated(error);
            }
            node = targetOf(error);
            isAsking = error.code().equals("ASK");
            if (!isAsking) {
                routes.put(request.slot, node);
            }
        }
        throw new IOException("too many redirections");
    }

    private static CoordinationException translated(ServerException error) {
        if (error.code().equals("NOSESSION")) {
            return new SessionEndedException("the session has ended", error);
        }
        if (error.getMessage().matches("(?is)ERR unknown command .CO\\..*")) {
            return new NotCarouselException("this library needs Carousel: the server has no CO.* commands", null);
        }
        return error;
    }

    /** After an outage, the node's connections and routes are dropped. */
    <T> T exchange(Address node, long blockMs, Limits limits, Pool.Exchange<T> exchange)
            throws IOException, InterruptedException {
        background.checkOpen();
        Pool pool = pools.computeIfAbsent(node, address -> new Pool(address, login, background));
        try {
            return pool.exchange(timeoutMs, blockMs, limits, exchange);
        } catch (IOException | ServerException error) {
            if (isOutage(error) && limits.leftMs() > 0) {
                drop(node, pool);
            } else if (isOutage(error) && blockMs == 0) {
                // The node may only be slow. But if it hangs, callers with short timeouts would never leave it.
                routes.values().removeIf(node::equals);
                avoid(node);
            }
            throw error;
        } catch (CoordinationException error) {
            // Its certificate or its reply is bad. The other nodes may be fine.
            avoid(node);
            throw error;
        }
    }

    /** Returns the route, or the default node if that is null. */
    Address nodeOf(Address route, Limits limits) throws IOException, InterruptedException {
        Address node = route != null ? route : defaultNode;
        if (node != null) {
            return node;
        }
        background.checkOpen();
        limits.acquire(locating);
        try {
            node = defaultNode;
            if (node == null) {
                node = topology.locate(failed, timeoutMs, limits);
                defaultNode = node;
            }
            return node;
        } finally {
            locating.release();
        }
    }

    Address targetOf(ServerException redirection) {
        Address target = Wire.targetOf(redirection);
        topology.learn(target);
        return target;
    }

    /** Makes the slots without a route look for another node, if they use this one. */
    void avoid(Address node) {
        if (node.equals(defaultNode)) {
            failed = node;
            defaultNode = null;
        }
    }

    private void drop(Address node, Pool pool) {
        if (pool != null && pools.remove(node, pool)) {
            routes.values().removeIf(node::equals);
            pool.close();
        }
        avoid(node);
    }
}
