//! *Direct* requests: those that a connection executes by itself, because its node is their slot's primary.
//!
//! A direct request is *open* until its commit. Meanwhile its reply waits in the [batch](super::batch), and the relay keeps a copy of
//! the request. If the commit is lost, the relay takes the request over. It asks the slot's new primary for the request's
//! [receipt](carousel_shard::receipts), and replies from it. If there is none, it sends the request again. If the primary cannot
//! tell, the client gets an error that says that the outcome is unknown.

use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::Now;
use carousel_protocol::ShardId;
use carousel_relay::{Description, DirectRequest, Options, Reach, Traits, is_long};
use carousel_shard::command::{CommandRef, OwnedCommand, Scope};
use carousel_shard::{CommitWait, Consistency, Request};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::Pipeline;
use super::relayed::relayed_request;
use crate::connection::flow::{Begun, Flow, Task, later};
use crate::connection::requester::Requester;
use crate::execute::Executed;
use crate::execute::attempt::{Terms, admit_relayed, attempt};
use crate::execute::command::may_visit;
use crate::execute::messages::Finished;
use crate::execute::observe::Observer;
use crate::execute::transaction::exec::{Atomic, Ran, execute_relayed};
use crate::plan::{Incoming, OwnSlot, Primary};
use crate::relay::{caller_of, cut_off_reply};
use crate::worker::ShardHandle;

/// A direct script or `EXEC` that has begun. It may hold locks, so it must be polled at once.
pub(in crate::connection) type Running = LocalBoxFuture<'static, Ended>;

/// A direct script or `EXEC` that has ended.
pub(in crate::connection) struct Ended {
    direct: DirectRequest,
    outcome: Outcome,
}

enum Outcome {
    Executed(Executed),
    /// Nothing has changed. The relay must start the request, with this reach.
    Refused(Reach),
    /// The request's messages were dropped, because its commit is not confirmed.
    Unconfirmed,
}

/// Whether a direct request may stay open. Hooks and output limits work only on requests that the relay has sent.
#[inline]
fn may_stay_open(requester: &Requester) -> bool {
    requester.is_plain() && !requester.handle.settings().has_hard_output_limit
}

impl Pipeline {
    /// Executes a data command directly. The relay gets one that has to wait for anything but its commit.
    #[inline]
    pub(in crate::connection) fn run_directly(
        &mut self,
        requester: &Requester,
        now: Now,
        request: &Incoming<'_>,
        own: &OwnSlot,
    ) -> Flow {
        self.copy_reads.interrupt();
        let for_shard = requester.routed_caller().request(request.spec, own.slot, request.argv);
        match self.try_directly(requester, now, own, for_shard) {
            Some(begun) => Ok(begun),
            None => self.relay_to_slot(requester, request, own.slot),
        }
    }

    /// `None` if the command has had no effect, and the relay does not have it.
    #[inline]
    fn try_directly(
        &mut self,
        requester: &Requester,
        now: Now,
        own: &OwnSlot,
        request: Request<'_>,
    ) -> Option<Begun> {
        let mut traits = Traits::of(request.spec);
        if !traits.writes && self.outbox.is_relay_idle() {
            return self.read_directly(requester, now, own, request, traits);
        }
        // The relay executes a long request from its own copy, when the connection has freed its input.
        if !may_stay_open(requester) || is_long(request.argv) {
            return None;
        }
        if traits.writes {
            traits.write_quorum = requester.session.write_quorum;
            self.note_write_in_cluster(requester, Some(own.slot));
        }
        // A write needs its stamp before it executes, so that its record gets the receipt.
        let mut direct = self.open_direct(requester, now, own, request, traits, None);
        let terms = Terms {
            consistency: Consistency { write_quorum: traits.write_quorum, ..Consistency::default() },
            stamp: traits.writes.then_some(&mut *direct.stamp),
            ..Terms::default()
        };
        let start = self.batch.out.len();
        let Some(wait) = self.attempt_directly(requester, now, own.shard, request, terms) else {
            return Some(self.relay_instead(requester, direct, Reach::Slot(own.slot)));
        };
        self.hold_until_commit(requester, direct, Some(request), &[(own.shard, wait)], start);
        Some(Begun::Replied)
    }

    /// Executes a read that follows no open request. Most such reads see only committed data, and so are never opened.
    #[inline]
    fn read_directly(
        &mut self,
        requester: &Requester,
        now: Now,
        own: &OwnSlot,
        request: Request<'_>,
        traits: Traits,
    ) -> Option<Begun> {
        let start = self.batch.out.len();
        let wait = self.attempt_directly(requester, now, own.shard, request, Terms::default())?;
        if wait == CommitWait::None || is_planted(Bug::UncommittedRead) {
            return Some(Begun::Replied);
        }
        if !may_stay_open(requester) {
            self.batch.out.truncate(start);
            return None;
        }
        let direct = self.open_direct(requester, now, own, request, traits, None);
        self.hold_until_commit(requester, direct, Some(request), &[(own.shard, wait)], start);
        Some(Begun::Replied)
    }

    /// Gives the relay its copy of a request.
    #[inline]
    fn open_direct(
        &self,
        requester: &Requester,
        now: Now,
        own: &OwnSlot,
        request: Request<'_>,
        traits: Traits,
        options: Option<&Options>,
    ) -> DirectRequest {
        self.with_relay(requester, |relay| {
            relay.add_direct(traits, request, options, &own.routes, now.mono_ns)
        })
    }

    /// Makes the reply in `batch.out[start..]` wait for its commits. [`Batch::settle`](super::batch::Batch::settle) goes on from here.
    #[inline]
    fn hold_until_commit(
        &mut self,
        requester: &Requester,
        direct: DirectRequest,
        request: Option<Request<'_>>,
        waits: &[(ShardId, CommitWait)],
        start: usize,
    ) {
        self.batch.add_direct(direct.id, waits, start);
        self.with_relay(requester, |relay| {
            relay.sender.on_direct_reply(direct, request, &self.batch.out[start..])
        });
    }

    /// Executes a command if nothing holds it up, and appends its reply. Returns what the reply waits for, or `None` if the command
    /// has had no effect.
    #[inline]
    fn attempt_directly(
        &mut self,
        requester: &Requester,
        now: Now,
        shard: ShardId,
        request: Request<'_>,
        terms: Terms<'_>,
    ) -> Option<CommitWait> {
        let out = &mut self.batch.out;
        let start = out.len();
        let writes = terms.stamp.is_some();
        let terms = Terms { follows_offers: true, ..terms };
        let mut own_wait = CommitWait::None;
        attempt(&requester.handle, now, shard, Scope::Slot, request, terms, out, |wait| own_wait = wait)
            .ok()?;
        if out.len() > requester.handle.settings().output_bytes_max {
            // The batch is beyond the output limit. The relay repeats a read, and applies the limit to its reply alone.
            if !writes {
                out.truncate(start);
                return None;
            }
            cut_off_reply(out, start);
        }
        Some(own_wait)
    }

    /// Lets the relay start a request that was opened as a direct one, and has not been executed.
    #[cold]
    fn relay_instead(&mut self, requester: &Requester, direct: DirectRequest, reach: Reach) -> Begun {
        self.batch.add_relayed(direct.id);
        self.with_relay(requester, |relay| relay.relay_instead(direct, reach));
        Begun::PassedOn
    }

    /// The slot of a script, or of an `EXEC` with these commands, if it can be a direct request.
    pub(in crate::connection) fn slot_for_direct_transaction(
        &self,
        requester: &Requester,
        now: Now,
        description: &Description,
        command: CommandRef<'_>,
        queued: &[OwnedCommand],
    ) -> Option<OwnSlot> {
        let Description { reach: Reach::Slot(slot), traits } = *description else { return None };
        let Primary::Here(own) = self.primary_of(requester, slot) else { return None };
        let is_simple = may_stay_open(requester)
            && !traits.publishes
            && requester.session.write_quorum.is_none()
            && admit_relayed(&requester.handle, now, own.shard, slot, traits.writes).is_ok();
        if !is_simple {
            return None;
        }
        let shard = requester.handle.try_enter(own.shard)?;
        let is_free = |command| {
            let fits_this_thread = shard.is_own() || may_visit(&shard, command);
            fits_this_thread && shard.core.blocked.offers_before(command, None).is_empty()
        };
        let mut commands = queued.iter().map(OwnedCommand::borrowed).chain([command]);
        commands.all(is_free).then_some(own)
    }

    /// Executes a script or an `EXEC` directly. The connection awaits one that takes long.
    pub(in crate::connection) fn run_transaction_directly(
        &mut self,
        requester: &Requester,
        now: Now,
        own: &OwnSlot,
        traits: Traits,
        command: CommandRef<'_>,
        options: Option<Options>,
    ) -> Flow {
        self.copy_reads.interrupt();
        if traits.writes {
            self.note_write_in_cluster(requester, (!traits.may_widen).then_some(own.slot));
        }
        let request = relayed_request(requester, command.spec, own.slot, command.argv);
        let direct = self.open_direct(requester, now, own, request, traits, options.as_ref());
        let options = options.unwrap_or_default();
        let Ok(caller) = caller_of(&requester.handle, request, &options) else {
            return Ok(self.relay_instead(requester, direct, Reach::Slot(own.slot)));
        };
        // The request does not wait for its slot here: the relay does that.
        let atomic = Atomic { caller, command: request.into(), slot: own.slot, options, until_ns: 0 };
        let mut running =
            execute(requester.handle.clone(), requester.observer.clone(), atomic, direct).boxed_local();
        match running.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ended) => Ok(self.end_transaction(requester, ended)),
            Poll::Pending => later(Task::Direct(running)),
        }
    }

    /// Gives a direct script or `EXEC` its place in the batch.
    pub(in crate::connection) fn end_transaction(
        &mut self,
        requester: &Requester,
        Ended { direct, outcome }: Ended,
    ) -> Begun {
        match outcome {
            Outcome::Executed(Executed { reply, waits }) => {
                let start = self.batch.out.len();
                self.batch.out.extend_from_slice(&reply);
                // The relay forgets a request at the end of its last wait, so there must be one.
                let no_wait = [(requester.handle.id, CommitWait::None)];
                self.hold_until_commit(
                    requester,
                    direct,
                    None,
                    if waits.is_empty() { &no_wait } else { &waits },
                    start,
                );
                Begun::Replied
            }
            Outcome::Refused(reach) => self.relay_instead(requester, direct, reach),
            Outcome::Unconfirmed => {
                self.with_relay(requester, |relay| relay.lose_direct(requester.handle.since_now()));
                self.batch.add_relayed(direct.id);
                Begun::PassedOn
            }
        }
    }
}

async fn execute(
    handle: Rc<ShardHandle>,
    observer: Observer,
    atomic: Atomic,
    mut direct: DirectRequest,
) -> Ended {
    let slot = atomic.slot;
    let mut reply = Vec::new();
    let outcome = match execute_relayed(&handle, &observer, atomic, &mut direct.stamp, &mut reply).await {
        Ok(Ran::InSlot(Finished { waits, messages: None })) => Outcome::Executed(Executed { reply, waits }),
        Ok(Ran::InSlot(Finished { waits, messages: Some(messages) })) => match messages.delivered.await {
            Ok(_) => Outcome::Executed(Executed { reply, waits }),
            Err(_) => Outcome::Unconfirmed,
        },
        Ok(Ran::NeedsOtherSlots) => Outcome::Refused(Reach::Any),
        Err(_) => Outcome::Refused(Reach::Slot(slot)),
    };
    Ended { direct, outcome }
}
