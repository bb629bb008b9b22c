//! Hands a connection's requests to its [`Relay`].

use std::sync::Arc;

use carousel_commands::Now;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_relay::{ClientMarks, Description, Options, Reach, RequestId, Traits};
use carousel_shard::Request;
use carousel_shard::command::{Caller, CommandRef};

use super::Pipeline;
use crate::connection::flow::{Begun, Flow};
use crate::connection::requester::Requester;
use crate::execute::observe::Observer;
use crate::plan::Incoming;
use crate::relay::driver::Publishing;
use crate::relay::{Relay, describe};

/// What a request on several slots counts towards the bound of its connection. Few of those run at a time.
const TRANSACTION_BYTES: usize = 16 << 10;
/// The same for a message, which needs a call to each node.
const MESSAGE_BYTES: usize = 1 << 10;

impl Pipeline {
    /// Relays a command to the primary of its slot.
    #[inline]
    pub(in crate::connection) fn relay_to_slot(
        &mut self,
        requester: &Requester,
        request: &Incoming<'_>,
        slot: SlotId,
    ) -> Flow {
        self.relay_in_batch(
            requester,
            Description::on_slot(slot, request.spec),
            request.spec,
            request.argv,
            None,
        );
        Ok(Begun::PassedOn)
    }

    /// Starts a script, or a command over several slots.
    pub(in crate::connection) fn relay_atomic(
        &mut self,
        requester: &Requester,
        now: Now,
        request: &Incoming<'_>,
    ) -> Flow {
        let Requester { handle, router, session, observer, .. } = requester;
        let Incoming { spec, argv, .. } = *request;
        let command = CommandRef { spec, argv, database: requester.database() };
        let description = match describe(router, [command].into_iter(), &[]) {
            Ok(description) => description,
            Err(text) => {
                observer.show(handle, command, false);
                return self.fail(&text);
            }
        };
        if spec.is_script()
            && let Some(own) = self.slot_for_direct_transaction(requester, now, &description, command, &[])
        {
            let options =
                requester.user_name().map(|user| Options { user: Some(user), ..Options::default() });
            return self.run_transaction_directly(requester, now, &own, description.traits, command, options);
        }
        // `relay` fills the options with the user and the tracking that a script's commands need.
        let has_options = spec.is_script() && (session.login.limits.is_some() || observer.is_tracking());
        self.relay_in_batch(requester, description, spec, argv, has_options.then(Options::default));
        Ok(Begun::PassedOn)
    }

    /// Relays a `PUBLISH`. Behind a request that publishes at the primary, it goes the same way. Otherwise each would wait for the
    /// other's reply.
    pub(in crate::connection) fn relay_message(
        &mut self,
        requester: &Requester,
        request: &Incoming<'_>,
    ) -> Flow {
        let description = match self.with_relay(requester, |relay| relay.publishing) {
            Some(Publishing { slot, .. })
                if requester.database().lasting_home() == Some(slot)
                    && requester.handle.has_other_members() =>
            {
                Description { reach: Reach::Slot(slot), traits: Traits::default().with_message() }
            }
            _ => Description { reach: Reach::Message, traits: Traits::default() },
        };
        self.relay_in_batch(requester, description, request.spec, request.argv, None);
        Ok(Begun::PassedOn)
    }

    /// Runs `work` on the connection's relay, which it makes if there is none yet.
    #[inline]
    pub(in crate::connection) fn with_relay<T>(
        &self,
        requester: &Requester,
        work: impl FnOnce(&mut Relay) -> T,
    ) -> T {
        let Requester { router, session, .. } = requester;
        let new = || Relay::new(router, Some(Arc::clone(&session.client)), Observer::of(session));
        work(self.outbox.relay.borrow_mut().get_or_insert_with(new))
    }

    /// Adds a request to the relay, which sends it when the outbox next [drives](Relay::poll) it. Any `options` also get what the
    /// request's scripts need to know of the client.
    #[inline]
    pub(in crate::connection) fn relay(
        &self,
        requester: &Requester,
        Description { reach, mut traits }: Description,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        mut options: Option<Options>,
    ) -> RequestId {
        traits.write_quorum = requester.write_quorum_if(traits.writes);
        self.copy_reads.interrupt();
        if traits.writes {
            self.copy_reads.note_write();
        }
        let slot = if let Reach::Slot(slot) = reach { slot } else { requester.planner().view().own_slot };
        let author = requester.author().filter(|_| traits.writes);
        if author.is_some() || traits.carries_messages {
            options.get_or_insert_default();
        }
        self.with_relay(requester, |relay| {
            if let Some(options) = &mut options {
                let publication = traits.carries_messages.then(|| relay.sender.next_name());
                options.client = ClientMarks { author, publication };
                let tracker = requester.observer.tracker.clone().filter(|tracker| tracker.tracks_reads);
                options.tracks_reads = tracker.is_some();
                // An `EXEC` has chosen its user, because it may log in.
                if spec.id != CommandId::Exec {
                    options.user = requester.user_name();
                }
                relay.observer.tracker = tracker.or(relay.observer.tracker.take());
            }
            let request = relayed_request(requester, spec, slot, argv);
            relay.add(Description { reach, traits }, request, options.as_ref())
        })
    }

    /// As [`Self::relay`], and leaves a place for the reply in the batch.
    #[inline]
    pub(in crate::connection) fn relay_in_batch(
        &mut self,
        requester: &Requester,
        description: Description,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        options: Option<Options>,
    ) -> RequestId {
        self.batch.request_bytes += match description.reach {
            Reach::Slot(_) => 0,
            Reach::Message => MESSAGE_BYTES,
            Reach::Slots(_) | Reach::Any => TRANSACTION_BYTES,
        };
        if description.traits.writes {
            self.note_written_slots(requester, &description);
        }
        let id = self.relay(requester, description, spec, argv, options);
        self.await_relayed(id);
        id
    }

    /// Leaves a place in the batch for the reply to a request that the relay has.
    #[inline]
    pub(in crate::connection) fn await_relayed(&mut self, id: RequestId) {
        self.batch.add_relayed(id);
    }

    /// Records for `WAIT` which slots a request may write.
    #[inline]
    fn note_written_slots(&mut self, requester: &Requester, description: &Description) {
        match &description.reach {
            Reach::Slot(slot) if !description.traits.may_widen => {
                self.note_write_in_cluster(requester, Some(*slot))
            }
            Reach::Slots(slots) => {
                for slot in slots {
                    self.note_write_in_cluster(requester, Some(*slot));
                }
            }
            _ => self.note_write_in_cluster(requester, None),
        }
    }

    pub(in crate::connection) fn has_relayed_reply(&self, id: RequestId) -> bool {
        let relay = self.outbox.relay.borrow();
        relay.as_ref().and_then(|relay| relay.sender.first_answer()).is_some_and(|answered| answered.id == id)
    }
}

#[inline]
pub(super) fn relayed_request<'a>(
    requester: &Requester,
    spec: &'static CommandSpec,
    slot: SlotId,
    argv: Argv<'a>,
) -> Request<'a> {
    let caller = requester.routed_caller();
    // The commands of an `EXEC` have their own databases.
    let database = if spec.id == CommandId::Exec { caller.database.plain() } else { caller.database };
    Caller { database, ..caller }.request(spec, slot, argv)
}
