//! The config group's file: log, vote and snapshot in a redb database, written by a thread of its own.
//!
//! A commit waits for the disk, so no tokio thread ever makes one. The thread takes all writes that wait, puts
//! them into one transaction in their order, commits it durably and only then answers. Reading happens once, at
//! the start; from then on [`super::log_store`] keeps what it wrote in memory.
//!
//! | table | key | value |
//! |---|---|---|
//! | `meta` | `format` | `u8`: [`FORMAT`], or the cluster's peer protocol from [`PROTOCOL_AS_FORMAT`] on |
//! | `meta` | `invited` | `u8`: see [`Invited`] |
//! | `meta` | `secret-required` | `u8`: 1 if peers must prove the cluster secret; see [`super::secrecy`] |
//! | `meta` | `commits` | postcard of the number of commits so far |
//! | `meta` | `identity` | postcard of what tells this file from its copies: see [`identity`] |
//! | `meta` | `vote`, `committed`, `purged` | postcard of the vote, of the log ids |
//! | `meta` | `snapshot-meta`, `snapshot` | postcard of `SnapshotMeta`; bytes of [`super::state_machine::Content`] |
//! | `log` | index | postcard of the entry |

use crate::safeguards::{Safeguards, commits_reached};
use std::cell::Cell;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, UNIX_EPOCH};

use carousel_cluster::config::PEER_VERSION;
use carousel_wal::DiskStorage;
use carousel_wal::storage::Storage as _;
use openraft::storage::LogFlushed;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::invitation::Invited;
use super::message::{decode, encode};
use super::patient_file::{PatientFile, SpaceWait};
use super::state_machine::Content;
use super::types::{Entry, LogId, SnapshotMeta, TypeConfig, Vote};

/// Version of the layout above.
pub(super) const FORMAT: u8 = 1;
/// From this peer protocol on, the file has the protocol's number as its format. An older build then refuses the file. It would
/// otherwise take the entries that it cannot decode for damage, and move the file aside.
const PROTOCOL_AS_FORMAT: u16 = 8;
/// The file's name in the config directory.
pub(super) const FILE: &str = "raft.redb";
/// Writes that need not be durable wait this long for one that must be, whose commit they then share.
const LAZY_MAX: Duration = Duration::from_millis(500);

pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");

/// The config directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory cannot be made.
    #[error("cannot use {path}: {source}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// What failed.
        source: io::Error,
    },
    /// The database does not open or read.
    #[error("cannot open {path}: {source}{hint}", hint = if is_damage(.source) { way_out(.path) } else { String::new() })]
    Database {
        /// The file.
        path: PathBuf,
        /// What failed.
        source: Box<redb::Error>,
    },
    /// Written by another version.
    #[error("{path} has format {found}, this version reads formats up to {PEER_VERSION}: upgrade this node")]
    Format {
        /// The file.
        path: PathBuf,
        /// The format it says it has.
        found: u8,
    },
    /// A value does not decode.
    #[error("{path} is damaged: {what}: {reason}{hint}", hint = way_out(.path))]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Which value.
        what: String,
        /// What the decoder says.
        reason: String,
    },
    /// The member whose directory this is runs elsewhere.
    #[error(
        "this is a copy of the data directory of the member {node}, which is running at {address}. For a new node, use an empty \
         directory. To move the member, stop it before you copy its directory"
    )]
    Duplicate {
        /// The member.
        node: carousel_protocol::NodeId,
        /// Its client address.
        address: String,
    },
    /// The Raft library refused to start on what was read.
    #[error("the config group does not start: {0}")]
    Start(String),
}

impl OpenError {
    /// The file, if it is not as it was written.
    pub fn damaged_file(&self) -> Option<&Path> {
        match self {
            Self::Database { path, source } => is_damage(source).then_some(path),
            Self::Damaged { path, .. } => Some(path),
            Self::Directory { .. } | Self::Start(_) | Self::Format { .. } | Self::Duplicate { .. } => None,
        }
    }

    /// The next start would end the same.
    pub fn is_final(&self) -> bool {
        match self {
            Self::Directory { .. } | Self::Start(_) => false,
            Self::Database { source, .. } => is_damage(source),
            Self::Format { .. } | Self::Damaged { .. } | Self::Duplicate { .. } => true,
        }
    }
}

/// Whether it is the file that cannot be read, and not the system that does not let it.
fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Io(error) => {
            matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
        }
        redb::Error::Corrupted(_) | redb::Error::UpgradeRequired(_) => true,
        _ => false,
    }
}

/// What to do about a file that cannot be read.
fn way_out(file: &Path) -> String {
    let dir = file.parent().unwrap_or(file).display();
    format!(
        "; restore the data directory from a backup, or move {dir} away: a node in no cluster loses nothing by that, and a member of \
         three or more is told again by the others, all of which must be up"
    )
}

thread_local! {
    /// The file that this thread is opening.
    static OPENING: Cell<Option<PathBuf>> = const { Cell::new(None) };
}

/// For a panic hook: the error to report if this thread has panicked while it opened the file. redb does that on some kinds of damage.
pub fn damage_behind_panic(reason: &dyn std::fmt::Display) -> Option<OpenError> {
    let path = OPENING.try_with(Cell::take).ok()??;
    Some(OpenError::Damaged { path, what: "its structure".into(), reason: reason.to_string() })
}

/// What the file held.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) invited: Invited,
    pub(super) is_secret_required: bool,
    commits: u64,
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// Entries with the bytes that each takes.
    pub(super) entries: Vec<(Entry, usize)>,
    pub(super) snapshot: Option<(SnapshotMeta, Vec<u8>)>,
}

impl Loaded {
    /// The node has been part of a config group.
    pub(super) fn has_taken_part(&self) -> bool {
        self.vote.is_some() || !self.entries.is_empty() || self.snapshot.is_some()
    }
}

/// Told when a write is durable or has failed.
pub(super) type Done<T> = oneshot::Sender<io::Result<T>>;

/// A write.
pub(super) enum Op {
    /// Saves whether the node is to join a cluster.
    Invited(Invited, Done<()>),
    /// Saves whether peers must prove the cluster secret.
    SecretRequired(bool, Done<()>),
    /// Saves the vote.
    Vote(Vote, Done<()>),
    /// Appends encoded entries.
    Append(Vec<(u64, Vec<u8>)>, LogFlushed<TypeConfig>),
    /// Removes entries from this index on.
    Truncate(u64, Done<()>),
    /// Removes entries up to this one. Lazy: what it loses on a crash is space.
    Purge(LogId),
    /// Saves how far the log is committed. Lazy: the group tells it again.
    Committed(Option<LogId>),
    /// Raises the file's format for this peer protocol. Lazy: the first entry that needs the protocol comes later.
    Protocol(u16),
    /// Replaces the snapshot; answers its bytes.
    Snapshot(SnapshotMeta, SnapshotSource, Done<Arc<Vec<u8>>>),
}

/// Where a snapshot's bytes come from.
pub(super) enum SnapshotSource {
    /// This node's state; encoded by the disk thread.
    Content(Content),
    /// A leader's bytes.
    Received(Vec<u8>),
}

impl Op {
    fn is_lazy(&self) -> bool {
        match self {
            Op::Purge(_) | Op::Committed(_) | Op::Protocol(_) => true,
            Op::Invited(..)
            | Op::SecretRequired(..)
            | Op::Vote(..)
            | Op::Append(..)
            | Op::Truncate(..)
            | Op::Snapshot(..) => false,
        }
    }
}

/// Handle on the disk thread. Its queue stays short by construction: the Raft library waits for each write but
/// the lazy ones, which come at most once per batch of entries.
#[derive(Clone)]
pub(super) struct Disk {
    ops: Sender<Op>,
    thread: Arc<Mutex<Option<JoinHandle<()>>>>,
    pub(super) commits: Arc<Commits>,
}

/// The commits of the disk thread.
#[derive(Default)]
pub(super) struct Commits {
    /// Durable commits over the life of the file.
    count: AtomicU64,
    /// The start of the commit under way.
    begun: Mutex<Option<Instant>>,
    pub(super) space: Arc<SpaceWait>,
    /// Makes each commit take this much longer.
    #[cfg(test)]
    pub(super) delay_ms: AtomicU64,
}

impl Commits {
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// For how long the commit under way has been running.
    pub(super) fn busy_for(&self) -> Duration {
        self.begun
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .map_or(Duration::ZERO, |begun| begun.elapsed())
    }

    fn set_begun(&self, begun: Option<Instant>) {
        *self.begun.lock().unwrap_or_else(PoisonError::into_inner) = begun;
    }
}

impl Disk {
    /// Opens or makes the file in `dir`, reads it, and starts its thread.
    pub(super) async fn open(dir: &Path) -> Result<(Self, Loaded), OpenError> {
        let (ops, queue) = channel();
        let (opened, result) = oneshot::channel();
        let dir = dir.to_owned();
        let commits = Arc::new(Commits::default());
        let counted = commits.clone();
        let thread = std::thread::Builder::new().name("config-disk".into()).spawn(move || {
            let path = dir.join(FILE);
            OPENING.set(Some(path.clone()));
            let loaded = open_and_load(&dir, &path, counted.space.clone());
            OPENING.take();
            match loaded {
                Ok((database, loaded)) => {
                    let snapshot_at = loaded.snapshot.as_ref().and_then(|(meta, _)| meta.last_log_id);
                    counted.count.store(loaded.commits, Ordering::Relaxed);
                    counted.space.is_allowed.store(true, Ordering::Relaxed);
                    if opened.send(Ok(loaded)).is_ok() {
                        run(&database, &path, &queue, &counted, snapshot_at);
                    }
                }
                Err(error) => drop(opened.send(Err(error))),
            }
        });
        let thread = thread.map_err(|source| OpenError::Directory { path: PathBuf::from(FILE), source })?;
        let loaded = result.await.expect("the disk thread answers before it ends")?;
        Ok((Self { ops, thread: Arc::new(Mutex::new(Some(thread))), commits }, loaded))
    }

    /// Queues a write. After the thread ended, its answer never comes: the receiver sees a closed channel.
    pub(super) fn send(&self, op: Op) {
        let _ = self.ops.send(op);
    }

    /// Queues a write and waits until it is durable.
    pub(super) async fn write<T>(&self, op: impl FnOnce(Done<T>) -> Op) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        self.send(op(done));
        result.await.unwrap_or_else(|_| Err(io::Error::other("the config disk thread has ended")))
    }

    /// The thread, for the one who waits for its end: it ends, with everything written, once all handles that
    /// can send to it are gone.
    pub(super) fn take_thread(&self) -> Option<JoinHandle<()>> {
        self.thread.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

fn open_and_load(dir: &Path, path: &Path, space: Arc<SpaceWait>) -> Result<(Database, Loaded), OpenError> {
    let directory = |source| OpenError::Directory { path: dir.into(), source };
    // The database holds password hashes and the hash seed.
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(directory)?;
    if !path.exists() {
        // Under another name until it is whole: one that is cut short while it is made could never be opened.
        let unfinished = path.with_extension("tmp");
        let _ = std::fs::remove_file(&unfinished);
        drop(Database::create(&unfinished).map_err(|error| database_error(path, error))?);
        // A file system without modes may refuse.
        let _ = std::fs::set_permissions(&unfinished, std::fs::Permissions::from_mode(0o600));
        std::fs::rename(&unfinished, path).map_err(directory)?;
    }
    let file = PatientFile::open(dir, path, space).map_err(|error| database_error(path, error))?;
    let mut database =
        Database::builder().create_with_backend(file).map_err(|error| database_error(path, error))?;
    // By itself, redb verifies checksums only after a crash. If this goes back to an earlier commit, the count shows it.
    database.check_integrity().map_err(|error| database_error(path, error))?;
    // The file's name must be as durable as the first vote in it.
    DiskStorage.sync_dir(dir).map_err(directory)?;
    let identity = identity(path).map_err(directory)?;
    let mut loaded = load(&database, path)?;
    let has_gone_back = commits_reached(path) > Some(loaded.commits);
    note_identity(&database, &identity, has_gone_back, &mut loaded)
        .map_err(|error| database_error(path, error))?;
    Ok((database, loaded))
}

/// What a copy of the file does not share with it: the time of its creation, or its inode number on a file system that keeps
/// no such time. Renaming the file or its directory changes neither.
fn identity(path: &Path) -> io::Result<Vec<u8>> {
    let file = std::fs::metadata(path)?;
    let created = file.created().ok().and_then(|created| created.duration_since(UNIX_EPOCH).ok());
    Ok(encode(
        &created.filter(|created| !created.is_zero()).map_or(file.ino().into(), |created| created.as_nanos()),
    ))
}

/// Stores the file's identity. If it held another one or has lost commits, it is a copy of unknown age, and the same commit notes that.
fn note_identity(
    database: &Database,
    identity: &[u8],
    has_gone_back: bool,
    loaded: &mut Loaded,
) -> Result<(), redb::Error> {
    let write = database.begin_write()?;
    let mut meta = write.open_table(META)?;
    let is_same =
        meta.insert("identity", identity)?.map(|stored| stored.value() == identity && !has_gone_back);
    let is_member =
        loaded.invited == Invited::Yes || (loaded.invited == Invited::No && loaded.vote.is_some());
    if is_same == Some(false) && is_member {
        loaded.invited = Invited::Restored;
        meta.insert("invited", &encode(&loaded.invited)[..])?;
    }
    drop(meta);
    if is_same == Some(true) {
        write.abort()?
    } else {
        write.commit()?
    }
    Ok(())
}

fn database_error(path: &Path, error: impl Into<redb::Error>) -> OpenError {
    OpenError::Database { path: path.into(), source: Box::new(error.into()) }
}

fn load(database: &Database, path: &Path) -> Result<Loaded, OpenError> {
    let database_error = |error: redb::Error| database_error(path, error);
    let damaged = |what: String, reason| OpenError::Damaged { path: path.into(), what, reason };
    (|| {
        let write = database.begin_write()?;
        write.open_table(LOG)?;
        let mut meta = write.open_table(META)?;
        if meta.get("format")?.is_none() {
            meta.insert("format", &[FORMAT][..])?;
        }
        drop(meta);
        Ok(write.commit()?)
    })()
    .map_err(database_error)?;

    let read = database.begin_read().map_err(|error| database_error(error.into()))?;
    let meta = read.open_table(META).map_err(|error| database_error(error.into()))?;
    let bytes = |key: &str| {
        let value = meta.get(key).map_err(|error| database_error(error.into()))?;
        Ok::<_, OpenError>(value.map(|value| value.value().to_vec()))
    };
    let found = bytes("format")?.and_then(|format| format.first().copied()).unwrap_or_default();
    if found != FORMAT && !(PROTOCOL_AS_FORMAT..=PEER_VERSION).contains(&found.into()) {
        return Err(OpenError::Format { path: path.into(), found });
    }
    fn value<T: DeserializeOwned>(bytes: Option<Vec<u8>>) -> Result<Option<T>, String> {
        bytes.map(|bytes| decode(&bytes)).transpose()
    }
    let mut loaded = Loaded {
        invited: value(bytes("invited")?)
            .map_err(|reason| damaged("invited".into(), reason))?
            .unwrap_or_default(),
        is_secret_required: value(bytes("secret-required")?)
            .map_err(|reason| damaged("secret-required".into(), reason))?
            .unwrap_or(false),
        commits: value(bytes("commits")?).map_err(|reason| damaged("commits".into(), reason))?.unwrap_or(0),
        vote: value(bytes("vote")?).map_err(|reason| damaged("vote".into(), reason))?,
        committed: value(bytes("committed")?).map_err(|reason| damaged("committed".into(), reason))?,
        purged: value(bytes("purged")?).map_err(|reason| damaged("purged".into(), reason))?,
        entries: Vec::new(),
        snapshot: None,
    };
    let snapshot_meta = value(bytes("snapshot-meta")?).map_err(|why| damaged("snapshot-meta".into(), why))?;
    loaded.snapshot = snapshot_meta.zip(bytes("snapshot")?);
    let log = read.open_table(LOG).map_err(|error| database_error(error.into()))?;
    for row in log.iter().map_err(|error| database_error(error.into()))? {
        let (index, entry) = row.map_err(|error| database_error(error.into()))?;
        let bytes = entry.value();
        let entry =
            decode(bytes).map_err(|reason| damaged(format!("log entry {}", index.value()), reason))?;
        loaded.entries.push((entry, bytes.len()));
    }
    Ok(loaded)
}

/// The thread's life: until every sender is gone.
fn run(
    database: &Database,
    path: &Path,
    queue: &Receiver<Op>,
    commits: &Commits,
    mut snapshot_at: Option<LogId>,
) {
    let mut lazy: Vec<Op> = Vec::new();
    // A failed commit is final: whether it reached the disk is unknown, so nothing after it may be acknowledged.
    let mut failed: Option<String> = None;
    let mut safeguards = Safeguards::open(path).ok();
    loop {
        let first = if lazy.is_empty() {
            queue.recv().map_err(|_| RecvTimeoutError::Disconnected)
        } else {
            queue.recv_timeout(LAZY_MAX)
        };
        let mut batch = std::mem::take(&mut lazy);
        let mut due = false;
        let mut ended = false;
        match first {
            Ok(op) => batch.push(op),
            Err(RecvTimeoutError::Timeout) => due = true,
            Err(RecvTimeoutError::Disconnected) => {
                due = true;
                ended = true;
            }
        }
        batch.extend(queue.try_iter());
        if !due && batch.iter().all(Op::is_lazy) {
            lazy = batch;
            continue;
        }
        if !batch.is_empty() {
            commits.set_begun(Some(Instant::now()));
            #[cfg(test)]
            std::thread::sleep(Duration::from_millis(commits.delay_ms.load(Ordering::Relaxed)));
            let snapshots: Vec<_> = batch.iter_mut().filter_map(encode_snapshot).collect();
            if failed.is_none()
                && let Err(error) = commit(database, &batch, &snapshots, commits, &mut snapshot_at)
            {
                tracing::error!(path = %path.display(), %error, "the config group's file cannot be written: this node's vote and log stop here");
                failed = Some(error.to_string());
            }
            if let Some(safeguards) = &mut safeguards {
                safeguards.note_commit(commits.count());
            }
            commits.set_begun(None);
            answer(batch, snapshots, failed.as_deref());
        }
        if ended {
            return;
        }
    }
}

/// The bytes of a snapshot to write, taken out of its operation.
fn encode_snapshot(op: &mut Op) -> Option<Arc<Vec<u8>>> {
    let Op::Snapshot(_, source, _) = op else { return None };
    Some(Arc::new(match source {
        SnapshotSource::Content(content) => content.encode(),
        SnapshotSource::Received(bytes) => std::mem::take(bytes),
    }))
}

/// One transaction for all of `batch`, in its order; `snapshots` holds the bytes of its snapshots.
///
/// A snapshot that ends before the one on disk is passed over: it was begun before a leader's newer one was
/// installed, and the log between the two may be purged already.
fn commit(
    database: &Database,
    batch: &[Op],
    snapshots: &[Arc<Vec<u8>>],
    commits: &Commits,
    snapshot_at: &mut Option<LogId>,
) -> Result<(), redb::Error> {
    let write = database.begin_write()?;
    {
        let mut meta = write.open_table(META)?;
        let mut log = write.open_table(LOG)?;
        meta.insert("commits", &encode(&(commits.count() + 1))[..])?;
        let mut snapshots = snapshots.iter();
        for op in batch {
            match op {
                Op::Invited(invited, _) => drop(meta.insert("invited", &encode(invited)[..])?),
                Op::SecretRequired(is, _) => drop(meta.insert("secret-required", &encode(is)[..])?),
                Op::Vote(vote, _) => drop(meta.insert("vote", &encode(vote)[..])?),
                Op::Append(entries, _) => {
                    for (index, bytes) in entries {
                        log.insert(index, &bytes[..])?;
                    }
                }
                Op::Truncate(from, _) => log.retain_in(*from.., |_, _| false)?,
                Op::Purge(upto) => {
                    log.retain_in(..=upto.index, |_, _| false)?;
                    meta.insert("purged", &encode(upto)[..])?;
                }
                Op::Committed(Some(id)) => drop(meta.insert("committed", &encode(id)[..])?),
                Op::Committed(None) => drop(meta.remove("committed")?),
                Op::Protocol(protocol) => {
                    let format = [u8::try_from(*protocol).unwrap_or(u8::MAX)];
                    // A start replays the earlier protocols.
                    let is_higher = meta.get("format")?.is_none_or(|stored| stored.value() < &format[..]);
                    if *protocol >= PROTOCOL_AS_FORMAT && is_higher {
                        meta.insert("format", &format[..])?;
                    }
                }
                Op::Snapshot(of, ..) => {
                    let bytes = snapshots.next().expect("one per snapshot");
                    if of.last_log_id >= *snapshot_at {
                        meta.insert("snapshot-meta", &encode(of)[..])?;
                        meta.insert("snapshot", &bytes[..])?;
                        *snapshot_at = of.last_log_id;
                    }
                }
            }
        }
    }
    write.commit()?;
    commits.count.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

fn answer(batch: Vec<Op>, snapshots: Vec<Arc<Vec<u8>>>, failed: Option<&str>) {
    let result = || failed.map_or(Ok(()), |why| Err(io::Error::other(why.to_owned())));
    let mut snapshots = snapshots.into_iter();
    for op in batch {
        match op {
            Op::Invited(_, done)
            | Op::SecretRequired(_, done)
            | Op::Vote(_, done)
            | Op::Truncate(_, done) => drop(done.send(result())),
            Op::Append(_, done) => done.log_io_completed(result()),
            Op::Snapshot(_, _, done) => {
                let bytes = snapshots.next().expect("one per snapshot");
                let _ = done.send(result().map(|()| bytes));
            }
            Op::Purge(_) | Op::Committed(_) | Op::Protocol(_) => {}
        }
    }
}
