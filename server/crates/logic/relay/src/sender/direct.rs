//! Requests that the client's node executes by itself, because it is their slot's primary.
//!
//! Such a *direct* request makes no call, and its reply stays with the driver. The sender only keeps its bytes until the commit. If that is
//! lost, all open ones are settled and sent again as after a lost response.
//!
//! The open direct requests are always the oldest, and share their slot and their routes. Later requests may start behind them, but no
//! response is used until they have ended.

use std::rc::Rc;

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::DirtyFlag;
use carousel_protocol::SlotId;
use carousel_shard::Request;
use carousel_shard::receipts::{LongRead, Receipt, Stamp, Ticket};

use super::{RequestId, Sender, State, Time};
use crate::order::{Reach, Traits};
use crate::routes::{Routes, Target};
use crate::wire::Options;

/// A direct request that is being executed. It must end in [`Sender::on_direct_reply`] or [`Sender::relay_instead`].
pub struct DirectRequest {
    /// Its number among the client's requests.
    pub id: RequestId,
    /// The stamp for its execution, which puts its ticket and its reply into its record.
    pub stamp: Box<Stamp>,
}

/// A client's open direct requests: those that have begun, and are not known to be committed.
#[derive(Default)]
pub(super) struct Direct {
    pub(super) count: usize,
    /// `None` while none is open.
    place: Option<DirectPlace>,
    /// The stamp that all of them use in turn. Between two requests, its receipt has the open replies that are in no record yet.
    /// `None` while a request executes with it.
    stamp: Option<Box<Stamp>>,
    /// The fence of that stamp.
    is_fenced: DirtyFlag,
}

/// The slot of the open direct requests, and the routes by which this node was its primary.
struct DirectPlace {
    slot: SlotId,
    routes: Rc<Routes>,
}

impl Direct {
    /// Whether some requests are open that were executed by other routes than these.
    pub(super) fn is_rerouted(&self, routes: &Rc<Routes>) -> bool {
        self.place.as_ref().is_some_and(|place| !Rc::ptr_eq(&place.routes, routes))
    }
}

impl Sender {
    /// Whether the order allows the next request to be direct.
    #[inline]
    pub fn allows_direct(&self, slot: SlotId, routes: &Rc<Routes>) -> bool {
        !self.has_relayed()
            && self
                .direct
                .place
                .as_ref()
                .is_none_or(|own| own.slot == slot && Rc::ptr_eq(&own.routes, routes))
    }

    /// Whether the sender has a request that is not direct.
    #[inline]
    pub fn has_relayed(&self) -> bool {
        self.entries.len() > self.direct.count
    }

    /// The slot of the open direct requests.
    pub fn direct_slot(&self) -> Option<SlotId> {
        self.direct.place.as_ref().map(|place| place.slot)
    }

    /// The open direct replies that are in no record, if their slot is on this shard. The [receiver](crate::Receiver::inherit) of the
    /// next batch there must get them, for the receipt of its first write.
    pub fn take_unrecorded(&mut self, target: Target) -> Option<(SlotId, Receipt)> {
        let place =
            self.direct.place.as_ref().filter(|place| place.routes.target(place.slot) == Ok(target))?;
        let stamp = self.direct.stamp.as_mut().filter(|stamp| !stamp.receipt.is_empty())?;
        Some((place.slot, std::mem::take(&mut stamp.receipt)))
    }

    /// Whether a request is direct and open.
    #[inline]
    pub fn is_direct(&self, id: RequestId) -> bool {
        id.0.wrapping_sub(self.first) < self.direct.count
    }

    /// Adds a direct request before its execution. It must end before another request is added.
    #[inline]
    pub fn add_direct(
        &mut self,
        traits: Traits,
        request: Request<'_>,
        options: Option<&Options>,
        routes: &Rc<Routes>,
        now_ns: u64,
    ) -> DirectRequest {
        let id = self.add(Reach::Slot(request.slot), traits, request, options);
        let ticket = self.take_tickets(1 + u64::from(traits.queued), routes);
        self.entry(id).state = State::Direct { number: ticket.number, since_ns: now_ns };
        let direct = &mut self.direct;
        direct.count += 1;
        direct.place.get_or_insert_with(|| DirectPlace { slot: request.slot, routes: routes.clone() });
        let mut stamp =
            direct.stamp.take().unwrap_or_else(|| Box::new(Stamp::new(None, direct.is_fenced.clone())));
        stamp.ticket = routes.receipts_by.is_some().then_some(ticket);
        stamp.is_recorded = false;
        if !stamp.receipt.is_empty()
            && let State::Direct { number: oldest, .. } = self.entries[0].state
        {
            stamp.receipt.keep_from(oldest);
        }
        DirectRequest { id, stamp }
    }

    /// The last direct request has been executed. If it has made no record, as a read does, its reply joins the receipt of the next
    /// write. Once that write has taken effect, the request could not be repeated with the same result. `request` is `None` for a
    /// script or transaction.
    #[inline]
    pub fn on_direct_reply(&mut self, direct: DirectRequest, request: Option<Request<'_>>, reply: &[u8]) {
        let mut stamp = direct.stamp;
        if let Some(ticket) = stamp.ticket
            && !stamp.is_recorded
            && !is_planted(Bug::ReceiptLacksOpenReplies)
        {
            let read =
                request.and_then(|request| LongRead::of(request.command(), request.version, reply.len()));
            stamp.receipt.add(ticket, reply, read);
        }
        self.keep_stamp(stamp);
    }

    /// The last direct request has not been executed, and is started like any other.
    pub fn relay_instead(&mut self, time: Time, DirectRequest { id, stamp }: DirectRequest, reach: Reach) {
        self.keep_stamp(stamp);
        if self.is_direct(id) {
            self.has_widened |= reach == Reach::Any;
            self.entry(id).reach = reach;
            self.set_back(id, State::Waiting);
            self.direct.count -= 1;
            self.after_direct(|| time);
        }
    }

    #[inline]
    fn keep_stamp(&mut self, stamp: Box<Stamp>) {
        if !stamp.is_fenced.is_set() {
            self.direct.stamp = Some(stamp);
        }
    }

    /// Forgets the oldest direct request, which is committed. If [`Self::has_relayed`], the driver must then call [`Self::advance`].
    #[inline]
    pub fn on_direct_commit(&mut self, time: impl FnOnce() -> Time) {
        self.direct.count -= 1;
        self.pop_answer();
        self.after_direct(time);
    }

    /// The commit of the oldest direct request is lost, or overdue. All open ones become uncertain, so [`Self::advance`] asks the slot's
    /// present primary for their receipts. The oldest's timeout has begun at `since_ns`, on the clock of timeouts.
    #[cold]
    pub fn on_direct_loss(&mut self, time: Time, since_ns: u64) {
        let Direct { count, place: Some(DirectPlace { routes, .. }), is_fenced, .. } =
            std::mem::take(&mut self.direct)
        else {
            return;
        };
        // The last request may still be waiting for its slot, and must not execute after this.
        is_fenced.set();
        self.entries[0].since_ns = Some(since_ns);
        let ticket = self.take_tickets(0, &routes);
        for id in (self.first..self.first + count).map(RequestId) {
            let State::Direct { number, since_ns } = self.entry(id).state else {
                unreachable!("it is counted")
            };
            if is_planted(Bug::DirectWriteRepeated) {
                self.retry_or_fail(id, time, || "TRYAGAIN".into());
                continue;
            }
            self.doubt(time, id, Ticket { number, ..ticket }, &routes, since_ns);
        }
        self.after_direct(|| time);
    }

    /// Uses the responses that have waited for the direct requests, once those have ended.
    #[inline]
    fn after_direct(&mut self, time: impl FnOnce() -> Time) {
        if self.direct.count > 0 {
            return;
        }
        self.direct.place = None;
        if let Some(stamp) = &mut self.direct.stamp {
            stamp.receipt.clear();
        }
        if !self.calls.is_empty() {
            let time = time();
            let targets: Vec<_> = self.calls.iter().map(|call| call.target).collect();
            for target in targets {
                self.use_responses(time, target);
            }
        }
    }
}
