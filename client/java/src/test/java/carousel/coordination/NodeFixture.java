package carousel.coordination;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;

/**
 * For tests that need servers. {@code tests/compat/coordination/test_java_package.py} starts them, and gives their ports as
 * properties.
 */
@Timeout(120)
abstract class NodeFixture {
    Coordinator coordinator;
    Connection plain;
    private final List<Coordinator> opened = new ArrayList<>();

    static String address(String server) {
        return "127.0.0.1:" + System.getProperty(server);
    }

    static void await(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(10);
        }
    }

    Coordinator open(CoordinatorBuilder builder) {
        Coordinator built = builder.ttl(Duration.ofSeconds(600)).build();
        opened.add(built);
        return built;
    }

    Coordinator open(String uri) {
        return open(Coordinator.builder().uri(uri));
    }

    Object ask(Object... command) throws IOException {
        return plain.call(List.of(command));
    }

    void awaitEntries(String name, long count) throws Exception {
        await(() -> Wire.number(ask("ZCARD", name)) == count);
    }

    String sessionOf(String name) throws IOException {
        return Wire.text(Wire.list(ask("ZRANGE", name, 0, 0), 1).get(0)).split(" ")[0];
    }

    @BeforeEach
    void connect() throws IOException {
        plain = new Connection();
        plain.open(new InetSocketAddress("127.0.0.1", Integer.getInteger("node")), "", new Login(null, null, null, 0));
        ask("FLUSHALL", "ENDSESSIONS");
        coordinator = open("redis://" + address("node"));
    }

    @AfterEach
    void disconnect() {
        opened.forEach(Coordinator::close);
        plain.close();
    }
}
