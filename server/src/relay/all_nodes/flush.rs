//! `FLUSHDB` and `FLUSHALL` on all slots, at one moment: drives the steps of [`carousel_shard::feed::flush_cut`].

use std::collections::BTreeSet;
use std::time::Duration;

use carousel_cluster::SlotMask;
use carousel_protocol::SlotId;
use carousel_protocol::resp::Version;
use carousel_relay::{Routes, Target};
use carousel_runtime::current;
use carousel_shard::command::OwnedCommand;
use carousel_shard::feed::flush_cut::{FlushAnswer, FlushStep, LAPSED};
use futures::FutureExt as _;
use futures::future::join_all;

use super::keyspace::{Asking, merge_replies, replies_of};
use crate::execute::attempt::admit_relayed;
use crate::relay::message::{Call, Response};
use crate::relay::{Retries, Router, given_up};
use crate::worker::ShardHandle;

const BUSY: &str =
    "TRYAGAIN The flush has waited too long for transactions, scripts or a backup. Nothing was changed";

/// How long the first attempt may drain. Transactions across nodes wait meanwhile, and one under way may need a slot that is
/// waiting to move. So a flush gives way after this time, for as long again, and then tries for twice the time.
const DRAIN_FIRST: Duration = Duration::from_millis(50);
const DRAIN_MAX: Duration = Duration::from_millis(400);

/// Why an attempt has ended.
struct Stop {
    error: String,
    retry: Retry,
}

#[derive(PartialEq)]
enum Retry {
    Never,
    Soon,
    /// After the transactions that the attempt has held up.
    AfterGivingWay,
}

impl Stop {
    fn for_now(error: String) -> Self {
        Self { error, retry: Retry::Soon }
    }

    fn for_good(error: String) -> Self {
        Self { error, retry: Retry::Never }
    }
}

/// What the shards have answered to one step.
#[derive(Default)]
struct Round {
    /// The error of a shard that could not flush now.
    failure: Option<String>,
    /// The version of the newest map that one of their nodes has.
    map_version: u64,
}

/// Does a step of a flush on this thread's shard.
pub(crate) fn serve_step(handle: &ShardHandle, id: u64, step: FlushStep) -> Response {
    let now = handle.now();
    let admitted = match step {
        FlushStep::Drain => admit_relayed(handle, now, handle.id, handle.first_slot(), true),
        FlushStep::Close | FlushStep::Release => Ok(()),
    };
    let answer = match admitted {
        Ok(()) => handle.enter_own().core.flush_step(now, id, step),
        Err(refusal) => refusal.into(),
    };
    Response::FlushStep { answer, map_version: handle.node.map().state.version }
}

impl Router {
    /// Flushes these slots. Returns the reply, or the text of the error.
    pub(super) async fn flush(
        &self,
        command: &OwnedCommand,
        version: Version,
        slots: &[SlotId],
    ) -> Result<Vec<u8>, String> {
        let mut asking = Asking::new(self);
        let mut patience = DRAIN_FIRST;
        let error = loop {
            let routes = self.routes();
            let cut = self.unique_number();
            asking.cut = Some(cut);
            let attempt = async {
                self.close_shards(&routes, cut, patience, &mut asking.retries).await?;
                let found = self.ask_primaries(command, version, slots.to_vec(), &mut asking).await;
                found.map_err(
                    |error| if error == LAPSED { Stop::for_now(error) } else { Stop::for_good(error) },
                )
            };
            let ended = attempt.await;
            self.release_shards(&self.routes(), cut);
            let stop = match ended {
                Ok(found) => return Ok(merge_replies(command.spec.merge, version, replies_of(found))),
                Err(stop) => stop,
            };
            if stop.retry == Retry::Never || !asking.retries.pause().await {
                break stop.error;
            }
            if stop.retry == Retry::AfterGivingWay {
                current::sleep(patience).await;
                patience = (2 * patience).min(DRAIN_MAX);
            }
        };
        Err(match asking.may_have_run {
            true => format!("NOQUORUM The flush may have emptied only some slots ({error}), outcome unknown"),
            false => error,
        })
    }

    async fn close_shards(
        &self,
        routes: &Routes,
        id: u64,
        patience: Duration,
        retries: &mut Retries<'_>,
    ) -> Result<(), Stop> {
        if !routes.are_complete
            && let Some(slot) = SlotId::all().find(|slot| routes.target(*slot).is_err())
        {
            return Err(Stop::for_now(given_up(slot, routes, String::new())));
        }
        self.drain(routes, id, patience, retries).await?;
        self.close(&self.routes(), id, retries).await
    }

    /// Ends when no slot is moving, and this node knows where each has ended up.
    async fn drain(
        &self,
        routes: &Routes,
        id: u64,
        patience: Duration,
        retries: &mut Retries<'_>,
    ) -> Result<(), Stop> {
        let since = self.handle.since_now();
        let mut open = BTreeSet::from_iter(routes.slots_by_target().keys().copied());
        let mut drained_version = None;
        loop {
            let round = self.step_on_all(routes, id, FlushStep::Drain, &mut open).await?;
            if open.is_empty() && round.failure.is_none() {
                let version = *drained_version.get_or_insert(round.map_version);
                if self.handle.node.map().state.version >= version {
                    return Ok(());
                }
            }
            if Duration::from_nanos(self.handle.waited_ns(since)) > patience || !retries.pause().await {
                let error = round.failure.unwrap_or_else(|| BUSY.into());
                return Err(Stop { error, retry: Retry::AfterGivingWay });
            }
        }
    }

    async fn close(&self, routes: &Routes, id: u64, retries: &mut Retries<'_>) -> Result<(), Stop> {
        let mut open = BTreeSet::from_iter(routes.slots_by_target().keys().copied());
        loop {
            let round = self.step_on_all(routes, id, FlushStep::Close, &mut open).await?;
            if let Some(error) = round.failure {
                return Err(Stop::for_now(error));
            }
            if open.is_empty() {
                return Ok(());
            }
            if !retries.pause().await {
                return Err(Stop::for_good(BUSY.into()));
            }
        }
    }

    /// Sends a step to all shards, so that none gives the flush up. Those that have done it leave `open`.
    async fn step_on_all(
        &self,
        routes: &Routes,
        id: u64,
        step: FlushStep,
        open: &mut BTreeSet<Target>,
    ) -> Result<Round, Stop> {
        let ask = async |target: Target, slots: &SlotMask| {
            let slot = slots.iter().next().expect("a target leads slots");
            match self.call_for(slot, target, Call::FlushStep(id, step)).await {
                Ok(Response::FlushStep { answer, map_version }) => Ok((target, answer, map_version)),
                _ => Err(Stop::for_now(given_up(slot, routes, String::new()))),
            }
        };
        let calls = routes.slots_by_target().iter().map(|(target, slots)| ask(*target, slots));
        let mut round = Round::default();
        for response in join_all(calls).await {
            let (target, answer, map_version) = response?;
            round.map_version = round.map_version.max(map_version);
            match answer {
                FlushAnswer::Done => _ = open.remove(&target),
                FlushAnswer::Wait => {}
                FlushAnswer::Failed(error) => round.failure = Some(error),
                FlushAnswer::Refused(error) => return Err(Stop::for_good(error)),
            }
        }
        Ok(round)
    }

    /// Opens the shards that have not flushed, without waiting for that.
    fn release_shards(&self, routes: &Routes, id: u64) {
        let release = |target| self.call(target, Call::FlushStep(id, FlushStep::Release));
        let calls: Vec<_> = routes.slots_by_target().keys().copied().map(release).collect();
        self.handle.start(join_all(calls).map(drop));
    }
}
