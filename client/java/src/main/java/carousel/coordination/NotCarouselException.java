package carousel.coordination;

/** The server is not Carousel 0.7.0 or later. */
public final class NotCarouselException extends CoordinationException {
    static final String NEEDS_CAROUSEL = "this library needs Carousel 0.7.0 or later: the server lacks a CO.* command or option";
    private static final long serialVersionUID = 1;

    /** Creates one, as the stand-ins of a test do. The cause may be null. */
    public NotCarouselException(String message, Throwable cause) {
        super(message, cause);
    }
}
