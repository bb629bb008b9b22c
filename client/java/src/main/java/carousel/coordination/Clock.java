package carousel.coordination;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;

/** Monotonic milliseconds that include the time for which the machine was suspended. */
final class Clock {
    private static final long NS_PER_MS = 1_000_000;
    /** The system's uptime is read only after the wall clock has moved by so much against the monotonic one. */
    private static final long DRIFT_MS_MAX = 200;
    private static final Path UPTIME = Path.of("/proc/uptime");
    private static final boolean HAS_UPTIME = Files.isReadable(UPTIME);
    private static final long ORIGIN_NS = System.nanoTime();
    private static final long START_MS = sleeplessMs();

    private static long knownDriftMs = System.currentTimeMillis();
    private static long suspendedMs;

    private Clock() {
    }

    static synchronized long nowMs() {
        long driftMs = System.currentTimeMillis() - monotonicMs();
        if (Math.abs(driftMs - knownDriftMs) > DRIFT_MS_MAX) {
            knownDriftMs = driftMs;
            // In this order, a pause between the two readings cannot pass for a suspension.
            suspendedMs = Math.max(suspendedMs, sleeplessMs() - START_MS - monotonicMs());
        }
        return monotonicMs() + suspendedMs;
    }

    private static long monotonicMs() {
        return (System.nanoTime() - ORIGIN_NS) / NS_PER_MS;
    }

    /** A clock that runs on during a suspension. Outside Linux, only the wall clock does. */
    private static long sleeplessMs() {
        if (!HAS_UPTIME) {
            return System.currentTimeMillis();
        }
        try {
            return (long) (Double.parseDouble(Files.readString(UPTIME).split(" ")[0]) * 1000);
        } catch (IOException error) {
            // The process may be out of descriptors. Time must still be told.
            return START_MS + monotonicMs() + suspendedMs;
        }
    }
}
