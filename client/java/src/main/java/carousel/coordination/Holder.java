package carousel.coordination;

/**
 * A holder of a lock, or the leader of an election.
 *
 * @param token its fencing token
 * @param label the label that it has given, or the empty string
 */
public record Holder(long token, String label) {
}
