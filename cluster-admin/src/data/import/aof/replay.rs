//! Runs the commands of an append-only file on tables in memory.

use std::collections::BTreeMap;
use std::fs::File;

use anyhow::{Context, Result, bail, ensure};
use carousel_commands::{EffectSink, Exec, LogRoom, Now, PAYLOAD_BYTES_MAX, Tables, execute};
use carousel_protocol::command_table::{CommandId as Id, CommandSpec, Flags, Group, Place, lookup};
use carousel_protocol::resp::{ArgRange, Argv, ReplyWriter, Version, parse_reply};
use carousel_protocol::text::printable;
use carousel_protocol::{Database, ShardId, key_slot};
use carousel_store::rdb::file::{FileWriter, Record};
use carousel_store::{KeyHasher, KeyRef, rdb};

use crate::data::import::classify::{Step, classify};
use crate::data::import::expiries::LostExpiries;
use crate::data::import::source::library_name;
use crate::data::import::streams::{AdaptedStreams, Newer};
use crate::data::loader::unix_ms;
use crate::human;

/// Commands run at this time, so that nothing expires. The file has a `DEL` wherever a key expired in the source.
const FROZEN_MS: u64 = 1;

const PROBLEMS_MAX: usize = 100;

pub(super) struct Replay {
    tables: Tables,
    effects: EffectSink,
    database: Database,
    libraries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Each thing that was left out, and how often.
    left_out: BTreeMap<String, u64>,
    lost_expiries: LostExpiries,
    pub(super) streams: AdaptedStreams,
    /// How many search indexes the dump at the start defines at least.
    pub(super) search_indexes: u64,
}

impl Replay {
    pub(super) fn new() -> Self {
        Self {
            tables: Tables::new(ShardId(0), 1, KeyHasher::new(unix_ms())),
            effects: EffectSink::new(),
            database: Database::MAIN,
            libraries: BTreeMap::new(),
            left_out: BTreeMap::new(),
            lost_expiries: LostExpiries::default(),
            streams: AdaptedStreams::default(),
            search_indexes: 0,
        }
    }

    /// Commands start in database 0.
    pub(super) fn begin_file(&mut self) {
        self.database = Database::MAIN;
    }

    /// Takes a record of the dump with which the file begins.
    pub(super) fn load(&mut self, record: Record<'_>) -> Result<()> {
        match record {
            Record::Key(entry) => {
                let mut payload = Vec::new();
                let expiry = entry.expires_at_ms.unwrap_or(0).to_string();
                entry.payload(&mut payload);
                self.streams.add_value(entry.database, entry.key, &payload);
                if let Some(members) = entry.member_expiries {
                    self.lost_expiries.add(entry.database, entry.key, members.count());
                }
                self.select(entry.database)?;
                self.write(&[b"RESTORE", entry.key, expiry.as_bytes(), &payload, b"ABSTTL"], FROZEN_MS)?;
            }
            Record::Unsupported { database, key, type_name } => self.leave_out(format!(
                "key \"{}\" in database {database}: Carousel does not have the type {type_name}",
                printable(key)
            )),
            Record::Library(source) => self.add_library(source),
            Record::Aux { .. } => {}
        }
        Ok(())
    }

    pub(super) fn command(&mut self, command: &[Vec<u8>]) -> Result<()> {
        let args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let spec = lookup(args[0]).filter(|spec| {
            spec.flags.contains(Flags::WRITE)
                && spec.group_id() != Group::Coordination
                && spec.id != Id::Migrate
                && matches!(spec.place, Place::Key | Place::Blocking | Place::AllShards)
        });
        match (classify(0, &args), spec) {
            (Step::Nothing, _) => {}
            // Redis logs it, because it updates a cached count.
            _ if args[0].eq_ignore_ascii_case(b"PFCOUNT") => {}
            (Step::Select(database), _) => self.select(database)?,
            (Step::Functions, _) => self.function(&args)?,
            (Step::Stream(command), _) => self.translate(args[1], command)?,
            (Step::Script, _) => {
                bail!(
                    "the file has scripts instead of their effects. Run BGREWRITEAOF in Redis, or import with --from"
                )
            }
            (Step::Unknown | Step::DropsSlots | Step::Indexes, _) | (_, None) => {
                self.leave_out(format!(
                    "Carousel does not import {}",
                    printable(args[0].to_ascii_uppercase())
                ));
            }
            (_, Some(spec)) if reads_clock(spec, &args) => self.write_now(spec, &args)?,
            (_, Some(_)) => self.write(&args, FROZEN_MS)?,
        }
        Ok(())
    }

    /// Writes everything as a dump.
    pub(super) fn save(&self, file: File) -> Result<File> {
        let mut writer = FileWriter::new(file)?;
        let mut payload = Vec::new();
        self.libraries.values().try_for_each(|source| writer.library(source))?;
        for (database, table) in self.tables.slots().flat_map(|slot| self.tables.tables_of(slot)) {
            for entry in table.iter().map(KeyRef::expect_plain) {
                payload.clear();
                let fits = rdb::save(entry.value(), &mut payload, PAYLOAD_BYTES_MAX);
                ensure!(fits, "key \"{}\" is too large", printable(entry.key()));
                writer.key(database.get().into(), entry.key(), entry.expire_at_ms(), &payload)?;
            }
        }
        Ok(writer.finish()?.0)
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let line =
            |(what, count): (&String, &u64)| format!("{what} (left out {})", human::plural(*count, "time"));
        self.left_out.iter().map(line).chain(self.lost_expiries.problem()).collect()
    }

    fn leave_out(&mut self, what: String) {
        let is_named = self.left_out.len() < PROBLEMS_MAX || self.left_out.contains_key(&what);
        *self
            .left_out
            .entry(if is_named { what } else { "other keys and commands".to_owned() })
            .or_default() += 1;
    }

    fn select(&mut self, number: u64) -> Result<()> {
        let database =
            u16::try_from(number).ok().filter(|number| *number < Database::COUNT_MAX).and_then(Database::new);
        self.database = database.with_context(|| format!("Carousel has no database {number}"))?;
        Ok(())
    }

    fn add_library(&mut self, source: &[u8]) {
        self.libraries.insert(library_name(source).unwrap_or_default(), source.to_vec());
    }

    fn function(&mut self, args: &[&[u8]]) -> Result<()> {
        match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
            (b"LOAD", [.., source]) => self.add_library(source),
            (b"DELETE", [name]) => drop(self.libraries.remove(*name)),
            (b"FLUSH", _) => self.libraries.clear(),
            (b"RESTORE", [payload, policy @ ..]) => {
                if policy.iter().any(|policy| policy.eq_ignore_ascii_case(b"FLUSH")) {
                    self.libraries.clear();
                }
                rdb::functions::load(payload)?.iter().for_each(|source| self.add_library(source));
            }
            (name, _) => self.leave_out(format!("Carousel does not have FUNCTION {}", printable(name))),
        }
        Ok(())
    }

    fn translate(&mut self, key: &[u8], command: Newer<'_>) -> Result<()> {
        self.streams.add(self.database.get().into(), key);
        match command {
            Newer::Producers => {}
            Newer::Add(args) => self.command(&args.into_iter().map(Vec::from).collect::<Vec<_>>())?,
        }
        Ok(())
    }

    /// Runs a command at the real time. Its key's expiry time is set aside meanwhile.
    fn write_now(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<()> {
        let key = first_key(spec, args);
        let at = self.tables.key_at(key_slot(key), self.database, key);
        let expiry = self.tables.peek(at, key, FROZEN_MS).and_then(|entry| entry.expire_at_ms());
        if expiry.is_some() {
            self.write(&[b"PERSIST", key], FROZEN_MS)?;
        }
        self.write(args, unix_ms())?;
        match expiry.filter(|_| spec.group_id() == Group::Stream) {
            Some(at_ms) => self.write(&[b"PEXPIREAT", key, at_ms.to_string().as_bytes()], FROZEN_MS),
            None => Ok(()),
        }
    }

    fn write(&mut self, args: &[&[u8]], unix_ms: u64) -> Result<()> {
        self.execute(args, unix_ms).map(drop)
    }

    /// Returns the encoded reply. A command that fails is counted as left out.
    fn execute(&mut self, args: &[&[u8]], unix_ms: u64) -> Result<Vec<u8>> {
        let spec = lookup(args[0]).expect("the caller knows the command");
        let mut bytes = Vec::new();
        let mut ranges = Vec::new();
        let mut out = Vec::new();
        for arg in args {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(arg);
            ranges.push(ArgRange { start, end: u32::try_from(bytes.len()).context("a value is too large")? });
        }
        self.effects.clear();
        let mut exec = Exec {
            now: Now { mono_ns: 0, unix_ms, unix_us_part: 0 },
            tables: &mut self.tables,
            effects: &mut self.effects,
            reply: ReplyWriter::new(&mut out, Version::Resp2),
            slot: key_slot(first_key(spec, args)),
            database: self.database,
            database_count: Database::COUNT_MAX,
            value_bytes_max: carousel_commands::limits::BULK_BYTES_MAX as usize,
            owned: &|_| true,
            room: LogRoom::new(&|_| Ok(())),
            is_alone: true,
            looks_beyond_slot: true,
        };
        execute(spec, &mut exec, Argv::new(&bytes, &ranges));
        if out.starts_with(b"-")
            && let Ok(Some((reply, _))) = parse_reply(&out)
        {
            let key = printable(first_key(spec, args));
            let error = reply.as_error().unwrap_or_default();
            self.leave_out(format!("{} of key \"{key}\" failed: {error}", spec.name));
        }
        Ok(out)
    }
}

fn first_key<'a>(spec: &CommandSpec, args: &[&'a [u8]]) -> &'a [u8] {
    spec.keys.indices(args.len(), |index| args[index]).next().map_or(b"", |index| args[index])
}

/// Whether the command stores the time, or has an expiry relative to it. Only old versions of Redis log the latter.
fn reads_clock(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    let has =
        |from: usize, word: &str| args.iter().skip(from).any(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    match spec.id {
        Id::Expire | Id::PExpire | Id::SetEx | Id::PSetEx => true,
        Id::Set => has(3, "EX") || has(3, "PX"),
        Id::Restore | Id::RestoreAsking => args[2] != b"0" && !has(4, "ABSTTL"),
        _ => spec.group_id() == Group::Stream,
    }
}
