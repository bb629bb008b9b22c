//! `FLUSHDB` and `FLUSHALL` on all slots, at one moment: drives the steps of [`carousel_shard::feed::flush_cut`].

use std::collections::BTreeSet;

use carousel_protocol::SlotId;
use carousel_protocol::resp::Version;
use carousel_relay::Routes;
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

/// Why an attempt has ended.
struct Stop {
    error: String,
    may_try_again: bool,
}

impl Stop {
    fn for_now(error: String) -> Self {
        Self { error, may_try_again: true }
    }

    fn for_good(error: String) -> Self {
        Self { error, may_try_again: false }
    }
}

/// Does a step of a flush on this thread's shard.
pub(crate) fn serve_step(handle: &ShardHandle, id: u64, step: FlushStep) -> FlushAnswer {
    let now = handle.now();
    if step == FlushStep::Drain
        && let Err(refusal) = admit_relayed(handle, now, handle.id, handle.first_slot(), true)
    {
        return refusal.into();
    }
    handle.enter_own().core.flush_step(now, id, step)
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
        let error = loop {
            let routes = self.routes();
            // The last release knows no such cut.
            asking.cut = (!routes.is_upgrading).then(|| self.unique_number());
            let attempt = async {
                if let Some(id) = asking.cut {
                    self.close_shards(&routes, id, &mut asking.retries).await?;
                }
                let found = self.ask_primaries(command, version, slots.to_vec(), &mut asking).await;
                found.map_err(|error| Stop { may_try_again: error == LAPSED, error })
            };
            let ended = attempt.await;
            if let Some(id) = asking.cut {
                self.release_shards(&routes, id);
            }
            match ended {
                Ok(found) => return Ok(merge_replies(command.spec.merge, version, replies_of(found))),
                Err(stop) if stop.may_try_again && asking.retries.pause().await => {}
                Err(stop) => break stop.error,
            }
        };
        Err(match asking.may_have_run {
            true => format!("NOQUORUM The flush may have emptied only some slots ({error}), outcome unknown"),
            false => error,
        })
    }

    async fn close_shards(&self, routes: &Routes, id: u64, retries: &mut Retries<'_>) -> Result<(), Stop> {
        if !routes.are_complete
            && let Some(slot) = SlotId::all().find(|slot| routes.target(*slot).is_err())
        {
            return Err(Stop::for_now(given_up(slot, routes, String::new())));
        }
        self.step_on_all(routes, id, FlushStep::Drain, retries).await?;
        self.step_on_all(routes, id, FlushStep::Close, retries).await
    }

    /// Repeats a step until each shard has done it. All get each repetition, so that none gives the flush up.
    async fn step_on_all(
        &self,
        routes: &Routes,
        id: u64,
        step: FlushStep,
        retries: &mut Retries<'_>,
    ) -> Result<(), Stop> {
        let shards = routes.slots_by_target().iter();
        let shards: Vec<_> =
            shards.filter_map(|(target, slots)| Some((*target, slots.iter().next()?))).collect();
        let mut done = BTreeSet::new();
        loop {
            let calls =
                shards.iter().map(|&(target, slot)| self.call_for(slot, target, Call::FlushStep(id, step)));
            for (&(target, slot), response) in shards.iter().zip(join_all(calls).await) {
                match response {
                    Ok(Response::FlushStep(FlushAnswer::Done)) => _ = done.insert(target),
                    Ok(Response::FlushStep(FlushAnswer::Wait)) => {}
                    Ok(Response::FlushStep(FlushAnswer::Failed(error))) => return Err(Stop::for_now(error)),
                    Ok(Response::FlushStep(FlushAnswer::Refused(error))) => {
                        return Err(Stop::for_good(error));
                    }
                    _ => return Err(Stop::for_now(given_up(slot, routes, String::new()))),
                }
            }
            if done.len() == shards.len() {
                return Ok(());
            }
            if !retries.pause().await {
                return Err(Stop::for_good(BUSY.into()));
            }
        }
    }

    /// Opens the shards that have not flushed, without waiting for that.
    fn release_shards(&self, routes: &Routes, id: u64) {
        let release = |target| self.call(target, Call::FlushStep(id, FlushStep::Release));
        let calls: Vec<_> = routes.slots_by_target().keys().copied().map(release).collect();
        self.handle.start(join_all(calls).map(drop));
    }
}
