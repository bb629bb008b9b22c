package carousel.coordination;

import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A node's host and port. */
record Address(String host, int port) {
    private static final Pattern SYNTAX = Pattern.compile("(?:\\[([\\w:.%]+)\\]|([\\w.:-]+)):(\\d{1,5})");
    private static final int PORT_MAX = 65_535;

    /** Reads {@code host:port}. An error does not repeat the text, which may be a URI with a password. */
    static Address parse(String text) {
        Matcher parts = SYNTAX.matcher(text);
        int port = parts.matches() ? Integer.parseInt(parts.group(3)) : 0;
        if (port < 1 || port > PORT_MAX) {
            throw new IllegalArgumentException("an address is host:port, as in 10.0.0.1:6379 or [::1]:6379");
        }
        return new Address(parts.group(1) != null ? parts.group(1) : parts.group(2), port);
    }

    @Override
    public String toString() {
        return host + ":" + port;
    }
}
