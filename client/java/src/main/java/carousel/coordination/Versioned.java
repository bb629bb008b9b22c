package carousel.coordination;

/**
 * A configuration value.
 *
 * @param value the value, decoded as UTF-8
 * @param version higher after each write; -1 for a key that only plain commands, such as {@code SET}, have written
 */
public record Versioned(String value, long version) {
    static final long UNTRACKED = -1;
}
