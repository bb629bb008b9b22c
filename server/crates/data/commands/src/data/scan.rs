//! SCAN: the keys of a node, some at a time.
//!
//! A node's slots are walked shard by shard, on each in ascending order, so that one call stays on one shard. A
//! cursor says where to go on, and nothing else is kept between calls:
//!
//! ```text
//! cursor = number of the slot in that order (14 bits) | position in the slot's table (39 bits)
//! ```
//!
//! That is below 2^53, so it survives clients that read it into a double. A position is of hashes, not of a
//! table's memory, so every key that is there from the first call to the last is returned, however the tables
//! grow; each exactly once, unless its slot moves.
//!
//! A client on a shard's own port sends every cursor to that shard. An earlier cursor begins at the shard's first slot, and a later
//! one ends the scan.
//!
//! HSCAN, SSCAN and ZSCAN use the upper 14 bits for the fingerprint of the hash seed instead. A cursor of another seed begins
//! the collection again, which repeats items and skips none.

use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{Database, ShardId, SlotId, key_slot};
use carousel_store::{EntryRef, KeyHasher, KeyRef, ScanPosition, Table};

use super::cluster_scan::is_foreign_cursor;
use super::exec::{Exec, Outcome, integer};
use crate::error::CommandError;
use crate::glob::{Case, glob_match};
use crate::keyspace::local_slots::LocalSlots;
use crate::keyspace::tables::{Tables, is_due};

const POSITION_BITS: u32 = ScanPosition::BITS - ScanPosition::SPARE_BITS;
const UPPER_BITS: u32 = 14;
const _: () = assert!(POSITION_BITS + UPPER_BITS <= 53, "a cursor survives a double");

/// Marks a cursor in the home of a database. No table is big enough to use this bit of a position.
///
/// Any cursor of a scan over a whole cluster says that the keys are done whose names give a slot below its own. So it stays valid
/// when a change of mode moves the other keys: the scan starts again at that slot.
const UNSHARDED: u64 = 1;
/// Marks a cursor that counts the slots shard by shard, so that it says nothing of the lower slots. This bit is unused too.
const BY_SHARD: u64 = 2;

/// The low bits of a position that a [`RuledCursor`] takes for itself.
const RULED_MASK: u64 = (1 << 10) - 1;

/// Keys that a call looks at unless COUNT says otherwise.
const COUNT_DEFAULT: usize = 10;

/// The first size of the buffer for a call's keys.
const ELEMENT_BYTES_FIRST: usize = 2048;

/// The cursor that `text` is, read as Redis reads it (`strtoul`); `None` where it is none.
pub fn parse_scan_cursor(text: &[u8]) -> Option<u64> {
    let (is_negative, digits) = match text {
        [] => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let value = std::str::from_utf8(digits).ok()?.parse::<u64>().ok()?;
    Some(if is_negative { value.wrapping_neg() } else { value })
}

/// The shard that a SCAN with this cursor goes to, on a node of `shard_count` shards.
///
/// Any number has one: those that are no cursors go to the last, where the scan ends at once.
pub fn scan_cursor_shard(cursor: u64, shard_count: u16) -> ShardId {
    let mut ordinal = cursor >> POSITION_BITS;
    for shard in (0..shard_count).map(ShardId) {
        let len = LocalSlots::new(shard, shard_count).len() as u64;
        if ordinal < len {
            return shard;
        }
        ordinal -= len;
    }
    ShardId(shard_count - 1)
}

/// The number of a shard's first slot in the order of the walk.
fn first_ordinal(slots: &LocalSlots) -> u64 {
    let before = (0..slots.shard().0).map(|shard| LocalSlots::new(ShardId(shard), slots.shard_count()).len());
    before.sum::<usize>() as u64
}

/// The position in a cursor's lower bits.
pub(super) fn position_of(cursor: u64) -> ScanPosition {
    let prefix = cursor << ScanPosition::SPARE_BITS & ((1 << ScanPosition::BITS) - 1);
    ScanPosition::new(prefix).expect("it has no more bits than a position")
}

/// The lower bits of a cursor at that position.
pub(super) fn position_bits(position: ScanPosition) -> u64 {
    position.get() >> ScanPosition::SPARE_BITS
}

/// The upper bits of a collection's cursor; never zero.
fn order_bits(hasher: &KeyHasher) -> u64 {
    u64::from(hasher.fingerprint()) % ((1 << UPPER_BITS) - 1) + 1
}

/// Whether a request continues a scan that began in another order than this hasher's.
pub fn has_foreign_cursor(id: CommandId, argv: Argv<'_>, hasher: &KeyHasher) -> bool {
    match id {
        CommandId::HScan | CommandId::SScan | CommandId::ZScan => parse_scan_cursor(argv.get(2))
            .is_some_and(|cursor| cursor != 0 && cursor >> POSITION_BITS != order_bits(hasher)),
        CommandId::ClusterScan => is_foreign_cursor(argv.get(1), hasher),
        _ => false,
    }
}

/// Takes the name and value of an option that only one command has.
type OtherOption<'f> = dyn FnMut(&[u8], &[u8]) -> Outcome + 'f;

/// What the SCAN family is told besides the cursor.
pub(super) struct ScanOptions<'a> {
    pub(super) pattern: Option<&'a [u8]>,
    pub(super) count: usize,
    pub(super) type_name: Option<&'a [u8]>,
    /// False for HSCAN with `NOVALUES`.
    pub(super) wants_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Those of `HSCAN key cursor [MATCH pattern] [COUNT count]` and its like.
    ///
    /// # Errors
    /// An unknown option, one without its value, or a count that is none.
    pub(super) fn of_items(argv: Argv<'a>) -> Result<Self, CommandError> {
        let options = Self::parse(argv, 3)?;
        if options.type_name.is_some() { Err(CommandError::Syntax) } else { Ok(options) }
    }

    /// Those from that argument on.
    fn parse(argv: Argv<'a>, first: usize) -> Result<Self, CommandError> {
        Self::parse_with(argv, first, &mut |_, _| Err(CommandError::Syntax))
    }

    /// The same for a command that has `other` options too.
    pub(super) fn parse_with(
        argv: Argv<'a>,
        first: usize,
        other: &mut OtherOption<'_>,
    ) -> Result<Self, CommandError> {
        let mut options = Self { pattern: None, count: COUNT_DEFAULT, type_name: None, wants_values: true };
        let mut at = first;
        while at < argv.len() {
            let is = |name: &str| argv.get(at).eq_ignore_ascii_case(name.as_bytes());
            if is("NOVALUES") && argv.get(0).eq_ignore_ascii_case(b"HSCAN") {
                options.wants_values = false;
                at += 1;
                continue;
            }
            if at + 1 == argv.len() {
                return Err(CommandError::Syntax);
            }
            let argument = argv.get(at + 1);
            if is("COUNT") {
                let count = integer(argument)?;
                if count < 1 {
                    return Err(CommandError::Syntax);
                }
                options.count = usize::try_from(count).unwrap_or(usize::MAX);
            } else if is("MATCH") {
                options.pattern = (argument != b"*").then_some(argument);
            } else if is("TYPE") {
                options.type_name = Some(argument);
            } else {
                other(argv.get(at), argument)?;
            }
            at += 2;
        }
        Ok(options)
    }

    /// Whether an item, or a key, of that name is to be returned.
    pub(super) fn wants(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob_match(pattern, name, Case::Sensitive))
    }

    /// Whether a key is to be returned, by its name and its type.
    pub(super) fn wants_key(&self, entry: &KeyRef<'_>) -> bool {
        let type_of = || entry.type_of().name().as_bytes();
        self.wants(entry.key()) && self.type_name.is_none_or(|name| name.eq_ignore_ascii_case(type_of()))
    }
}

/// The next items of a big set or sorted set from a cursor on, and the cursor behind them.
pub(super) fn step<'t, T>(
    table: &'t Table,
    hasher: &KeyHasher,
    cursor: u64,
    options: &ScanOptions<'_>,
    item: impl Fn(EntryRef<'t>) -> T,
) -> (u64, Vec<T>) {
    let mut found = Vec::new();
    let scan = |from| table.scan(hasher, from, options.count, &mut |entry| found.push(item(entry)));
    let next = advance(hasher, cursor, scan);
    (next, found)
}

/// Runs `scan` from the position of a collection's cursor. Returns the cursor for the position at which it has stopped.
pub(super) fn advance(
    hasher: &KeyHasher,
    cursor: u64,
    scan: impl FnOnce(ScanPosition) -> Option<ScanPosition>,
) -> u64 {
    let order = order_bits(hasher);
    let from = if cursor >> POSITION_BITS == order { position_of(cursor) } else { ScanPosition::START };
    scan(from).map_or(0, |next| order << POSITION_BITS | position_bits(next))
}

/// The head of a reply of the SCAN family: a cursor, then so many elements, which follow.
pub(super) fn reply_items(reply: &mut ReplyWriter<'_>, cursor: u64, len: usize) {
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    reply.array(len);
}

/// A reply of `SCAN`, whose keys stay encoded.
pub struct ScanPage<'a> {
    /// Where the next call goes on.
    pub cursor: &'a [u8],
    /// The number of keys.
    pub len: usize,
    /// The keys, as bulk strings.
    pub elements: &'a [u8],
}

impl<'a> ScanPage<'a> {
    /// Reads a reply that a shard has written. `None` for an error.
    pub fn parse(reply: &'a [u8]) -> Option<Self> {
        let mut lines = reply.strip_prefix(b"*2\r\n")?.splitn(4, |byte| *byte == b'\n');
        let cursor = lines.nth(1)?.trim_ascii_end();
        let len = parse_i64(lines.next()?.strip_prefix(b"*")?.trim_ascii_end())?;
        Some(Self { cursor, len: usize::try_from(len).ok()?, elements: lines.next()? })
    }

    /// Appends the reply.
    pub fn write(&self, reply: &mut ReplyWriter<'_>) {
        reply.array(2);
        reply.bulk(self.cursor);
        reply.array(self.len);
        reply.out.extend_from_slice(self.elements);
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub(super) fn scan(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let cursor = parse_scan_cursor(argv.get(1)).ok_or(CommandError::Cursor)?;
    let options = ScanOptions::parse(argv, 2)?;
    let budget = options.count;

    let slots = exec.tables.local_slots();
    let first_ordinal = first_ordinal(&slots);
    let (mut local_index, mut from) = match (cursor >> POSITION_BITS).checked_sub(first_ordinal) {
        Some(index) => (index, Some(position_of(cursor & !BY_SHARD))),
        None => (0, None),
    };
    let is_past_shard = local_index >= slots.len() as u64;

    let mut elements = Vec::with_capacity(ELEMENT_BYTES_FIRST);
    let mut keys = ReplyWriter::new(&mut elements, exec.reply.version);
    let mut visited = 0;
    let mut returned = 0;
    // A call ends at its shard's last slot or with its budget; going over empty slots takes nothing of that.
    while let Some(slot) = usize::try_from(local_index).ok().and_then(|index| slots.slot_at(index)) {
        if visited >= budget {
            break;
        }
        let mut next = None;
        if (exec.owned)(slot) {
            let table = exec.tables.table(slot, exec.database);
            let position = from.unwrap_or(ScanPosition::START);
            next = table.scan(exec.tables.hasher(), position, budget - visited, &mut |entry| {
                visited += 1;
                if options.wants_key(&entry)
                    && !is_due(&entry, exec.now.unix_ms)
                    && !exec.tables.modes.is_stray(slot, exec.database, entry.key())
                {
                    keys.bulk(entry.key());
                    returned += 1;
                }
            });
        }
        from = next;
        if next.is_none() {
            let following = local_index as usize + 1;
            local_index = exec.tables.next_used_index(following).unwrap_or(slots.len()) as u64;
        }
    }
    let is_shard_done = local_index >= slots.len() as u64;
    let is_node_done = is_shard_done && slots.shard().0 + 1 >= slots.shard_count();
    let next_cursor = if is_node_done || is_past_shard {
        0
    } else {
        let ordinal = first_ordinal + local_index.min(slots.len() as u64);
        let position = from.map_or(0, position_bits);
        ordinal << POSITION_BITS | position | if slots.shard_count() > 1 { BY_SHARD } else { 0 }
    };
    reply_items(&mut exec.reply, next_cursor, returned);
    exec.reply.out.extend_from_slice(&elements);
    Ok(())
}

/// As [`parse_scan_cursor`], for a scan over a whole cluster. It starts again if it began on one node, before a change of mode.
pub fn parse_cluster_cursor(text: &[u8]) -> Option<u64> {
    let is_by_shard = |cursor| cursor & BY_SHARD != 0 && scan_cursor_slot(cursor).is_some();
    parse_scan_cursor(text).map(|cursor| if is_by_shard(cursor) { 0 } else { cursor })
}

/// A scan over a partly sharded database takes each slot as a whole, so its cursors are valid only until keys change their slots.
/// They have both flags, and the number of such switches. In any other scan they stand for the beginning.
#[derive(Clone, Copy)]
pub struct RuledCursor(u64);

impl RuledCursor {
    /// For a cluster that has had so many switches.
    pub fn after(switches: u64) -> Self {
        Self((switches << 2 | BY_SHARD | UNSHARDED) & RULED_MASK)
    }

    /// The cursor for the shards, from the client's.
    pub fn parse(self, text: &[u8]) -> Option<u64> {
        parse_scan_cursor(text)
            .map(|cursor| if cursor & RULED_MASK == self.0 { cursor & !RULED_MASK } else { 0 })
    }

    /// The cursor for the client, from a shard's.
    pub fn mark(self, cursor: u64) -> u64 {
        cursor | self.0
    }
}

/// The cursor at the start of a slot, in a scan over a whole cluster. Such a scan takes the slots by their numbers.
pub fn slot_cursor(slot: SlotId) -> u64 {
    u64::from(slot.get()) << POSITION_BITS
}

/// The slot of such a cursor. `None` if it is past the last one.
pub fn scan_cursor_slot(cursor: u64) -> Option<SlotId> {
    SlotId::new(u16::try_from(cursor >> POSITION_BITS).ok()?)
}

/// The home of a database, if it has all keys that a scan with this cursor has still to visit.
pub fn scan_cursor_home(database: Database, cursor: u64) -> Option<SlotId> {
    let is_beyond =
        |&(_, frontier): &(SlotId, u16)| scan_cursor_slot(cursor).is_some_and(|at| at.get() >= frontier);
    database.home().or_else(|| Some(database.mixed().filter(is_beyond)?.0))
}

/// See [`scan_slots`].
type SlotScan = (Vec<Vec<u8>>, usize, Option<u64>);

/// One shard's part of a `SCAN` over a whole cluster: it walks `slots`, which ascend. Returns the keys, how many it has
/// looked at, and the cursor at which its `COUNT` has stopped it.
///
/// # Errors
/// The request is malformed.
pub fn scan_slots(
    tables: &Tables,
    (database, now_ms): (Database, u64),
    slots: &[SlotId],
    argv: Argv<'_>,
) -> Result<SlotScan, CommandError> {
    let cursor = parse_cluster_cursor(argv.get(1)).ok_or(CommandError::Cursor)?;
    let options = ScanOptions::parse(argv, 2)?;
    let mut keys = Vec::new();
    let mut visited = 0;
    let is_in_home = scan_cursor_home(database, cursor).is_some();
    let first = scan_cursor_slot(cursor).filter(|_| database.mixed().is_some() || cursor & UNSHARDED != 0);
    let reserved_bits = if database.rules().is_some() { RULED_MASK } else { 0 };
    for &slot in slots {
        let table = tables.table(slot, database);
        let start = if is_in_home { first.map_or(0, slot_cursor) | UNSHARDED } else { slot_cursor(slot) };
        // The home of a changing database has keys of several slots, and any slot may have strays.
        let is_filtered =
            tables.modes.division_of(database).is_some() || !is_in_home && tables.modes.is_frozen(database);
        let is_part = |key: &[u8]| match is_in_home {
            true => Some(key_slot(key)) >= first && !tables.modes.is_stray(slot, database, key),
            false if reserved_bits != 0 => database.slot_of(key) == slot,
            false => key_slot(key) == slot,
        };
        let continues =
            scan_cursor_slot(cursor) == scan_cursor_slot(start) && cursor & UNSHARDED == start & UNSHARDED;
        let mut from = Some(if continues { position_of(cursor & !UNSHARDED) } else { ScanPosition::START });
        while let Some(position) = from.filter(|_| !table.is_empty()) {
            // Only a table of millions of keys has positions with those bits.
            if visited >= options.count && position_bits(position) & reserved_bits == 0 {
                return Ok((keys, visited, Some(start | position_bits(position))));
            }
            from =
                table.scan(tables.hasher(), position, options.count.saturating_sub(visited), &mut |entry| {
                    visited += 1;
                    if options.wants_key(&entry)
                        && !is_due(&entry, now_ms)
                        && (!is_filtered || is_part(entry.key()))
                    {
                        keys.push(entry.key().to_vec());
                    }
                });
        }
    }
    Ok((keys, visited, None))
}
