//! Reads one moment of a cluster and writes it as RDB files: the part that `backup` and `export` share.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{Seek, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use carousel_commands::{KeyRole, SlotKeys, Tables, backup_subject, key_role, revision_of};
use carousel_protocol::SlotId;
use carousel_protocol::prefixes::Divisions;
use carousel_store::rdb::file::FileWriter;
use carousel_store::{KeyHasher, KeyRef, Value, rdb};
use clap::Args;
use tokio::time::Instant;

use super::manifest::{Contents, REVISION_FIELD};
use super::spool::{PARTITION_BYTES, Placement, Spool};
use crate::connect::ask::Target;
use crate::data::capture::{Capture, Collected, Moment, Purpose};
use crate::data::flavour::Abilities;
use crate::data::loader::Tally;
use crate::manage::bandwidth::Rate;
use crate::progress_bar::{ProgressBar, Work};
use crate::{human, time};

/// A node drops a read that is slower than this many bytes per second.
const RATE_MIN: u64 = 1_000_000;

/// The options of `backup` and `export`.
#[derive(Debug, Args)]
pub struct SnapshotArgs {
    /// Read keys at no more than this many bytes per second from all nodes together, such as 50mb; 1m or more
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    max_bandwidth: Option<Rate>,

    /// Fail if a slot is not served for this long
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,

    /// Save each slot as of its own moment. This pauses no writer and needs no backlog, but may save a transaction in part
    #[arg(long)]
    each_slot: bool,

    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
}

fn parse_rate(text: &str) -> Result<Rate, &'static str> {
    let rate = text.parse().ok().filter(|Rate(rate)| *rate == 0 || *rate >= RATE_MIN);
    rate.ok_or("expected bytes per second, 1m or more, such as 50mb, or 'unlimited'")
}

/// A connection to the cluster that is to be saved.
pub struct Reader {
    capture: Capture,
}

/// One moment of a cluster, as it was read.
pub struct Snapshot {
    /// The slots.
    pub slots: Collected,
    /// Its time and definitions.
    pub moment: Moment,
    /// Whether all slots are of that time.
    pub is_one_moment: bool,
    /// How often a slot had to be started again.
    pub restarts: u64,
    /// What the user should know.
    pub notes: Vec<String>,
}

/// What a snapshot is written as.
pub enum Form<'a, W> {
    /// With the file for the revisions and the names of versioned keys.
    Backup(&'a mut RdbFile<W>),
    /// For this server, or else in the oldest format of Redis that holds the values.
    Export(Option<Abilities>),
}

impl Reader {
    /// Connects to the cluster.
    ///
    /// # Errors
    /// As [`Capture::open`].
    pub async fn connect(target: &Target, args: &SnapshotArgs) -> Result<Self> {
        let (patience, rate) =
            (Duration::from_secs(args.timeout.into()), args.max_bandwidth.map_or(0, |Rate(rate)| rate));
        let purpose = if args.each_slot { Purpose::EachSlot(patience) } else { Purpose::Backup(patience) };
        Ok(Self { capture: Capture::open(target, purpose, None, rate).await? })
    }

    /// Reads all slots into a temporary file in `directory`.
    ///
    /// # Errors
    /// The cluster or the disk fails.
    pub async fn read(mut self, directory: &Path) -> Result<Snapshot> {
        let mut slots = Collected::new(directory);
        let bar = ProgressBar::new(Work::Copy);
        let show =
            |done, bytes| bar.show_count(done, SlotId::COUNT, || format!("{} read", human::bytes(bytes)));
        let layout = self.capture.layout_version().await?;
        let moment = self.capture.next_moment(&mut slots, Instant::now(), show).await?;
        anyhow::ensure!(
            self.capture.layout_version().await? == layout,
            "a database has changed its mode meanwhile, so slots without a common moment may miss keys. Start again"
        );
        let is_one_moment = moment.positions.has_all();
        Ok(Snapshot { slots, moment, is_one_moment, restarts: self.capture.restarts, notes: Vec::new() })
    }
}

impl Snapshot {
    /// The time of all slots, if they have a common one.
    pub fn moment_ms(&self) -> Option<u64> {
        self.is_one_moment.then_some(self.moment.unix_ms)
    }

    /// The line that names that time.
    pub fn moment_line(&self) -> Option<String> {
        self.moment_ms().map(|unix_ms| format!("it holds the moment {}", time::show(unix_ms)))
    }

    /// Writes the keys and libraries to `data`. Returns the counts, and the keys that an export leaves out.
    ///
    /// # Errors
    /// The output fails.
    pub async fn write<W: Write>(
        &self,
        data: &mut RdbFile<W>,
        form: Form<'_, W>,
    ) -> Result<(Contents, Tally)> {
        let (coordination, reader) = match form {
            Form::Backup(coordination) => (Some(coordination), None),
            Form::Export(reader) => (None, reader),
        };
        let mut output = Output {
            data,
            coordination,
            reader: reader.unwrap_or(Abilities::NEWEST_REDIS),
            contents: Contents::default(),
            left_out: Tally::default(),
        };
        let libraries = rdb::functions::load(&self.moment.definitions.libraries).ok();
        for code in libraries.context("this version does not understand the function libraries")? {
            if let Some(refusal) = reader.and_then(|reader| reader.flavour.refusal_of_library(&code)) {
                output.left_out.refuse(0, refusal.key.as_bytes(), &refusal.reason);
                continue;
            }
            output.data.write(|writer| writer.library(&code))?;
            output.contents.libraries += 1;
        }
        let change = self.moment.divisions();
        let mut replayer = Replayer::new(&self.slots);
        let bar = ProgressBar::new(Work::Copy);
        for slot in SlotId::all() {
            replayer.replay(slot, |tables| output.write_keys(tables, slot, &change))?;
            bar.show_count(slot.get().into(), SlotId::COUNT, || {
                format!("{} written", human::plural(output.contents.keys, "key"))
            });
            // Lets signals in.
            tokio::task::consume_budget().await;
        }
        Ok((output.contents, output.left_out))
    }
}

/// Turns effects into keys, a part of a slot at a time.
pub struct Replayer<'a> {
    slots: &'a Collected,
    tables: Tables,
}

impl<'a> Replayer<'a> {
    /// The effects of each slot must begin with an empty slot.
    pub fn new(slots: &'a Collected) -> Self {
        let tables = Tables::for_copies(KeyHasher::new(RandomState::new().hash_one(0)));
        Self { slots, tables }
    }

    /// Calls `visit` with tables that have some of the slot's keys, until it has had each key once.
    ///
    /// # Errors
    /// That of `visit`, or the disk fails.
    pub fn replay(&mut self, slot: SlotId, mut visit: impl FnMut(&Tables) -> Result<()>) -> Result<()> {
        let placement = Placement::new(&[self.slots], slot, PARTITION_BYTES, backup_subject)?;
        let spool = Spool::split(self.slots, slot, &placement)?;
        for partition in 0..placement.count() {
            spool.replay(partition, |database, effect| self.tables.apply(slot, database, &effect))?;
            visit(&self.tables)?;
            drop(self.tables.replace(slot, SlotKeys::new()));
            while carousel_store::sweep(usize::MAX) {}
        }
        Ok(())
    }
}

struct Output<'a, 'b, W> {
    data: &'a mut RdbFile<W>,
    coordination: Option<&'b mut RdbFile<W>>,
    reader: Abilities,
    contents: Contents,
    left_out: Tally,
}

impl<W: Write> Output<'_, '_, W> {
    /// Writes what `tables` has of a slot, without the strays of a `change` of mode.
    fn write_keys(&mut self, tables: &Tables, slot: SlotId, change: &Divisions) -> Result<()> {
        if let (Some(file), Some(revision)) = (&mut self.coordination, revision_of(tables, slot)) {
            file.write(|writer| writer.aux(REVISION_FIELD, format!("{slot} {revision}").as_bytes()))?;
        }
        let contents = &mut self.contents;
        let mut payload = Vec::new();
        // A backup keeps all that Carousel holds, and an export what its reader can.
        let version = match self.coordination {
            Some(_) => rdb::VERSION_WITH_RELEASES,
            None => self.reader.flavour.rdb_version(),
        };
        for (database, table) in tables.tables_of(slot) {
            for entry in table.iter().map(KeyRef::expect_plain) {
                if change.is_stray(slot, database, entry.key()) {
                    continue;
                }
                if self.coordination.is_none()
                    && let Some(reason) = self.reader.obstacle(entry.value())
                {
                    self.left_out.refuse(database.get().into(), entry.key(), &reason);
                    continue;
                }
                let mut write = |file: &mut RdbFile<W>, value, expires_at_ms| {
                    payload.clear();
                    rdb::save_for(version, value, &mut payload);
                    file.write(|writer| {
                        writer.key(database.get().into(), entry.key(), expires_at_ms, &payload)
                    })
                };
                match key_role(tables, slot, database, entry.key()) {
                    KeyRole::Plain => {}
                    KeyRole::Tracked => {
                        contents.versioned_keys += 1;
                        if let Some(file) = &mut self.coordination {
                            write(file, Value::String(b""), None)?;
                        }
                    }
                    KeyRole::Ephemeral => {
                        contents.ephemeral_keys_left_out += 1;
                        continue;
                    }
                    KeyRole::Lock => {
                        contents.locks_left_out += 1;
                        continue;
                    }
                }
                write(self.data, entry.value(), entry.expire_at_ms())?;
                contents.keys += 1;
                if let Err(at) = contents.databases.binary_search(&database.get()) {
                    contents.databases.insert(at, database.get());
                }
            }
        }
        Ok(())
    }
}

/// An RDB file whose errors name it.
pub struct RdbFile<W> {
    name: String,
    writer: FileWriter<W>,
}

impl<W: Write> RdbFile<W> {
    /// See [`FileWriter::for_stream`].
    pub(super) fn for_stream(out: W, name: String) -> Result<Self> {
        Ok(Self { writer: FileWriter::for_stream(out).with_context(|| cannot_write(&name))?, name })
    }

    pub(super) fn finish_stream(self) -> Result<W> {
        self.writer.finish_stream().with_context(|| cannot_write(&self.name))
    }

    fn write(&mut self, write: impl FnOnce(&mut FileWriter<W>) -> std::io::Result<()>) -> Result<()> {
        write(&mut self.writer).with_context(|| cannot_write(&self.name))
    }
}

impl<W: Write + Seek> RdbFile<W> {
    /// See [`FileWriter::with_version`].
    pub(super) fn with_version(out: W, name: String, version_min: u16) -> Result<Self> {
        Ok(Self {
            writer: FileWriter::with_version(out, version_min).with_context(|| cannot_write(&name))?,
            name,
        })
    }

    /// Returns the file's RDB version.
    pub(super) fn finish(self) -> Result<u16> {
        let (_, version) = self.writer.finish().with_context(|| cannot_write(&self.name))?;
        Ok(version)
    }
}

fn cannot_write(name: &str) -> String {
    format!("cannot write {name}")
}
