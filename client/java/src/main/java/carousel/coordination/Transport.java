package carousel.coordination;

import java.io.IOException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;

/** Sends requests to the right node, with timeouts and retries. A request runs on its caller's thread. */
final class Transport {
    static final long REQUEST_TIMEOUT_MS = 3000;
    static final int REDIRECTIONS_MAX = 5;
    /** The connections per node that the calls share. */
    private static final int SHARED_MAX = 8;
    /** Only blocked requests, which have a connection each, can leave so many behind. */
    private static final int IDLE_MAX = 64;
    private static final int IDLE_HEARTBEATS_MAX = 2;

    final long timeoutMs;
    /** By slot: what redirections have taught. The other slots go to the default node. */
    final Map<Integer, Address> routes = new ConcurrentHashMap<>();
    final Health health;
    private final Topology topology;
    private final Login login;
    private final Background background;
    private final Map<Address, Pool> pools = new ConcurrentHashMap<>();
    /** By node: one permit for each shared connection. They outlast a pool, whose last calls may still run. */
    private final Map<Address, Semaphore> turns = new ConcurrentHashMap<>();
    private final int idleMax;
    private final Semaphore locating = new Semaphore(1);
    private volatile Address defaultNode;
    private volatile Address failed;

    private Transport(Topology topology, Login login, Background background, Health health, long timeoutMs, int idleMax) {
        this.topology = topology;
        this.login = login;
        this.background = background;
        this.health = health;
        this.timeoutMs = timeoutMs;
        this.idleMax = idleMax;
    }

    static Transport forRequests(Topology topology, Login login, Background background) {
        return new Transport(topology, login, background, new Health(), REQUEST_TIMEOUT_MS, IDLE_MAX);
    }

    /** Heartbeats have their own connections, so that they never wait for a call. */
    Transport forHeartbeats(long ttlMs) {
        long heartbeatTimeoutMs = Math.min(ttlMs / 5, REQUEST_TIMEOUT_MS);
        return new Transport(topology, login, background, health, heartbeatTimeoutMs, IDLE_HEARTBEATS_MAX);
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
                return attempt(request, limits);
            } catch (IOException | ServerException error) {
                // Above maxmemory, a node refuses even the repeat of a request that it has accepted.
                boolean isRepeat = request.blockMs > 0 || request.attemptsInDoubt > 0;
                if (!isOutage(error) && !(isRepeat && error.getMessage().startsWith("OOM "))) {
                    throw (ServerException) error;
                }
                // The caller's own timeout has closed the connection, which says nothing about the node.
                if (limits.leftMs() > 0) {
                    failure = error;
                }
            }
            Thread.sleep(Math.max(0, Math.min(Background.TICK_MS, limits.leftMs())));
        }
    }

    /** Makes one attempt, for callers that must not keep their thread through an outage. */
    Object callOnce(Request request) throws InterruptedException {
        try {
            return attempt(request, Limits.NONE);
        } catch (IOException | ServerException error) {
            if (!isOutage(error)) {
                throw (ServerException) error;
            }
            throw new UnavailableException("no node served the request in time: " + error.getMessage(), error);
        }
    }

    /** Sends the request once, and records whether its slot was served. */
    Object attempt(Request request, Limits limits) throws IOException, InterruptedException {
        Object reply;
        try {
            reply = follow(request, limits);
        } catch (IOException | ServerException error) {
            // The caller's own timeout says nothing about the cluster.
            if (limits.leftMs() > 0 && isOutage(error)) {
                health.failed(request.slot, request.key, error, Clock.nowMs());
            }
            throw error;
        }
        if (!(reply instanceof ServerException)) {
            health.served(request.slot, request.key, Clock.nowMs());
            return reply;
        }
        CoordinationException error = translated((ServerException) reply);
        boolean isShutOut = error instanceof NotCarouselException || ((ServerException) reply).code().equals("NOAUTH");
        if (!isShutOut) {
            health.served(request.slot, request.key, Clock.nowMs());
        }
        throw error;
    }

    /** Follows redirections. Throws the error reply of an outage, and returns any other. */
    private Object follow(Request request, Limits limits) throws IOException, InterruptedException {
        Address node = nodeOf(routes.get(request.slot), limits);
        boolean isAsking = false;
        for (int redirections = 0; redirections < REDIRECTIONS_MAX; redirections++) {
            Object reply = send(request, node, isAsking, limits);
            if (!(reply instanceof ServerException)) {
                return reply;
            }
            ServerException error = (ServerException) reply;
            if (error.isOutage()) {
                drop(node, pools.get(node));
                throw error;
            }
            if (!error.isRedirection()) {
                return error;
            }
            node = targetOf(error);
            isAsking = error.code().equals("ASK");
            if (!isAsking) {
                routes.put(request.slot, node);
            }
        }
        throw new IOException("too many redirections");
    }

    private Object send(Request request, Address node, boolean isAsking, Limits limits)
            throws IOException, InterruptedException {
        Pool.Exchange<Object> exchange = connection -> request.sendOn(connection, isAsking);
        if (request.blockMs > 0) {
            return exchange(node, request.blockMs, limits, exchange);
        }
        Pool pool = poolOf(node);
        Semaphore turn = turns.computeIfAbsent(node, any -> new Semaphore(SHARED_MAX, true));
        limits.acquire(turn);
        try {
            // If the node has failed meanwhile, the calls that have waited do not each wait for it again.
            pool.checkUsable();
            return exchange(node, 0, limits, exchange);
        } finally {
            turn.release();
        }
    }

    private Pool poolOf(Address node) {
        return pools.computeIfAbsent(node, address -> new Pool(address, login, background, idleMax));
    }

    static CoordinationException translated(ServerException error) {
        if (error.code().equals("NOSESSION")) {
            return new SessionEndedException("the session has ended", error);
        }
        if (error.getMessage().matches("(?is)ERR unknown command .CO\\..*")) {
            return new NotCarouselException(NotCarouselException.NEEDS_CAROUSEL, null);
        }
        return error;
    }

    /** After an outage, the node's connections and routes are dropped. */
    <T> T exchange(Address node, long blockMs, Limits limits, Pool.Exchange<T> exchange)
            throws IOException, InterruptedException {
        background.checkOpen();
        Pool pool = poolOf(node);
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
