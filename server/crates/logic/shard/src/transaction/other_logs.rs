//! What a reply on a lone node waits for besides its own shard's log.
//!
//! A transaction on several shards releases its slots before its records are written. After a crash it survives only if every
//! one of its logs has it, and later writes to its slots are discarded with it. So the transaction gets a number, its slots
//! remember that number, and a reply that has seen such a slot waits until all transactions up to the number are in all their
//! logs. A transaction gets its number while it holds its slots, so whatever it depends on has a lower one.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_cluster::planted::{Bug, is_planted};
use carousel_protocol::SlotId;

use crate::{CommitWait, Slots};

/// Numbers a node's transactions with locks, from 1, and tracks which are logged. Clones are the same board.
#[derive(Clone, Default)]
pub struct CommitBoard(Arc<Board>);

#[derive(Default)]
struct Board {
    /// All transactions up to this one are in all their logs. It changes only under the mutex.
    logged: AtomicU64,
    /// For each later transaction, the number of logs that lack it.
    missing: Mutex<VecDeque<u16>>,
}

impl CommitBoard {
    fn missing(&self) -> MutexGuard<'_, VecDeque<u16>> {
        self.0.missing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Numbers a transaction that is about to [commit](crate::view::Transactions::commit) on so many shards.
    pub fn begin(&self, shards: u16) -> u64 {
        let mut missing = self.missing();
        missing.push_back(shards);
        self.0.logged.load(Ordering::Relaxed) + missing.len() as u64
    }

    /// The last number given.
    pub fn last(&self) -> u64 {
        let missing = self.missing();
        self.0.logged.load(Ordering::Relaxed) + missing.len() as u64
    }

    /// Whether all transactions up to this one are in all their logs.
    #[inline]
    pub fn is_logged(&self, number: u64) -> bool {
        number <= self.0.logged.load(Ordering::SeqCst)
    }

    /// One more log has each of these transactions.
    fn note_logged(&self, numbers: impl Iterator<Item = u64>) {
        let mut missing = self.missing();
        let mut logged = self.0.logged.load(Ordering::Relaxed);
        numbers.for_each(|number| missing[(number - logged - 1) as usize] -= 1);
        while missing.pop_front_if(|logs| *logs == 0).is_some() {
            logged += 1;
        }
        self.0.logged.store(logged, Ordering::SeqCst);
    }
}

/// The transactions on several shards that a shard's slots depend on.
#[derive(Default)]
pub(crate) struct OtherLogs {
    board: CommitBoard,
    /// Transactions that this shard's log lacks, each with the iteration that has its `Commit`.
    unlogged: VecDeque<(u64, u64)>,
    /// By slot index, the transaction that the slot depends on. It takes no memory until there is one.
    by_slot: Vec<u64>,
    /// The transaction that all slots depend on.
    of_all: u64,
    /// The highest of those numbers, or 0 once it is known to be logged.
    last: u64,
}

impl OtherLogs {
    /// Whether a slot may depend on another log.
    #[inline]
    pub(crate) fn is_any(&self) -> bool {
        self.last != 0
    }

    pub fn is_logged(&self, number: u64) -> bool {
        self.board.is_logged(number)
    }

    /// The `Commit` of a transaction is in this iteration's records.
    pub(crate) fn expect(&mut self, iteration: u64, number: u64) {
        self.unlogged.push_back((iteration, number));
    }

    /// The iterations up to this one are durable.
    #[inline]
    pub(crate) fn durable(&mut self, iteration: u64) {
        let count = self.unlogged.partition_point(|(of, _)| *of <= iteration);
        if count > 0 {
            self.board.note_logged(self.unlogged.drain(..count).map(|(_, number)| number));
        }
        if self.is_any() && self.is_logged(self.last) {
            self.last = 0;
        }
    }

    /// The unlogged transaction that these slots depend on. `None` stands for all slots.
    pub(crate) fn pending(&self, indices: Option<impl Iterator<Item = usize>>) -> Option<u64> {
        if !self.is_any() || is_planted(Bug::ReplyBeforeOtherLog) {
            return None;
        }
        let of_slot = |index| self.by_slot.get(index).copied().unwrap_or(0);
        let number = indices.map_or(self.last, |indices| indices.map(of_slot).fold(self.of_all, u64::max));
        (!self.is_logged(number)).then_some(number)
    }

    /// Makes these slots depend on a transaction. `None` stands for all slots.
    pub(crate) fn depend(&mut self, indices: Option<impl Iterator<Item = usize>>, number: u64) {
        self.last = self.last.max(number);
        let Some(indices) = indices else { return self.of_all = self.of_all.max(number) };
        for index in indices {
            if index >= self.by_slot.len() {
                self.by_slot.resize((index + 1).next_power_of_two(), 0);
            }
            self.by_slot[index] = self.by_slot[index].max(number);
        }
    }

    /// Joins the board of the node's other shards.
    pub(crate) fn share_commits(&mut self, board: CommitBoard) {
        self.board = board;
    }

    /// The unlogged transaction that these slots depend on. No slots means any slot.
    pub(crate) fn pending_commit(&self, slots: &Slots, seen: &[SlotId]) -> Option<u64> {
        self.pending((!seen.is_empty()).then(|| seen.iter().map(|slot| slots.index(*slot))))
    }
}

impl CommitWait {
    /// A wait for a lone shard's own log, which also waits for all logs of this transaction.
    pub(crate) fn and_other_logs(self, number: Option<u64>) -> Self {
        let Some(number) = number else { return self };
        let iterations = if let Self::Turn(iteration) = self { iteration + 1 } else { 0 };
        Self::AllLogs { iterations, number }
    }
}

#[cfg(test)]
mod tests {

    use carousel_protocol::resp::Version;
    use carousel_protocol::{NodeId, ShardId, key_slot};
    use carousel_wal::RecordKind;

    use super::*;
    use crate::testing::{NOW, one_of_shards, request, room, run};
    use crate::{CommitWaitState, LockRequest, Shard};

    /// Two shards, with three keys each.
    struct Node {
        shards: [Shard; 2],
        keys: [Vec<String>; 2],
        board: CommitBoard,
    }

    impl Node {
        fn new() -> Self {
            let ids = [ShardId(0), ShardId(1)];
            let board = CommitBoard::default();
            let mut shards = ids.map(|id| one_of_shards(NodeId::default(), id, 2));
            shards.iter_mut().for_each(|shard| shard.log().share_commits(board.clone()));
            let is_on = |id, key: &String| ShardId::of_slot(key_slot(key.as_bytes()), 2) == id;
            let keys =
                ids.map(|id| (0..).map(|n| format!("k{n}")).filter(|key| is_on(id, key)).take(3).collect());
            Self { shards, keys, board }
        }

        /// Increments the first key of each shard in one transaction.
        fn transact(&mut self) {
            let id = self.shards[0].new_transaction();
            let number = self.board.begin(2);
            for (shard, keys) in self.shards.iter_mut().zip(&self.keys) {
                let slots = LockRequest::Slots(vec![key_slot(keys[0].as_bytes())]);
                assert_eq!(shard.transactions().try_lock(id, &slots, true), Ok(true));
                shard.act(id, |shard| run(shard, &format!("INCR {}", keys[0])));
                shard.transactions().commit(id, &[ShardId(0), ShardId(1)], Some(number));
                shard.transactions().unlock(id);
            }
        }

        /// Runs a command on the first shard. `A`, `B` and `C` stand for its keys.
        fn wait_of(&mut self, line: &str) -> CommitWait {
            let key = |word: &str| {
                let index = ["A", "B", "C"].iter().position(|name| *name == word);
                index.map_or(word.to_owned(), |n| self.keys[0][n].clone())
            };
            let line = line.split(' ').map(key).collect::<Vec<_>>().join(" ");
            request(&line).execute(&mut self.shards[0], NOW, Version::Resp2, &mut Vec::new(), &room).unwrap()
                [0]
        }

        fn write_log(&mut self, shard: usize) -> Vec<RecordKind> {
            let output = self.shards[shard].end_turn();
            self.shards[shard].durable(output.turn);
            crate::testing::kinds_in(&output.log.concat())
        }

        fn is_released(&self, wait: CommitWait) -> bool {
            self.shards[0].hold_state(wait) == CommitWaitState::Released
        }
    }

    #[test]
    fn a_reply_that_has_seen_a_transaction_waits_for_all_its_logs() {
        let mut node = Node::new();
        node.transact();
        node.write_log(0);
        let waits = ["GET A", "INCR A", "DBSIZE", "SET B 1"].map(|line| node.wait_of(line));
        node.write_log(0);
        assert_eq!(waits.map(|wait| node.is_released(wait)), [false, false, false, true]);
        node.write_log(1);
        assert!(waits.iter().all(|wait| node.is_released(*wait)));
        assert_eq!(node.wait_of("GET A"), CommitWait::None);
    }

    #[test]
    fn a_read_waits_for_the_commit_of_a_transaction_whose_records_are_already_durable() {
        let mut node = Node::new();
        let id = node.shards[0].new_transaction();
        let key = node.keys[0][0].clone();
        let slots = LockRequest::Slots(vec![key_slot(key.as_bytes())]);
        assert_eq!(node.shards[0].transactions().try_lock(id, &slots, true), Ok(true));
        node.shards[0].act(id, |shard| run(shard, &format!("INCR {key}")));
        node.write_log(0);
        node.shards[0].transactions().commit(id, &[ShardId(0)], Some(node.board.begin(1)));
        node.shards[0].transactions().unlock(id);
        let wait = node.wait_of("GET A");
        assert!(!node.is_released(wait));
        node.write_log(0);
        assert!(node.is_released(wait));
    }

    #[test]
    fn transactions_on_a_hot_key_share_one_write_of_each_log() {
        let mut node = Node::new();
        (0..100).for_each(|_| node.transact());
        let wait = node.wait_of("GET A");
        for shard in 0..2 {
            assert!(!node.is_released(wait));
            assert_eq!(node.write_log(shard).len(), 300);
        }
        assert!(node.is_released(wait));
    }

    #[test]
    fn a_write_that_is_derived_from_an_unlogged_transaction_is_discarded_with_it() {
        let mut node = Node::new();
        node.transact();
        node.write_log(0);
        node.wait_of("COPY A B");
        assert_eq!(node.write_log(0), [RecordKind::Begin, RecordKind::Effects, RecordKind::Commit]);
        let waits = ["GET B", "GET C"].map(|line| node.wait_of(line));
        assert_eq!(waits.map(|wait| node.is_released(wait)), [false, true]);
    }
}
