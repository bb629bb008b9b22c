//! Applies a replication stream to the target.
//!
//! Each command is sent at most once. Whenever its effect on the target is in doubt, its keys become dirty and are copied
//! again from the source; see [`super::stale`].

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, anyhow};
use carousel_client::Reply;
use carousel_protocol::key_slot;
use carousel_protocol::text::printable;

use super::classify::{FieldUse, How, Step, Write, classify};
use super::expiries;
use super::filter::{Expiring, Expiry};
use super::shared::{Fault, Import};
use super::slots::Slots;
use super::source::{Client, FETCH_KEYS_MAX};
use super::stale::{Key, StaleKeys, State};
use super::streams::Newer;
use crate::data::loader::{Batch, KeyScan, Outcome, Pipeline, Value};

pub(super) struct Applier {
    import: Rc<Import>,
    pipeline: Pipeline,
    /// `None` for a standalone source.
    slots: Option<Slots>,
    expiring: Arc<Expiring>,
    stale: StaleKeys,
    /// The database that the stream has selected.
    database: u64,
    batch: Batch,
    /// What each request of the batch is.
    sent: Vec<Sent>,
}

enum Sent {
    /// Asks how long a key or one of its fields has left, directly before a command that depends on it.
    Probe(Key),
    Command {
        keys: Vec<Key>,
        written: Range<usize>,
        reports_fields: bool,
        is_removal: bool,
    },
}

impl Applier {
    pub(super) fn new(import: Rc<Import>, slots: Option<Slots>, expiring: Arc<Expiring>) -> Self {
        let pipeline = Pipeline::new(&import.destination);
        let stale = StaleKeys::default();
        let batch = Batch::default();
        Self { import, pipeline, slots, expiring, stale, database: 0, batch, sent: Vec::new() }
    }

    /// A snapshot was loaded, and the stream starts in `database`. The keys `missing` must still be copied.
    pub(super) fn restart(&mut self, database: u64, missing: &[Key]) {
        self.stale = StaleKeys::default();
        self.batch = Batch::default();
        self.database = database;
        self.sent.clear();
        missing.iter().for_each(|(database, key)| self.stale.mark_dirty(*database, key));
    }

    /// The stream goes on after `offset` on a new connection. After a failover, what the old primary had beyond may be undone.
    pub(super) fn resume(&mut self, offset: u64) -> Result<(), Fault> {
        match self.stale.distrust_ahead(offset) {
            true => Ok(()),
            false => Err(Fault::Resync("too many keys are in doubt".to_owned())),
        }
    }

    pub(super) fn dirty_count(&self) -> usize {
        self.stale.dirty_count()
    }

    /// Takes the command that ends at `offset`. After [`Fault::Source`] the same command may be given again.
    pub(super) async fn take(
        &mut self,
        args: &[&[u8]],
        offset: u64,
        source: &mut Client,
    ) -> Result<(), Fault> {
        let database = self.database;
        match classify(database, args) {
            Step::Nothing => {}
            Step::Select(database) => self.database = database,
            Step::Write(write) => self.write(&write, args, offset),
            Step::DeleteEach => {
                for key in &args[1..] {
                    let write = Write { is_removal: true, ..Write::of_key(database, key, How::Overwrite) };
                    self.write(&write, &[b"DEL", key], offset);
                }
            }
            Step::SetEach => {
                for [key, value] in args[1..].as_chunks().0 {
                    self.write(&Write::of_key(database, key, How::Overwrite), &[b"SET", key, value], offset);
                }
            }
            Step::Functions => {
                self.import.functions_changed.set(true);
                self.count_write();
            }
            Step::Indexes => {
                self.import.indexes_changed.set(true);
                self.count_write();
            }
            Step::Stream(command) => self.translate(args[1], command, offset),
            Step::FlushAll => Box::pin(self.flush(None, offset)).await?,
            Step::FlushDatabase => Box::pin(self.flush(Some(database), offset)).await?,
            Step::Swap(one, other) => Box::pin(self.swap(one, other, args, offset)).await?,
            Step::Unknown => Box::pin(self.unknown(args, offset, source)).await?,
            Step::DropsSlots => return Err(Fault::Resync("the source deleted whole slots".to_owned())),
            Step::Script => {
                return Err(Fault::Fatal(anyhow!(
                    "the source sends scripts instead of their effects. Set lua-replicate-commands yes there"
                )));
            }
        }
        if self.batch.is_full() {
            self.send().await?;
        }
        Ok(())
    }

    fn write(&mut self, write: &Write<'_>, args: &[&[u8]], offset: u64) {
        let Write { keys, written, how, .. } = write;
        let database = self.database;
        let first = keys[0].1;
        // A node that receives a slot has its keys before it owns them.
        if self.slots.as_ref().is_some_and(|slots| !slots.has_key(first)) {
            return;
        }
        let may_expire = |what, key: &[u8]| self.expiring.may_contain(what, key);
        let fields = match write.fields {
            used @ (FieldUse::One(_) | FieldUse::Several) if may_expire(Expiry::Fields, first) => used,
            _ => FieldUse::None,
        };
        let is_routable = || {
            keys[1..].iter().all(|(_, key)| key_slot(key) == key_slot(first))
                || self.import.destination.is_lone()
        };
        let can_replay = *how != How::Recopy
            && fields != FieldUse::Several
            && keys.iter().all(|(database, key)| self.stale.state(*database, key, offset) == State::Current)
            && is_routable();
        if can_replay {
            // The target expires keys by its own clock, possibly before the command that keeps them alive has arrived.
            for &(database, key) in
                keys.iter().filter(|(_, key)| *how == How::Replay && may_expire(Expiry::Key, key))
            {
                self.batch.push(database, key, &[b"PTTL", key]);
                self.sent.push(Sent::Probe((database, key.to_vec())));
            }
            if let FieldUse::One(field) = fields {
                self.batch.push(database, first, &[b"HPTTL", first, b"FIELDS", b"1", field]);
                self.sent.push(Sent::Probe((database, first.to_vec())));
            }
            self.batch.push(database, first, args);
            self.sent.push(Sent::Command {
                keys: keys.iter().map(|(database, key)| (*database, key.to_vec())).collect(),
                written: written.clone(),
                reports_fields: write.fields == FieldUse::Reported,
                is_removal: write.is_removal,
            });
        } else {
            self.recopy_later(&keys[written.clone()], offset);
        }
        // RENAME and COPY carry expiry times to another name.
        let carried = [Expiry::Fields, Expiry::Key]
            .into_iter()
            .find(|what| keys.len() > 1 && self.expiring.may_contain(*what, first));
        for what in write.expiry.into_iter().chain(carried) {
            keys[written.clone()].iter().for_each(|(_, key)| self.expiring.insert(what, key));
        }
    }

    fn translate(&mut self, key: &[u8], command: Newer<'_>, offset: u64) {
        self.import.streams.add(self.database, key);
        match command {
            Newer::Producers => self.count_write(),
            Newer::Add(args) => self.write(&Write::of_key(self.database, key, How::Replay), &args, offset),
        }
    }

    fn recopy_later(&mut self, keys: &[(u64, &[u8])], offset: u64) {
        for &(database, key) in keys {
            if self.stale.state(database, key, offset) != State::Ahead {
                self.stale.mark_dirty(database, key);
            }
        }
        self.count_write();
    }

    fn count_write(&self) {
        self.import.counts.borrow_mut().commands_applied += 1;
        self.import.last_write.set(Instant::now());
    }

    /// Sends the commands that were taken, and finds the keys that they have left in doubt.
    pub(super) async fn send(&mut self) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::take(&mut self.batch);
        let started = Instant::now();
        let outcomes = self.pipeline.send_once(&batch).await?;
        let took_ms = started.elapsed().as_millis() as i64 + 1;
        let mut applied = 0;
        let mut has_written = false;
        for (sent, outcome) in self.sent.drain(..).zip(outcomes) {
            match sent {
                Sent::Probe((database, key)) => {
                    // With less time left than the batch took, it may have expired between the probe and the command.
                    let is_alive = |left_ms: i64| left_ms == -1 || left_ms > took_ms;
                    if !integers(&outcome).next().is_some_and(is_alive) {
                        self.stale.mark_dirty(database, &key);
                    }
                }
                Sent::Command { keys, written, reports_fields, is_removal } => {
                    let is_in_doubt = outcome == Outcome::Lost
                        || outcome.error().is_some()
                        || (reports_fields && integers(&outcome).any(|code| code == -2))
                        || keys.iter().any(|(database, key)| self.stale.is_dirty(*database, key));
                    if is_in_doubt {
                        keys[written]
                            .iter()
                            .for_each(|(database, key)| self.stale.mark_dirty(*database, key));
                    }
                    applied += 1;
                    // An idle source still deletes what expires. The target has done that by itself.
                    has_written |= !(is_removal && outcome == Outcome::Reply(Reply::Integer(0)));
                }
            }
        }
        self.import.counts.borrow_mut().commands_applied += applied;
        if has_written {
            self.import.last_write.set(Instant::now());
        }
        Ok(())
    }

    /// Copies the dirty keys from the source. Everything up to `offset` has been sent.
    pub(super) async fn repair(&mut self, offset: u64, source: &mut Client) -> Result<(), Fault> {
        self.stale.reached(offset);
        loop {
            let keys = self.stale.some_dirty(FETCH_KEYS_MAX);
            let Some(&(database, _)) = keys.first() else { return Ok(()) };
            let mut before = source
                .fetch_with_offsets(database, keys.iter().map(|(_, key)| &key[..]))
                .await
                .map_err(Fault::Source)?;
            let mut batch = Batch::default();
            let mut offsets = Vec::new();
            for (_, key) in &keys {
                let (item, copied_at) = source.take_with_offset(key).await.map_err(Fault::Source)?;
                if before < offset {
                    return Err(Fault::Resync("the source's replication offset went backwards".to_owned()));
                }
                match &item.payload {
                    Some(payload) => {
                        self.expiring.insert_copied(key, item.expires_at_ms, payload);
                        self.import.streams.add_value(database, key, payload);
                        batch.put(database, key, item.expires_at_ms, Value::Payload(payload));
                    }
                    None => batch.push(database, key, &[b"DEL", key]),
                }
                offsets.push(std::mem::replace(&mut before, copied_at)..=copied_at);
                if batch.is_full() {
                    self.pipeline.write(std::mem::take(&mut batch)).await?;
                }
            }
            self.pipeline.write(batch).await?;
            self.import.counts.borrow_mut().keys_recopied += keys.len() as u64;
            keys.into_iter().zip(offsets).for_each(|(key, copied_at)| self.stale.copied(key, copied_at));
        }
    }

    async fn flush(&mut self, database: Option<u64>, offset: u64) -> Result<(), Fault> {
        self.send().await?;
        self.import.check_unused("the source was flushed").await?;
        // Keys that were copied with a later value are deleted too.
        self.resume(offset - 1)?;
        self.count_write();
        self.delete(database).await?;
        self.import.indexes_changed.set(true);
        Ok(())
    }

    /// Deletes the keys of this follower's slots from the target, in one database or in all.
    pub(super) async fn delete(&mut self, only: Option<u64>) -> Result<()> {
        let destination = &self.import.destination;
        if self.slots.is_none() && only.is_none() {
            // A lone node drops its indexes with the keys, also those that the operator has created.
            let indexes = destination.indexes().await?;
            destination.flush().await?;
            return destination.set_indexes(&indexes, true).await;
        }
        for database in
            destination.databases().await?.into_keys().filter(|one| only.is_none_or(|only| only == *one))
        {
            let mut scan = KeyScan::new(&self.pipeline, database).await;
            while let Some(keys) = scan.next(&mut self.pipeline).await? {
                let mut batch = Batch::default();
                let own =
                    keys.iter().filter(|key| self.slots.as_ref().is_none_or(|slots| slots.has_key(key)));
                own.for_each(|key| batch.push(database, key, &[b"DEL", key]));
                self.pipeline.write(batch).await?;
            }
        }
        Ok(())
    }

    async fn swap(&mut self, one: u64, other: u64, args: &[&[u8]], offset: u64) -> Result<(), Fault> {
        self.send().await?;
        self.resume(offset - 1)?;
        self.stale.swap(one, other);
        self.count_write();
        let mut batch = Batch::default();
        batch.push(0, b"", args);
        if self.slots.is_none() && self.pipeline.send_once(&batch).await? == [Outcome::Ok] {
            return Ok(());
        }
        Err(Fault::Resync("the source swapped two databases, which the target cannot do".to_owned()))
    }

    /// The source knows which keys its command has.
    async fn unknown(&mut self, args: &[&[u8]], offset: u64, source: &mut Client) -> Result<(), Fault> {
        if expiries::sets_member_expiry(args[0]) {
            self.import.problem(expiries::LOST_WHILE_FOLLOWING);
        }
        let request = [&[&b"COMMAND"[..], b"GETKEYS"][..], args].concat();
        let reply = source.wire.call(&request).await.map_err(Fault::Source)?;
        let names = reply.as_array().unwrap_or_default().iter().filter_map(Reply::as_bytes);
        let mut keys: Vec<_> = names.map(|key| (self.database, key)).collect();
        if keys.is_empty() {
            let name = printable(args[0].to_ascii_uppercase());
            *self.import.counts.borrow_mut().commands_skipped.entry(name).or_default() += 1;
            self.import.last_write.set(Instant::now());
        } else {
            keys.retain(|(_, key)| self.slots.as_ref().is_none_or(|slots| slots.has_key(key)));
            self.recopy_later(&keys, offset);
        }
        Ok(())
    }
}

/// The integer that a reply is, or those in its array.
fn integers(outcome: &Outcome) -> impl Iterator<Item = i64> {
    let replies = match outcome {
        Outcome::Reply(reply) => reply.as_array().unwrap_or(std::slice::from_ref(reply)),
        Outcome::Ok | Outcome::Lost => &[],
    };
    replies.iter().filter_map(Reply::as_integer)
}
