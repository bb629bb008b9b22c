package carousel.coordination;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.security.GeneralSecurityException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** The Java holder of the lock scenarios. {@code tests/compat/helpers/holders.py} describes its input and output. */
final class ScenarioHolder {
    private final String name = System.getProperty("name");
    private final Coordinator coordinator;
    private final List<FencedLock> many = new ArrayList<>();
    private volatile FencedLock lock;
    private volatile String config = "-";
    private volatile List<Instance> instances = List.of();

    private ScenarioHolder() throws IOException, GeneralSecurityException {
        String host = System.getProperty("host", "127.0.0.1");
        String[] nodes = Arrays.stream(System.getProperty("ports").split(","))
            .map(port -> host + ":" + port)
            .toArray(String[]::new);
        CoordinatorBuilder builder = Coordinator.builder()
            .ttl(Duration.ofMillis(Long.getLong("ttlMs")))
            .margin(Duration.ofMillis(Long.getLong("marginMs")))
            .database(Integer.getInteger("database", 0));
        switch (System.getProperty("topology")) {
            case "cluster" -> builder.cluster(nodes[0]);
            case "sentinel" -> builder.sentinel("mymaster", nodes);
            default -> builder.addresses(nodes[0]);
        }
        if (System.getProperty("ca") != null) {
            builder.tls(Support.trusting(System.getProperty("ca")));
        }
        if (System.getProperty("password") != null) {
            builder.login(null, System.getProperty("password"))
                .sentinelLogin(null, System.getProperty("sentinelPassword"));
        }
        coordinator = builder.build();
    }

    public static void main(String[] arguments) throws Exception {
        ScenarioHolder holder = new ScenarioHolder();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        System.out.println("ready");
        for (String command = input.readLine(); command != null; command = input.readLine()) {
            holder.run(command);
        }
    }

    private void run(String command) throws InterruptedException {
        switch (command) {
            case "lock" -> Support.inThread(this::hold);
            case "release" -> lock.close();
            case "join" -> join();
            case "view" -> System.out.println("view " + config
                + instances.stream().map(instance -> " " + instance.id()).sorted().collect(Collectors.joining()));
            case "many" -> takeMany();
            case "kept" -> System.out.println("kept" + IntStream.range(0, many.size())
                .filter(number -> many.get(number).isHeld())
                .mapToObj(number -> " " + number)
                .collect(Collectors.joining()));
            case "exhaust" -> exhaust();
            default -> write();
        }
    }

    private Void hold() throws InterruptedException {
        FencedLock granted = coordinator.lock(name);
        lock = granted;
        System.out.println("held " + granted.token());
        granted.lost().thenRun(() -> System.out.println("lost"));
        return null;
    }

    private void write() throws InterruptedException {
        try {
            System.out.println("written " + lock.execute(List.of("INCR", name + ":writes")).get(0));
        } catch (LockLostException error) {
            System.out.println("refused");
        }
    }

    private void join() throws InterruptedException {
        coordinator.register("{locks}api", name, "address");
        coordinator.watchValue("{locks}config").listen(value -> config = value.map(Versioned::value).orElse("-"));
        coordinator.watchInstances("{locks}api").listen(all -> instances = all);
        System.out.println("joined");
    }

    private void takeMany() throws InterruptedException {
        for (int number = 0; number < Integer.getInteger("many"); number++) {
            many.add(coordinator.lock("{" + number + "}" + name));
        }
        System.out.println("ready");
    }

    private static void exhaust() {
        for (int count = 0; count < Runtime.getRuntime().availableProcessors(); count++) {
            java.util.concurrent.ForkJoinPool.commonPool().execute(new Semaphore(0)::acquireUninterruptibly);
        }
        System.out.println("ready");
    }
}
