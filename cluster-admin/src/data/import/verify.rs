//! `--verify`: compares every key of the source with the target, and then looks for keys that only the target has.
//!
//! It does not trust the lists that the copy has used. It looks into every database, and checks `SCAN` against the source's counts.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result, anyhow, bail};
use carousel_client::Reply;
use carousel_protocol::admin::Databases;
use carousel_protocol::text::printable;
use carousel_store::rdb;
use carousel_store::rdb::file::{Entry, Record};
use serde::Serialize;
use tokio::sync::mpsc;

use super::digest::digest;
use super::dumps::Dumps;
use super::file::{DumpFile, check_end};
use super::filter::{KeyFilter, LARGE_BITS};
use super::indexes::{self, Listing};
use super::scan::{Scan, Shortfall};
use super::shared::Import;
use super::snapshot::Progress;
use super::source::{Item, Source, library_name};
use crate::data::loader::{Batch, KeyScan, Outcome, Pipeline, Refusal, lacked_type, unix_ms};
use crate::human;

const NAMED_MAX: usize = 100;
const CHUNK_KEYS: usize = 1000;
const CHUNK_BYTES: usize = 1 << 20;

/// What expires within this time may be gone on one side already.
const EXPIRY_MARGIN_MS: u64 = 2000;

#[derive(Debug, Default, Serialize)]
pub(super) struct Verification {
    pub(super) compared: u64,
    pub(super) different: u64,
    /// The first of them.
    pub(super) differences: Vec<Refusal>,
}

struct Verifier<'a> {
    import: &'a Import,
    pipeline: Pipeline,
    chunk: Vec<Item>,
    chunk_bytes: usize,
    /// The source's keys.
    seen: KeyFilter,
    /// How many of them the target has.
    found: u64,
    /// By how much expiry times may differ.
    tolerance_ms: u64,
    result: Verification,
}

enum FromFile {
    Keys(Vec<Item>, u64),
    Unsupported(u64, Vec<u8>, String),
    Library(Vec<u8>),
    SearchIndexes(u64),
    LostExpiries { database: u64, key: Vec<u8>, members: u64 },
}

pub(super) async fn against_files(import: &Import, dumps: &Dumps) -> Result<Verification> {
    let (sender, mut records) = mpsc::channel(2);
    let reader =
        DumpReader { records: sender, superseded_before_ms: dumps.superseded_before_ms(), bytes_before: 0 };
    let files = dumps.files.clone();
    std::thread::spawn(move || reader.read_all(&files));
    let progress = Progress::default();
    progress.restart(dumps.bytes());
    let work = async {
        let mut verifier = Verifier::new(import, 0);
        let mut libraries = BTreeSet::new();
        while let Some(record) = records.recv().await.context("the reading thread failed")?? {
            match record {
                FromFile::Keys(items, offset) => {
                    verifier.chunk = items;
                    verifier.compare_chunk().await?;
                    progress.done.store(offset, Ordering::Relaxed);
                }
                FromFile::Unsupported(database, key, name) => {
                    verifier.result.compared += 1;
                    verifier.result.add(database, &key, &format!("Carousel does not have the type {name}"));
                }
                FromFile::Library(source) => drop(libraries.insert(source)),
                FromFile::SearchIndexes(count) => import.indexes.found_in_dump(count),
                FromFile::LostExpiries { database, key, members } => {
                    let reason =
                        format!("the target lacks the expiry of {}", human::plural(members, "member"));
                    verifier.result.add(database, &key, &reason);
                }
            }
        }
        verifier.finish(Some(libraries)).await
    };
    import.view.during(work, || (progress.fraction(), "verifying".to_owned())).await
}

/// Passes the contents of the dumps to the comparison. It runs on its own thread.
struct DumpReader {
    records: mpsc::Sender<Result<Option<FromFile>>>,
    /// Keys that expired before this time are not compared.
    superseded_before_ms: u64,
    /// The size of the files that have been read.
    bytes_before: u64,
}

impl DumpReader {
    fn read_all(mut self, files: &[DumpFile]) {
        let read = files.iter().try_for_each(|file| self.read(file).with_context(|| file.name()));
        // The receiver is gone if the comparison has failed.
        let _ = self.records.blocking_send(read.map(|()| None));
    }

    fn read(&mut self, file: &DumpFile) -> Result<()> {
        let mut reader = file.open()?;
        let mut items = Vec::new();
        let mut bytes = 0;
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Key(entry)
                    if entry.expires_at_ms.is_some_and(|at_ms| at_ms < self.superseded_before_ms) => {}
                Record::Key(entry) => {
                    let payload = self.payload(&entry)?;
                    bytes += payload.len() + entry.key.len();
                    items.push(Item {
                        database: entry.database,
                        key: entry.key.to_vec(),
                        payload: Some(payload),
                        expires_at_ms: entry.expires_at_ms,
                    });
                    if items.len() >= CHUNK_KEYS || bytes >= CHUNK_BYTES {
                        self.send(FromFile::Keys(
                            std::mem::take(&mut items),
                            self.bytes_before + entry.offset,
                        ))?;
                        bytes = 0;
                    }
                }
                Record::Unsupported { database, key, type_name } => {
                    self.send(FromFile::Unsupported(database, key.to_vec(), type_name))?;
                }
                Record::Library(source) => self.send(FromFile::Library(source.to_vec()))?,
                Record::Aux { .. } => {}
            }
        }
        self.bytes_before += reader.offset();
        self.send(FromFile::Keys(items, self.bytes_before))?;
        self.send(FromFile::SearchIndexes(reader.search_indexes()))?;
        check_end(reader)
    }

    /// The value that the target should have. This also reports the expiry times that the target cannot have.
    fn payload(&self, entry: &Entry<'_>) -> Result<Vec<u8>> {
        let mut payload = Vec::new();
        entry.payload(&mut payload);
        let members = entry.member_expiries.map_or(0, |members| members.apply_to(&mut payload));
        if members > 0 {
            self.send(FromFile::LostExpiries { database: entry.database, key: entry.key.to_vec(), members })?;
        }
        Ok(payload)
    }

    fn send(&self, record: FromFile) -> Result<()> {
        self.records.blocking_send(Ok(Some(record))).map_err(|_| anyhow!("the comparison has stopped"))
    }
}

pub(super) async fn against_server(import: &Import, source: &Source) -> Result<Verification> {
    let progress = Progress::default();
    let work = async {
        let tolerance_ms = if source.has_expire_time { 0 } else { EXPIRY_MARGIN_MS };
        let mut verifier = Verifier::new(import, tolerance_ms);
        let mut libraries = Some(BTreeSet::new());
        let primaries = source.primaries().await?;
        for primary in &primaries {
            let mut client = source.client(&primary.node).await?;
            progress
                .total
                .fetch_add(client.databases().await?.iter().map(|(_, keys)| keys).sum(), Ordering::Relaxed);
            match client.libraries().await? {
                Ok(found) => libraries.iter_mut().for_each(|all| all.extend(found.iter().cloned())),
                Err(text) => {
                    import.note(format!(
                        "function libraries were not compared, because FUNCTION DUMP failed: {text}"
                    ));
                    libraries = None;
                    if client.has_libraries().await? {
                        import.problem("the source's function libraries could not be read");
                    }
                }
            }
        }
        for primary in &primaries {
            let context = || format!("the source {}", primary.node);
            let mut scan = Scan::new(source, primary).await.with_context(context)?;
            scan.add_unlisted_databases().await.with_context(context)?;
            while let Some(item) = scan.next().await.with_context(context)? {
                verifier.chunk_bytes += item.key.len() + item.payload.as_ref().map_or(0, Vec::len);
                verifier.chunk.push(item);
                if verifier.chunk.len() >= CHUNK_KEYS || verifier.chunk_bytes >= CHUNK_BYTES {
                    verifier.compare_chunk().await?;
                }
                progress.done.fetch_add(1, Ordering::Relaxed);
            }
            for Shortfall { database, keys } in scan.shortfalls().await.with_context(context)? {
                verifier.result.different += keys;
                import.problem(&format!(
                    "{} counts {} in database {database} that its SCAN does not return",
                    primary.node,
                    human::plural(keys, "key")
                ));
            }
        }
        for index in indexes::missing(import, Listing::read(source).await?).await? {
            verifier.result.add(
                index.database.into(),
                index.name.as_bytes(),
                "the target lacks this search index",
            );
        }
        verifier.finish(libraries).await
    };
    import.view.during(work, || (progress.fraction(), "verifying".to_owned())).await.context("cannot verify")
}

impl Verification {
    fn add(&mut self, database: u64, key: &[u8], reason: &str) {
        self.different += 1;
        if self.differences.len() < NAMED_MAX {
            self.differences.push(Refusal::new(database, key, reason));
        }
    }
}

impl<'a> Verifier<'a> {
    fn new(import: &'a Import, tolerance_ms: u64) -> Self {
        Self {
            import,
            pipeline: Pipeline::new(&import.destination),
            chunk: Vec::new(),
            chunk_bytes: 0,
            seen: KeyFilter::new(LARGE_BITS),
            found: 0,
            tolerance_ms,
            result: Verification::default(),
        }
    }

    async fn compare_chunk(&mut self) -> Result<()> {
        let items = std::mem::take(&mut self.chunk);
        let mut batch = Batch::default();
        self.chunk_bytes = 0;
        for Item { database, key, .. } in &items {
            batch.push(*database, key, &[b"DUMP", key]);
            batch.push(*database, key, &[b"PEXPIRETIME", key]);
        }
        let outcomes = self.pipeline.send(&batch).await?;
        let horizon_ms = unix_ms() + EXPIRY_MARGIN_MS;
        for (item, replies) in items.iter().zip(outcomes.as_chunks().0) {
            self.seen.insert(item.database, &item.key);
            self.result.compared += 1;
            let held = match replies {
                [Outcome::Reply(Reply::Bulk(payload)), Outcome::Reply(Reply::Integer(at_ms @ -1..))] => {
                    self.found += 1;
                    Some((&payload[..], u64::try_from(*at_ms).ok()))
                }
                [dump, expiry] => match dump.error().or(expiry.error()) {
                    Some(text) => bail!("the target cannot read key \"{}\": {text}", printable(&item.key)),
                    None => None,
                },
            };
            if let Some(reason) = difference(item, held, horizon_ms, self.tolerance_ms) {
                self.result.add(item.database, &item.key, &reason);
            }
        }
        Ok(())
    }

    async fn finish(mut self, libraries: Option<BTreeSet<Vec<u8>>>) -> Result<Verification> {
        self.compare_chunk().await?;
        let destination = &self.import.destination;
        let mut others = 0u64;
        let modes_before = destination.modes().await?;
        for database in destination.databases().await?.into_keys() {
            let mut scan = KeyScan::new(&self.pipeline, database).await;
            while let Some(keys) = scan.next(&mut self.pipeline).await? {
                let (known, extra): (Vec<_>, Vec<_>) =
                    keys.iter().partition(|key| self.seen.may_contain(database, key));
                others += known.len() as u64;
                let mut batch = Batch::default();
                extra.iter().for_each(|key| batch.push(database, key, &[b"PTTL", key]));
                for (key, left) in extra.iter().zip(self.pipeline.send(&batch).await?) {
                    let is_going = |ms: i64| ms == -2 || (0..EXPIRY_MARGIN_MS as i64).contains(&ms);
                    if !matches!(left, Outcome::Reply(Reply::Integer(ms)) if is_going(ms)) {
                        self.result.add(database, key, "only the target has it");
                    }
                }
            }
        }
        // The filter takes a few further keys for the source's. The count shows them, unless the scan has repeated keys.
        if let unnamed @ 1.. = others.saturating_sub(self.found)
            && is_same_layout(&modes_before, &destination.modes().await?)
        {
            self.result.different += unnamed;
            self.import.note(format!(
                "only the target has {} whose names are not known",
                human::plural(unnamed, "key")
            ));
        }
        if let Some(libraries) = libraries {
            let dump = destination.call(&[b"FUNCTION", b"DUMP"]).await?;
            let held = rdb::functions::load(dump.as_bytes().unwrap_or_default())
                .context("the target's FUNCTION DUMP")?;
            let held: BTreeSet<_> = held.into_iter().collect();
            let names: BTreeSet<_> =
                libraries.symmetric_difference(&held).map(|code| library_name(code)).collect();
            for name in names {
                self.result.add(
                    0,
                    &name.unwrap_or_default(),
                    "this function library differs, or one side lacks it",
                );
            }
        }
        Ok(self.result)
    }
}

/// How the target's payload and expiry differ from the source's key.
fn difference(
    item: &Item,
    held: Option<(&[u8], Option<u64>)>,
    horizon_ms: u64,
    tolerance_ms: u64,
) -> Option<String> {
    let payload = item.payload.as_deref().unwrap_or_default();
    let is_going = item.expires_at_ms.is_some_and(|at_ms| at_ms < horizon_ms);
    let Ok(wanted) = digest(payload, horizon_ms) else {
        return lacked_type(payload).or_else(|| Some("Carousel cannot read the source's value".to_owned()));
    };
    let Some((held, expires_at_ms)) = held else {
        return (!is_going && wanted.parts > 0).then(|| "the target lacks it".to_owned());
    };
    match digest(held, horizon_ms) {
        Ok(found) if found.type_name != wanted.type_name => {
            return Some(format!(
                "the source has a {}, and the target a {}",
                wanted.type_name, found.type_name
            ));
        }
        Ok(found) if found == wanted => {}
        _ => return Some(format!("the {} has another value", wanted.type_name)),
    }
    let show = |at_ms: Option<u64>| at_ms.map_or("none".to_owned(), |at_ms| at_ms.to_string());
    match (item.expires_at_ms, expires_at_ms) {
        (None, None) => None,
        (Some(wanted), Some(found)) if wanted.abs_diff(found) <= tolerance_ms => None,
        (wanted, found) => {
            Some(format!("its expiry is {} in the source and {} in the target", show(wanted), show(found)))
        }
    }
}

/// Whether no database was changing its mode between two listings.
fn is_same_layout(before: &Databases, after: &Databases) -> bool {
    let homes =
        |all: &Databases| all.databases.iter().map(|one| (one.slot, one.rule.clone())).collect::<Vec<_>>();
    before.mode_change.is_none() && after.mode_change.is_none() && homes(before) == homes(after)
}
