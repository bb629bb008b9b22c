package carousel.coordination;

/** A request did nothing, because its session has ended. */
final class SessionEndedException extends CoordinationException {
    private static final long serialVersionUID = 1;

    SessionEndedException(String message, Throwable cause) {
        super(message, cause);
    }
}
