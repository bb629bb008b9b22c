package carousel.coordination;

/** The lock may have another holder. A fenced write that throws this has written nothing. */
public final class LockLostException extends CoordinationException {
    private static final long serialVersionUID = 1;

    LockLostException(String message, Throwable cause) {
        super(message, cause);
    }
}
