package carousel.coordination;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The arguments and replies of the {@code CO.*} commands. */
final class Wire {
    private static final int SLOT_MASK = 0x3fff;
    private static final int CRC_POLYNOMIAL = 0x1021;
    private static final Pattern TAGGED = Pattern.compile("[^{]*\\{([^}]+)}(.*)", Pattern.DOTALL);

    private Wire() {
    }

    /** The CRC-16 of the key's hash tag, or of the whole key, modulo 16,384. */
    static int slotOf(Object key) {
        // In this encoding, each byte is one character.
        String bytes = new String(Resp.bytesOf(key), StandardCharsets.ISO_8859_1);
        Matcher tagged = TAGGED.matcher(bytes);
        int crc = 0;
        for (char next : (tagged.matches() ? tagged.group(1) : bytes).toCharArray()) {
            crc ^= next << Byte.SIZE;
            for (int bit = 0; bit < Byte.SIZE; bit++) {
                crc = (short) crc < 0 ? crc << 1 ^ CRC_POLYNOMIAL : crc << 1;
            }
        }
        return crc & SLOT_MASK;
    }

    /** An instance is the ephemeral key {@code {service}m/<id>}, as in the Rust client's {@code Group}. */
    static String prefixOfService(String service) {
        if (service.isEmpty()) {
            throw new IllegalArgumentException("the name of a service must not be empty");
        }
        Matcher tagged = TAGGED.matcher(service);
        if (!tagged.matches()) {
            return "{" + service + "}m/";
        }
        return service + (tagged.group(2).isEmpty() ? "m/" : "/m/");
    }

    static List<Object> concat(List<?> first, List<?> second) {
        List<Object> all = new ArrayList<>(first);
        all.addAll(second);
        return all;
    }

    static List<Object> batchClauses(List<?>... commands) {
        if (commands.length == 0 || Arrays.stream(commands).anyMatch(command -> command.size() < 2)) {
            throw new IllegalArgumentException(
                "give one or more commands, each with a name and a key, such as List.of(\"INCR\", \"visits\")");
        }
        List<Object> clauses = new ArrayList<>();
        for (List<?> command : commands) {
            clauses.add("DO");
            clauses.add(command.size());
            command.forEach(argument -> clauses.add(Resp.bytesOf(argument)));
        }
        return clauses;
    }

    /** Whether the conditions of a {@code CO.EXEC} were true. */
    static boolean hasRun(Object reply) {
        return number(list(reply, 1).get(0)) == 1;
    }

    /** The replies of the commands of a {@code CO.EXEC} that has run. */
    static List<Object> batchReplies(Object reply) {
        List<Object> replies = decoded(list(list(reply, 3).get(2), 1));
        for (int index = 0; index < replies.size(); index++) {
            if (replies.get(index) instanceof ServerException) {
                throw new CommandFailedException(replies, index, (ServerException) replies.get(index));
            }
        }
        return replies;
    }

    private static List<Object> decoded(List<?> replies) {
        List<Object> all = new ArrayList<>();
        for (Object reply : replies) {
            if (reply instanceof List) {
                all.add(decoded((List<?>) reply));
            } else {
                all.add(reply instanceof byte[] ? textUnlessBinary((byte[]) reply) : reply);
            }
        }
        return Collections.unmodifiableList(all);
    }

    private static Object textUnlessBinary(byte[] bytes) {
        String text = text(bytes);
        return Arrays.equals(text.getBytes(StandardCharsets.UTF_8), bytes) ? text : bytes;
    }

    static List<?> list(Object reply, int sizeMin) {
        if (!(reply instanceof List) || ((List<?>) reply).size() < sizeMin) {
            throw Resp.malformed("expected an array of at least " + sizeMin + " elements");
        }
        return (List<?>) reply;
    }

    static long number(Object reply) {
        if (!(reply instanceof Long)) {
            throw Resp.malformed("expected a number");
        }
        return (Long) reply;
    }

    static String text(Object reply) {
        if (!(reply instanceof byte[])) {
            throw Resp.malformed("expected a string");
        }
        return new String((byte[]) reply, StandardCharsets.UTF_8);
    }

    static Address address(Object host, Object port) {
        return announced(text(host) + ":" + (port instanceof Long ? port : text(port)));
    }

    static Address targetOf(ServerException redirection) {
        String reply = redirection.getMessage();
        return announced(reply.substring(reply.lastIndexOf(' ') + 1));
    }

    private static Address announced(String address) {
        try {
            return Address.parse(address);
        } catch (IllegalArgumentException error) {
            throw Resp.malformed("expected a node's host and port");
        }
    }
}
