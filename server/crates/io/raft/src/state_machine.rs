//! The agreed state, as the Raft library drives it: commands in, snapshots out and in, each new state published.
//!
//! The state itself is in memory only; the disk has the last snapshot and the entries after it.

use std::io::Cursor;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use carousel_cluster::config::{ClusterState, ConfigReply, PEER_VERSION, apply, migrate};
use openraft::storage::{RaftStateMachine, Snapshot};
use openraft::{EntryPayload, RaftSnapshotBuilder, StorageIOError};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::disk::{Disk, FILE, Op, OpenError, SnapshotSource};
use super::log_store::LogView;
use super::message::decode;
use super::types::{Entry, LogId, Membership, Replies, SnapshotMeta, StorageError, TypeConfig};

/// Version of a snapshot's layout: this byte, then [`Content`] in MessagePack with field names.
const FORMAT: u8 = 4;
/// Old versions wrote the same layout with this byte. [`migrate`] reads the formats below it.
const FORMAT_3: u8 = 3;

/// What a snapshot holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Content {
    state: Arc<ClusterState>,
    replies: Replies,
}

impl Content {
    /// A snapshot's bytes.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        rmp_serde::encode::write_named(&mut bytes, self).expect("plain data always encodes");
        bytes
    }

    pub(super) fn state_mut(&mut self) -> &mut ClusterState {
        Arc::make_mut(&mut self.state)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes.split_first() {
            Some((&(FORMAT | FORMAT_3), content)) => {
                let content: Self = rmp_serde::from_slice(content).map_err(|error| error.to_string())?;
                match content.state.peer_version() {
                    ..=PEER_VERSION => Ok(content),
                    newer => Err(format!(
                        "the cluster uses peer protocol {newer}, this version at most {PEER_VERSION}: upgrade this node"
                    )),
                }
            }
            Some((&format @ 1..FORMAT_3, content)) => {
                let (state, rest) =
                    migrate::decode_snapshot(format, content).map_err(|error| error.to_string())?;
                Ok(Self { state: Arc::new(state), replies: decode(rest)? })
            }
            Some((format, _)) => {
                Err(format!("a snapshot of format {format}, this version reads 1 to {FORMAT}"))
            }
            None => Err("an empty snapshot".into()),
        }
    }
}

/// The state machine. Clones are handles on the same one.
#[derive(Clone)]
pub(super) struct StateMachine {
    disk: Disk,
    machine: Arc<Mutex<Machine>>,
    published: Arc<watch::Sender<Arc<ClusterState>>>,
    /// Set after `published`.
    applied: watch::Sender<Option<LogId>>,
}

/// Reads the state machine. Does not keep the disk thread alive.
pub(super) struct MachineView(Arc<Mutex<Machine>>);

impl MachineView {
    /// What the content would be if all entries of the log were applied.
    pub(super) fn content_after(&self, log: &LogView) -> Content {
        let mut machine = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for entry in log.entries_after(machine.applied) {
            machine.apply(entry);
        }
        machine.content
    }
}

#[derive(Clone)]
struct Machine {
    content: Content,
    applied: Option<LogId>,
    membership: Membership,
    snapshot: Option<(SnapshotMeta, Arc<Vec<u8>>)>,
}

impl StateMachine {
    /// The state as of the snapshot that the disk had, if any; the library replays what follows.
    ///
    /// # Errors
    /// The snapshot of the config group's file in `dir` cannot be read.
    pub(super) fn new(
        disk: Disk,
        dir: &Path,
        snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    ) -> Result<Self, OpenError> {
        let machine = Machine::restore(dir, snapshot)?;
        let published = Arc::new(watch::Sender::new(machine.content.state.clone()));
        let applied = watch::Sender::new(machine.applied);
        Ok(Self { disk, machine: Arc::new(Mutex::new(machine)), published, applied })
    }

    /// Every state from now on; published after each batch of entries.
    pub(super) fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.published.subscribe()
    }

    /// The last entry that the published state includes.
    pub(super) fn watch_applied(&self) -> watch::Receiver<Option<LogId>> {
        self.applied.subscribe()
    }

    pub(super) fn view(&self) -> MachineView {
        MachineView(self.machine.clone())
    }

    /// Tells the disk if this state, which is about to be published, has a new peer protocol.
    fn note_protocol(&self, state: &ClusterState) {
        if state.raised_peer_version > self.published.borrow().raised_peer_version {
            self.disk.send(Op::Protocol(state.peer_version()));
        }
    }

    fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What the config group's file says of the agreed state.
pub struct StoredState {
    /// The state as far as the file knows it to be committed.
    pub committed: Arc<ClusterState>,
    /// The state after all entries of the file.
    latest: Arc<ClusterState>,
}

impl StoredState {
    /// The state, if it is [outdated](migrate::is_outdated) or may turn out to be.
    pub fn outdated(&self) -> Option<&ClusterState> {
        [&*self.committed, &*self.latest].into_iter().find(|state| migrate::is_outdated(state))
    }
}

/// Reads the config group's file in `dir`. It takes no part in the group, and closes the file again.
///
/// # Errors
/// As [`crate::ConfigGroup::open`].
pub async fn stored_state(dir: &Path) -> Result<StoredState, OpenError> {
    let (disk, loaded) = Disk::open(dir).await?;
    let thread = disk.take_thread().expect("the disk is new");
    drop(disk);
    // The thread has nothing to write, and only closes the file.
    thread.join().map_err(|_| OpenError::Start("the disk thread panicked".into()))?;
    let mut machine = Machine::restore(dir, loaded.snapshot)?;
    let index_of = |id: Option<LogId>| id.map(|id| id.index);
    let mut committed = None;
    for (entry, _) in loaded.entries {
        let index = Some(entry.log_id.index);
        if index <= index_of(machine.applied) {
            continue;
        }
        if index > index_of(loaded.committed) {
            committed.get_or_insert_with(|| machine.content.state.clone());
        }
        machine.apply(entry);
    }
    let latest = machine.content.state;
    Ok(StoredState { committed: committed.unwrap_or_else(|| latest.clone()), latest })
}

impl Machine {
    fn restore(dir: &Path, snapshot: Option<(SnapshotMeta, Vec<u8>)>) -> Result<Self, OpenError> {
        let Some((meta, bytes)) = snapshot else {
            let membership = Membership::default();
            return Ok(Self { content: Content::default(), applied: None, membership, snapshot: None });
        };
        let damaged = |reason| OpenError::Damaged { path: dir.join(FILE), what: "snapshot".into(), reason };
        Ok(Self {
            content: Content::decode(&bytes).map_err(damaged)?,
            applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
            snapshot: Some((meta, Arc::new(bytes))),
        })
    }

    fn apply(&mut self, entry: Entry) -> ConfigReply {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => ConfigReply::Done,
            EntryPayload::Membership(membership) => {
                self.membership = Membership::new(Some(entry.log_id), membership);
                ConfigReply::Done
            }
            EntryPayload::Normal(proposal) => {
                if let Some(reply) = self.content.replies.get(proposal.id) {
                    return reply.clone();
                }
                let reply = apply(Arc::make_mut(&mut self.content.state), &proposal.command);
                self.content.replies.put(proposal.id, reply.clone());
                reply
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        let machine = self.machine();
        Ok((machine.applied, machine.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ConfigReply>, StorageError>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut machine = self.machine();
        let replies = entries.into_iter().map(|entry| machine.apply(entry)).collect();
        let state = machine.content.state.clone();
        let applied = machine.applied;
        drop(machine);
        self.note_protocol(&state);
        self.published.send_if_modified(|now| {
            let new = !Arc::ptr_eq(now, &state);
            *now = state;
            new
        });
        self.applied.send_replace(applied);
        Ok(replies)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let received = snapshot.into_inner();
        let failed = |error: &std::io::Error| StorageIOError::write_snapshot(Some(meta.signature()), error);
        let content = Content::decode(&received).map_err(|why| failed(&std::io::Error::other(why)))?;
        self.note_protocol(&content.state);
        let source = SnapshotSource::Received(received);
        let written = self.disk.write(|done| Op::Snapshot(meta.clone(), source, done)).await;
        let bytes = written.map_err(|error| failed(&error))?;
        let state = content.state.clone();
        {
            let mut machine = self.machine();
            machine.content = content;
            machine.applied = meta.last_log_id;
            machine.membership = meta.last_membership.clone();
            machine.snapshot = Some((meta.clone(), bytes));
        }
        self.published.send_replace(state);
        self.applied.send_replace(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<TypeConfig>>, StorageError> {
        let machine = self.machine();
        Ok(machine.snapshot.as_ref().map(|(meta, bytes)| Snapshot {
            meta: meta.clone(),
            snapshot: Box::new(Cursor::new(bytes.to_vec())),
        }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, StorageError> {
        let (meta, content) = {
            let machine = self.machine();
            let applied = machine.applied;
            // Two snapshots at one place of the log are equal, so the place names them.
            let snapshot_id = applied.map_or_else(|| "empty".into(), |id| id.to_string());
            let meta = SnapshotMeta {
                last_log_id: applied,
                last_membership: machine.membership.clone(),
                snapshot_id,
            };
            (meta, machine.content.clone())
        };
        let source = SnapshotSource::Content(content);
        let written = self.disk.write(|done| Op::Snapshot(meta.clone(), source, done)).await;
        let bytes =
            written.map_err(|error| StorageIOError::write_snapshot(Some(meta.signature()), &error))?;
        let snapshot = Box::new(Cursor::new(bytes.to_vec()));
        let mut machine = self.machine();
        // A leader's newer snapshot may have come in meanwhile.
        if machine.snapshot.as_ref().is_none_or(|(newest, _)| newest.last_log_id <= meta.last_log_id) {
            machine.snapshot = Some((meta.clone(), bytes));
        }
        drop(machine);
        Ok(Snapshot { meta, snapshot })
    }
}
