//! Digests of a shard's copies, to compare them with those on other nodes.
//!
//! A digest is a sum of hashes of single items, so it depends neither on the order of a table nor on how a collection
//! is encoded. A slot is read in the bounded steps of a transfer.

use std::collections::VecDeque;

use carousel_commands::{Effect, EffectIter, StreamChange, Tables};
use carousel_protocol::admin::SlotDigest;
use carousel_protocol::{Database, Position, SlotId};
use carousel_store::{KeyHasher, Table, Value};
use sha1::{Digest as _, Sha1};

use crate::slot::Role;
use crate::walk::Walk;
use crate::{ShardConfig, Slots};

/// Digests in progress.
pub struct DigestJob {
    slots: VecDeque<SlotId>,
    /// Of the first slot: its position when the walk began, the walk, and the sum so far.
    current: Option<(Position, Walk, u128)>,
    /// The slots that are finished.
    pub digests: Vec<SlotDigest>,
}

impl DigestJob {
    /// A job for these slots, all of one shard.
    pub fn new(slots: impl IntoIterator<Item = SlotId>) -> Self {
        Self { slots: slots.into_iter().collect(), current: None, digests: Vec::new() }
    }
}

/// Does a bounded part of the job.
pub(crate) fn step_digests(
    config: &ShardConfig,
    slots: &Slots,
    tables: &Tables,
    job: &mut DigestJob,
) -> bool {
    let mut cost = 0;
    while let Some(&slot) = job.slots.front().filter(|_| cost < config.options.limits.chunk_bytes) {
        if let Some(position) = applied_position(slots, slot) {
            let (began, walk, sum) = job.current.get_or_insert_with(|| (position, Walk::new(), 0));
            let is_unchanged = *began == position;
            if is_unchanged && !walk.is_done() {
                let chunk = walk.step(tables, slot, config.options.limits);
                cost += chunk.cost;
                for effect in chunk.parts.iter().flat_map(|part| EffectIter::new(part)) {
                    let (database, effect) = effect.expect("a walk makes valid effects");
                    add_effect(sum, database, effect, tables.hasher());
                }
                if !walk.is_done() {
                    continue;
                }
            }
            job.digests.push(SlotDigest {
                slot: slot.get(),
                epoch: position.epoch.0,
                seq: position.seq.0,
                keys: tables.keys_of(slot) as u64,
                digest: is_unchanged.then(|| format!("{sum:032x}")),
            });
        }
        job.current = None;
        job.slots.pop_front();
    }
    job.slots.is_empty()
}

/// The last record that the slot's keys reflect, if this node is in the slot's set and has a complete copy.
fn applied_position(slots: &Slots, slot: SlotId) -> Option<Position> {
    let state = slots.slot(slot);
    let copy = state
        .replication
        .as_ref()
        .filter(|copy| copy.complete && !copy.is_loading && copy.role != Role::Outside)?;
    let seq = if copy.lead.is_some() { state.last_seq } else { state.commit };
    Some(Position { epoch: copy.history.epoch_at(seq), seq })
}

/// Adds the items that one effect of a walk brings.
fn add_effect(sum: &mut u128, database: Database, effect: Effect<'_>, hasher: &KeyHasher) {
    let Some(key) = effect.key() else { return };
    let mut add = |kind: u8, first: &[u8], second: &[u8]| {
        let mut hash = Sha1::new_with_prefix([kind]).chain_update(database.get().to_le_bytes());
        for part in [key, first, second] {
            hash.update((part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        let bytes: [u8; 20] = hash.finalize().into();
        *sum = sum.wrapping_add(u128::from_le_bytes(*bytes.first_chunk().expect("16 of 20 bytes")));
    };
    match effect {
        Effect::Splice { index, elements, .. } => {
            let indexed = (index..).zip(elements.iter());
            return indexed.for_each(|(index, element)| add(b'l', &index.to_le_bytes(), element));
        }
        Effect::HashExpire { pairs, .. } => {
            return pairs.pairs().for_each(|(at_ms, field)| add(b'f', field, at_ms));
        }
        Effect::Stream { change, .. } => return add_stream_change(change, add),
        _ => {}
    }
    if let Effect::Set { expire_at_ms: Some(at_ms), .. }
    | Effect::Store { expire_at_ms: Some(at_ms), .. }
    | Effect::Expire { expire_at_ms: Some(at_ms), .. } = effect
    {
        add(b'e', &at_ms.to_le_bytes(), b"");
    }
    // An empty table decodes the effect, whatever its encoding.
    let mut scratch = Table::new();
    effect.apply(&mut scratch, hasher);
    for entry in scratch.iter() {
        match entry.value() {
            Value::String(text) => add(b's', text, b""),
            Value::Extension(value) => add(b'v', &[value.kind], value.bytes),
            Value::Stream(_) => unreachable!("changes to streams are added above"),
            Value::List(list) => {
                let mut index = 0u64;
                list.visit(0..list.len(), |element| {
                    add(b'l', &index.to_le_bytes(), element.as_bytes());
                    index += 1;
                });
            }
            Value::Set(set) => set.iter().for_each(|member| add(b'm', member.as_bytes(), b"")),
            Value::SortedSet(set) => {
                // Adding zero turns -0 into 0, as a packed set does.
                set.iter_from(0)
                    .for_each(|(score, member)| add(b'z', member.as_bytes(), &(score + 0.0).to_le_bytes()));
            }
            Value::Hash(hash) => {
                hash.iter().for_each(|(field, value)| add(b'h', field.as_bytes(), value.as_bytes()))
            }
        }
    }
}

/// Adds the entries, the header, a group, a consumer, the pending entries or the message that one change of a walk brings.
fn add_stream_change(change: StreamChange<'_>, mut add: impl FnMut(u8, &[u8], &[u8])) {
    let numbers =
        |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
    let names = |group: &[u8], consumer: &[u8]| [&numbers(&[group.len() as u64]), group, consumer].concat();
    match change {
        StreamChange::Append { entries } => {
            for (id, items) in entries.iter() {
                for (index, item) in (0..).zip(items.iter()) {
                    add(b'x', &numbers(&[id.ms, id.seq, index]), item);
                }
            }
        }
        StreamChange::Header(header) => {
            let ids = [header.last_id.to_bytes(), header.max_deleted_id.to_bytes()].concat();
            add(b'X', &ids, &header.entries_added.to_le_bytes());
        }
        StreamChange::Group { group, cursor } => {
            let read = cursor.entries_read.unwrap_or(u64::MAX);
            add(b'g', group, &numbers(&[cursor.last_id.ms, cursor.last_id.seq, read]));
        }
        StreamChange::Consumer { group, consumer, times, .. } => {
            add(
                b'c',
                &names(group, consumer),
                &numbers(&[times.seen_ms, times.active_ms.unwrap_or(u64::MAX)]),
            );
        }
        StreamChange::Pending { group, consumer, deliveries } => {
            let names = names(group, consumer);
            for pending in deliveries.iter() {
                add(b'p', &names, &numbers(&[pending.id.ms, pending.id.seq, pending.at_ms, pending.count]));
            }
        }
        StreamChange::Release { group, releases } => {
            for release in releases.iter() {
                add(b'r', group, &numbers(&[release.id.ms, release.id.seq, release.turn, release.count]));
            }
        }
        StreamChange::Idempotence(all) => {
            add(
                b'I',
                b"",
                &numbers(&[all.window.duration_s, all.window.messages, all.added, all.duplicates]),
            );
        }
        StreamChange::Remember(message) => {
            add(b'i', &names(message.producer, message.name), &message.id.to_bytes())
        }
        StreamChange::Remove { .. }
        | StreamChange::Forget { .. }
        | StreamChange::DropProducers
        | StreamChange::Trim { .. }
        | StreamChange::DropGroup { .. }
        | StreamChange::DropConsumer { .. }
        | StreamChange::Ack { .. } => unreachable!("a walk removes nothing from a stream"),
    }
}
