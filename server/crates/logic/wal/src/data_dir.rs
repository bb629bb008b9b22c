//! The data directory: what is where, who may use it, and which logs are the current ones.
//!
//! Logs live in generations. A rewrite, also one for another number of shards, fills the directory of the next
//! generation beside the current one; then the file `layout`, replaced in one step, names it. So there is one
//! moment at which the new logs become the logs, and a process that dies at any other leaves nothing but rubbish, which
//! the next start removes. `docs/internals/disk.md` describes the files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use carousel_cluster::planted::planted_limit;
use carousel_protocol::{Incarnation, NodeId, ShardId};

use crate::facts::Facts;
use crate::journal::{self, JOURNAL_BYTES, JournalOptions};
use crate::log::{Log, LogOptions};
use crate::record::{LogPosition, RecordKind};
use crate::recover::{
    LastEnd, LogMarks, LogReport, RecordSink, RecoverError, cut_marks, log_bytes, open_log, read_log,
    remove_unneeded, survey_log,
};
use crate::run::{RunRecord, RunState};
use crate::segment::{
    FIRST_BEHIND_CHECKPOINT, FIRST_SEGMENT, LogIdentity, SEGMENT_BYTES, SHARD_PREFIX, SegmentHeader,
    segment_number, shard_dir,
};
use crate::storage::{Storage, is_full, parent_of, replace_file};
use crate::sync::{SyncError, SyncTimer};
use crate::transactions::{LogNotes, Note, Void};

/// The version of the directory's layout that this build writes. It also reads the earlier ones.
pub(crate) const DATA_DIR_VERSION: u32 = 3;
/// The version before the journal. A directory keeps it until [`DataDir::raise_version`].
const VERSION_WITHOUT_JOURNAL: u32 = 2;

const LOCK_FILE: &str = "carousel.lock";
const VERSION_FILE: &str = "VERSION";
const NODE_ID_FILE: &str = "node-id";
/// The lasting values of the settings.
pub const SETTINGS_FILE: &str = "settings";
/// The cluster secret.
pub const SECRET_FILE: &str = "secret";
const LAYOUT_FILE: &str = "layout";
pub(super) const RUN_FILE: &str = "run";
const REGISTRATION_FILE: &str = "registration";
const CONFIG_DIR: &str = "config";
const GENERATION_PREFIX: &str = "log-";

/// Why a data directory cannot be used. Each is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The path is something else.
    #[error("data directory {path}: it is not a directory; give another with --dir")]
    NotADirectory {
        /// The directory.
        path: PathBuf,
    },
    /// Another process holds the lock.
    #[error("data directory {path} is in use{by}; stop that server or give another directory with --dir", by = by(.pid))]
    InUse {
        /// The directory.
        path: PathBuf,
        /// Who has it, if that is known.
        pid: Option<u32>,
    },
    /// Written by another version.
    #[error(
        "data directory {path} has format {found}, and this version reads formats up to {DATA_DIR_VERSION}; start the version \
         that wrote it, or give another directory with --dir"
    )]
    Version {
        /// The directory.
        path: PathBuf,
        /// What its file `VERSION` says.
        found: String,
    },
    /// A file without which nothing else can be trusted is not as it was written.
    #[error(
        "data directory {path}: the file {file} is missing or damaged; restore it from a backup, or give an empty \
             directory with --dir"
    )]
    Damaged {
        /// The directory.
        path: PathBuf,
        /// The file's name in it.
        file: &'static str,
    },
    /// Nothing says which of the logs there are the current ones.
    #[error(
        "data directory {path}: the file {LAYOUT_FILE} is missing or damaged, or an old one: it does not name the current logs. {anew}. To begin without the logs, move everything but VERSION, node-id, settings, secret and config/ away, or give an empty \
         directory with --dir", anew = anew(.path, .only)
    )]
    NoLayout {
        /// The directory.
        path: PathBuf,
        /// The logs that are there, if there is one generation of them.
        only: Option<Layout>,
    },
    /// Nothing says which node this is.
    #[error(
        "data directory {path}: the file {NODE_ID_FILE} is missing, without which the logs there are another node's. Restore it from \
         a backup{written}; or give an empty directory with --dir", written = written(.path, .node)
    )]
    NoIdentity {
        /// The directory.
        path: PathBuf,
        /// What its logs say.
        node: Option<NodeId>,
    },
    /// The system failed.
    #[error("data directory {path}: {error}{hint}", hint = hint(.error))]
    Io {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// A log of the new generation could not be made durable.
    #[error(transparent)]
    Sync(#[from] SyncError),
    /// A log of the new generation could not be written.
    #[error(transparent)]
    Append(#[from] crate::log::AppendError),
}

impl DataDirError {
    /// Whether another try would find the same.
    pub fn is_final(&self) -> bool {
        match self {
            Self::NotADirectory { .. }
            | Self::Version { .. }
            | Self::Damaged { .. }
            | Self::NoLayout { .. }
            | Self::NoIdentity { .. } => true,
            Self::InUse { .. } | Self::Io { .. } | Self::Sync(_) | Self::Append(_) => false,
        }
    }
}

/// What to do about a failure of the system.
fn hint(error: &io::Error) -> String {
    match error.kind() {
        _ if is_full(error) => {
            format!(
                "; free some space, or give another with --dir (the log of each shard takes up to {} MiB at a time)",
                SEGMENT_BYTES >> 20
            )
        }
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            "; give the server's user write access, or give another with --dir".into()
        }
        _ => String::new(),
    }
}

/// How to write the file `layout` where there is no doubt what it said.
fn anew(path: &Path, only: &Option<Layout>) -> String {
    match only {
        Some(layout) => format!("Write it anew: {}", writing(&path.join(LAYOUT_FILE), &layout.encode())),
        None => "Restore the whole directory from a backup".into(),
    }
}

/// How to write the file `node-id` where a log says what it said.
fn written(path: &Path, node: &Option<NodeId>) -> String {
    let Some(node) = node else { return String::new() };
    let content = Facts::default().with("node", node).encode();
    format!(", or write it anew: {}", writing(&path.join(NODE_ID_FILE), &content))
}

/// The command that writes a file.
fn writing(file: &Path, content: &str) -> String {
    format!("`printf '{}' > {}`", content.replace('\n', "\\n"), file.display())
}

fn by(pid: &Option<u32>) -> String {
    pid.map(|pid| format!(" by process {pid}")).unwrap_or_default()
}

/// Which logs are the current ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    /// Grows with each rewrite. Zero: there are no logs yet.
    pub generation: u64,
    /// How many logs there are: the number of shards of the process that wrote them.
    pub shards: u16,
}

impl Layout {
    const NONE: Self = Self { generation: 0, shards: 0 };

    fn encode(self) -> String {
        Facts::default().with("generation", self.generation).with("shards", self.shards).encode()
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let facts = Facts::decode(content)?;
        Some(Self { generation: facts.parse("generation")?, shards: facts.parse("shards")? })
    }
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDir<S: Storage> {
    storage: S,
    path: PathBuf,
    _lock: S::Lock,
    options: LogOptions,
    node: NodeId,
    layout: Layout,
    /// The last generation that this process has begun: one that came to nothing may still be written to for a moment.
    last_begun: u64,
    previous: Option<RunRecord>,
    /// The last incarnation that a process on this directory has tried to get; zero if none did. At least one where the
    /// directory was begun with nothing but a member's identity.
    registration: Incarnation,
    last_end: LastEnd,
    boot_id: Option<String>,
    mount_id: Option<String>,
    run: Option<RunRecord>,
    /// See [`RunRecord::is_synced`].
    is_synced: bool,
    /// The number in the file `VERSION`.
    version: u32,
}

impl<S: Storage> DataDir<S> {
    /// Locks the directory, creates what is missing in a new one, and removes what a rewrite left that was not finished.
    pub fn open(storage: S, path: &Path, options: LogOptions) -> Result<Self, DataDirError> {
        let io_error = |error| DataDirError::Io { path: path.to_owned(), error };
        let damaged = |file| DataDirError::Damaged { path: path.to_owned(), file };
        create_dirs(&storage, path).map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                DataDirError::NotADirectory { path: path.to_owned() }
            }
            _ => io_error(error),
        })?;
        let lock_path = path.join(LOCK_FILE);
        let Some(lock) = storage.lock(&lock_path).map_err(io_error)? else {
            let pid = read(&storage, &lock_path).ok().flatten();
            let pid = pid.and_then(|content| String::from_utf8_lossy(&content).trim().parse().ok());
            return Err(DataDirError::InUse { path: path.to_owned(), pid });
        };
        // The version comes first, so that whatever else is there was written by a version that is known.
        let version = check_version(&storage, path)?;
        restrict_own_files(&storage, path).map_err(io_error)?;

        let run = read(&storage, &path.join(RUN_FILE)).map_err(io_error)?;
        // Without it nothing is claimed of the copies, which is safe, so that this alone stops no start.
        let previous = run.and_then(|content| RunRecord::decode(&content));
        // As is this: the group knows better.
        let registration = read(&storage, &path.join(REGISTRATION_FILE)).map_err(io_error)?;
        let registration = registration.and_then(|content| Facts::decode(&content)?.parse("incarnation"));
        let mut registration = Incarnation(registration.unwrap_or(0));
        let identity = read(&storage, &path.join(NODE_ID_FILE)).map_err(io_error)?;
        if identity.is_some() && !has_more_than_identity(&storage.list(path).map_err(io_error)?) {
            // Somebody has put the identity of a member whose directory is lost into a new one.
            registration = registration.max(Incarnation(1));
            RegistrationNote { storage: storage.clone(), path: path.join(REGISTRATION_FILE) }
                .write(registration)?;
        }
        let layout = find_layout(&storage, path, previous.as_ref())?;
        // After the layout, so that a first start that is cut short leaves no directory that has only an identity.
        let node = match identity {
            Some(content) => {
                Facts::decode(&content).and_then(|facts| facts.parse("node")).ok_or(damaged(NODE_ID_FILE))?
            }
            None if layout != Layout::NONE => {
                let node = node_in_logs(&storage, path).map_err(io_error)?;
                return Err(DataDirError::NoIdentity { path: path.to_owned(), node });
            }
            None => {
                let mut bytes = [0; 20];
                storage.random(&mut bytes).map_err(io_error)?;
                let content = Facts::default().with("node", NodeId(bytes)).encode();
                replace_file(&storage, &path.join(NODE_ID_FILE), content.as_bytes()).map_err(io_error)?;
                NodeId(bytes)
            }
        };
        let boot_id = storage.boot_id();
        let mount_id = storage.mount_id(path);
        let last_end = match &previous {
            Some(run) if run.has_same_mount(mount_id.as_deref()) != Some(false) => {
                run.last_end(boot_id.as_deref())
            }
            _ => LastEnd::OtherBoot,
        };
        let path = path.to_owned();
        let dir = Self {
            storage,
            path,
            _lock: lock,
            options,
            node,
            layout,
            last_begun: 0,
            previous,
            registration,
            last_end,
            boot_id,
            mount_id,
            run: None,
            is_synced: false,
            version,
        };
        dir.remove_generations_but(&[layout.generation]).map_err(|error| dir.io_error(error))?;
        Ok(dir)
    }

    /// Gives the directory the format of this build. A version that would overlook the journal then refuses it.
    pub fn raise_version(&mut self) -> Result<(), DataDirError> {
        if self.version < DATA_DIR_VERSION {
            let written = write_version(&self.storage, &self.path, DATA_DIR_VERSION);
            self.version = written.map_err(|error| self.io_error(error))?;
        }
        Ok(())
    }

    /// Copies the last run's journal into its logs, and removes it. Call it before any log is read.
    pub fn replay_journal(&self) -> Result<(), RecoverError> {
        journal::replay(&self.storage, &self.logs_dir())
    }

    /// Gives the logs of one generation, in the order of their shards, a journal. `timer` gets the syncs of all of them.
    pub fn attach_journal(&self, logs: &mut [&mut Log<S>], timer: SyncTimer) {
        let Some(first) = logs.first() else { return };
        let options = JournalOptions {
            storage: self.storage.clone(),
            dir: parent_of(first.dir()).to_owned(),
            bytes: planted_limit("CAROUSEL_PLANTED_JOURNAL_BYTES", JOURNAL_BYTES),
            timer,
        };
        Log::share_journal(logs, options);
    }

    /// Whether the last process has crashed without a reboot, and nothing shows whether its volume has stayed mounted.
    pub fn is_crash_in_doubt(&self) -> bool {
        let is_in_doubt = |run: &RunRecord| {
            run.state == RunState::Running
                && run.is_logged
                && run.has_same_mount(self.mount_id.as_deref()).is_none()
        };
        self.last_end == LastEnd::SameBoot && self.previous.as_ref().is_some_and(is_in_doubt)
    }

    /// Treats the end of the last process as a power loss. Call it before the logs are read.
    pub fn assume_power_loss(&mut self) {
        self.last_end = LastEnd::OtherBoot;
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Who this node is: drawn at random when the directory was created.
    pub fn node_id(&self) -> NodeId {
        self.node
    }

    /// Where the config group keeps its state.
    pub fn config_dir(&self) -> PathBuf {
        self.path.join(CONFIG_DIR)
    }

    /// Which logs there are. Where `shards` is not the number of shards of this process, all are to be read and then
    /// [rewritten](Self::begin_rewrite). Where there are none yet, a rewrite of nothing makes them.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The run before this one; for [`wholeness`](crate::run::wholeness).
    pub fn previous_run(&self) -> Option<&RunRecord> {
        self.previous.as_ref()
    }

    /// The last incarnation that a process on this directory had tried to get before this one; zero if none did. For
    /// [`wholeness`](crate::run::wholeness).
    pub fn last_registration(&self) -> Incarnation {
        self.registration
    }

    /// A process on this directory was a member of a cluster, or the directory was begun with a member's identity.
    pub fn was_members(&self) -> bool {
        let last_run = self.previous.as_ref().map_or(Incarnation(0), |run| run.incarnation);
        self.registration.max(last_run) > Incarnation(0)
    }

    /// What followed from an operator's having given up a part of a log is in all logs, durably.
    pub fn forget_cuts(&self) -> Result<(), DataDirError> {
        let mut marks = self.cut_marks()?.into_values().flatten();
        marks.try_for_each(|mark| self.storage.remove_file(&mark)).map_err(|error| self.io_error(error))
    }

    /// By log, the marks with which an operator has given up its end; without those that have none.
    pub fn cut_marks(&self) -> Result<BTreeMap<ShardId, Vec<PathBuf>>, DataDirError> {
        let marks = (0..self.layout.shards).map(ShardId).map(|shard| {
            Ok((shard, cut_marks(&self.storage, &self.shard_dir(self.layout.generation, shard))?))
        });
        let marks: io::Result<BTreeMap<_, _>> = marks.collect();
        let mut marks = marks.map_err(|error| self.io_error(error))?;
        marks.retain(|_, marks| !marks.is_empty());
        Ok(marks)
    }

    /// To note what this process tries to get.
    pub fn registration_note(&self) -> RegistrationNote<S> {
        RegistrationNote { storage: self.storage.clone(), path: self.path.join(REGISTRATION_FILE) }
    }

    /// How that one may have ended.
    pub fn last_end(&self) -> LastEnd {
        self.last_end
    }

    /// The log of one shard, to be read or opened on any thread.
    pub fn shard_log(&self, shard: ShardId) -> ShardLog<S> {
        assert!(shard.0 < self.layout.shards, "shard {shard} of {}", self.layout.shards);
        let stopped_at = self.previous.as_ref().and_then(|run| run.stopped_at(self.layout.generation, shard));
        ShardLog {
            storage: self.storage.clone(),
            dir: self.shard_dir(self.layout.generation, shard),
            identity: LogIdentity { node: self.node, shard },
            options: self.options,
            last_end: stopped_at.map_or(self.last_end, LastEnd::Stopped),
        }
    }

    /// Begins new logs for `shards` shards beside the current ones, if there are any.
    ///
    /// `marks` are what the current logs [agree on](LogMarks::agreed): the new ones will say the same.
    pub fn begin_rewrite(&mut self, shards: u16, marks: LogMarks) -> Result<Rewrite<S>, DataDirError> {
        self.begin_logs(shards, marks, FIRST_SEGMENT)
    }

    /// As [`Self::begin_rewrite`], for logs each of which is to have a checkpoint of all that there was before.
    pub fn begin_behind_checkpoints(&mut self, shards: u16) -> Result<Rewrite<S>, DataDirError> {
        self.begin_logs(shards, LogMarks::default(), FIRST_BEHIND_CHECKPOINT)
    }

    fn begin_logs(
        &mut self,
        shards: u16,
        marks: LogMarks,
        first_segment: u64,
    ) -> Result<Rewrite<S>, DataDirError> {
        assert!(shards > 0, "a node has shards");
        let mut begin = || {
            let in_use = self.generations_in_use()?.into_iter().fold(self.last_begun, u64::max);
            self.last_begun = 1 + in_use;
            self.begin_generation(Layout { generation: self.last_begun, shards }, marks, first_segment)
        };
        begin().map_err(|error| self.io_error(error))
    }

    /// Logs that are made from now on are laid out like that.
    pub fn set_log_options(&mut self, options: LogOptions) {
        self.options = options;
    }

    /// Removes what a rewrite that failed has left, so that the current logs go on. Where it has taken effect, as far as the
    /// disk knows, it stays, and the next start finds out.
    pub fn abandon_rewrite(&self) -> Result<(), DataDirError> {
        let abandon = || self.remove_generations_but(&self.generations_in_use()?);
        abandon().map_err(|error| self.io_error(error))
    }

    /// The generation that this process goes by, and the one that the disk names: another where the switch to it was made,
    /// and then could not be made durable. A start may find either, so both must be left alone.
    fn generations_in_use(&self) -> io::Result<[u64; 2]> {
        let content = read(&self.storage, &self.path.join(LAYOUT_FILE))?;
        let on_disk = content.and_then(|content| Layout::decode(&content)).unwrap_or(self.layout);
        Ok([self.layout.generation, on_disk.generation])
    }

    /// Records that this process runs, as the next start will find it. Durable when it returns.
    ///
    /// Call it after the start was appended to every log and these were synced, and before anything is
    /// acknowledged. `is_whole` is what [`wholeness`](crate::run::wholeness) found.
    pub fn begin_run(
        &mut self,
        incarnation: Incarnation,
        is_logged: bool,
        is_whole: bool,
    ) -> Result<(), DataDirError> {
        self.write_run(RunRecord { is_whole, ..self.new_run(incarnation, is_logged) })
    }

    /// As [`Self::begin_run`], after a run that had synced every write when it lost power. So a second power loss does no more harm.
    pub fn begin_presumed_run(
        &mut self,
        incarnation: Incarnation,
        is_logged: bool,
    ) -> Result<(), DataDirError> {
        self.write_run(RunRecord {
            is_whole: true,
            is_presumed: true,
            ..self.new_run(incarnation, is_logged)
        })
    }

    fn new_run(&self, incarnation: Incarnation, is_logged: bool) -> RunRecord {
        // Who keeps no log has repaired none: those that a power loss has torn are still to be read as such.
        let leaves_torn = !is_logged && self.last_end == LastEnd::OtherBoot;
        let boot_id = self.boot_id.clone().filter(|_| !leaves_torn);
        RunRecord {
            incarnation,
            boot_id,
            mount_id: self.mount_id.clone(),
            is_logged,
            is_whole: false,
            is_presumed: false,
            is_synced: self.is_synced,
            state: RunState::Running,
            log_ends: None,
        }
    }

    /// Records that all copies have caught up, so that they hold all that the node acknowledged. Until then the
    /// restart of a start that was not whole is not whole either.
    pub fn note_whole(&mut self) -> Result<(), DataDirError> {
        self.change_run(|run| {
            run.is_whole = true;
            run.is_presumed = false;
        })
    }

    /// Sets [`RunRecord::is_synced`] for this process, durably if its run has begun.
    pub fn note_synced(&mut self, is_synced: bool) -> Result<(), DataDirError> {
        if self.run.is_some() && self.is_synced != is_synced {
            self.change_run(|run| run.is_synced = is_synced)?;
        }
        self.is_synced = is_synced;
        Ok(())
    }

    /// Withdraws [`RunRecord::is_synced`]. On a full disk it removes the record instead, so that the next start assumes the worst.
    pub fn note_unsynced(&mut self) -> Result<(), DataDirError> {
        self.note_synced(false).or_else(|_| {
            let removed = self
                .storage
                .remove_file(&self.path.join(RUN_FILE))
                .and_then(|()| self.storage.sync_dir(&self.path));
            removed.map_err(|error| self.io_error(error))?;
            self.run.iter_mut().for_each(|run| run.is_synced = false);
            self.is_synced = false;
            Ok(())
        })
    }

    /// The directory of the current logs.
    pub fn logs_dir(&self) -> PathBuf {
        self.generation_dir(self.layout.generation)
    }

    /// Moves a member's logs into the directory `to`, with the files that describe them. The member then has no copies.
    pub fn move_logs(&mut self, to: &Path) -> Result<(), DataDirError> {
        // Without `run`, only this says that the directory is a member's.
        self.registration = self.registration.max(Incarnation(1));
        self.registration_note().write(self.registration)?;
        // `run` goes first, so that no start counts what an interruption leaves as whole.
        for from in [self.path.join(RUN_FILE), self.logs_dir(), self.path.join(LAYOUT_FILE)] {
            let moved = match self.storage.rename(&from, &to.join(from.file_name().expect("just joined"))) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                moved => moved,
            };
            let synced =
                moved.and_then(|()| [to, &self.path].iter().try_for_each(|dir| self.storage.sync_dir(dir)));
            synced.map_err(|error| self.io_error(error))?;
        }
        self.previous = None;
        self.last_end = LastEnd::OtherBoot;
        self.layout = find_layout(&self.storage, &self.path, None)?;
        Ok(())
    }

    /// Records that the process keeps a log from now on, or none. One that has not begun its run leaves the record of the one
    /// before.
    pub fn note_logged(&mut self, is_logged: bool) -> Result<(), DataDirError> {
        if self.run.is_none() {
            return Ok(());
        }
        let boot_id = self.boot_id.clone();
        self.change_run(|run| {
            run.is_logged = is_logged;
            if is_logged {
                // These logs are this process' own.
                run.boot_id = boot_id;
            }
        })
    }

    /// Records that a sync failed, so that no later start believes what is on this disk to be complete. The disk is failing, so this
    /// may fail, too, and is to be tried again; whatever else is recorded of this run says it as well.
    pub fn note_sync_failure(&mut self) -> Result<(), DataDirError> {
        // Before this run begins, the record of the one before is what the next start will go by.
        let Some(run) = self.run.clone().or_else(|| self.previous.clone()) else { return Ok(()) };
        let run = RunRecord { state: RunState::SyncFailed, ..run };
        self.run = Some(run.clone());
        self.write_run(run)
    }

    /// Records a clean stop, after every log was [closed](Log::close) with the mark of it, and where each of them ends. A process that
    /// has not begun its run leaves the record of the one before.
    pub fn end_run(&mut self, log_ends: Vec<LogPosition>) -> Result<(), DataDirError> {
        if self.run.is_none() {
            return Ok(());
        }
        // If it stays, the next start copies what the logs have anyway.
        let _ = journal::remove(&self.storage, &self.logs_dir());
        let generation = self.layout.generation;
        self.change_run(|run| {
            if run.state == RunState::Running {
                run.state = RunState::Stopped;
                run.log_ends = run.is_logged.then_some((generation, log_ends));
            }
        })
    }

    fn change_run(&mut self, change: impl FnOnce(&mut RunRecord)) -> Result<(), DataDirError> {
        let mut run = self.run.clone().expect("the run was begun");
        change(&mut run);
        self.write_run(run)
    }

    fn write_run(&mut self, run: RunRecord) -> Result<(), DataDirError> {
        replace_file(&self.storage, &self.path.join(RUN_FILE), run.encode().as_bytes())
            .map_err(|error| self.io_error(error))?;
        self.run = Some(run);
        Ok(())
    }

    fn begin_generation(
        &self,
        layout: Layout,
        marks: LogMarks,
        first_segment: u64,
    ) -> io::Result<Rewrite<S>> {
        let dir = self.generation_dir(layout.generation);
        // One that was begun before by this process and failed.
        if self.storage.list(&dir).is_ok() {
            self.storage.remove_dir(&dir)?;
        }
        self.storage.create_dir(&dir)?;
        // On a small disk the first segments must leave space for a checkpoint and for the next ones, or they could never be removed.
        let share = self.storage.room(&dir).map_or(u64::MAX, |room| room / 4 / u64::from(layout.shards));
        // However many logs there are, they begin with about two segments together.
        let whole = self.options.segment_bytes;
        let share =
            share.max(whole / crate::log::TIMES_SHORTER_MAX).min(2 * whole / u64::from(layout.shards));
        let logs = (0..layout.shards).map(ShardId).map(|shard| {
            let identity = LogIdentity { node: self.node, shard };
            let shard_dir = self.shard_dir(layout.generation, shard);
            Log::create_from(self.storage.clone(), &shard_dir, identity, self.options, first_segment, share)
        });
        Ok(Rewrite { logs: logs.collect::<io::Result<_>>()?, layout, marks })
    }

    /// The logs of that layout, which are durable, are the current ones from now on.
    fn switch_to(&mut self, layout: Layout) -> Result<(), DataDirError> {
        let switch = || {
            self.storage.sync_dir(&self.generation_dir(layout.generation))?;
            self.storage.sync_dir(&self.path)?;
            replace_file(&self.storage, &self.path.join(LAYOUT_FILE), layout.encode().as_bytes())
        };
        switch().map_err(|error| self.io_error(error))?;
        self.layout = layout;
        if let Err(error) = self.remove_generations_but(&[layout.generation]) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove rewritten logs; the next start will");
        }
        Ok(())
    }

    fn remove_generations_but(&self, kept: &[u64]) -> io::Result<()> {
        let mut names = self.storage.list(&self.path)?;
        names.retain(|name| generation_of(name).is_some_and(|generation| !kept.contains(&generation)));
        if !names.is_empty() {
            // A process that died may have left a layout that is not durable yet: what it replaced must not go first.
            self.storage.sync_dir(&self.path)?;
        }
        names.iter().try_for_each(|name| self.storage.remove_dir(&self.path.join(name)))
    }

    fn generation_dir(&self, generation: u64) -> PathBuf {
        self.path.join(format!("{GENERATION_PREFIX}{generation:010}"))
    }

    fn shard_dir(&self, generation: u64, shard: ShardId) -> PathBuf {
        shard_dir(&self.generation_dir(generation), shard)
    }

    fn io_error(&self, error: io::Error) -> DataDirError {
        DataDirError::Io { path: self.path.clone(), error }
    }
}

/// The incarnation that a process is about to ask the config group for: on disk before it asks. What runs on another
/// copy of the directory notes it there, so that this one is known to be older.
#[derive(Clone, Debug)]
pub struct RegistrationNote<S: Storage> {
    storage: S,
    path: PathBuf,
}

impl<S: Storage> RegistrationNote<S> {
    /// Durable when it returns.
    pub fn write(&self, incarnation: Incarnation) -> Result<(), DataDirError> {
        let content = Facts::default().with("incarnation", incarnation).encode();
        replace_file(&self.storage, &self.path, content.as_bytes()).map_err(|error| {
            let path = self.path.parent().expect("a file in a directory").to_owned();
            DataDirError::Io { path, error }
        })
    }
}

/// One shard's log on disk, not yet open.
#[derive(Clone, Debug)]
pub struct ShardLog<S: Storage> {
    storage: S,
    pub(super) dir: PathBuf,
    identity: LogIdentity,
    options: LogOptions,
    last_end: LastEnd,
}

impl<S: Storage> ShardLog<S> {
    /// About how many bytes there are to be read.
    pub fn bytes(&self) -> Result<u64, RecoverError> {
        log_bytes(&self.storage, &self.dir, self.identity)
    }

    /// Removes what no start reads: see [`remove_unneeded`].
    pub fn remove_unneeded(&self) -> Result<(), RecoverError> {
        remove_unneeded(&self.storage, &self.dir, self.identity)
    }

    /// Hands its records to `sink` and opens it for appending: see [`open_log`].
    pub fn open(
        self,
        voids: &[Void],
        sink: &mut RecordSink<'_>,
    ) -> Result<(Log<S>, LogReport), RecoverError> {
        open_log(self.storage, &self.dir, self.identity, self.options, self.last_end, voids, sink)
    }

    /// Hands its records to `sink` and changes nothing: see [`read_log`].
    pub fn read(&self, voids: &[Void], sink: &mut RecordSink<'_>) -> Result<LogReport, RecoverError> {
        read_log(&self.storage, &self.dir, self.identity, self.last_end, voids, sink)
    }

    /// What it says of transactions, which must be known of all logs before any is applied; `cut` are the logs of which the end is given up.
    /// Changes nothing.
    pub fn notes(&self, cut: &Arc<BTreeSet<ShardId>>) -> Result<LogNotes, RecoverError> {
        let mut notes = LogNotes::beside(cut.clone());
        let report = survey_log(
            &self.storage,
            &self.dir,
            self.identity,
            self.last_end,
            &mut |position, header, payload| {
                if matches!(header.kind, RecordKind::Begin | RecordKind::Commit | RecordKind::Settled) {
                    let note = Note::decode(payload).ok_or("a note of a transaction that is none")?;
                    notes.push(self.identity.shard, position.0, note);
                }
                Ok(())
            },
        )?;
        notes.ends_before_checkpoint = report.ends_before_checkpoint;
        Ok(notes)
    }
}

/// Logs that are to take the place of the current ones. Dropped without [`Rewrite::commit`], they come to nothing.
#[derive(Debug)]
pub struct Rewrite<S: Storage> {
    /// The new logs, by shard. May be filled on any threads, and must be all back for the commit.
    pub logs: Vec<Log<S>>,
    layout: Layout,
    marks: LogMarks,
}

impl<S: Storage> Rewrite<S> {
    /// Makes the new logs durable, makes them the current ones in one step, and removes those before. Returns them, by
    /// shard. After an error the current logs are the current logs.
    pub fn commit(self, dir: &mut DataDir<S>) -> Result<Vec<Log<S>>, DataDirError> {
        let Self { mut logs, layout, marks } = self;
        let shards: Vec<_> = logs.iter().map(|log| log.identity().shard).collect();
        assert!(shards.iter().copied().eq((0..layout.shards).map(ShardId)), "all logs, in order: {shards:?}");
        for log in &mut logs {
            // Last, for nothing may follow the mark of a clean stop.
            log.append(&marks.to_records())?;
            log.sync()?;
        }
        dir.switch_to(layout)?;
        Ok(logs)
    }

    /// As [`Self::commit`], where the logs were taken out and are being written to already. Whoever has them has made durable
    /// what a start needs of them, and noted in them that the process has begun.
    pub fn commit_begun(self, dir: &mut DataDir<S>) -> Result<(), DataDirError> {
        assert!(self.logs.is_empty(), "whoever writes to them has them");
        dir.switch_to(self.layout)
    }
}

/// The directories of the logs of a generation.
fn shard_dirs<S: Storage>(storage: &S, generation_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let names = storage.list(generation_dir)?.into_iter().filter(|name| name.starts_with(SHARD_PREFIX));
    Ok(names.map(|name| generation_dir.join(name)).collect())
}

/// The generation whose logs are in the directory of that name.
fn generation_of(name: &str) -> Option<u64> {
    name.strip_prefix(GENERATION_PREFIX)?.parse().ok()
}

/// Reads the file `layout`, or makes that of a new directory: before there is any log, so that no log without it is taken for
/// rubbish.
fn find_layout<S: Storage>(
    storage: &S,
    path: &Path,
    previous: Option<&RunRecord>,
) -> Result<Layout, DataDirError> {
    let io_error = |error| DataDirError::Io { path: path.to_owned(), error };
    let content = read(storage, &path.join(LAYOUT_FILE)).map_err(io_error)?;
    let mut logs = storage.list(path).map_err(io_error)?;
    logs.retain(|name| generation_of(name).is_some());
    if let Some(layout) = content.as_ref().and_then(|content| Layout::decode(content)) {
        // By an old one, from a backup, the current logs would be removed as those of a rewrite that came to nothing.
        let is_current = match layout.generation {
            0 => previous.is_none_or(|run| !run.is_logged),
            named => logs.iter().any(|name| generation_of(name) == Some(named)),
        };
        if is_current || logs.is_empty() {
            return Ok(layout);
        }
    }
    if content.is_none() && logs.is_empty() && previous.is_none_or(|run| !run.is_logged) {
        replace_file(storage, &path.join(LAYOUT_FILE), Layout::NONE.encode().as_bytes()).map_err(io_error)?;
        return Ok(Layout::NONE);
    }
    let only = match &logs[..] {
        [name] => {
            let shards = shard_dirs(storage, &path.join(name)).map_err(io_error)?.len() as u16;
            generation_of(name).map(|generation| Layout { generation, shards })
        }
        _ => None,
    };
    Err(DataDirError::NoLayout { path: path.to_owned(), only })
}

/// The node that the logs in a directory are of, as the first says that can be read.
fn node_in_logs<S: Storage>(storage: &S, path: &Path) -> io::Result<Option<NodeId>> {
    for logs in storage.list(path)?.iter().filter(|name| generation_of(name).is_some()) {
        for dir in shard_dirs(storage, &path.join(logs))? {
            for file in storage.list(&dir)?.iter().filter(|name| segment_number(name).is_some()) {
                if let Ok(header) = SegmentHeader::decode(&storage.map(&dir.join(file))?) {
                    return Ok(Some(header.identity.node));
                }
            }
        }
    }
    Ok(None)
}

/// Whether a process has begun anything in a directory with these names, beyond saying which node it is.
fn has_more_than_identity(names: &[String]) -> bool {
    names.iter().any(|name| {
        [LAYOUT_FILE, RUN_FILE, CONFIG_DIR].contains(&&**name) || name.starts_with(GENERATION_PREFIX)
    })
}

fn version_text(version: u32) -> String {
    format!("carousel {version}\n")
}

fn write_version<S: Storage>(storage: &S, path: &Path, version: u32) -> io::Result<u32> {
    replace_file(storage, &path.join(VERSION_FILE), version_text(version).as_bytes()).map(|()| version)
}

/// Returns the version that the directory has afterwards.
fn check_version<S: Storage>(storage: &S, path: &Path) -> Result<u32, DataDirError> {
    let io_error = |error| DataDirError::Io { path: path.to_owned(), error };
    let is = |content: &[u8], version| content == version_text(version).as_bytes();
    match read(storage, &path.join(VERSION_FILE)).map_err(io_error)? {
        Some(content) if is(&content, DATA_DIR_VERSION) => Ok(DATA_DIR_VERSION),
        Some(content) if is(&content, VERSION_WITHOUT_JOURNAL) => Ok(VERSION_WITHOUT_JOURNAL),
        // Format 2 only adds entries and fields to the config group's database, which reads both. From now on the older
        // version must refuse the directory.
        Some(content) if is(&content, 1) => {
            write_version(storage, path, VERSION_WITHOUT_JOURNAL).map_err(io_error)
        }
        Some(content) => {
            let text = String::from_utf8_lossy(&content);
            let known =
                text.strip_prefix("carousel ").and_then(|number| number.trim_end().parse::<u32>().ok());
            match known {
                Some(number) => {
                    Err(DataDirError::Version { path: path.to_owned(), found: number.to_string() })
                }
                None => Err(DataDirError::Damaged { path: path.to_owned(), file: VERSION_FILE }),
            }
        }
        None => {
            // Other people's files are none of our business, but ours without a version are.
            let names = storage.list(path).map_err(io_error)?;
            if has_more_than_identity(&names) || names.iter().any(|name| name == NODE_ID_FILE) {
                return Err(DataDirError::Damaged { path: path.to_owned(), file: VERSION_FILE });
            }
            // (Again, for a start that died before it had.)
            sync_parent(storage, path).map_err(io_error)?;
            write_version(storage, path, DATA_DIR_VERSION).map_err(io_error)
        }
    }
}

/// Earlier versions and copies leave the modes to the umask. The directory itself may hold other files, so its mode stays.
fn restrict_own_files<S: Storage>(storage: &S, path: &Path) -> io::Result<()> {
    const FILES: [&str; 12] = [
        SETTINGS_FILE,
        SECRET_FILE,
        LOCK_FILE,
        VERSION_FILE,
        NODE_ID_FILE,
        LAYOUT_FILE,
        RUN_FILE,
        REGISTRATION_FILE,
        CONFIG_DIR,
        crate::hash_seed::FILE,
        crate::starts::FILE,
        crate::set_aside::DIR,
    ];
    let is_generation =
        |name: &str| name.strip_prefix(GENERATION_PREFIX).is_some_and(|n| n.parse::<u64>().is_ok());
    for name in
        storage.list(path)?.iter().filter(|name| FILES.contains(&name.as_str()) || is_generation(name))
    {
        // Files of another owner, or on a file system without modes, are still usable.
        if let Err(error) = storage.restrict(&path.join(name)) {
            tracing::warn!("cannot keep {} from other accounts: {error}", path.join(name).display());
        }
    }
    Ok(())
}

/// Creates a directory and those above it that are missing, whose names are durable when it returns.
fn create_dirs<S: Storage>(storage: &S, path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| {
        let is_here = dir.as_os_str().is_empty();
        !is_here && storage.list(dir).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    storage.create_dir(path)?;
    missing.into_iter().try_for_each(|dir| sync_parent(storage, dir))
}

/// Makes the name of a directory durable.
fn sync_parent<S: Storage>(storage: &S, path: &Path) -> io::Result<()> {
    match path.parent() {
        // A name of one part has the empty path for a parent.
        Some(parent) if parent.as_os_str().is_empty() => storage.sync_dir(Path::new(".")),
        Some(parent) => storage.sync_dir(parent),
        None => Ok(()),
    }
}

/// The content of a file, or `None` where there is none.
fn read<S: Storage>(storage: &S, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match storage.map(path) {
        Ok(content) => Ok(Some(content.to_vec())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
