package carousel.coordination;

/** No node served the request in time. Its commands did not run. */
public final class UnavailableException extends CoordinationException {
    private static final long serialVersionUID = 1;

    UnavailableException(String message, Throwable cause) {
        super(message, cause);
    }
}
