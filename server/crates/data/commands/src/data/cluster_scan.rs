//! CLUSTERSCAN: the keys of the whole cluster, slot by slot.
//!
//! ```text
//! cursor = fingerprint "-{" hash tag "}-" position
//! ```
//!
//! The hash tag names the slot to go on with, so the cursor is routed like a key and follows its slot to other nodes. The
//! position is in the order of the slot's table, which is the same on all nodes that have the same hash seed. The fingerprint
//! names that seed; a node with another one begins the slot again.

use std::sync::LazyLock;

use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{SlotId, key_slot};
use carousel_store::{KeyHasher, ScanPosition};

use super::exec::{Exec, Outcome};
use super::scan::{ScanOptions, position_bits, position_of};
use crate::error::CommandError;
use crate::keyspace::tables::is_due;

/// The first and the last cursor of every scan.
const ENDS: &str = "0";
/// The fingerprint of a cursor at the start of a slot, where the order does not matter.
const ANY_ORDER: &str = "0";

const TYPE_NAMES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];

/// By slot, the first of the shortest alphanumeric words that hash to it, padded with zeros.
static HASH_TAGS: LazyLock<Vec<[u8; 3]>> = LazyLock::new(|| {
    const DIGITS: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut tags = vec![[0; 3]; SlotId::COUNT.into()];
    let mut missing = tags.len();
    for len in 1..=3 {
        for mut number in 0..DIGITS.len().pow(len as u32) {
            let mut word = [0; 3];
            for byte in word[..len].iter_mut().rev() {
                (*byte, number) = (DIGITS[number % DIGITS.len()], number / DIGITS.len());
            }
            let tag = &mut tags[key_slot(&word[..len]).index()];
            if tag[0] == 0 {
                (*tag, missing) = (word, missing - 1);
            }
            if missing == 0 {
                return tags;
            }
        }
    }
    unreachable!("words of three characters reach all slots")
});

struct Cursor<'a> {
    fingerprint: &'a [u8],
    slot: SlotId,
    position: u64,
}

impl<'a> Cursor<'a> {
    fn parse(text: &'a [u8]) -> Option<Self> {
        let mut parts = text.splitn(3, |byte| *byte == b'-');
        let (fingerprint, _, position) = (parts.next()?, parts.next()?, parts.next()?);
        let position = str::from_utf8(position).ok()?.parse().ok()?;
        Some(Self { fingerprint, slot: key_slot(text), position })
    }

    /// Whether its position means something else in this hasher's order.
    fn is_foreign(&self, hasher: &KeyHasher) -> bool {
        self.position != 0 && self.fingerprint != fingerprint_of(hasher).as_bytes()
    }
}

fn fingerprint_of(hasher: &KeyHasher) -> String {
    format!("{:08x}", hasher.fingerprint())
}

fn cursor_text(fingerprint: &str, slot: SlotId, position: u64) -> String {
    let tag = str::from_utf8(&HASH_TAGS[slot.index()]).expect("it is ASCII").trim_end_matches('\0');
    format!("{fingerprint}-{{{tag}}}-{position}")
}

/// See [`super::scan::has_foreign_cursor`].
pub(super) fn is_foreign_cursor(text: &[u8], hasher: &KeyHasher) -> bool {
    Cursor::parse(text).is_some_and(|cursor| cursor.is_foreign(hasher))
}

/// Whether a request's cursor names a slot. If not, any node answers it by [`cluster_scan_without_slot`].
pub fn cluster_scan_has_slot(argv: Argv<'_>) -> bool {
    Cursor::parse(argv.get(1)).is_some()
}

/// Answers the first request of a scan, or one whose cursor is invalid.
pub fn cluster_scan_without_slot(argv: Argv<'_>, reply: &mut ReplyWriter<'_>) {
    match Request::parse(argv) {
        Ok(request) => reply_without_keys(reply, request.slots.map(|(first, _)| first)),
        Err(error) => reply.error(&error.to_string()),
    }
}

fn reply_without_keys(reply: &mut ReplyWriter<'_>, next: Option<SlotId>) {
    reply.array(2);
    reply.bulk(next.map_or_else(|| ENDS.into(), |slot| cursor_text(ANY_ORDER, slot, 0)).as_bytes());
    reply.array(0);
}

struct Request<'a> {
    /// `None` at the start.
    cursor: Option<Cursor<'a>>,
    options: ScanOptions<'a>,
    /// The first and last slot that can have a wanted key.
    slots: Option<(SlotId, SlotId)>,
}

impl<'a> Request<'a> {
    fn parse(argv: Argv<'a>) -> Result<Self, CommandError> {
        let mut only = None;
        let options = ScanOptions::parse_with(argv, 2, &mut |name, value| {
            if !name.eq_ignore_ascii_case(b"SLOT") {
                return Err(CommandError::Syntax);
            }
            if only.is_some() {
                return Err(CommandError::SlotTwice);
            }
            let slot = parse_i64(value).and_then(|number| SlotId::new(u16::try_from(number).ok()?));
            only = Some(slot.ok_or(CommandError::SlotOption)?);
            Ok(())
        })?;
        let is_known =
            |name: &[u8]| TYPE_NAMES.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()));
        if let Some(name) = options.type_name.filter(|name| !is_known(name)) {
            return Err(CommandError::TypeName { name: String::from_utf8_lossy(name).into_owned() });
        }
        let cursor = match argv.get(1) {
            text if text == ENDS.as_bytes() => None,
            text => Some(Cursor::parse(text).ok_or(CommandError::ClusterCursor)?),
        };
        if cursor.as_ref().zip(only).is_some_and(|(cursor, only)| cursor.slot != only) {
            return Err(CommandError::CursorSlot);
        }
        let slots = match (only, options.pattern.and_then(slot_of_pattern)) {
            (Some(only), Some(matched)) if only != matched => None,
            (Some(slot), _) | (None, Some(slot)) => Some((slot, slot)),
            (None, None) => SlotId::new(0).zip(SlotId::new(SlotId::COUNT - 1)),
        };
        Ok(Self { cursor, options, slots })
    }
}

/// The slot of all keys that a pattern matches, if its literal start decides that.
fn slot_of_pattern(pattern: &[u8]) -> Option<SlotId> {
    let Some(end) = pattern.iter().position(|byte| b"*?[\\".contains(byte)) else {
        return Some(key_slot(pattern));
    };
    let literal = &pattern[..end];
    let open = literal.iter().position(|byte| *byte == b'{')?;
    let tag_len = literal[open + 1..].iter().position(|byte| *byte == b'}')?;
    (tag_len > 0).then(|| key_slot(literal))
}

/// `CLUSTERSCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [SLOT slot]`
///
/// Scans the cursor's slot, and then those that follow it as long as they are this shard's and `exec.owned`.
pub(super) fn cluster_scan(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let Request { cursor, options, slots } = Request::parse(argv)?;
    let slots = slots.filter(|(_, last)| cursor.as_ref().is_none_or(|cursor| cursor.slot <= *last));
    let Some((cursor, (_, last))) = cursor.zip(slots).filter(|(cursor, (first, _))| cursor.slot >= *first)
    else {
        reply_without_keys(&mut exec.reply, slots.map(|(first, _)| first));
        return Ok(());
    };
    let hasher = exec.tables.hasher();
    let local = exec.tables.local_slots();
    let mut from = if cursor.is_foreign(hasher) { ScanPosition::START } else { position_of(cursor.position) };
    let mut elements = Vec::new();
    let mut keys = ReplyWriter::new(&mut elements, exec.reply.version);
    let mut slot = cursor.slot;
    let mut visited = 0;
    let mut returned = 0;
    let next = loop {
        let table = exec.tables.table(slot, exec.database);
        let stopped = table.scan(hasher, from, options.count - visited, &mut |entry| {
            visited += 1;
            if options.wants_key(&entry)
                && !is_due(&entry, exec.now.unix_ms)
                && !exec.tables.modes.is_stray(slot, exec.database, entry.key())
            {
                keys.bulk(entry.key());
                returned += 1;
            }
        });
        if let Some(position) = stopped {
            break cursor_text(&fingerprint_of(hasher), slot, position_bits(position));
        }
        let Some(next) = SlotId::new(slot.get() + 1).filter(|next| *next <= last) else { break ENDS.into() };
        if !local.has(next) || !(exec.owned)(next) {
            break cursor_text(ANY_ORDER, next, 0);
        }
        if visited >= options.count {
            break cursor_text(&fingerprint_of(hasher), next, 0);
        }
        slot = next;
        from = ScanPosition::START;
    };
    exec.reply.array(2);
    exec.reply.bulk(next.as_bytes());
    exec.reply.array(returned);
    exec.reply.out.extend_from_slice(&elements);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_routed_to_its_slot() {
        for slot in SlotId::all() {
            assert_eq!(key_slot(cursor_text("0a1b2c3d", slot, 77).as_bytes()), slot);
        }
        assert_eq!(cursor_text(ANY_ORDER, SlotId::new(0).unwrap(), 0), "0-{06S}-0");
    }

    #[test]
    fn only_a_literal_hash_tag_or_key_decides_the_slot_of_a_pattern() {
        for (pattern, tag) in [("{a}*", "a"), ("x{a}?{b}", "a"), ("abc", "abc"), ("a{}b", "a{}b")] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), Some(key_slot(tag.as_bytes())), "{pattern}");
        }
        for pattern in ["a*{b}", "{a*}", "{}{a}*", "a\\b", "{[ab]}", "{a?", "a}{b*"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }
}
