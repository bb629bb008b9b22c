package carousel.coordination;

/** The key does not have the version that the write requires. Nothing was written. */
public final class VersionConflictException extends CoordinationException {
    private static final long serialVersionUID = 1;

    VersionConflictException(String message, Throwable cause) {
        super(message, cause);
    }
}
