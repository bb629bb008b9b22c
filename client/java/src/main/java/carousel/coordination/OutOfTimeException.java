package carousel.coordination;

/** The caller's own timeout has passed. The cause is the last outage, if there was one. */
final class OutOfTimeException extends CoordinationException {
    private static final long serialVersionUID = 1;

    OutOfTimeException(String message, Throwable cause) {
        super(message, cause);
    }
}
