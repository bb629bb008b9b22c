package carousel.coordination;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.SocketTimeoutException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/**
 * Renews all sessions of a coordinator, with one pipeline per node, and tells the holders of those that are in doubt.
 *
 * <p>A node answers a pipeline in order, so one slot that hangs delays all pings behind it. The pings that a pipeline
 * has not answered in time are <em>stalled</em>. They are sent again apart from the others, in several pipelines. Each
 * of those has neighbouring slots, which mostly have the same primary, and starts from alternate ends. Pings that were
 * seen to hold up a pipeline go last.
 */
final class Heartbeats {
    /** Per node and attempt. */
    private static final int STALLED_PIPELINES_MAX = 8;
    private static final byte[] ASKING = Resp.encode(List.of("ASKING"));

    private final Sessions sessions;
    private final Transport transport;
    private final long periodMs;
    private final long stallMs;
    private final List<Schedule> schedules = new ArrayList<>();
    private final Set<Pipeline> pipelines = new HashSet<>();
    /** The pings that were redirected since the last tick. */
    private final Map<Route, List<Schedule>> redirected = new HashMap<>();
    private int direction = 1;

    private static final class Schedule {
        private final Session session;
        /** When the next ping is sent. Never while one is under way and not stalled. */
        private long dueMs;
        /** Whether a ping has been sent since the last answered one. */
        private boolean isRepeat;
        private boolean isStalled;
        /** How often its ping was the first that a pipeline did not answer. */
        private int holdUps;

        private Schedule(Session session, long dueMs) {
            this.session = session;
            this.dueMs = dueMs;
        }
    }

    /** The node is null for the default one. */
    private record Route(Address node, boolean isAsking, int redirections) {
    }

    private static final class Pipeline {
        private final List<Schedule> schedules;
        private final Route route;
        private final long sentMs = Clock.nowMs();
        private int answered;
        private boolean hasStalled;

        private Pipeline(List<Schedule> schedules, Route route) {
            this.schedules = schedules;
            this.route = route;
        }

        /** Without those that another pipeline has answered or taken over. */
        private List<Schedule> unanswered() {
            List<Schedule> rest = hasStalled ? List.of() : schedules.subList(answered, schedules.size());
            return rest.stream().filter(schedule -> schedule.dueMs == Limits.NEVER).toList();
        }
    }

    Heartbeats(Sessions sessions, Transport transport) {
        this.sessions = sessions;
        this.transport = transport;
        periodMs = sessions.timing.ttlMs() / 3;
        stallMs = transport.timeoutMs / 4;
    }

    /** Renews the session until it ends. Closes it when it has had no user between two heartbeats. */
    synchronized void add(Session session) {
        schedules.add(new Schedule(session, session.renewedMs() + periodMs));
    }

    /** Never waits for a reply, so a heartbeat that hangs does not delay the signal to a holder. */
    synchronized void tick() {
        long nowMs = Clock.nowMs();
        schedules.removeIf(schedule -> schedule.session.hasEnded());
        boolean isAnyDue = false;
        for (Pipeline pipeline : pipelines) {
            if (nowMs > pipeline.sentMs + stallMs) {
                markStalled(pipeline, nowMs);
            }
        }
        for (Schedule schedule : schedules) {
            // The next tick could be too late.
            schedule.session.checkLive(nowMs + Background.TICK_MS / 2);
            isAnyDue |= schedule.dueMs <= nowMs;
        }
        redirected.forEach((route, group) -> start(group, route));
        redirected.clear();
        if (isAnyDue) {
            sendDue(nowMs);
        }
    }

    private void sendDue(long nowMs) {
        Map<Route, List<Schedule>> prompt = new HashMap<>();
        Map<Route, List<Schedule>> stalled = new HashMap<>();
        for (Schedule schedule : schedules) {
            // Sessions that are nearly due go along, and so stay together from then on.
            if (schedule.dueMs > nowMs + (schedule.isRepeat ? 0 : periodMs / 2)) {
                continue;
            }
            schedule.dueMs = Limits.NEVER;
            if (!schedule.isRepeat && schedule.session.endIfIdle()) {
                sessions.closeOnServer(schedule.session);
                continue;
            }
            schedule.isRepeat = true;
            Route route = new Route(transport.routes.get(schedule.session.slot), false, 0);
            (schedule.isStalled ? stalled : prompt).computeIfAbsent(route, any -> new ArrayList<>()).add(schedule);
        }
        prompt.forEach((route, group) -> start(group, route));
        stalled.forEach((route, group) -> startApart(group, route));
        if (!stalled.isEmpty()) {
            direction = -direction;
        }
    }

    private void startApart(List<Schedule> stalled, Route route) {
        stalled.sort(Comparator.comparingInt(schedule -> schedule.session.slot * direction));
        int size = (stalled.size() + STALLED_PIPELINES_MAX - 1) / STALLED_PIPELINES_MAX;
        for (int first = 0; first < stalled.size(); first += size) {
            List<Schedule> part = new ArrayList<>(stalled.subList(first, Math.min(first + size, stalled.size())));
            part.sort(Comparator.comparingInt(schedule -> schedule.holdUps));
            start(part, route);
        }
    }

    private void start(List<Schedule> group, Route route) {
        Pipeline pipeline = new Pipeline(group, route);
        pipelines.add(pipeline);
        sessions.background.workers.execute(() -> send(pipeline));
    }

    private void send(Pipeline pipeline) {
        Exception failure = null;
        try {
            Limits limits = Limits.NONE.retryingFor(transport.timeoutMs);
            Address node = transport.nodeOf(pipeline.route.node(), limits);
            transport.exchange(node, 0, limits, connection -> exchange(pipeline, node, connection));
        } catch (IOException | InterruptedException | RuntimeException error) {
            failure = error;
            boolean isExpected = Transport.isOutage(error) || error instanceof ClosedException;
            Background.LOG.log(isExpected ? Level.DEBUG : Level.WARNING, "a heartbeat failed: {0}", error.getMessage());
        }
        finish(pipeline, failure);
    }

    private Void exchange(Pipeline pipeline, Address node, Connection connection) throws IOException {
        ByteArrayOutputStream requests = new ByteArrayOutputStream();
        for (Schedule schedule : pipeline.schedules) {
            if (pipeline.route.isAsking()) {
                requests.writeBytes(ASKING);
            }
            requests.writeBytes(Resp.encode(schedule.session.ping()));
        }
        connection.send(requests.toByteArray());
        for (int count = 0; count < pipeline.schedules.size(); count++) {
            if (pipeline.route.isAsking()) {
                connection.read();
            }
            handle(pipeline, node, connection.read());
        }
        return null;
    }

    private synchronized void handle(Pipeline pipeline, Address node, Object reply) {
        Schedule schedule = pipeline.schedules.get(pipeline.answered);
        if (reply instanceof ServerException) {
            handleError(schedule, pipeline.route, node, (ServerException) reply);
        } else {
            Wire.number(reply);
            schedule.session.renew(pipeline.sentMs);
            schedule.dueMs = schedule.session.renewedMs() + periodMs;
            schedule.isRepeat = false;
            schedule.isStalled = false;
            schedule.holdUps = 0;
            if (!pipeline.route.isAsking()) {
                transport.routes.put(schedule.session.slot, node);
            }
        }
        pipeline.answered++;
    }

    private void handleError(Schedule schedule, Route route, Address node, ServerException error) {
        if (error.code().equals("NOSESSION")) {
            schedule.session.heartbeatFailure = error;
            schedule.session.end();
        } else if (error.isRedirection() && route.redirections() < Transport.REDIRECTIONS_MAX) {
            Route next = new Route(transport.targetOf(error), error.code().equals("ASK"), route.redirections() + 1);
            redirected.computeIfAbsent(next, any -> new ArrayList<>()).add(schedule);
        } else {
            // The node may be cut off, but the other slots keep their routes to it.
            transport.routes.remove(schedule.session.slot);
            transport.avoid(node);
            fail(schedule, error);
        }
    }

    private synchronized void finish(Pipeline pipeline, Exception failure) {
        pipelines.remove(pipeline);
        pipeline.unanswered().forEach(schedule -> fail(schedule, failure));
    }

    private void markStalled(Pipeline pipeline, long nowMs) {
        List<Schedule> unanswered = pipeline.unanswered();
        pipeline.hasStalled = true;
        if (unanswered.isEmpty()) {
            return;
        }
        Exception failure = new SocketTimeoutException("a heartbeat got no answer");
        for (Schedule schedule : unanswered) {
            schedule.dueMs = nowMs;
            schedule.isStalled = true;
            schedule.session.heartbeatFailure = failure;
        }
        unanswered.get(0).holdUps++;
    }

    private void fail(Schedule schedule, Exception error) {
        schedule.session.heartbeatFailure = error;
        if (schedule.dueMs == Limits.NEVER) {
            schedule.dueMs = Clock.nowMs() + (schedule.isStalled ? stallMs : Background.TICK_MS);
        }
    }
}
