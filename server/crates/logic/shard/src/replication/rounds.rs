//! The numbers and timers of a primary's exchanges with its replicas and with the config group.

use std::cell::Cell;

/// See the module.
#[derive(Default)]
pub(crate) struct Rounds {
    last_attach: u64,
    /// The latest confirmation round of any slot.
    last_round: u64,
    /// For so many more ticks, every acknowledgement wakes waiting requests.
    acks_watched_ticks: Cell<u8>,
    /// When a change of W is next confirmed to the config group.
    next_report_ns: u64,
}

impl Rounds {
    /// Numbers a new attachment of a replica.
    pub(crate) fn begin_attach(&mut self) -> u64 {
        self.last_attach += 1;
        self.last_attach
    }

    pub(crate) fn last_attach(&self) -> u64 {
        self.last_attach
    }

    /// The number that the next confirmation round will get.
    pub(crate) fn next_round(&self) -> u64 {
        self.last_round + 1
    }

    /// Numbers a new confirmation round.
    pub(crate) fn begin_round(&mut self) -> u64 {
        self.last_round += 1;
        self.last_round
    }

    /// For at least one whole tick, all acknowledgements wake waiting requests, and batching is suspended.
    pub(crate) fn watch_acks(&self) {
        self.acks_watched_ticks.set(2);
    }

    pub(crate) fn are_acks_watched(&self) -> bool {
        self.acks_watched_ticks.get() > 0
    }

    pub(crate) fn tick(&mut self) {
        self.acks_watched_ticks.update(|ticks| ticks.saturating_sub(1));
    }

    /// Whether it is time to confirm a change of W again.
    pub(crate) fn is_report_due(&self, now_ns: u64) -> bool {
        now_ns >= self.next_report_ns
    }

    pub(crate) fn report_again_at(&mut self, at_ns: u64) {
        self.next_report_ns = at_ns;
    }
}
