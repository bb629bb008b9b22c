//! Sends the rounds of a change of mode to the shards, and pauses between them for the sake of clients.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use carousel_node::ModeWork;
use carousel_protocol::SlotId;
use carousel_shard::mode_change::{Pass, Progress, Round};
use tokio::time::{Instant, sleep};

use super::member::Answers;
use super::work_at_shard;
use crate::error::Result;
use crate::run::Control;

/// See the module. The work is on the threads of all nodes, so no one thread's scheduler could pace it.
pub(super) struct Sender<'a> {
    pub(super) control: &'a Control,
    has_clients: AtomicBool,
    rounds: AtomicU64,
}

impl<'a> Sender<'a> {
    pub(super) fn new(control: &'a Control) -> Self {
        Self { control, has_clients: AtomicBool::new(true), rounds: AtomicU64::new(0) }
    }

    pub(super) fn note_clients(&self, answers: &Answers) {
        self.has_clients.store(answers.any(|answer| answer.has_clients), Ordering::Relaxed);
    }

    /// How many rounds have been answered.
    pub(super) fn rounds(&self) -> u64 {
        self.rounds.load(Ordering::Relaxed)
    }

    /// Delivers a round. If the cluster has clients and the round is not `hurried`, it then pauses for as long as that has taken.
    pub(super) async fn send(&self, round: Round, is_hurried: bool) -> Result<Vec<(SlotId, Progress)>> {
        /// A round that has taken longer has mostly waited.
        const PAUSE_MAX: std::time::Duration = std::time::Duration::from_millis(20);
        let began = Instant::now();
        let answers = work_at_shard(self.control, ModeWork::Send(round)).await?;
        self.rounds.fetch_add(1, Ordering::Relaxed);
        if !is_hurried && self.has_clients.load(Ordering::Relaxed) {
            sleep(began.elapsed().min(PAUSE_MAX)).await;
        }
        Ok(answers)
    }

    /// Runs a pass to its end, and gives `take` each answer.
    pub(super) async fn run(&self, mut pass: Pass, mut take: impl FnMut(Progress)) -> Result<()> {
        while let Some(round) = pass.next_round() {
            for (slot, progress) in self.send(round, false).await? {
                pass.receive(slot, &progress);
                take(progress);
            }
        }
        Ok(())
    }
}
