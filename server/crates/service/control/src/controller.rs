//! Drives the pure [`Controller`]: gives it events, and performs its actions on the config group, the other nodes and
//! the shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_cluster::config::{ConfigCommand, ConfigReply};
use carousel_cluster::controller::{
    Action, Controller, Event, Grant, Leadership, LocalNode, Purpose, RESIGN_PAUSE_NS, Renewal, SealReply,
    Ticket,
};
use carousel_node::ToShard;
use carousel_peer::patience::Patience;
use carousel_protocol::ShardId;
use carousel_raft::{ConfigGroup, ProposeError};
use carousel_runtime::clock;
use carousel_wal::{DiskStorage, RegistrationNote};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::spawn;

/// The first timeout of a proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const SEAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest sleep, so that changed settings are noticed.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// Pause after a registration could not be noted on disk.
const NOTE_FAILED_PAUSE: Duration = Duration::from_secs(5);

/// Pause after a repair did not fit.
const MISFIT_PAUSE: Duration = Duration::from_secs(10);

/// A message to the controller's task.
pub(super) enum Input {
    Event(Event),
    /// A member's call, and where its answer goes.
    Renewal(Renewal, oneshot::Sender<Option<Grant>>),
}

struct Driver {
    control: Arc<Control>,
    controller: Controller,
    inputs: mpsc::UnboundedSender<Input>,
    note: RegistrationNote<DiskStorage>,
    calls: BTreeMap<Ticket, oneshot::Sender<Option<Grant>>>,
    last_ticket: u64,
    /// Held while a repair is measured and proposed.
    repairing: Arc<tokio::sync::Mutex<()>>,
    proposer: Proposer,
}

/// Proposes the controller's commands, and waits longer for a leader that has been slow. A new leader is asked at once in any case.
#[derive(Clone)]
struct Proposer {
    group: ConfigGroup,
    patience: Arc<Mutex<Patience>>,
}

impl Proposer {
    async fn propose(&self, command: ConfigCommand) -> Result<ConfigReply, String> {
        let timeout = self.patience.lock().timeout(Instant::now());
        let outcome = self.group.propose(command, timeout).await;
        if let Err(ProposeError::Unknown { .. }) = outcome {
            self.patience.lock().missed(Instant::now(), timeout);
        }
        outcome.map_err(|error| error.to_string())
    }
}

/// Runs until the config group stops.
pub(super) async fn run_controller(
    control: Arc<Control>,
    (sender, mut inputs): (mpsc::UnboundedSender<Input>, mpsc::UnboundedReceiver<Input>),
    note: RegistrationNote<DiskStorage>,
) {
    let group = &control.group;
    let mut states = group.state();
    let mut unreachable = group.unreachable();
    let mut leader = group.leader_watch();
    let mut leadership = group.leadership();
    unreachable.mark_changed();
    leader.mark_changed();
    leadership.mark_changed();
    let mut driver = Driver {
        control: control.clone(),
        controller: Controller::new(states.borrow_and_update().clone()),
        inputs: sender,
        note,
        calls: BTreeMap::new(),
        last_ticket: 0,
        repairing: Arc::default(),
        proposer: Proposer {
            group: group.clone(),
            patience: Arc::new(Mutex::new(Patience::new(PROPOSE_TIMEOUT))),
        },
    };
    loop {
        let sleep = Duration::from_nanos(driver.controller.wake_ns().saturating_sub(clock::now_ns()));
        let event = tokio::select! {
            Some(input) = inputs.recv() => driver.event_of(input),
            changed = states.changed() => match changed {
                Ok(()) => Event::State(states.borrow_and_update().clone()),
                Err(_) => return,
            },
            Ok(()) = unreachable.changed() => Event::Unreachable(unreachable.borrow_and_update().clone()),
            Ok(()) = leader.changed() => Event::Leader(*leader.borrow_and_update()),
            Ok(()) = leadership.changed() => Event::Leadership(leadership.borrow_and_update().map(|leadership| {
                let silence = leadership.predecessor_silent_since.elapsed();
                let predecessor_silent_since_ns = clock::now().saturating_sub(silence).as_nanos() as u64;
                Leadership { term: leadership.term, predecessor_silent_since_ns }
            })),
            () = tokio::time::sleep(sleep.min(SLEEP_MAX)) => Event::Tick,
        };
        // An answer of the config group must not overtake the state that it refers to.
        if states.has_changed().unwrap_or(false) {
            let state = states.borrow_and_update().clone();
            driver.step(Event::State(state));
        }
        driver.step(event);
    }
}

impl Driver {
    fn event_of(&mut self, input: Input) -> Event {
        match input {
            Input::Event(event) => event,
            Input::Renewal(renewal, answer) => {
                self.last_ticket += 1;
                let ticket = Ticket(self.last_ticket);
                self.calls.insert(ticket, answer);
                Event::Renewal { ticket, renewal }
            }
        }
    }

    fn step(&mut self, event: Event) {
        let now = clock::now();
        let mut actions = Vec::new();
        if let Event::Leader(leader) = event {
            self.control.view.cluster_stats.set_leader(leader);
        }
        let settings = self.control.view.settings();
        let local = LocalNode {
            spec: self.control.spec(),
            lease_ms: settings.failover_timeout_ms,
            replica_port: settings.announced_ports().replica,
            tls_port: settings.announced_tls_port(),
            shard_ports: settings.announced_shard_ports(),
            hostname: settings.cluster_announce_hostname.clone(),
            repair_delay_ms: u64::from(settings.replica_repair_delay_s) * 1000,
            failed_shards: self.failed_shards(),
            condition: self.control.condition(),
        };
        self.controller.step(now.as_nanos() as u64, &local, event, &mut actions);
        self.control
            .view
            .health
            .is_map_outdated
            .store(self.controller.is_map_outdated(now.as_nanos() as u64), Ordering::Relaxed);
        actions.into_iter().for_each(|action| self.perform(action));
    }

    /// Shards that have hung, or whose log has failed.
    fn failed_shards(&self) -> Vec<ShardId> {
        let shards = self.control.view.shards.iter().zip(self.control.view.liveness.shards());
        let has_failed = shards.map(|(metrics, shard)| shard.is_hung() || metrics.log_lost.get() > 0);
        (0..)
            .map(ShardId)
            .zip(has_failed)
            .filter_map(|(shard, has_failed)| has_failed.then_some(shard))
            .collect()
    }

    fn perform(&mut self, action: Action) {
        let group = self.control.group.clone();
        let shards = &self.control.shards;
        match action {
            Action::Propose { purpose, command: command @ ConfigCommand::ChangeMembers { .. } } => {
                self.repair(purpose, command)
            }
            Action::Propose { purpose, command } => self.propose(purpose, command),
            Action::Register { incarnation, command } => match self.note.write(incarnation) {
                Ok(()) => self.propose(Purpose::Registration, command),
                Err(error) => self.spawn(async move {
                    tracing::error!("this node cannot note its start on disk, and waits: {error}");
                    tokio::time::sleep(NOTE_FAILED_PAUSE).await;
                    Some(Event::Proposed { purpose: Purpose::Registration, outcome: Err(error.to_string()) })
                }),
            },
            Action::ConfirmLeader { term } => self.spawn(async move {
                Some(Event::LeaderConfirmed {
                    term,
                    is_confirmed: group.confirm_leader().await == Some(term),
                })
            }),
            Action::Renew { to, sent_ns, renewal } => {
                // A later grant would have expired on arrival.
                let lease = Duration::from_millis(self.control.view.settings().failover_timeout_ms.into());
                let request = NodeRequest::RenewWithAcks(renewal);
                self.spawn(async move {
                    match ask(&group, to, &request, lease).await {
                        Ok(NodeReply::Granted(grant)) => Some(Event::Granted { sent_ns, grant: grant? }),
                        _ => None,
                    }
                });
            }
            Action::Resign { successors } => self.spawn(async move {
                group.make_way(&successors, Duration::from_nanos(RESIGN_PAUSE_NS)).await;
                None
            }),
            Action::Answer { ticket, grant } => {
                let _ = self.calls.remove(&ticket).map(|answer| answer.send(grant));
            }
            Action::Lease { version, until_ns, except } => {
                self.control.view.cluster_stats.note_lease(clock::now_ns(), until_ns);
                for (_, shard) in (0..).map(ShardId).zip(shards).filter(|(id, _)| !except.contains(id)) {
                    shard.send(ToShard::Lease { version, until_ns });
                }
            }
            Action::Seal { node, epoch, slots } => self.spawn(async move {
                let slots = slots.iter().map(|range| (range.first, range.last)).collect();
                let request = NodeRequest::SealWithGap(epoch, slots);
                let reply = match ask(&group, node, &request, SEAL_TIMEOUT).await {
                    Ok(NodeReply::SealedWithGap(reply, gap)) => reply.map(|reply| SealReply { gap, ..reply }),
                    _ => None,
                };
                Some(Event::Sealed { node, epoch, reply })
            }),
            Action::ChangeRefused { slot, epoch } => {
                let shard = ShardId::of_slot(slot, shards.len() as u16);
                shards[shard.index()].send(ToShard::ChangeRefused { slot, epoch });
            }
        }
    }

    fn propose(&self, purpose: Purpose, command: ConfigCommand) {
        let proposer = self.proposer.clone();
        self.spawn(
            async move { Some(Event::Proposed { purpose, outcome: proposer.propose(command).await }) },
        );
    }

    /// Proposes a repair if it fits. The controller asks again until one is stored.
    fn repair(&self, purpose: Purpose, command: ConfigCommand) {
        let control = self.control.clone();
        let only_one = self.repairing.clone().try_lock_owned();
        let proposer = self.proposer.clone();
        let attempt = async move {
            let _only_one = only_one.map_err(|error| error.to_string())?;
            match control.size_repair(command).await {
                Ok(command) => proposer.propose(command).await,
                Err(misfit) => {
                    tracing::warn!("the copies of a dead node are not rebuilt: {misfit}");
                    tokio::time::sleep(MISFIT_PAUSE).await;
                    Err(misfit.to_string())
                }
            }
        };
        self.spawn(async move { Some(Event::Proposed { purpose, outcome: attempt.await }) });
    }

    /// Runs `work` in the background, and delivers the event that it ends with.
    fn spawn(&self, work: impl Future<Output = Option<Event>> + Send + 'static) {
        let inputs = self.inputs.clone();
        spawn(async move {
            if let Some(event) = work.await {
                let _ = inputs.send(Input::Event(event));
            }
        });
    }
}
