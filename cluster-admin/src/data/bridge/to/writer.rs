//! Brings the target from one moment to the next.
//!
//! Each command is sent at most once. If it fails, has no reply, or may have met an expired key, its key is *in doubt*,
//! and gets the mirror's value at the end of the moment.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use carousel_client::Reply;
use carousel_protocol::Database;
use carousel_protocol::text::printable;
use carousel_store::{EntryRef, rdb};
use tokio::runtime::Runtime;

use super::{Primaries, RedisTarget};
use crate::data::bridge::definitions::{self, Command};
use crate::data::bridge::directory::Directory;
use crate::data::bridge::key_set::KeySet;
use crate::data::bridge::mirror::{Mirror, Output, Subject};
use crate::data::capture::Definitions;
use crate::data::loader::{Batch, KeyScan, Outcome, Pipeline, Value, unix_ms};
use crate::{human, say};

/// How often the target is asked whether it has lost keys.
const INSPECTION_PAUSE: Duration = Duration::from_secs(5);
/// Covers the drift of the target's clock between two inspections.
const CLOCK_MARGIN_MS: u64 = 1000;

struct Queued {
    database: Database,
    key: Vec<u8>,
    valid_until_ms: Option<u64>,
}

pub struct Writer {
    target: RedisTarget,
    pipeline: Pipeline,
    runtime: Runtime,
    commands: Batch,
    /// The subject of each request in `commands`.
    queued: Vec<Queued>,
    /// Complete keys and deletions, which may be repeated. They are sent after `commands`.
    values: Batch,
    in_doubt: KeySet,
    /// `None` before the first copy.
    inspected: Option<(Instant, Primaries)>,
    clock_lead_ms: u64,
}

impl Writer {
    pub fn new(target: RedisTarget) -> Result<Self> {
        Ok(Self {
            pipeline: Pipeline::new(&target.destination),
            target,
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            commands: Batch::default(),
            queued: Vec::new(),
            values: Batch::default(),
            in_doubt: KeySet::default(),
            inspected: None,
            clock_lead_ms: 0,
        })
    }

    /// Returns when the target has the mirror's moment.
    pub fn end_moment(
        &mut self,
        mirror: &Mirror,
        definitions: &[Command],
        directory: &mut Directory,
    ) -> Result<()> {
        self.flush()?;
        for (database, key) in std::mem::take(&mut self.in_doubt).iter() {
            match mirror.get(database, key) {
                Some(entry) => self.value(database, entry),
                None => self.values.push(database.get().into(), key, &[b"DEL", key]),
            }
            self.flush_if_full()?;
        }
        self.flush()?;
        self.define(definitions)?;
        if self.inspected.as_ref().is_none_or(|(at, _)| at.elapsed() >= INSPECTION_PAUSE) {
            self.inspect(mirror, directory)?;
        }
        Ok(())
    }

    /// Copies everything if the target is new, or may have lost writes.
    pub fn inspect(&mut self, mirror: &Mirror, directory: &mut Directory) -> Result<()> {
        loop {
            let primaries = self.runtime.block_on(Primaries::ask(&self.target.destination))?;
            self.clock_lead_ms = primaries.clock_lead_ms();
            match self.inspected.take() {
                Some((_, earlier)) if primaries.continues(&earlier) => {
                    ensure!(
                        primaries.evicted_keys() <= earlier.evicted_keys(),
                        "the target has evicted keys. Raise its maxmemory, and start the bridge again"
                    );
                    self.inspected = Some((Instant::now(), primaries));
                    return Ok(());
                }
                Some(_) => say("the target has restarted or has a new primary, so all keys are copied again"),
                // Reading the source may have taken minutes since the first check.
                None => self.runtime.block_on(self.target.check_own(&primaries, directory.state()))?,
            }
            self.delete_other_keys(mirror, self.target.owns(&primaries, directory.state()))?;
            directory.update(|state| state.target_ids = primaries.values("run_id"))?;
            self.inspected = Some((Instant::now(), primaries));
            self.copy_all(mirror)?;
        }
    }

    /// Fails if the target had too few or too many keys at the last inspection. Returns the least right number.
    pub fn compare_counts(&self, mirror: &Mirror) -> Result<u64> {
        const CURE: &str =
            "If another client has written to it, restart the bridge, which undoes those writes";
        let Some((_, primaries)) = &self.inspected else { bail!("the target has no complete copy yet") };
        let keys = primaries.keys();
        let keys_min = mirror.count_at(self.latest_time_ms());
        ensure!(keys >= keys_min, "the target has only {keys} of {keys_min} keys. {CURE}");
        // The target also counts expired keys that it has not removed yet.
        let permanent = mirror.keys().filter(|(_, entry)| entry.expire_at_ms().is_none()).count() as u64;
        let extra = keys.saturating_sub(primaries.expiring_keys() + permanent);
        ensure!(
            extra == 0,
            "the target has {} that the source does not have. {CURE}",
            human::plural(extra, "key")
        );
        Ok(keys_min)
    }

    /// Overwrites the target in place, so that it keeps a usable copy meanwhile.
    fn copy_all(&mut self, mirror: &Mirror) -> Result<()> {
        let mut commands = definitions::index_changes(&mirror.definitions().indexes, &[], mirror.abilities());
        commands.extend(definitions::changes(
            &Definitions::default(),
            mirror.definitions(),
            mirror.abilities(),
        ));
        let has_libraries = !rdb::functions::load(&mirror.definitions().libraries)?.is_empty()
            || !self.runtime.block_on(self.target.destination.library_names())?.is_empty();
        // Some hosted servers have no functions.
        commands.retain(|command| has_libraries || !matches!(command, Command::SetLibraries(_)));
        for (database, entry) in mirror.keys() {
            self.value(database, entry);
            self.flush_if_full()?;
        }
        self.flush()?;
        self.define(&commands)
    }

    fn delete_other_keys(&mut self, mirror: &Mirror, is_allowed: bool) -> Result<()> {
        let destination = self.target.destination.clone();
        let mut deleted = 0;
        for number in self.runtime.block_on(destination.databases())?.into_keys() {
            let database = u16::try_from(number).ok().and_then(Database::new);
            for slot in destination.slot_of_each_primary() {
                let mut scan = KeyScan::of_primary(slot, number);
                while let Some(keys) = self.runtime.block_on(scan.next(&mut self.pipeline))? {
                    for key in keys
                        .iter()
                        .filter(|key| database.and_then(|database| mirror.get(database, key)).is_none())
                    {
                        ensure!(
                            is_allowed,
                            "another process answers at the target's address, and has keys that the source lacks, such as \"{}\". \
                             To delete them, start the bridge with --replace",
                            printable(key)
                        );
                        self.values.push(number, key, &[b"DEL", key]);
                        deleted += 1;
                    }
                    self.flush()?;
                }
            }
        }
        if deleted > 0 {
            say(format!(
                "deleted {} of the target that the source does not have",
                human::plural(deleted, "key")
            ));
        }
        Ok(())
    }

    fn define(&self, commands: &[Command]) -> Result<()> {
        let destination = &self.target.destination;
        for command in commands {
            let args = command.args();
            match command {
                Command::SetLibraries(_) => drop(self.runtime.block_on(destination.on_each_primary(&args))?),
                // The target may not have it.
                Command::DropIndex(_) => drop(self.runtime.block_on(destination.call(&args))?),
                // The search modules pass a definition on to the other primaries.
                Command::CreateIndex(_) | Command::AddAlias { .. } => {
                    if let Reply::Error(text) = self.runtime.block_on(destination.call(&args))? {
                        bail!("the target refuses {} {}: {text}", printable(args[0]), printable(args[1]));
                    }
                }
            }
        }
        Ok(())
    }

    /// No clock of the target shows a later time now.
    fn latest_time_ms(&self) -> u64 {
        unix_ms() + self.clock_lead_ms + CLOCK_MARGIN_MS
    }

    fn flush(&mut self) -> Result<()> {
        let outcomes = self.runtime.block_on(self.pipeline.send_once(&std::mem::take(&mut self.commands)))?;
        let now_ms = self.latest_time_ms();
        for (Queued { database, key, valid_until_ms }, outcome) in self.queued.drain(..).zip(outcomes) {
            if outcome == Outcome::Lost
                || outcome.error().is_some()
                || valid_until_ms.is_some_and(|at| at <= now_ms)
            {
                self.in_doubt.insert(database, &key);
            }
        }
        self.runtime.block_on(self.pipeline.write(std::mem::take(&mut self.values)))?;
        match self.target.destination.tally().refusals.first() {
            Some(refusal) => bail!("the target refuses the {refusal}"),
            None => Ok(()),
        }
    }
}

impl Output for Writer {
    fn command(&mut self, Subject { database, key, valid_until_ms }: Subject<'_>, args: &[&[u8]]) {
        if valid_until_ms.is_some_and(|at| at <= self.latest_time_ms()) {
            self.in_doubt.insert(database, key);
        } else if !self.in_doubt.contains(database, key) {
            self.commands.push(database.get().into(), key, args);
            self.queued.push(Queued { database, key: key.to_vec(), valid_until_ms });
        }
    }

    fn value(&mut self, database: Database, entry: EntryRef<'_>) {
        let mut payload = Vec::new();
        let value = match entry.string() {
            Some(bytes) => Value::String(bytes),
            None => {
                rdb::save_for(self.target.rules.abilities.flavour.rdb_version(), entry.value(), &mut payload);
                Value::Payload(&payload)
            }
        };
        self.values.put(database.get().into(), entry.key(), entry.expire_at_ms(), value);
    }

    /// The two names may be in different slots of the target.
    fn can_rename(&self) -> bool {
        false
    }

    fn flush_if_full(&mut self) -> Result<()> {
        if self.commands.is_full() || self.values.is_full() { self.flush() } else { Ok(()) }
    }
}
