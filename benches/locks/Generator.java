import carousel.coordination.Coordinator;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryOneTime;

/** The load of {@code run --java}. Its flags, input and output are those of {@code generator/main.go}. */
final class Generator {
    private List<Long> latenciesUs = new ArrayList<>();
    private int handOvers;

    /** What the clients of one lock share: the client that holds it or 0, and the one that had the previous grant. */
    private record LockState(AtomicInteger holder, AtomicInteger previous) {
    }

    private Generator() {
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, String> flags = new HashMap<>();
        for (int at = 0; at < arguments.length; at += 2) {
            flags.put(arguments[at], arguments[at + 1]);
        }
        Generator generator = new Generator();
        Map<String, LockState> states = new HashMap<>();
        for (int client = 1; client <= Integer.parseInt(flags.get("-clients")); client++) {
            String name = flags.get("-prefix") + "-" + client % Integer.parseInt(flags.get("-locks"));
            states.putIfAbsent(name, new LockState(new AtomicInteger(), new AtomicInteger()));
            generator.start(client, connect(flags.get("-system"), flags.get("-address"), name), states.get(name));
        }
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        while (input.readLine() != null) {
            System.out.println(generator.takeCounts());
        }
        System.exit(0);
    }

    /** Returns a call that takes the lock. Closing its result releases the lock. */
    private static Callable<AutoCloseable> connect(String system, String address, String name) {
        if (system.equals("carousel")) {
            Coordinator coordinator = Coordinator.create("redis://" + address);
            return () -> coordinator.lock(name);
        }
        CuratorFramework curator = CuratorFrameworkFactory.newClient(address, new RetryOneTime(100));
        curator.start();
        InterProcessMutex mutex = new InterProcessMutex(curator, "/" + name);
        return () -> {
            mutex.acquire();
            return mutex::release;
        };
    }

    private void start(int client, Callable<AutoCloseable> lock, LockState state) {
        new Thread(() -> {
            try {
                while (true) {
                    cycle(client, lock, state);
                }
            } catch (Exception error) {
                error.printStackTrace();
                System.exit(1);
            }
        }).start();
    }

    private void cycle(int client, Callable<AutoCloseable> lock, LockState state) throws Exception {
        long startedNs = System.nanoTime();
        AutoCloseable held = lock.call();
        if (state.holder().getAndSet(client) != 0) {
            throw new IllegalStateException("two clients hold one lock");
        }
        boolean isHandOver = state.previous().getAndSet(client) != client;
        state.holder().set(0);
        held.close();
        count((System.nanoTime() - startedNs) / 1000, isHandOver);
    }

    private synchronized void count(long latencyUs, boolean isHandOver) {
        latenciesUs.add(latencyUs);
        handOvers += isHandOver ? 1 : 0;
    }

    private synchronized String takeCounts() {
        List<Long> sorted = latenciesUs;
        String counts = "{\"cycles\": " + sorted.size() + ", \"hand_overs\": " + handOvers;
        latenciesUs = new ArrayList<>();
        handOvers = 0;
        if (sorted.isEmpty()) {
            return counts + "}";
        }
        Collections.sort(sorted);
        return counts + ", \"p50_us\": " + sorted.get(sorted.size() / 2)
            + ", \"p99_us\": " + sorted.get(sorted.size() * 99 / 100) + "}";
    }
}
