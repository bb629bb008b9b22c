//! The figures of `local-reads`.

use carousel_node::metrics::Totals;

use super::seconds;
use super::text::Exposition;

pub(super) fn write(out: &mut Exposition, totals: &Totals) {
    out.counter(
        "carousel_local_reads_total",
        "Strong reads that this node has answered as a replica, under a read lease.",
        totals.local_reads,
    );
    out.counter(
        "carousel_reads_via_primary_total",
        "Strong reads for which this node has needed another node's primary, while local-reads was on.",
        totals.reads_via_primary(),
    );
    out.gauge(
        "carousel_read_leases_held",
        "Read leases that this node's shards hold.",
        totals.read_leases_held,
    );
    out.gauge(
        "carousel_read_leases_granted",
        "Read leases that this node's shards have granted.",
        totals.read_leases_granted,
    );
    out.counter(
        "carousel_read_lease_waits_total",
        "Times that writes had their quorum and waited for the holder of a read lease.",
        totals.holder_waits,
    );
    out.counter(
        "carousel_read_lease_wait_seconds_total",
        "Time for which writes had their quorum and waited for the holder of a read lease.",
        seconds(totals.holder_wait_ns),
    );
    out.counter(
        "carousel_read_lease_revocations_total",
        "Read leases that this node has taken from slow replicas.",
        totals.read_lease_revocations,
    );
}
