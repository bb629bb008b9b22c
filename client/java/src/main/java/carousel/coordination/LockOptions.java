package carousel.coordination;

import java.time.Duration;
import java.util.List;
import java.util.Objects;

/** How a lock is taken. It is immutable: each method returns a copy. */
public final class LockOptions {
    private static final LockOptions EXCLUSIVE = new LockOptions(List.of(), null, null, false);

    /** Null for no limit. */
    final Duration timeout;
    final boolean isReentrant;
    private final List<Object> mode;
    private final String label;

    private LockOptions(List<Object> mode, String label, Duration timeout, boolean isReentrant) {
        this.mode = mode;
        this.label = label;
        this.timeout = timeout;
        this.isReentrant = isReentrant;
    }

    /** Holds the lock alone. */
    public static LockOptions exclusive() {
        return EXCLUSIVE;
    }

    /** Holds the lock together with other shared holders. */
    public static LockOptions shared() {
        return new LockOptions(List.of("SHARED"), null, null, false);
    }

    /** Holds the lock as one of up to {@code count} holders. All of them must name the same count. */
    public static LockOptions permits(int count) {
        if (count < 1) {
            throw new IllegalArgumentException("a lock needs at least 1 permit, not " + count);
        }
        return new LockOptions(List.of("PERMITS", count), null, null, false);
    }

    /** Shows this text to others, as in {@link Coordinator#holders}. */
    public LockOptions label(String text) {
        return new LockOptions(mode, Objects.requireNonNull(text), timeout, isReentrant);
    }

    /** Ends the wait with a {@link LockTimeoutException}. With zero, the lock is taken only if that needs no wait. */
    public LockOptions timeout(Duration longest) {
        if (longest.isNegative()) {
            throw new IllegalArgumentException("the timeout must not be negative: " + longest);
        }
        return new LockOptions(mode, label, longest, isReentrant);
    }

    /** The thread that holds the lock with this option gets it again, and holds it until its last close. */
    public LockOptions reentrant() {
        return new LockOptions(mode, label, timeout, true);
    }

    /** The options of {@code CO.LOCK}. */
    List<Object> arguments() {
        return label == null ? mode : Wire.concat(mode, List.of("LABEL", label));
    }
}
