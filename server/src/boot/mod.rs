//! From settings to a running node, and back down.
//!
//! Order: ports, data directory, shards, control thread, and then what is on disk ([`carousel_control::load`]). Nothing is served
//! before that is in memory, and clients are told so; nothing is acknowledged before the start is noted on disk.

mod data_dir;
pub mod descriptors;
pub mod log_file;
pub mod log_filter;
mod redis_files;
mod shard_start;
pub(crate) mod shard_thread;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use anyhow::anyhow;
use carousel_cluster::planted::planted_limit;
use carousel_control::accept::listen;
use carousel_control::address::ephemeral_port_warning;
use carousel_control::door::{Door, UnixDoor};
use carousel_control::service_manager::tell_ready;
use carousel_control::{ControlSeat, FoundOnDisk, run_control};
use carousel_node::limits::ShardLimits;
use carousel_node::metrics::process::memory_limit_warning;
use carousel_node::{MapView, NodeView, ProcessIdentity, ShardSender, ToShard};
use carousel_peer::secret::Secret;
use carousel_protocol::{NodeId, ShardId};
use carousel_runtime::default_shards;
use carousel_runtime::mailbox::{Mailbox, Sender, mailbox};
use carousel_settings::lasting::Lines;
use carousel_settings::{LogLevel, Settings, SettingsError, version};
use carousel_shard::{Shard, ShardOptions};
use carousel_tls::AuthClients;
use carousel_wal::{DataDir, DiskStorage, LogPosition};
use futures::channel::oneshot;
use tokio::sync::mpsc;

pub use self::data_dir::DirChoice;
use self::descriptors::clients_possible;
use self::shard_start::spawn_shards;
use crate::worker::{Cores, Message, ShardContext};
use carousel_cluster::config::host_port;
use carousel_runtime::random::random_bytes;

/// Runs a node until it is told to stop, in a data directory that `dir_choice` allows. `set_log_level` is called when the setting
/// `loglevel` changes.
///
/// # Errors
/// One line for the operator: what is in the way and what to do.
pub fn run(
    dir_choice: DirChoice,
    mut settings: Settings,
    lines: Lines,
    set_log_level: Box<dyn Fn(LogLevel)>,
) -> anyhow::Result<()> {
    let secret = Secret::from_settings(&settings.cluster_secret_file, &settings.cluster_second_secret_file)
        .map_err(|reason| SettingsError { place: "settings".into(), reason })?;
    let tls =
        settings.load_tls(false).map_err(|reason| SettingsError { place: "settings".into(), reason })?;
    let shard_count = if settings.shards == 0 { default_shards() as u16 } else { settings.shards };
    settings.shard_ports.count = shard_count;
    settings.check().map_err(|reason| SettingsError { place: "settings".into(), reason })?;
    let mut doors = Vec::new();
    for (name, port, is_tls) in settings.client_ports() {
        let listeners = listen(&settings, port, &format!("--{name}")).map_err(anyhow::Error::msg)?;
        doors.extend(listeners.into_iter().map(if is_tls { Door::Tls } else { Door::Tcp }));
    }
    doors.extend(UnixDoor::open(&settings).map_err(anyhow::Error::msg)?.map(Door::Unix));
    let peers = listen(&settings, settings.peer_port(), "--peer-port")
        .map_err(|error| anyhow!("peer port: {error}"))?;
    let admin_listeners = carousel_http::listen(&settings).map_err(anyhow::Error::msg)?;
    let sentinel = carousel_sentinel::Listeners::open(&settings).map_err(anyhow::Error::msg)?;
    let (selected, waiting) = spawn_shards(&settings, shard_count)?;
    let for_http = if admin_listeners.is_empty() { 0 } else { carousel_http::CONNECTIONS_MAX };
    let for_sentinel = sentinel.connections_max(clients_possible(shard_count));
    let clients_possible = clients_possible(shard_count).saturating_sub(for_http + for_sentinel).max(1);
    let clients_wanted = settings.maxclients;
    settings.maxclients = clients_wanted.min(clients_possible);
    redis_files::check(&settings)?;
    let dir = open_data_dir(&mut settings, dir_choice)?;
    let me = dir.node_id();
    let hash_seed = u64::from_le_bytes(random_bytes());
    let options: Vec<_> = (0..shard_count)
        .map(|id| {
            let (id, mut limits) = (ShardId(id), ShardLimits::default());
            // A batch has the frames of a whole lane.
            limits.busy_records /= usize::from(shard_count.min(carousel_lane::LANE_SHARDS));
            limits.chunk_bytes = planted_limit("CAROUSEL_PLANTED_CHUNK_BYTES", limits.chunk_bytes);
            limits.tail_bytes = planted_limit("CAROUSEL_PLANTED_TAIL_BYTES", limits.tail_bytes);
            let databases = settings.databases;
            let log = settings.appendonly;
            ShardOptions {
                id,
                shard_count,
                me,
                hash_seed,
                databases,
                packing: settings.packing(),
                memory_bytes_max: None,
                log,
                limits,
            }
        })
        .collect();
    let process_identity = ProcessIdentity {
        run_id: NodeId(random_bytes()).to_string(),
        pid: std::process::id(),
        runtime: selected.kind.name(),
        clients_possible,
        started: carousel_node::clock::now(),
        executable: std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default(),
    };
    let view = Arc::new(NodeView::new(settings.clone(), MapView::lone(me), shard_count, process_identity));
    view.has_members_directory.store(dir.was_members(), std::sync::atomic::Ordering::Relaxed);
    // Test fixtures share a directory, and must not get each other's settings.
    view.resume_settings(lines, dir_choice == DirChoice::Fixed)?;
    view.tls.publish(tls);
    view.loading.begin(view.process.started.unix_ms);
    if !admin_listeners.is_empty() {
        carousel_control::users::enforce_stored_users(&view)?;
    }
    let (senders, mailboxes): (Vec<Sender<Message>>, Vec<Mailbox<Message>>) =
        (0..shard_count).map(|_| mailbox()).unzip();
    let (to_control, from_shards) = mpsc::unbounded_channel();

    let mut threads = Vec::new();
    // Without keys until what is on disk has been read.
    let cores = Cores::new(options.iter().map(|options| Shard::new(options.clone())));
    // The keys go with the process. Freeing millions of them one by one would hold up the stop for seconds.
    std::mem::forget(cores.clone());
    for ((options, mailbox), shard) in options.iter().zip(mailboxes).zip(waiting) {
        let seat = ShardContext {
            id: options.id,
            cores: cores.clone(),
            log: None,
            mailbox,
            mailboxes: senders.clone(),
            control: to_control.clone(),
            node: view.clone(),
        };
        threads.push(shard.start(selected.kind, seat));
    }
    carousel_http::start(admin_listeners, &view, to_control.downgrade())
        .map_err(|error| anyhow!("cannot serve admin-port: {error}"))?;
    sentinel.start(&view, for_sentinel).map_err(|error| anyhow!("cannot serve sentinel-port: {error}"))?;
    drop(to_control);
    let on_link = crate::worker::acceptor(cores.clone(), senders.clone());
    let from_control = |(id, mailbox)| crate::worker::control_sender(ShardId(id), mailbox, cores.clone());
    let senders: Vec<_> = (0..).zip(senders).map(from_control).collect();
    let ready = {
        let view = view.clone();
        let reason = selected.reason.clone();
        move || {
            let settings = view.settings();
            tracing::info!("{}", banner(&settings, shard_count, &reason, me, &admin()));
            tell_ready(&format!("ready at {} with {shard_count} shard(s), {reason}", way_in(&settings)));
            for (name, port, ..) in settings.ports_of_shards().filter(|found| found.3 == ShardId(0)) {
                tracing::info!("the shards listen on ports {port} to {} ({name})", port + (shard_count - 1));
            }
            if let Some(warning) = ephemeral_port_warning(settings.peer_port()) {
                tracing::warn!("{warning}");
            }
            if let Some(warning) = memory_limit_warning(settings.maxmemory) {
                tracing::warn!("{warning}");
            }
            if clients_possible < clients_wanted {
                tracing::warn!(
                    "the limit of open files (ulimit -n) is enough for {clients_possible} clients, but maxclients is \
                     {clients_wanted}. Raise the limit"
                );
            }
        }
    };
    let seat = ControlSeat {
        me,
        process: u64::from_le_bytes(random_bytes()),
        view: view.clone(),
        shards: senders.clone(),
        mailbox: from_shards,
        clients: doors,
        clients_possible: clients_possible as usize,
        peers,
        on_link,
        secret,
        dir,
        options,
        ready: Box::new(ready),
        set_log_level,
    };
    stop(run_control(seat), &senders, threads, &view)
}

fn open_data_dir(settings: &mut Settings, choice: DirChoice) -> anyhow::Result<DataDir<DiskStorage>> {
    let mut dir = data_dir::open(settings, choice)?;
    if dir.is_crash_in_doubt() {
        let doubt =
            "the last run did not stop cleanly, and it is not known whether its volume has stayed mounted";
        if settings.volume_may_detach {
            tracing::warn!("{doubt}: recovering as after a power loss (volume-may-detach)");
            dir.assume_power_loss();
        } else {
            tracing::warn!(
                "{doubt}: assuming that it has. If the volume can be detached, set volume-may-detach yes"
            );
        }
    }
    Ok(dir)
}

/// Closes the logs and the data directory.
fn stop(
    ran: anyhow::Result<Option<FoundOnDisk>>,
    senders: &[ShardSender],
    threads: Vec<JoinHandle<()>>,
    view: &NodeView,
) -> anyhow::Result<()> {
    let mut closed = Vec::new();
    for sender in senders {
        let (reply, done) = oneshot::channel();
        sender.send(ToShard::Stop(reply));
        closed.push(done);
    }
    let clean = closed.into_iter().all(|done| futures::executor::block_on(done).unwrap_or(false));
    for thread in threads {
        thread.join().map_err(|_| anyhow!("a shard's thread panicked; see the message above"))?;
    }
    match ran? {
        // It may have failed only now, or the disk may not have taken the note until now.
        Some(found) if view.has_failed_log() => _ = found.note_sync_failure(),
        Some(found) if clean => {
            let log_ends = view.shards.iter().map(|shard| LogPosition(shard.log_written.get()));
            let unsaved = view.persistence.changes_since(view.totals_since_start().changes);
            if !found.is_logged.load(Ordering::Relaxed) {
                found.dir().note_synced(unsaved == 0)?;
            }
            found.dir().end_run(log_ends.collect())?;
            match unsaved {
                changes @ 1.. if !found.is_logged.load(Ordering::Relaxed) => tracing::warn!(
                    "stopped; the last {changes} change(s) are not on disk: there is no log, and no checkpoint was taken since"
                ),
                _ => tracing::info!("stopped; everything is on disk"),
            }
        }
        Some(_) => {}
        None => tracing::info!("stopped while loading; the data on disk is unchanged"),
    }
    Ok(())
}

/// Where clients find the node.
fn way_in(settings: &Settings) -> String {
    match (settings.port, settings.tls.port) {
        (0, 0) => settings.unixsocket.clone(),
        (0, tls) => format!("TLS port {tls}"),
        (port, 0) => format!("port {port}"),
        (port, tls) => format!("port {port} and TLS port {tls}"),
    }
}

/// How the operators' program is called: by its path where it lies beside this one, which need not be in `PATH`.
fn admin() -> String {
    let name = "cluster-admin";
    let beside = std::env::current_exe().map(|server| server.with_file_name(name));
    beside.ok().filter(|path| path.is_file()).map_or_else(|| name.into(), |path| path.display().to_string())
}

/// The line that says that the node is ready, with a command to try that works as it stands. Test fixtures wait for its second
/// sentence, which is Redis'.
fn banner(settings: &Settings, shards: u16, runtime: &str, me: NodeId, admin: &str) -> String {
    let log = if settings.appendonly {
        format!("appendfsync {}", settings.appendfsync.name())
    } else {
        "no log; a restart loads the last checkpoint".into()
    };
    // A password is not shown: without a command there is a prompt to type it at.
    let command = if settings.has_password() { "" } else { " SET greeting hello" };
    let host = settings.announced_host().unwrap_or_else(|| "127.0.0.1".into());
    let node = match settings.client_port() {
        0 => settings.unixsocket.clone(),
        port if settings.cluster_announce_ip.is_empty() => host_port(&host, port),
        _ => host_port(&host, settings.announced_port()),
    };
    let node = match (settings.is_tls_only(), settings.tls.auth_clients) {
        (false, _) => node,
        (true, AuthClients::Yes) => {
            format!("rediss://{node} --cacert CA_FILE --cert CERT_FILE --key KEY_FILE")
        }
        (true, AuthClients::No | AuthClients::Optional) => format!("rediss://{node} --cacert CA_FILE"),
    };
    format!(
        "{} is ready at {way_in}: {shards} shard(s), {runtime}, data in {dir} ({log}), node {me}. \
         Ready to accept connections. Try: {admin} --node {node} cli{command}",
        version(),
        way_in = match settings.client_port() {
            0 => way_in(settings),
            _ => format!("{} of {}", way_in(settings), settings.bind.join(" ")),
        },
        dir = settings.dir.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_of_the_banner_can_be_copied() {
        for (bind, announced, host) in [
            ("*", "", "127.0.0.1"),
            ("127.0.0.1 -::1", "", "127.0.0.1"),
            ("-::1", "", "127.0.0.1"),
            ("0.0.0.0", "", "127.0.0.1"),
            ("-10.0.0.9 10.0.0.5", "", "10.0.0.5"),
            ("*", "10.0.0.7", "10.0.0.7"),
            ("::1", "", "[::1]"),
        ] {
            let mut settings = Settings {
                bind: bind.split(' ').map(String::from).collect(),
                cluster_announce_ip: announced.into(),
                ..Settings::default()
            };
            let line = banner(&settings, 2, "epoll", NodeId([1; 20]), "bin/cluster-admin");
            let command = format!("Try: bin/cluster-admin --node {host}:6379 cli");
            assert!(line.ends_with(&format!("{command} SET greeting hello")), "{line}");
            settings.set_live("requirepass", "secret").unwrap();
            let line = banner(&settings, 2, "epoll", NodeId([1; 20]), "bin/cluster-admin");
            assert!(line.ends_with(&command) && !line.contains("secret"), "{line}");
        }
        let settings = Settings { port: 0, unixsocket: "/run/c.sock".into(), ..Settings::default() };
        let line = banner(&settings, 2, "epoll", NodeId([1; 20]), "bin/cluster-admin");
        assert!(line.contains(" is ready at /run/c.sock: 2 shard(s)"), "{line}");
        assert!(line.ends_with("Try: bin/cluster-admin --node /run/c.sock cli SET greeting hello"), "{line}");
    }
}
