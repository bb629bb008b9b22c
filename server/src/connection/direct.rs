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
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_relay::{Description, DirectRequest, Options, Reach, Traits};
use carousel_shard::command::{Caller, CommandRef, OwnedCommand, Scope};
use carousel_shard::{CommitWait, Consistency, Request};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::request::{Begun, Flow, later};
use super::serve::Connection;
use super::way::{OwnSlot, Way};
use super::work::Task;
use crate::execute::Executed;
use crate::execute::attempt::{Terms, admit_relayed, attempt};
use crate::execute::command::may_visit;
use crate::execute::messages::Finished;
use crate::execute::observe::Observer;
use crate::execute::transaction::exec::{Atomic, Ran, execute_relayed};
use crate::relay::{caller_of, cut_off_reply};
use crate::worker::ShardHandle;

/// A direct script or `EXEC` that has begun. It may hold locks, so it must be polled at once.
pub(super) type Running = LocalBoxFuture<'static, Ended>;

/// A direct script or `EXEC` that has ended.
pub(crate) struct Ended {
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

impl Connection {
    /// Whether a direct request may stay open. Hooks and output limits work only on requests that the relay has sent.
    #[inline]
    fn may_stay_open(&self) -> bool {
        self.is_plain && !self.handle.settings().has_hard_output_limit
    }

    /// Executes a data command directly. `None` if the caller must relay it.
    #[inline]
    pub(super) fn run_directly(
        &mut self,
        now: Now,
        own: &OwnSlot,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Option<Begun> {
        let request = Caller { database: self.database, ..self.caller() }.request(spec, own.slot, argv);
        let mut traits = Traits::of(spec);
        if !traits.writes && self.outbox.is_relay_idle() {
            return self.read_directly(now, own, request, traits);
        }
        if !self.may_stay_open() {
            return None;
        }
        if traits.writes {
            traits.write_quorum = self.session.write_quorum;
            self.note_write_for_wait(Some(own.slot));
        }
        // A write needs its stamp before it executes, so that its record gets the receipt.
        let mut direct = self.open_direct(now, own, request, traits, None);
        let terms = Terms {
            consistency: Consistency { write_quorum: traits.write_quorum, ..Consistency::default() },
            stamp: traits.writes.then_some(&mut *direct.stamp),
            ..Terms::default()
        };
        let start = self.batch.out.len();
        let Some(wait) = self.attempt_directly(now, own.shard, request, terms) else {
            return Some(self.relay_instead(direct, Reach::Slot(own.slot)));
        };
        self.hold_until_commit(direct, Some(request), &[(own.shard, wait)], start);
        Some(Begun::Replied)
    }

    /// Executes a read that follows no open request. Most such reads see only committed data, and so are never opened.
    #[inline]
    fn read_directly(
        &mut self,
        now: Now,
        own: &OwnSlot,
        request: Request<'_>,
        traits: Traits,
    ) -> Option<Begun> {
        let start = self.batch.out.len();
        let wait = self.attempt_directly(now, own.shard, request, Terms::default())?;
        if wait == CommitWait::None || is_planted(Bug::UncommittedRead) {
            return Some(Begun::Replied);
        }
        if !self.may_stay_open() {
            self.batch.out.truncate(start);
            return None;
        }
        let direct = self.open_direct(now, own, request, traits, None);
        self.hold_until_commit(direct, Some(request), &[(own.shard, wait)], start);
        Some(Begun::Replied)
    }

    /// Gives the relay its copy of a request.
    #[inline]
    fn open_direct(
        &self,
        now: Now,
        own: &OwnSlot,
        request: Request<'_>,
        traits: Traits,
        options: Option<&Options>,
    ) -> DirectRequest {
        self.with_relay(|relay| relay.add_direct(traits, request, options, &own.routes, now.mono_ns))
    }

    /// Makes the reply in `batch.out[start..]` wait for its commits. [`Batch::settle`](super::batch::Batch::settle) goes on from here.
    #[inline]
    fn hold_until_commit(
        &mut self,
        direct: DirectRequest,
        request: Option<Request<'_>>,
        waits: &[(ShardId, CommitWait)],
        start: usize,
    ) {
        self.batch.add_direct(direct.id, waits, start);
        self.with_relay(|relay| relay.sender.on_direct_reply(direct, request, &self.batch.out[start..]));
    }

    /// Executes a command if nothing holds it up, and appends its reply. Returns what the reply waits for, or `None` if the command
    /// has had no effect.
    #[inline]
    fn attempt_directly(
        &mut self,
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
        attempt(&self.handle, now, shard, Scope::Slot, request, terms, out, |wait| own_wait = wait).ok()?;
        if out.len() > self.handle.settings().output_bytes_max {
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
    fn relay_instead(&mut self, direct: DirectRequest, reach: Reach) -> Begun {
        self.batch.add_relayed(direct.id);
        self.with_relay(|relay| relay.relay_instead(direct, reach));
        Begun::PassedOn
    }

    /// The slot of a script, or of an `EXEC` with these commands, if it can be a direct request.
    pub(crate) fn slot_for_direct_transaction(
        &self,
        now: Now,
        description: &Description,
        command: CommandRef<'_>,
        queued: &[OwnedCommand],
    ) -> Option<OwnSlot> {
        let Description { reach: Reach::Slot(slot), traits } = *description else { return None };
        let Way::Primary(own) = self.way_to(slot, command.spec, command.argv) else { return None };
        let is_simple = self.may_stay_open()
            && !traits.publishes
            && self.session.write_quorum.is_none()
            && admit_relayed(&self.handle, now, own.shard, slot, traits.writes).is_ok();
        if !is_simple {
            return None;
        }
        let shard = self.handle.try_enter(own.shard)?;
        let is_free = |command| {
            let fits_this_thread = shard.is_own() || may_visit(&shard, command);
            fits_this_thread && shard.core.blocked.offers_before(command, None).is_empty()
        };
        let mut commands = queued.iter().map(OwnedCommand::borrowed).chain([command]);
        commands.all(is_free).then_some(own)
    }

    /// Executes a script or an `EXEC` directly. The connection awaits one that takes long.
    pub(crate) fn run_transaction_directly(
        &mut self,
        now: Now,
        own: &OwnSlot,
        traits: Traits,
        command: CommandRef<'_>,
        options: Option<Options>,
    ) -> Flow {
        self.copy_reads.interrupt();
        if traits.writes {
            self.note_write_for_wait((!traits.may_widen).then_some(own.slot));
        }
        let request = self.relayed_request(command.spec, own.slot, command.argv);
        let direct = self.open_direct(now, own, request, traits, options.as_ref());
        let options = options.unwrap_or_default();
        let Ok(caller) = caller_of(&self.handle, request, &options) else {
            return Ok(self.relay_instead(direct, Reach::Slot(own.slot)));
        };
        // The request does not wait for its slot here: the relay does that.
        let atomic = Atomic { caller, command: request.into(), slot: own.slot, options, until_ns: 0 };
        let mut running = execute(self.handle.clone(), self.observer.clone(), atomic, direct).boxed_local();
        match running.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ended) => Ok(self.end_transaction(ended)),
            Poll::Pending => later(Task::Direct(running)),
        }
    }

    /// Gives a direct script or `EXEC` its place in the batch.
    pub(super) fn end_transaction(&mut self, Ended { direct, outcome }: Ended) -> Begun {
        match outcome {
            Outcome::Executed(Executed { reply, waits }) => {
                let start = self.batch.out.len();
                self.batch.out.extend_from_slice(&reply);
                // The relay forgets a request at the end of its last wait, so there must be one.
                let no_wait = [(self.handle.id, CommitWait::None)];
                self.hold_until_commit(direct, None, if waits.is_empty() { &no_wait } else { &waits }, start);
                Begun::Replied
            }
            Outcome::Refused(reach) => self.relay_instead(direct, reach),
            Outcome::Unconfirmed => {
                self.with_relay(|relay| relay.lose_direct(self.handle.since_now()));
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
