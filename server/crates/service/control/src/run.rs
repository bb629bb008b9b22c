//! The control thread's life.

use crate::healing::repair;
use std::net::TcpListener;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use carousel_admin::control_request::ToControl;
use carousel_cluster::config::MemberSpec;
use carousel_node::clients::places::ClientPlaces;
use carousel_node::{NodeView, ShardSender, ToShard};
use carousel_peer::dial::Dialer;

use carousel_peer::secret::Secret;
use carousel_protocol::{Incarnation, NodeId};
use carousel_raft::{ConfigGroup, GroupOptions, StoredState};
use carousel_runtime::cadence::next_tick;
use carousel_settings::{LogLevel, SettingsError};
use carousel_shard::ShardOptions;
use carousel_wal::{DataDir, DiskStorage};
use tokio::sync::{Notify, mpsc};

use crate::catalog::compression;
use crate::catalog::functions::FunctionStore;
use crate::catalog::indexes::IndexStore;
use crate::catalog::settings::{self, AppliedSettings, apply_before_load};
use crate::catalog::users::{self, UserStore};
use crate::controller::{Input, run_controller};
use crate::listen::listeners::Entrances;
use crate::listen::socket::Door;
use crate::membership::address::{host_to_register, peer_address_to_offer};
use crate::membership::reservation::Reserved;
use crate::membership::secret::HeldSecret;
use crate::membership::signed::Challenges;
use crate::node_rpc::node_handler;
use crate::persistence::checkpoint::Checkpoints;
use crate::publish::Publisher;
use crate::report::service_manager::{Watchdog, tell_stopping};
use crate::report::usage::Usage;
use crate::startup::activate::FoundOnDisk;
use crate::startup::identity::Identity;
use crate::startup::loading::{fill_shards, read_disk};
use crate::startup::migrate::{Migration, Outcome};
use crate::stop_signals::{StopSignals, outlive_others};
use crate::tasks::spawn;

/// How often rates are sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// What the control thread is given.
pub struct ControlSeat {
    /// This node.
    pub me: NodeId,
    /// Random number of this process.
    pub process: u64,
    /// What the node publishes.
    pub view: Arc<NodeView>,
    /// Mailboxes of the shards.
    pub shards: Vec<ShardSender>,
    /// Messages from connections and shards.
    pub mailbox: mpsc::UnboundedReceiver<ToControl>,
    /// Sockets for clients.
    pub clients: Vec<Door>,
    /// Clients that there are descriptors for.
    pub clients_possible: usize,
    /// Sockets for other nodes.
    pub peers: Vec<TcpListener>,
    /// Takes the connections of the peer port that are for shards.
    pub on_link: carousel_peer::listener::OnShardLink,
    /// What `cluster-secret-file` holds.
    pub secret: Option<Secret>,
    /// The data directory.
    pub dir: DataDir<DiskStorage>,
    /// Of the shards to be built from it.
    pub options: Vec<ShardOptions>,
    /// Called when the node accepts clients.
    pub ready: Box<dyn FnOnce()>,
    /// Called when the setting `loglevel` changes.
    pub set_log_level: Box<dyn Fn(LogLevel)>,
}

/// What the control thread's tasks share.
pub(super) struct Control {
    pub(super) me: NodeId,
    pub(super) process: u64,
    pub(super) view: Arc<NodeView>,
    pub(super) shards: Vec<ShardSender>,
    pub(super) group: ConfigGroup,
    pub(super) stop: Arc<Notify>,
    pub(super) checkpoints: Arc<Checkpoints>,
    pub(super) settings: Arc<AppliedSettings>,
    pub(super) functions: Arc<FunctionStore>,
    pub(super) indexes: Arc<IndexStore>,
    pub(super) users: Arc<UserStore>,
    pub(super) usage: Arc<Usage>,
    /// Held by whoever makes nodes members: one at a time, as they share the node's reservations.
    pub(super) joining: tokio::sync::Mutex<()>,
    /// Whether the node waits to become a member, as what it is now. Held while its settings change.
    pub(super) reserved: tokio::sync::Mutex<Option<Reserved>>,
    /// What is on disk is that of a member, whatever the config group says by now.
    pub(super) was_member: bool,
    /// The host that this process registers; unset to keep the one that the cluster knows.
    pub(super) host: OnceLock<String>,
    pub(super) identity: std::sync::Mutex<Identity>,
    pub(super) secret: HeldSecret,
    pub(super) challenges: parking_lot::Mutex<Challenges>,
    /// What the node listens on.
    pub(super) entrances: tokio::sync::Mutex<Entrances>,
}

impl Control {
    /// What this process says of itself.
    pub(super) fn spec(&self) -> MemberSpec {
        let settings = self.view.settings();
        let shards = self.shards.len() as u16;
        MemberSpec {
            id: self.me,
            host: self.host.get().cloned().unwrap_or_default(),
            port: settings.announced_port(),
            peer_port: settings.announced_peer_port(),
            shards,
            weight: if settings.weight == 0 { shards.into() } else { settings.weight },
            zone: settings.zone.clone(),
            process: self.process,
        }
    }
}

/// Runs until a signal or SHUTDOWN asks the node to stop; returns what is needed to close the data directory, unless that
/// was before it was read.
///
/// # Errors
/// The logs cannot be read, the config group's log cannot be opened, a socket not be used, or the start not be noted on
/// disk.
pub fn run_control(seat: ControlSeat) -> anyhow::Result<Option<FoundOnDisk>> {
    // A future is compiled in the crate that polls it, so this one must not leave the crate: see decision 49.
    // The runtime is dropped on return, so that no control task outlives the shards it talks to.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run_until_stopped(seat))
}

async fn run_until_stopped(seat: ControlSeat) -> anyhow::Result<Option<FoundOnDisk>> {
    let ControlSeat {
        me,
        process,
        view,
        shards,
        mut mailbox,
        clients,
        clients_possible,
        peers,
        on_link,
        secret,
        dir,
        mut options,
        ready,
        set_log_level,
    } = seat;
    // From here on one listens all the time: a signal that nobody listens for at its moment would be lost.
    let mut signals = StopSignals::listen()?;
    outlive_others()?;
    let mut stored = stored_state(&dir).await;
    if let Some(stored) = &stored {
        apply_before_load(&view, &stored.committed);
    }
    let mut log_level = LogLevelWatch { applied: None, apply: set_log_level };
    log_level.follow(&view);
    let found_users = users::OnDisk::load(&view)?;
    if dir.was_members() {
        view.clients().use_own_id_range(process);
        let was_standalone = crate::startup::notes::Note::Standalone.read(&view.settings().dir).is_some();
        view.clients().set_standalone(was_standalone);
    }
    let places = ClientPlaces::new(clients_possible, shards.len());
    let mut entrances = Entrances::open(clients, shards.clone(), view.clone(), places)?;
    let is_directory_new = dir.previous_run().is_none();
    let host = host_to_register(&view.settings());
    repair::allow_config_repair(&dir);
    let announce = Some(peer_address_to_offer(&view.settings(), host.as_deref()));
    let settings = view.settings();
    let client_sockets =
        settings.listen_on().iter().map(|bound| (bound.ip, settings.client_port()).into()).collect();
    let held_secret = HeldSecret::read(&view, stored.as_ref().map(|stored| &stored.committed.secret));
    let group_options = GroupOptions {
        cluster_keys: held_secret.get().keys,
        announce,
        client_sockets,
        secret,
        tls: view.tls.clone(),
        ..GroupOptions::new(dir.config_dir(), me)
    };
    if let Some(outdated) = stored.as_ref().and_then(StoredState::outdated) {
        let migration =
            Migration { view: &view, stored: outdated, options: group_options.clone(), peers: &peers };
        if Box::pin(migration.run(&mut mailbox, &mut signals)).await? == Outcome::ToldToStop {
            return Ok(None);
        }
        stored = stored_state(&dir).await;
    }
    // A migration may have brought later changes.
    if let Some(stored) = &stored {
        apply_before_load(&view, &stored.committed);
    }
    let has_stored_state = stored.is_some_and(|stored| stored.committed.cluster_id.is_some());
    compression::decide_before_load(&view);
    for shard in &mut options {
        shard.packing = view.settings().packing();
        shard.memory_bytes_max = Some(view.settings().maxmemory as usize).filter(|bytes| *bytes > 0);
    }
    let Some((mut dir, mut loaded)) =
        read_disk(dir, options.clone(), &view, &mut mailbox, &mut signals).await?
    else {
        return Ok(None);
    };
    if loaded.as_ref().is_err_and(|error| repair::damaged_log(&dir, error).is_none()) {
        return loaded.map(|_| None);
    }
    let stop = Arc::new(Notify::new());
    let (to_controller, inputs) = mpsc::unbounded_channel();
    let usage = Usage::new(&view, &shards);
    let group =
        repair::open_group(group_options, node_handler(&view, &shards, &usage, &to_controller)).await?;
    if let Err(error) = &loaded
        && let Some(file) = repair::damaged_log(&dir, error)
        && repair::can_be_refilled(&dir, &group.state().borrow().clone())
    {
        repair::move_logs_aside(&mut dir, file)?;
        tracing::warn!(
            "only if no other copy is intact, move the files back and follow this advice: {error}"
        );
        let Some(again) = read_disk(dir, options, &view, &mut mailbox, &mut signals).await? else {
            return Ok(None);
        };
        (dir, loaded) = again;
    }
    let mut found = fill_shards(dir, loaded?, &view, &shards).await?;
    settings::report::log_values(&view);
    give_dialer(&shards, &group.dialer());
    // A member whose memory of the cluster is gone waits as well: its copies are not a lone node's to serve.
    let has_begun = group.has_begun().await;
    let was_member = has_begun || found.holds_copies || found.dir().was_members();
    crate::startup::lone_history::load(&found, &shards, !was_member).await;
    found.was_joining = group.is_invited();
    if was_member && view.settings().client_port() == 0 {
        let reason = "a member of a cluster needs a TCP port. Set port".into();
        return Err(SettingsError { place: "settings".into(), reason }.into());
    }
    let indexes = IndexStore::open(view.clone(), group.clone())?;
    let functions = FunctionStore::open(me, view.clone(), group.clone(), was_member).await?;
    let users = UserStore::open(found_users, (me, process), view.clone(), group.clone(), was_member).await?;
    // Before sessions end, which is a change that the next checkpoint must save.
    let checkpoints =
        Checkpoints::new(view.clone(), shards.clone(), found.dir.clone(), found.is_logged.clone());
    if was_member {
        if !has_begun {
            group.follow_again().await?;
            tracing::warn!(
                "this member has lost its cluster configuration, and waits for the other nodes to restore it. To start a new \
                 node instead, stop this one and give it a new data directory. Keep the old one, which may have the only copy of some keys"
            );
        }
        // Nobody is served, and nothing dropped, until the state names this process.
        let state = group.state().borrow().clone();
        for shard in &shards {
            shard.send(ToShard::Map { state: state.clone(), incarnation: None });
        }
    } else {
        found.end_sessions_after_loss(&shards).await;
        found.begin(&view, &shards, Incarnation(0), false).await.map_err(anyhow::Error::msg)?;
    }
    entrances.open_to_peers(peers, group.service(), on_link)?;
    let control = Arc::new(Control {
        checkpoints: checkpoints.clone(),
        settings: Arc::new(AppliedSettings::new(me, process, has_stored_state, checkpoints.clone())),
        functions: functions.clone(),
        indexes: indexes.clone(),
        users: users.clone(),
        usage,
        me,
        process,
        view: view.clone(),
        shards: shards.clone(),
        group: group.clone(),
        stop,
        joining: tokio::sync::Mutex::new(()),
        reserved: tokio::sync::Mutex::new(None),
        was_member,
        host: host.map(OnceLock::from).unwrap_or_default(),
        identity: std::sync::Mutex::default(),
        secret: held_secret,
        challenges: Default::default(),
        entrances: tokio::sync::Mutex::new(entrances),
    });
    control.record_lines_at_start().await;
    control.reserve_again().await;
    control.guard_identity(is_directory_new).await;
    control.use_seeds().await;
    spawn(control.clone().monitor_shards());
    spawn(control.clone().watch_problems());
    spawn(control.clone().watch_cut_off());
    spawn(control.clone().tell_of_lost_messages());
    spawn(control.clone().watch_scans());
    spawn(control.clone().scrub());
    spawn(crate::persistence::stored_moments::keep_note(view.clone()));
    spawn(crate::report::durability::sample_sync_times(view.clone()));
    spawn(control.clone().keep_settings());
    spawn(control.clone().follow_secret());
    spawn(control.clone().offer_secret());
    spawn(control.clone().store_own_sync_policy());
    spawn(compression::watch_remaining_values(control.view.clone()));
    spawn(control.clone().offer_password());
    spawn(control.clone().reload_certificates());
    spawn(control.clone().refill_when_stuck());
    spawn(control.usage.clone().run());
    spawn(control.clone().merge_indexes_when_member());
    spawn(control.clone().share_prefix_uses());
    spawn(crate::mode_change::drive(control.clone()));
    spawn(crate::mode_change::end_long_pauses(control.clone()));
    spawn(crate::listen::service_ports::publish(control.clone()));
    spawn(control.clone().note_own_address());
    spawn(crate::startup::hash_seed::keep_hash_seed(control.clone()));
    spawn(control.clone().raise_peer_version());
    let registering = control.clone();
    let channel = (to_controller.clone(), inputs);
    let note = found.dir().registration_note();
    spawn(async move {
        registering.settle_host().await;
        Box::pin(registering.take_edits()).await;
        run_controller(registering, channel, note).await;
    });
    let log_failed = Arc::new(Notify::new());
    let publisher = Publisher {
        group: group.clone(),
        me,
        process,
        shards,
        view: view.clone(),
        was_member,
        settings: control.settings.clone(),
        functions,
        indexes,
        users,
        log_failed: log_failed.clone(),
    };
    let publishing = publisher.run(&mut found, ready);
    let serving = async {
        let mut sample = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut watchdog = Watchdog::from_environment();
        loop {
            tokio::select! {
                message = mailbox.recv() => match message {
                    Some(ToControl::Request { request, reply }) => {
                        let control = control.clone();
                        spawn(async move {
                            let _ = reply.send(control.answer(request).await.map_err(|error| error.to_string()));
                        });
                    }
                    Some(ToControl::Controller(event)) => {
                        let _ = to_controller.send(Input::Event(event));
                    }
                    // (A log that has only just begun is given up by who has begun it.)
                    Some(ToControl::LogFailed) if !checkpoints.is_logged() => {}
                    Some(ToControl::LogFailed) => log_failed.notify_one(),
                    None => return anyhow::Ok(()),
                },
                () = &mut sample => {
                    sample.set(next_tick(SAMPLE_INTERVAL));
                    view.sample(carousel_node::clock::now());
                    log_level.follow(&view);
                    if let Some(bytes_max) = view.settings().clients_bytes_max() {
                        view.clients().evict_above(bytes_max);
                    }
                    watchdog.check(&view);
                    checkpoints.tick();
                }
                signal = signals.any() => control.shut_down(signal),
                () = control.stop.notified() => return Ok(()),
            }
        }
    };
    tokio::select! {
        served = serving => served?,
        error = publishing => anyhow::bail!(error),
        why = group.stopped() => anyhow::bail!("the config group stopped: {why}"),
    }
    log_level.follow(&view);
    tracing::info!("stopping");
    tell_stopping();
    control.entrances.lock().await.close_to_peers().await;
    group.shutdown().await;
    Ok(Some(found))
}

/// What a member's config database has. An error comes again when the group is opened, and is handled there.
async fn stored_state(dir: &DataDir<DiskStorage>) -> Option<StoredState> {
    if !dir.was_members() {
        return None;
    }
    carousel_raft::stored_state(&dir.config_dir()).await.ok()
}

/// Gives the shards their dialer. They open no link before that.
pub fn give_dialer(shards: &[ShardSender], dialer: &Dialer) {
    shards.iter().for_each(|shard| shard.send(ToShard::Dialer(dialer.clone())));
}

/// Makes a change of `loglevel` take effect.
struct LogLevelWatch {
    applied: Option<LogLevel>,
    apply: Box<dyn Fn(LogLevel)>,
}

impl LogLevelWatch {
    fn follow(&mut self, view: &NodeView) {
        let wanted = view.settings().loglevel;
        if Some(wanted) != self.applied {
            (self.apply)(wanted);
            self.applied = Some(wanted);
        }
    }
}
