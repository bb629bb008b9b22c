package carousel.coordination;

/** The server lacks the {@code CO.*} commands, as Redis does. */
public final class NotCarouselException extends CoordinationException {
    private static final long serialVersionUID = 1;

    NotCarouselException(String message, Throwable cause) {
        super(message, cause);
    }
}
