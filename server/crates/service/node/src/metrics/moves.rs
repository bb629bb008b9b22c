//! The speed of a running move, what limits it, and what clients feel of it.

use serde::{Deserialize, Serialize};

/// Older observations fade within about this time.
const MEMORY_NS: f64 = 2e9;

/// What the sender of a move waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoveLimit {
    /// It leaves time to its own clients.
    Clients,
    /// The receiver leaves time to its clients.
    Receiver,
    /// Acks, which depend on the network and on the receiver's disk.
    Network,
    Bandwidth,
    /// It sends as fast as it can.
    Processor,
    /// It has nothing to send.
    HandOvers,
}

impl MoveLimit {
    pub const ALL: [Self; 6] =
        [Self::Clients, Self::Receiver, Self::Network, Self::Bandwidth, Self::Processor, Self::HandOvers];

    /// Its name in the status and the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Receiver => "receiver",
            Self::Network => "network",
            Self::Bandwidth => "max-bandwidth",
            Self::Processor => "processor",
            Self::HandOvers => "hand-overs",
        }
    }
}

/// The figures of a shard, or their sum. They start from zero with each move.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct MoveFigures {
    pub bytes_per_second: f64,
    /// The recent share of time under each [`MoveLimit`].
    waits: [f64; MoveLimit::ALL.len()],
    pub parked_requests: u64,
    pub parked_ns: u64,
}

impl MoveFigures {
    /// Adds a period in which a shard has sent so many bytes.
    pub fn observe(&mut self, period_ns: u64, bytes: u64, limit: MoveLimit) {
        let period_ns = period_ns.max(1) as f64;
        let weight = (period_ns / MEMORY_NS).min(1.0);
        self.waits.iter_mut().for_each(|share| *share *= 1.0 - weight);
        self.waits[limit as usize] += weight;
        // Below 1 at the start, where the time before the move must not lower the mean.
        let observed: f64 = self.waits.iter().sum();
        self.bytes_per_second += (bytes as f64 * 1e9 / period_ns - self.bytes_per_second) * weight / observed;
    }

    /// What the senders have mostly waited for. Shards with nothing to send count only if no other one is sending.
    pub fn limit(&self) -> MoveLimit {
        const SHARE_MIN: f64 = 0.02;
        let share = |limit: &MoveLimit| self.waits[*limit as usize];
        MoveLimit::ALL
            .into_iter()
            .filter(|limit| *limit != MoveLimit::HandOvers && share(limit) > SHARE_MIN)
            .max_by(|a, b| share(a).total_cmp(&share(b)))
            .unwrap_or(MoveLimit::HandOvers)
    }
}

impl std::iter::Sum for MoveFigures {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            bytes_per_second: sum.bytes_per_second + part.bytes_per_second,
            waits: std::array::from_fn(|limit| sum.waits[limit] + part.waits[limit]),
            parked_requests: sum.parked_requests + part.parked_requests,
            parked_ns: sum.parked_ns + part.parked_ns,
        })
    }
}

impl crate::NodeView {
    /// The sum of the shards' figures of the running move.
    pub fn move_figures(&self) -> MoveFigures {
        self.shards.iter().map(|shard| *shard.running_move.lock()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_right_from_the_start_and_follows_a_change() {
        let mut figures = MoveFigures::default();
        figures.observe(50_000_000, 50, MoveLimit::Clients);
        assert_eq!((figures.bytes_per_second.round(), figures.limit()), (1000.0, MoveLimit::Clients));
        (0..400).for_each(|_| figures.observe(50_000_000, 5, MoveLimit::Bandwidth));
        assert_eq!((figures.bytes_per_second.round(), figures.limit()), (100.0, MoveLimit::Bandwidth));
        (0..400).for_each(|_| figures.observe(50_000_000, 0, MoveLimit::HandOvers));
        assert_eq!(figures.limit(), MoveLimit::HandOvers);
    }
}
