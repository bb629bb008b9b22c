package carousel.coordination;

/** The base of this library's exceptions. */
public class CoordinationException extends RuntimeException {
    private static final long serialVersionUID = 1;

    CoordinationException(String message, Throwable cause) {
        super(message, cause);
    }
}
