package carousel.coordination;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.InetAddress;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfSystemProperty;

@EnabledIfSystemProperty(named = "node", matches = ".+")
class ConnectionsTest extends NodeFixture {
    private Relay relay;
    private Coordinator relayed;

    @BeforeEach
    void startRelay() throws IOException {
        relay = new Relay();
        relayed = open(relay.uri());
    }

    @AfterEach
    void stopRelay() throws IOException {
        relay.resume();
        relayed.close();
        relay.close();
    }

    private static CoordinatorBuilder named(Host.NameService names) {
        return Coordinator.builder().addresses("carousel.test:" + System.getProperty("node")).names(names);
    }

    @Test
    void aBurstOfCallsSharesAFewConnections() throws Exception {
        relay.hang();
        List<Thread> callers = new ArrayList<>();
        AtomicInteger served = new AtomicInteger();
        for (int count = 0; count < 100; count++) {
            CompletableFuture<Thread> caller = new CompletableFuture<>();
            Support.inThread(() -> {
                caller.complete(Thread.currentThread());
                relayed.get("mode");
                return served.incrementAndGet();
            });
            callers.add(caller.get());
        }
        await(() -> callers.stream().filter(caller -> caller.getState() == Thread.State.RUNNABLE).count() <= 8);
        relay.resume();
        await(() -> served.get() == 100);
        assertTrue(relay.accepted.get() <= 20, "connections: " + relay.accepted);
    }

    @Test
    void watchesAndWaitersShareAConnectionAndOutlastItsLoss() throws Exception {
        Map<Integer, String> seen = new ConcurrentHashMap<>();
        for (int number = 0; number < 200; number++) {
            int own = number;
            relayed.watchValue("key" + own).listen(now -> seen.put(own, now.map(Versioned::value).orElse("absent")));
        }
        FencedLock lock = coordinator.lock("a");
        List<Future<Long>> waiters = new ArrayList<>();
        for (int count = 1; count <= 40; count++) {
            waiters.add(Support.inThread(() -> {
                try (FencedLock own = relayed.lock("a")) {
                    return (Long) own.execute(List.of("INCR", "turn")).get(0);
                }
            }));
            awaitEntries("a", count + 1);
        }
        await(() -> seen.size() == 200);
        assertTrue(relay.accepted.get() <= 12, "connections: " + relay.accepted);
        relay.breakConnections();
        for (int number = 0; number < 200; number++) {
            ask("CO.PUT", "key" + number, "VALUE", "last");
        }
        lock.close();
        await(() -> seen.values().stream().allMatch("last"::equals));
        for (int index = 0; index < waiters.size(); index++) {
            assertEquals(index + 1, waiters.get(index).get());
        }
    }

    @Test
    void aClosedWatchAndAWaiterThatGivesUpCancelTheirWaits() throws Exception {
        BlockingQueue<String> sent = new LinkedBlockingQueue<>();
        relay.rewrite = request -> {
            List.of("CO.WAIT", "CO.CANCEL").stream().filter(request::contains).forEach(sent::add);
            return request;
        };
        Watch<Optional<Versioned>> watch = relayed.watchValue("mode");
        watch.listen(now -> { });
        assertEquals("CO.WAIT", sent.take());
        watch.close();
        assertEquals("CO.CANCEL", sent.take());
        coordinator.lock("a");
        Future<FencedLock> waiter = Support.inThread(() -> relayed.lock("a"));
        assertEquals("CO.WAIT", sent.take());
        waiter.cancel(true);
        assertEquals("CO.CANCEL", sent.take());
    }

    @Test
    void aServerWithoutTheOptionsOfASessionIsNamedAsTooOld() {
        relay.rewrite = request -> request.replace("\nPID\r", "\nPI_\r");
        NotCarouselException error = assertThrows(NotCarouselException.class, () -> relayed.lock("a"));
        assertTrue(error.getMessage().contains("0.7.0 or later"), error.getMessage());
    }

    @Test
    void aServerWithoutSharedWaitsIsNamedAsTooOld() throws Exception {
        relay.rewrite = request -> request.replace("CO.POLL", "CO.POL_");
        Watch<Optional<Versioned>> watch = relayed.watchValue("mode");
        NotCarouselException error = assertThrows(NotCarouselException.class, () -> {
            watch.next();
            watch.next();
        });
        assertTrue(error.getMessage().contains("0.7.0 or later"), error.getMessage());
    }

    @Test
    void aUserWhoMayNotShareAConnectionCanWatchAndWait() throws Exception {
        for (String command : List.of("poll", "wait")) {
            ask("ACL", "SETUSER", "narrow", "reset", "on", ">secret", "~*", "+@all", "-co." + command);
            assertWatchAndWaiterWork(open("redis://narrow:secret@" + address("node")));
            ask("DEL", "mode");
        }
    }

    private void assertWatchAndWaiterWork(Coordinator limited) throws Exception {
        BlockingQueue<String> values = new LinkedBlockingQueue<>();
        limited.watchValue("mode").listen(now -> values.add(now.map(Versioned::value).orElse("absent")));
        assertEquals("absent", values.take());
        ask("SET", "mode", "plain");
        assertEquals("plain", values.take());
        coordinator.put("mode", "tracked");
        assertEquals("tracked", values.take());
        FencedLock lock = coordinator.lock("a");
        Future<FencedLock> waiter = Support.inThread(() -> limited.lock("a"));
        awaitEntries("a", 2);
        lock.close();
        waiter.get().close();
        limited.close();
    }

    @Test
    void aLongValueCostsAWatcherOnlyThatValue() throws Exception {
        for (int number = 0; number < 100; number++) {
            ask("CO.PUT", "{web}m/" + number, "VALUE", "x".repeat(2000));
        }
        Watch<List<Instance>> instances = relayed.watchInstances("web");
        instances.next();
        long before = relay.replyBytes.get();
        ask("CO.PUT", "{web}m/0", "VALUE", "y".repeat(2000));
        assertEquals(coordinator.instances("web"), instances.next());
        assertTrue(relay.replyBytes.get() - before < 4000, "bytes: " + (relay.replyBytes.get() - before));
    }

    @Test
    void aLateWriteDoesNotUndoANewerUpdate() throws Exception {
        Registration registration = relayed.register("web", "web-1", "starting");
        AtomicBoolean isHeld = new AtomicBoolean();
        CompletableFuture<Void> release = new CompletableFuture<>();
        relay.rewrite = request -> {
            if (request.contains("draining") && !isHeld.getAndSet(true)) {
                release.join();
            }
            return request;
        };
        registration.update("draining");
        registration.update("serving");
        CompletableFuture<String> lateReply = new CompletableFuture<>();
        relay.observer = (request, reply) -> {
            if (request.contains("draining")) {
                lateReply.complete(reply);
            }
        };
        release.complete(null);
        lateReply.get();
        assertEquals(List.of(new Instance("web-1", "serving")), coordinator.instances("web"));
    }

    @Test
    void aHungAddressOfANameIsLeftForItsNextOne() throws Exception {
        InetAddress[] both = {InetAddress.getByName(Relay.HOST), InetAddress.getByName("127.0.0.1")};
        Coordinator named = open(named(name -> both).retryFor(Duration.ofSeconds(20)));
        Watch<Optional<Versioned>> mode = named.watchValue("mode");
        mode.next();
        assertTrue(relay.accepted.get() > 0);
        relay.hang();
        long version = named.put("mode", "fast");
        assertEquals(Optional.of(new Versioned("fast", version)), mode.next());
    }

    @Test
    void theLastKnownAddressesKeepALockWhileTheNameServiceHangs() throws Exception {
        InetAddress[] known = {InetAddress.getByName(Relay.HOST)};
        CompletableFuture<InetAddress[]> never = new CompletableFuture<>();
        AtomicBoolean hangs = new AtomicBoolean();
        CoordinatorBuilder builder = named(name -> hangs.get() ? never.join() : known);
        try (Coordinator named = builder.ttl(Duration.ofSeconds(6)).build(); FencedLock lock = named.lock("a")) {
            hangs.set(true);
            relay.breakConnections();
            CompletableFuture<String> renewal = new CompletableFuture<>();
            relay.observer = (request, reply) -> {
                if (request.contains("CO.PING")) {
                    renewal.complete(reply);
                }
            };
            assertEquals(":6000\r\n", renewal.get());
            assertEquals(List.of(1L), lock.execute(List.of("INCR", "n")));
        } finally {
            never.complete(known);
        }
    }

    @Test
    void theStateShowsThatAnIdleCoordinatorIsCutOff() throws Exception {
        assertEquals(ConnectionState.CONNECTING, relayed.connectionState());
        relay.hang();
        BlockingQueue<ConnectionState> states = new LinkedBlockingQueue<>();
        CompletableFuture<Void> ended = relayed.watchConnection().listen(states::add);
        assertEquals(ConnectionState.CONNECTING, states.take());
        relay.resume();
        assertEquals(ConnectionState.CONNECTED, states.take());
        relay.hang();
        assertEquals(ConnectionState.SUSPENDED, states.take());
        relay.resume();
        assertEquals(ConnectionState.CONNECTED, states.take());
        assertFalse(ended.isDone());
        relayed.close();
        ended.get();
        assertEquals(List.of(ConnectionState.CLOSED), List.copyOf(states));
        Watch<ConnectionState> late = relayed.watchConnection();
        assertEquals(ConnectionState.CLOSED, late.next());
        assertThrows(ClosedException.class, late::next);
    }

    @Test
    void theStateRecoversAfterACallHasGivenUp() throws Exception {
        Coordinator hasty = open(Coordinator.builder().uri(relay.uri()).retryFor(Duration.ofMillis(500)));
        hasty.get("mode");
        relay.close();
        assertThrows(UnavailableException.class, () -> hasty.get("mode"));
        assertThrows(UnavailableException.class, hasty.watchValue("mode")::next);
        await(() -> hasty.connectionState() == ConnectionState.SUSPENDED);
        relay = new Relay();
        await(() -> hasty.connectionState() == ConnectionState.CONNECTED);
    }
}
