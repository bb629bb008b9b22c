//! A node's figures of local reads, for the cluster's status.

use carousel_node::metrics::Totals;
use carousel_protocol::admin::LocalReads;

pub(crate) fn figures(totals: &Totals) -> LocalReads {
    let mut figures = LocalReads::default();
    figures.local = totals.local_reads;
    figures.via_primary = totals.reads_via_primary();
    figures.leases_held = totals.read_leases_held;
    figures.waits = totals.holder_waits;
    figures.waited_us = totals.holder_wait_ns / 1000;
    figures
}
