//! The state that all parts of one import share. They run on one thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use carousel_client::Address;
use carousel_protocol::command_table::{CommandId, Flags, lookup};
use serde::Serialize;
use tokio::sync::OnceCell;

use super::indexes::Indexes;
use super::streams::AdaptedStreams;
use crate::data::loader::{Batch, Destination, Pipeline};
use crate::human;
use crate::progress_bar::ProgressBar;

pub(super) struct Options {
    pub(super) follow: bool,
    pub(super) scan: bool,
    pub(super) replace: bool,
    pub(super) until_idle: Option<Duration>,
    /// How long the source may be unreachable.
    pub(super) patience: Duration,
}

/// What following has done.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Counts {
    pub(super) commands_applied: u64,
    pub(super) keys_recopied: u64,
    pub(super) partial_resyncs: u64,
    pub(super) full_resyncs: u64,
    /// Commands without keys that Carousel lacks, by name.
    pub(super) commands_skipped: BTreeMap<String, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Signal {
    Interrupt,
    Terminate,
}

/// Whether clients have written to the target since switching was declared safe.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetUse {
    Unseen,
    /// The target had new writes at this time. They may be the import's own.
    Suspected(Instant),
    Seen,
}

pub(super) struct Import {
    pub(super) destination: Destination,
    pub(super) options: Options,
    pub(super) view: ProgressBar,
    pub(super) counts: RefCell<Counts>,
    pub(super) notes: RefCell<Vec<String>>,
    /// Ways in which the copy is incomplete, other than those that are counted.
    pub(super) problems: RefCell<Vec<String>>,
    /// Replicas of a standalone source that may have been promoted.
    pub(super) lost_replicas: RefCell<Vec<Address>>,
    /// Whether a signal ends the import in an orderly way.
    pub(super) can_finish: Cell<bool>,
    /// Following ends once the target has every write up to this time.
    pub(super) finish_at: Cell<Option<Instant>>,
    /// The signal that has set `finish_at`.
    pub(super) ended_by: Cell<Option<Signal>>,
    /// When a write of the source last arrived.
    pub(super) last_write: Cell<Instant>,
    /// The last time at which the target was known to have all writes.
    pub(super) synced_at: Cell<Option<Instant>>,
    /// Whether the function libraries must be copied again.
    pub(super) functions_changed: Cell<bool>,
    /// Whether the search indexes must be copied again.
    pub(super) indexes_changed: Cell<bool>,
    pub(super) indexes: Indexes,
    pub(super) streams: Arc<AdaptedStreams>,
    /// When switching was declared safe, and how many writes the target had executed by then.
    safe_mark: Cell<Option<(Instant, u64)>>,
    target_use: Cell<TargetUse>,
    pub(super) was_empty: bool,
    /// Whether the target's own data has been deleted, or its deletion has begun.
    is_cleared: Cell<bool>,
    prepared: OnceCell<()>,
    evicted_before: u64,
    /// The process of a lone target. In a cluster, the other copies make up for a restart.
    run_id: Option<String>,
}

/// Why a follower's connection ended.
pub(super) enum Fault {
    /// The source failed. It may come back.
    Source(anyhow::Error),
    /// The stream cannot be applied for this reason. A new snapshot helps.
    Resync(String),
    /// The node's slots are not those that the follower was started for.
    SlotsChanged,
    /// The import fails.
    Fatal(anyhow::Error),
}

impl From<anyhow::Error> for Fault {
    fn from(error: anyhow::Error) -> Self {
        Self::Fatal(error)
    }
}

impl Import {
    pub(super) async fn new(
        destination: Destination,
        was_empty: bool,
        options: Options,
        view: ProgressBar,
    ) -> Result<Self> {
        Ok(Self {
            evicted_before: destination.evicted_keys().await?,
            run_id: destination.lone_run_id().await?,
            destination,
            options,
            view,
            counts: RefCell::default(),
            notes: RefCell::default(),
            problems: RefCell::default(),
            lost_replicas: RefCell::default(),
            can_finish: Cell::new(false),
            finish_at: Cell::new(None),
            last_write: Cell::new(Instant::now()),
            synced_at: Cell::new(None),
            functions_changed: Cell::new(false),
            indexes_changed: Cell::new(false),
            indexes: Indexes::default(),
            streams: Arc::default(),
            safe_mark: Cell::new(None),
            target_use: Cell::new(TargetUse::Unseen),
            ended_by: Cell::new(None),
            was_empty,
            is_cleared: Cell::new(false),
            prepared: OnceCell::new(),
        })
    }

    /// Fails if the target lacks a database.
    pub(super) async fn check_database(&self, database: u64) -> Result<()> {
        let mut probe = Batch::default();
        probe.push(database, b"", &[b"EXISTS", b""]);
        Pipeline::new(&self.destination).send(&probe).await.map(drop)
    }

    /// Whether the target has the source's function libraries, and has built its search indexes.
    pub(super) fn has_definitions(&self) -> bool {
        !self.functions_changed.get() && !self.indexes_changed.get() && !self.indexes.are_building()
    }

    /// Carries out `--replace`, once. Called only when the source has shown that it delivers.
    pub(super) async fn prepare(&self, database_max: u64) -> Result<()> {
        self.check_database(database_max).await?;
        let clear = || async {
            if !self.was_empty {
                self.is_cleared.set(true);
                self.destination.clear(|line| self.view.event(line)).await?;
            }
            anyhow::Ok(())
        };
        self.prepared.get_or_try_init(clear).await.copied()
    }

    /// Shows a remark now, and again in the report.
    pub(super) fn note(&self, text: String) {
        if !self.notes.borrow().contains(&text) {
            self.view.event(&format!("note: {text}"));
            self.notes.borrow_mut().push(text);
        }
    }

    /// Records a way in which the copy is incomplete.
    pub(super) fn problem(&self, text: &str) {
        let mut problems = self.problems.borrow_mut();
        if !problems.iter().any(|known| known == text) {
            problems.push(text.to_owned());
        }
    }

    /// What the target holds, for an error message.
    pub(super) fn statement(&self) -> String {
        let mut text = self.destination.tally().statement();
        let applied = self.counts.borrow().commands_applied;
        if applied > 0 {
            text += &format!(", followed by {}", human::plural(applied, "command"));
        }
        if self.is_cleared.get() {
            text += ". Its earlier data was deleted";
        } else if !self.prepared.initialized() {
            text += ". Nothing was changed";
        }
        if let Some(at) = self.synced_at.get() {
            text += &format!(". It has all writes of the source up to {} ago", human::duration(at.elapsed()));
        }
        text
    }

    /// The ways in which the target lacks data of the source.
    pub(super) async fn gaps(&self) -> Result<Vec<String>> {
        let evicted = self.destination.evicted_keys().await?.saturating_sub(self.evicted_before);
        let run_id = self.destination.lone_run_id().await?;
        let mut gaps = self.problems.borrow().clone();
        gaps.extend(self.indexes.gaps(self).await?);
        if self.run_id.is_some() && run_id.is_some() && self.run_id != run_id {
            gaps.push("the target restarted, and may have lost keys: check it with --verify-only".to_owned());
        }
        gaps.extend(self.lost_replicas.borrow().iter().map(|replica| {
            format!("the replica {replica} has left the source and does not answer: if it was promoted, its writes are missing")
        }));
        let refused = self.destination.tally().refused;
        if refused > 0 {
            gaps.push(format!("{} could not be imported", human::plural(refused, "key")));
        }
        for (name, count) in &self.counts.borrow().commands_skipped {
            gaps.push(format!(
                "Carousel does not have {name}, so {} had no effect",
                human::plural(*count, "call")
            ));
        }
        if evicted > 0 {
            gaps.push(format!("the target evicted {}: raise its maxmemory", human::plural(evicted, "key")));
        }
        Ok(gaps)
    }

    /// Records that clients may write to the target from now on.
    pub(super) async fn mark_safe(&self) -> Result<()> {
        if self.has_foreign_writes().await? {
            self.target_use.set(TargetUse::Seen);
        }
        let now = Instant::now();
        self.safe_mark.set(Some((now, self.target_writes().await?)));
        Ok(())
    }

    /// Looks for clients' writes while the source is idle. Later they cannot be told from the import's own.
    pub(super) async fn watch_target(&self) -> Result<()> {
        let found = match self.target_use.get() {
            TargetUse::Seen => return Ok(()),
            _ if !self.has_foreign_writes().await? => TargetUse::Unseen,
            TargetUse::Unseen => TargetUse::Suspected(Instant::now()),
            TargetUse::Suspected(at) if self.synced_at.get() > Some(at) => TargetUse::Seen,
            suspected @ TargetUse::Suspected(_) => suspected,
        };
        self.target_use.set(found);
        Ok(())
    }

    /// Fails if clients have switched to the target, because `event` would delete what they wrote.
    pub(super) async fn check_unused(&self, event: &str) -> Result<()> {
        if self.target_use.get() == TargetUse::Seen || self.has_foreign_writes().await? {
            bail!("{event}, but it would delete what clients have written to the target");
        }
        Ok(())
    }

    /// Whether the target has executed writes since the mark, although the source has sent none.
    async fn has_foreign_writes(&self) -> Result<bool> {
        let is_idle_since = |at: Instant| self.last_write.get() < at;
        let Some((at, writes)) = self.safe_mark.get().filter(|(at, _)| is_idle_since(*at)) else {
            return Ok(false);
        };
        Ok(self.target_writes().await? > writes && is_idle_since(at))
    }

    /// Deletions are not counted, because the source sends them when keys expire.
    async fn target_writes(&self) -> Result<u64> {
        let calls = |line: &str| {
            let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
            let spec = lookup(name.as_bytes())?;
            let is_counted =
                spec.flags.contains(Flags::WRITE) && !matches!(spec.id, CommandId::Del | CommandId::HDel);
            rest.split(',').next()?.parse::<u64>().ok().filter(|_| is_counted)
        };
        let infos = self.destination.on_each_primary(&[b"INFO", b"commandstats"]).await?;
        Ok(infos.iter().flat_map(|info| info.as_str().unwrap_or_default().lines()).filter_map(calls).sum())
    }
}
