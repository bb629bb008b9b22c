//! Finds out whether writes took effect whose primary has not answered. See [`carousel_shard::receipts`].

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::SlotId;
use carousel_shard::distributed::Blob;
use carousel_shard::receipts::{Inquiry, Settled, Ticket};
use carousel_shard::{CommitWait, CommitWaitState};
use futures::future::join_all;

use super::message::{Call, Response};
use super::routes::Routes;
use super::serve::wait_for_commits;
use super::{Proxy, Retries};
use crate::worker::ShardHandle;

pub(super) const REPLY_LOST: &str = "ERR the command was executed, but its reply was lost in a failover";

/// Requests that were sent with tickets.
pub(super) struct Sent<'a> {
    routes: &'a Routes,
    first: Ticket,
    count: u64,
    at_ns: u64,
}

/// What has become of the requests on one slot.
#[derive(Default)]
pub(super) struct Fate {
    /// The replies of those that were executed, by their position. An empty one was too long to be kept.
    pub(super) replies: BTreeMap<usize, Vec<u8>>,
    /// Whether the others are known to have taken no effect.
    pub(super) is_certain: bool,
}

impl Sent<'_> {
    /// The ticket of the request at this position.
    pub(super) fn ticket(&self, position: usize) -> Ticket {
        Ticket { number: self.first.number + position as u64, ..self.first }
    }

    /// For a request that cannot have been executed before this time.
    pub(super) fn not_before(self, ns: u64) -> Self {
        Self { at_ns: self.at_ns.max(ns), ..self }
    }

    fn inquiry(&self, slot: SlotId) -> Option<Inquiry> {
        let epoch = self.routes.receipts_by.as_ref()?.slots.run_of(slot)?.epoch;
        Some(Inquiry { slot, epoch, first: self.first, count: self.count })
    }

    fn fate(&self, settled: Settled, now_ns: u64) -> Fate {
        let is_certain = settled.is_complete(now_ns - self.at_ns);
        let by_position = |(number, reply): (u64, Blob)| ((number - self.first.number) as usize, reply.0);
        Fate { replies: settled.replies.into_iter().map(by_position).collect(), is_certain }
    }
}

impl Proxy {
    /// Tickets for so many requests that are about to be sent by these routes, unless the cluster has no receipts.
    pub(super) fn tickets<'a>(&self, routes: &'a Routes, count: usize) -> Option<Sent<'a>> {
        let (epoch, count) = (routes.receipts_by.as_ref()?.last_epoch, count as u64);
        let first = Ticket {
            origin: self.origin,
            number: self.next_ticket.replace(self.next_ticket.get() + count),
            epoch,
        };
        Some(Sent { routes, first, count, at_ns: self.handle.now().mono_ns })
    }

    /// Asks the primaries of these slots, until all have answered or the time is over.
    pub(super) async fn settle(
        &self,
        sent: &Sent<'_>,
        mut open: BTreeSet<SlotId>,
        retries: &mut Retries<'_>,
    ) -> BTreeMap<SlotId, Fate> {
        let mut fates = BTreeMap::new();
        loop {
            let (routes, mut by_target) = (self.routes(), BTreeMap::<_, Vec<_>>::new());
            for &slot in &open {
                if let Ok(target) = routes.target(slot) {
                    by_target.entry(target).or_default().extend(sent.inquiry(slot));
                }
            }
            let calls = by_target
                .iter()
                .map(|(target, inquiries)| self.call(*target, Call::Settle(inquiries.clone())));
            let responses = join_all(calls).await;
            for (inquiries, response) in by_target.values().zip(responses) {
                let Ok(Response::Settled(answers)) = response else { continue };
                for (inquiry, settled) in
                    inquiries.iter().zip(answers).filter_map(|(one, answer)| Some((one, answer?)))
                {
                    open.remove(&inquiry.slot);
                    fates.insert(inquiry.slot, sent.fate(settled, self.handle.now().mono_ns));
                }
            }
            if open.is_empty() || !retries.pause().await {
                return fates;
            }
        }
    }

    /// As [`Self::settle`], for one request. `None` if no primary has answered.
    pub(super) async fn settle_one(
        &self,
        sent: &Sent<'_>,
        slot: SlotId,
        retries: &mut Retries<'_>,
    ) -> Option<Fate> {
        self.settle(sent, [slot].into(), retries).await.remove(&slot)
    }
}

/// Answers a `Settle` call.
pub(super) async fn serve(handle: &ShardHandle, inquiries: &[Inquiry]) -> Response {
    let answers = handle.core.borrow_mut().settle(handle.now(), inquiries);
    let (asked_ns, waits) =
        (handle.now().mono_ns, answers.iter().flatten().map(|(_, wait)| *wait).collect::<Vec<_>>());
    wait_for_commits(handle, waits.iter().copied()).await;
    let (core, waited_ns) = (handle.core.borrow(), handle.now().mono_ns - asked_ns);
    let confirmed = |(settled, wait): (Settled, CommitWait)| {
        let is_committed = core.hold_state(wait) == CommitWaitState::Released;
        is_committed.then(|| Settled { covered_ns: settled.covered_ns + waited_ns, ..settled })
    };
    Response::Settled(answers.into_iter().map(|answer| answer.and_then(confirmed)).collect())
}
