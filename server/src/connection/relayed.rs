//! Hands a connection's requests to its [`Relay`], and executes those that need several nodes but no relay.

use carousel_shard::command::CommandRef;
use std::sync::Arc;

use carousel_admin::counts_cluster_keys;
use carousel_commands::Now;
use carousel_node::clients::TrackingHandle;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, Group};
use carousel_protocol::resp::Argv;
use carousel_relay::{ClientMarks, Description, Options, Reach, RequestId, Traits};
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{Refusal, Request};
use futures::FutureExt as _;

use super::input::Input;
use super::outbox::Outbox;
use super::request::{Begun, Flow, later, refused};
use super::serve::Connection;
use super::work::Task;
use crate::execute::observe::Observer;
use crate::execute::session::execute_in_session;
use crate::execute::{each_shard, error_reply};
use crate::plan::{Plan, Relayed};
use crate::relay::driver::Publishing;
use crate::relay::{Relay, RelayedReply, describe};

/// What a request on several slots counts towards the bound of its connection. Few of those run at a time.
const TRANSACTION_BYTES: usize = 16 << 10;
/// The same for a message, which needs a call to each node.
const MESSAGE_BYTES: usize = 1 << 10;
const NO_MAP: &str = "CLUSTERDOWN This node has restarted, and has not reached its cluster yet";
const REMOVED: &str = "CLUSTERDOWN This node has been removed from its cluster. Connect to another node";

impl Connection {
    /// Carries out [`Plan::Relayed`].
    pub(crate) fn run_relayed(
        &mut self,
        now: Now,
        relayed: Relayed,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> Flow {
        self.copy_reads.interrupt();
        match relayed {
            Relayed::Atomic => self.run_atomic(now, CommandRef { spec, argv, database: self.database }),
            Relayed::Publish if !self.is_monitored() => {
                self.relay_in_batch(self.describe_message(), spec, argv, None);
                Ok(Begun::PassedOn)
            }
            Relayed::Subscribe if self.router.is_listening() && self.outbox.is_relay_idle() => {
                self.run_in_session(now, spec, argv)
            }
            Relayed::Refused(text) => refused(text),
            _ => later(Task::Apart(Plan::Relayed(relayed))),
        }
    }

    /// Starts a script, or a command over several slots.
    fn run_atomic(&mut self, now: Now, command: CommandRef<'_>) -> Flow {
        if let Some(behind) = self.behind_subscriptions() {
            return Ok(behind);
        }
        let description = match describe(&self.router, [command].into_iter(), &[]) {
            Ok(description) => description,
            Err(_) if let Some(behind) = self.behind_execution(self.is_monitored()) => return Ok(behind),
            Err(text) => {
                self.observer.show(&self.handle, command, false);
                return self.fail(&text);
            }
        };
        let is_script = command.spec.is_script();
        if is_script && let Some(own) = self.slot_for_direct_transaction(now, &description, command, &[]) {
            let options = self.user_name().map(|user| Options { user: Some(user), ..Options::default() });
            return self.run_transaction_directly(now, &own, description.traits, command, options);
        }
        // `relay` fills the options with the user and the tracking that a script's commands need.
        let has_options = is_script && (self.session.login.limits.is_some() || self.observer.is_tracking());
        let options = has_options.then(Options::default);
        self.relay_in_batch(description, command.spec, command.argv, options);
        Ok(Begun::PassedOn)
    }

    /// Whether the primaries of unsharded databases send the messages of their requests.
    pub(crate) fn primaries_publish(&self) -> bool {
        self.handle.has_other_members()
    }

    /// A `PUBLISH` behind a request that publishes at the primary goes the same way. Otherwise each would wait for the other's reply.
    fn describe_message(&self) -> Description {
        let publishing = self.with_relay(|relay| relay.publishing);
        match publishing {
            Some(Publishing { slot, .. })
                if self.database.lasting_home() == Some(slot) && self.primaries_publish() =>
            {
                Description { reach: Reach::Slot(slot), traits: Traits::default().with_message() }
            }
            _ => Description { reach: Reach::Message, traits: Traits::default() },
        }
    }

    /// Holds up a request that depends on the mode of its database, for at most `write-timeout`.
    #[cold]
    pub(crate) fn await_map(&mut self, now: Now, plan: Plan, spec: &CommandSpec) -> Result<(), Refusal> {
        use Relayed::{AllKeys, Atomic, Batch, Search};
        let uses_keys = matches!(
            plan,
            Plan::InCluster(_) | Plan::BlockingInCluster | Plan::Relayed(Atomic | Batch | AllKeys | Search)
        );
        if !uses_keys && !matches!(spec.id, CommandId::Watch | CommandId::Exec) {
            return Ok(());
        }
        if self.handle.node.map().has_left() {
            // Most clients try another address only after a disconnect.
            self.session.closing = true;
            return Err(Refusal::Answer(REMOVED.into()));
        }
        if now.mono_ns < self.input_since_ns.unwrap_or(now.mono_ns) + self.handle.settings().commit_timeout_ns
        {
            return Err(Refusal::Locked);
        }
        match spec.id {
            CommandId::Exec => self.discard_transaction(),
            // A `WATCH` may go on: its `EXEC` fails if it has got the mode wrong.
            CommandId::Watch => return Ok(()),
            _ => {}
        }
        Err(Refusal::Unavailable(NO_MAP.into()))
    }

    /// `MONITOR` shows a relayed command once it has run. To keep the order of its lines, other commands wait for that.
    pub(crate) fn is_monitored(&self) -> bool {
        !self.handle.node.monitors.is_empty()
    }

    /// What a command without keys, or `WATCH`, must wait for, if it could tell that it has overtaken relayed requests.
    #[inline]
    pub(crate) fn behind_relayed(&self, spec: &CommandSpec, argv: Argv<'_>) -> Option<Begun> {
        if spec.id == CommandId::Exec
            && let Some(behind) = self.behind_subscriptions()
        {
            return Some(behind);
        }
        if self.outbox.is_relay_idle() {
            return None;
        }
        let is_own = matches!(spec.group_id(), Group::Connection | Group::Transactions)
            || matches!(spec.id, CommandId::Time | CommandId::Wait);
        if !is_own || self.session.subscriber.is_some() && spec.group_id() == Group::Connection {
            return Some(Begun::Behind(Outbox::is_relay_idle));
        }
        let stops_clients = spec.id == CommandId::Client && spec.flags_for(argv).contains(Flags::ADMIN);
        self.behind_execution(spec.id == CommandId::Watch || stops_clients || self.is_monitored())
    }

    /// If `applies`, makes the next request wait until all relayed requests have been executed.
    pub(crate) fn behind_execution(&self, applies: bool) -> Option<Begun> {
        (applies && !self.outbox.flush_and_is_executed())
            .then_some(Begun::Behind(Outbox::flush_and_is_executed))
    }

    /// Runs `work` on the connection's relay, which it makes if there is none yet.
    #[inline]
    pub(crate) fn with_relay<T>(&self, work: impl FnOnce(&mut Relay) -> T) -> T {
        let new =
            || Relay::new(&self.router, Some(Arc::clone(&self.session.client)), Observer::of(&self.session));
        work(self.outbox.relay.borrow_mut().get_or_insert_with(new))
    }

    /// See [`Options::user`].
    fn user_name(&self) -> Option<String> {
        self.session.login.limits.as_ref().map(|account| account.name.clone())
    }

    /// See [`ClientMarks::author`].
    #[inline]
    fn author(&self) -> Option<u64> {
        self.session.tracking.as_ref().and_then(TrackingHandle::author)
    }

    /// Adds a request to the relay, which sends it when the outbox next [drives](Relay::poll) it. Any `options` also get what the
    /// request's scripts need to know of the client.
    #[inline]
    pub(crate) fn relay(
        &self,
        Description { reach, mut traits }: Description,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        mut options: Option<Options>,
    ) -> RequestId {
        traits.write_quorum = self.session.write_quorum.filter(|_| traits.writes);
        self.copy_reads.interrupt();
        if traits.writes {
            self.copy_reads.note_write();
        }
        let slot = if let Reach::Slot(slot) = reach { slot } else { self.view.own_slot };
        let author = self.author().filter(|_| traits.writes);
        if author.is_some() || traits.carries_messages {
            options.get_or_insert_default();
        }
        self.with_relay(|relay| {
            if let Some(options) = &mut options {
                options.client = ClientMarks {
                    author,
                    publication: traits.carries_messages.then(|| relay.sender.next_name()),
                };
                let tracker = self.observer.tracker.clone().filter(|tracker| tracker.tracks_reads);
                options.tracks_reads = tracker.is_some();
                // An `EXEC` has chosen its user, because it may log in.
                if spec.id != CommandId::Exec {
                    options.user = self.user_name();
                }
                relay.observer.tracker = tracker.or(relay.observer.tracker.take());
            }
            let request = self.relayed_request(spec, slot, argv);
            relay.add(Description { reach, traits }, request, options.as_ref())
        })
    }

    #[inline]
    pub(crate) fn relayed_request<'a>(
        &self,
        spec: &'static CommandSpec,
        slot: SlotId,
        argv: Argv<'a>,
    ) -> Request<'a> {
        // The commands of an `EXEC` have their own databases.
        let database = if spec.id == CommandId::Exec { self.database.plain() } else { self.database };
        Caller { database, ..self.caller() }.request(spec, slot, argv)
    }

    /// As [`Self::relay`], and leaves a place for the reply in the batch.
    #[inline]
    pub(crate) fn relay_in_batch(
        &mut self,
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
            self.note_written_slots(&description);
        }
        let id = self.relay(description, spec, argv, options);
        self.batch.add_relayed(id);
        id
    }

    /// Records for `WAIT` which slots a request may write.
    #[inline]
    fn note_written_slots(&mut self, description: &Description) {
        match &description.reach {
            Reach::Slot(slot) if !description.traits.may_widen => self.note_write_for_wait(Some(*slot)),
            Reach::Slots(slots) => {
                for slot in slots {
                    self.note_write_for_wait(Some(*slot));
                }
            }
            _ => self.note_write_for_wait(None),
        }
    }

    pub(crate) fn has_relayed_reply(&self, id: RequestId) -> bool {
        self.with_relay(|relay| relay.sender.first_answer().is_some_and(|answered| answered.id == id))
    }

    /// Awaits the reply to a relayed request that has no place in a batch.
    pub(crate) async fn relayed_reply(&self, id: RequestId, input: &mut Input) -> RelayedReply {
        self.until(input, |_| self.has_relayed_reply(id)).await;
        let mut reply = Vec::new();
        let fate = self.with_relay(|relay| relay.take(id, &mut reply));
        RelayedReply { reply, fate: fate.expect("the request has its reply") }
    }

    /// Executes a command that is neither relayed nor part of a transaction. All earlier requests have ended.
    pub(crate) async fn execute_apart(&mut self, command: &OwnedCommand, plan: Plan) -> Vec<u8> {
        let router = self.router.clone();
        let caller = self.caller();
        let mut reply = Vec::new();
        if let Some(scoped) = self.scoped(command.spec, command.argv()) {
            return Box::pin(router.execute_scoped(scoped, command, &mut self.session, true)).await;
        }
        match plan {
            Plan::InCluster(_) => {
                let command = OwnedCommand::of(command.spec, self.database, command.argv());
                let execution =
                    router.execute_all([command.clone()].into_iter()).map(|replies| replies.concat());
                return self.with_write_quorum(&command, Box::pin(execution)).await;
            }
            Plan::Relayed(Relayed::Batch) => {
                let caller = Caller { client: self.author().unwrap_or(0), ..caller };
                return self
                    .with_write_quorum(command, Box::pin(router.execute_batch(caller, command)))
                    .await;
            }
            Plan::Relayed(Relayed::AllKeys) => {
                let slots = self.listed_slots(command.spec.id);
                // After `CLIENT FORWARD ON`, the command has no layout yet.
                let routed = (!self.session.kind().relays())
                    .then(|| OwnedCommand::of(command.spec, self.database, command.argv()));
                let command = routed.as_ref().unwrap_or(command);
                return self
                    .with_write_quorum(
                        command,
                        Box::pin(router.execute_on_all(command, caller.version, &slots)),
                    )
                    .await;
            }
            Plan::Relayed(Relayed::Search) => {
                // After `CLIENT FORWARD ON`, the client port also serves an unsharded database.
                let caller = Caller { database: self.database, ..caller };
                let command = OwnedCommand::of_caller(caller, command.spec, command.argv());
                return router.execute_search(caller, &command).await;
            }
            Plan::Relayed(Relayed::Nodes) => {
                return router.execute_on_nodes(command, &mut self.session).await;
            }
            Plan::Relayed(Relayed::Publish) => return router.publish(command, None).await,
            Plan::Relayed(Relayed::Refused(text)) => return error_reply(text),
            Plan::Relayed(Relayed::Subscribe) if !router.is_listening() => router.listen().await,
            Plan::Report => {
                if command.spec.id == CommandId::Info && counts_cluster_keys(command.argv(), &self.session) {
                    Box::pin(router.refresh_key_counts()).await;
                }
                each_shard::publish_metrics(&self.handle).await;
            }
            _ => {}
        }
        let _stand_in = match plan {
            Plan::Relayed(Relayed::Track) => Box::pin(router.find_receiver(command.argv())).await,
            _ => None,
        };
        execute_in_session(command, &mut self.session, &self.handle, &mut reply, self.handle.now());
        if plan == Plan::Relayed(Relayed::Track) && self.session.tracking.is_some() {
            router.follow_changes().await;
        }
        reply
    }
}
