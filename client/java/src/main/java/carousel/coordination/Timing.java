package carousel.coordination;

/** A coordinator's settings of time, in milliseconds. */
record Timing(long ttlMs, long marginMs, long retryMs) {
    /** The limits of a request that starts now. */
    Limits limits() {
        return Limits.NONE.retryingFor(retryMs);
    }
}
