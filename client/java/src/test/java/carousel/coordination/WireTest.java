package carousel.coordination;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.ByteArrayInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import org.junit.jupiter.api.Test;

class WireTest {
    private static Object read(String reply) throws IOException {
        return new Resp(new ByteArrayInputStream(reply.getBytes(StandardCharsets.UTF_8))).read();
    }

    @Test
    void aKeyHasTheSlotOfItsHashTag() {
        assertEquals(12_739, Wire.slotOf("123456789"));
        assertEquals(Wire.slotOf("c"), Wire.slotOf("20202"));
        assertEquals(Wire.slotOf("a"), Wire.slotOf("}x{a}{b}\n"));
        assertNotEquals(Wire.slotOf("a"), Wire.slotOf("{}{a}"));
    }

    @Test
    void aServiceHasThePrefixOfTheOtherClients() {
        List<String> prefixes = List.of("api", "{app}", "{app}api").stream().map(Wire::prefixOfService).toList();
        assertEquals(List.of("{api}m/", "{app}m/", "{app}api/m/"), prefixes);
    }

    @Test
    void repliesAreDecoded() throws IOException {
        Object reply = read("*3\r\n:1\r\n:7\r\n*4\r\n+OK\r\n$-1\r\n*1\r\n$2\r\n\u00e9\r\n:-5\r\n");
        assertEquals(Arrays.asList("OK", null, List.of("\u00e9"), -5L), Wire.batchReplies(reply));
    }

    @Test
    void malformedAndOversizedRepliesAreRefused() {
        List<String> replies = List.of("HTTP/1.1 400\r\n", ":1x\r\n", "$-2\r\n", "$1\r\nab\r\n", "+OK\rX", "$999999999\r\n",
            "*9999999999\r\n", "*1\r\n".repeat(100), "+" + "x".repeat(100_000), "*3000000\r\n" + "*0\r\n".repeat(3_000_000));
        for (String reply : replies) {
            assertThrows(BadReplyException.class, () -> read(reply));
        }
        assertThrows(EOFException.class, () -> read("$5\r\nab"));
    }

    @Test
    void noErrorRepeatsAUri() {
        List<String> uris = List.of("http://:secret@a", "redis://:secret/x@a", "redis://:secret%@a", "redis://:secret@a?b=1",
            "redis://:secret@a:0", "redis://:secret@a/x", "redis://user:secret", "redis://:secret@");
        for (String uri : uris) {
            String trace = Support.traceOf(assertThrows(IllegalArgumentException.class, () -> Coordinator.create(uri)));
            assertFalse(trace.contains("secret"), trace);
        }
        Exception error = assertThrows(IllegalArgumentException.class, () -> Address.parse("redis://:secret@a:1"));
        assertFalse(error.getMessage().contains("secret"));
    }

    @Test
    void badSettingsAreRefused() {
        assertThrows(IllegalStateException.class, () -> Coordinator.builder().build());
        assertThrows(IllegalArgumentException.class, () -> Coordinator.builder().ttl(Duration.ofMillis(10)));
        assertThrows(IllegalArgumentException.class, () -> Coordinator.builder().retryFor(Duration.ZERO));
        CoordinatorBuilder late = Coordinator.builder().addresses("[::1]:1").margin(Duration.ofSeconds(6));
        assertThrows(IllegalArgumentException.class, late::build);
    }
}
