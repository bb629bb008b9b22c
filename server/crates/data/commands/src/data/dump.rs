//! `DUMP` and `RESTORE`: values in Redis' own form.

use carousel_protocol::resp::Argv;
use carousel_store::rdb::{LoadError, Part, StreamSavePosition};
use carousel_store::{HashRef, KeyHasher, Scratch, SortedSet, Value, rdb};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::exec::{Exec, Outcome, integer};
use super::expiry::{Base, Unit, any_time};
use super::stream::restore::StreamEffects;
use crate::effect::{Effect, EffectIter, ItemsBuf};
use crate::error::{CommandError, OUT_OF_MEMORY};
use crate::keyspace::access::SaidUse;
use crate::keyspace::effects_of::{ITEM_COST, ItemPosition, next_items};
use crate::limits;

/// No request could bring back a longer payload.
pub const PAYLOAD_BYTES_MAX: usize = limits::BULK_BYTES_MAX as usize;

/// Items of a collection are restored in pieces of about so many bytes.
const PIECE_BYTES: usize = 64 * 1024;

/// `DUMP key`
pub(super) fn dump(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    if exec.read(at, key).is_none() {
        exec.reply.null();
        return Ok(());
    }
    let entry = exec.tables.peek(at, key, exec.now.unix_ms).expect("just found");
    exec.check_expansion(entry)?;
    let out = &mut *exec.reply.out;
    let start = out.len();
    if !rdb::save(entry.open(&mut Scratch::new()).value(), out, PAYLOAD_BYTES_MAX) {
        return Err(CommandError::PayloadTooLong { max: PAYLOAD_BYTES_MAX });
    }
    // The length, which stands before the payload, is known only now.
    let head = format!("${}\r\n", out.len() - start);
    out.splice(start..start, head.into_bytes());
    out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Where the payload of a long value goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DumpPosition {
    /// In a string: so many bytes are before it.
    Text(usize),
    /// In a collection.
    Items(ItemPosition),
    /// In a stream.
    Stream(StreamSavePosition),
}

/// A piece of a payload that is made in steps.
pub struct DumpPiece {
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// Where the next one begins. Behind the last one belongs the end of a [`rdb::Seal`].
    pub next: Option<DumpPosition>,
}

/// The next piece of what `DUMP` writes of a value: the first, or the one that begins there. Making it takes about half a
/// millisecond at most. `None` where the value is not of the position's type, or shorter.
pub fn dump_piece(value: Value<'_>, hasher: &KeyHasher, from: Option<DumpPosition>) -> Option<DumpPiece> {
    /// As long as it takes to copy that many items.
    const TEXT_BYTES: usize = 16 * limits::DUMP_STEP_BYTES;
    let mut bytes = Vec::new();
    let from = match (from, value, ItemPosition::start_of(value)) {
        (Some(from), ..) => from,
        (None, Value::Stream(_), _) => DumpPosition::Stream(StreamSavePosition::default()),
        (None, Value::String(text), _) if text.len() > TEXT_BYTES => {
            rdb::save_head(value, &mut bytes);
            DumpPosition::Text(0)
        }
        (None, _, Some(start)) => {
            rdb::save_head(value, &mut bytes);
            DumpPosition::Items(start)
        }
        (None, _, None) => {
            rdb::save_value(value, &mut bytes);
            return Some(DumpPiece { bytes, next: None });
        }
    };
    let next = match (from, value) {
        (DumpPosition::Stream(from), _) => {
            let Value::Stream(stream) = value else { return None };
            rdb::save_stream_piece(stream, from, limits::DUMP_STEP_BYTES, &mut bytes)
                .map(DumpPosition::Stream)
        }
        (DumpPosition::Items(ItemPosition::Hash(from)), Value::Hash(HashRef::Expiring { hash, .. })) => {
            let next = hash.fields().scan_while(hasher, from, limits::DUMP_STEP_BYTES / ITEM_COST, |field| {
                rdb::save_expiring_field(hash, field, &mut bytes);
                bytes.len() < limits::DUMP_STEP_BYTES
            });
            next.map(|next| DumpPosition::Items(ItemPosition::Hash(next)))
        }
        (DumpPosition::Text(from), _) => {
            let Value::String(text) = value else { return None };
            let end = text.len().min(from + TEXT_BYTES);
            rdb::save_part(Part::String(text.get(from..end)?), &mut bytes);
            (end < text.len()).then_some(DumpPosition::Text(end))
        }
        (DumpPosition::Items(from), _) => {
            let mut save = |effect: Effect<'_>| save_items(&effect, &mut bytes);
            let given = next_items(value, b"", hasher, from, limits::DUMP_STEP_BYTES, &mut save)?;
            given.next.map(DumpPosition::Items)
        }
    };
    Some(DumpPiece { bytes, next })
}

/// Appends the items that an effect adds to a collection.
fn save_items(effect: &Effect<'_>, out: &mut Vec<u8>) {
    let mut save = |part| rdb::save_part(part, out);
    match effect {
        Effect::HashSet { pairs, .. } => {
            pairs.pairs().for_each(|(field, value)| save(Part::Field(field, value)))
        }
        Effect::SetAdd { members, .. } => members.iter().for_each(|member| save(Part::Member(member))),
        Effect::Score { pairs, .. } => pairs
            .pairs()
            .for_each(|(score, member)| save(Part::Scored(member, SortedSet::score_of_value(score)))),
        Effect::Splice { elements, .. } => elements.iter().for_each(|element| save(Part::Element(element))),
        other => unreachable!("items are not given as {other:?}"),
    }
}

/// The options of RESTORE.
struct Options {
    replaces: bool,
    is_absolute: bool,
    /// What is said of the use of the key.
    said: Option<SaidUse>,
}

impl Options {
    fn parse(argv: Argv<'_>) -> Result<Self, CommandError> {
        let mut options = Self { replaces: false, is_absolute: false, said: None };
        let mut next = 4;
        while next < argv.len() {
            let is = |name: &str| argv.get(next).eq_ignore_ascii_case(name.as_bytes());
            let has_argument = next + 1 < argv.len();
            match () {
                () if is("REPLACE") => options.replaces = true,
                () if is("ABSTTL") => options.is_absolute = true,
                () if is("IDLETIME")
                    && has_argument
                    && !matches!(options.said, Some(SaidUse::Frequency(_))) =>
                {
                    next += 1;
                    let seconds = u64::try_from(integer(argv.get(next))?)
                        .map_err(|_| CommandError::Argument("Invalid IDLETIME value, must be >= 0"))?;
                    options.said = Some(SaidUse::Idle(seconds));
                }
                () if is("FREQ") && has_argument && !matches!(options.said, Some(SaidUse::Idle(_))) => {
                    next += 1;
                    let frequency = u8::try_from(integer(argv.get(next))?)
                        .map_err(|_| CommandError::Argument("Invalid FREQ value, must be >= 0 and <= 255"))?;
                    options.said = Some(SaidUse::Frequency(frequency));
                }
                () => return Err(CommandError::Syntax),
            }
            next += 1;
        }
        Ok(options)
    }
}

/// `RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub(super) fn restore(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let options = Options::parse(argv)?;
    let (at, key) = exec.first_key(argv);
    let is_taken = exec.find(at, key).is_some();
    if is_taken && !options.replaces {
        return Err(CommandError::BusyKey);
    }
    let ttl_ms = integer(argv.get(2))?;
    if ttl_ms < 0 {
        return Err(CommandError::Argument("Invalid TTL value, must be >= 0"));
    }
    let base = if options.is_absolute { Base::Epoch } else { Base::Now };
    let expire_at_ms = match ttl_ms {
        0 => None,
        _ => Some(any_time("restore", Unit::Milliseconds, base, ttl_ms, exec.now.unix_ms)?.unsigned_abs()),
    };
    let restored = Restored::new(key, argv.get(3), expire_at_ms, exec.tables.bytes_max())?;
    if !restored.are_items_distinct(exec.tables.hasher()) {
        return Err(BAD_DATA);
    }
    let is_due = expire_at_ms.is_some_and(|at_ms| at_ms <= exec.now.unix_ms);
    if !is_due {
        exec.room.reserve(restored.effects.len())?;
    }
    if is_taken {
        exec.tables.remove(at, key, exec.effects);
    }
    if !is_due {
        for effect in EffectIter::new(&restored.effects) {
            exec.change(at, effect.expect("just encoded").1);
        }
        if let Some(said) = options.said {
            if let SaidUse::Idle(_) = said {
                exec.tables.keep_idle_times(exec.now.unix_ms);
            }
            exec.tables.note_said(at, key, said);
        }
    }
    exec.reply.ok();
    Ok(())
}

/// An error shows this much of a key.
const KEY_SHOWN_BYTES_MAX: usize = 128;

const BAD_DATA: CommandError = CommandError::Argument("Bad data format");

/// A payload as the effects that make its key.
struct Restored {
    effects: Vec<u8>,
    /// How many items that must be distinct they name: fields or members.
    distinct: usize,
}

impl Restored {
    /// A few bytes can stand for many: it ends where these are more than `memory_bytes`, or than a record holds.
    fn new(
        key: &[u8],
        payload: &[u8],
        expire_at_ms: Option<u64>,
        memory_bytes: usize,
    ) -> Result<Self, CommandError> {
        let mut making = Making {
            key,
            effects: Vec::new(),
            bytes_max: memory_bytes.min(limits::WRITE_ARGUMENTS_BYTES_MAX),
            items: ItemsBuf::new(),
            expiries: ItemsBuf::new(),
            stream: StreamEffects::default(),
            kind: None,
            before: 0,
            count: 0,
        };
        let expiry = Effect::Expire { key, expire_at_ms };
        let inflated_bytes_max = memory_bytes.max(limits::WORKING_BYTES_MIN);
        rdb::load_within(payload, inflated_bytes_max, &mut |part| making.take(part)).map_err(|error| {
            match error {
                LoadError::VersionOrChecksum => {
                    CommandError::Argument("DUMP payload version or checksum are wrong")
                }
                LoadError::Format => rdb::unsupported_type(payload).map_or(BAD_DATA, |name| {
                    let key = key[..key.len().min(KEY_SHOWN_BYTES_MAX)].escape_ascii();
                    CommandError::UnsupportedType(format!("key '{key}' has the type {name}").into())
                }),
                LoadError::TooLong if memory_bytes < limits::WRITE_ARGUMENTS_BYTES_MAX => {
                    CommandError::NoRoom { text: OUT_OF_MEMORY }
                }
                LoadError::TooLong => CommandError::ResultTooLong { max: limits::WRITE_ARGUMENTS_BYTES_MAX },
            }
        })?;
        making.flush();
        if expire_at_ms.is_some() {
            expiry.encode(&mut making.effects);
        }
        let distinct = if making.kind == Some(Kind::List) { 0 } else { making.count };
        Ok(Self { effects: making.effects, distinct: usize::try_from(distinct).expect("they are in memory") })
    }

    /// Whether no field or member is named twice.
    fn are_items_distinct(&self, hasher: &KeyHasher) -> bool {
        let mut seen: HashTable<&[u8]> = HashTable::with_capacity(self.distinct);
        let mut is_new = |item| {
            let found = seen.entry(hasher.hash(item), |other| *other == item, |other| hasher.hash(other));
            match found {
                Entry::Occupied(_) => false,
                Entry::Vacant(place) => {
                    place.insert(item);
                    true
                }
            }
        };
        EffectIter::new(&self.effects).all(|effect| match effect.expect("just encoded").1 {
            Effect::HashSet { pairs, .. } => pairs.pairs().all(|(field, _)| is_new(field)),
            Effect::SetAdd { members, .. } => members.iter().all(&mut is_new),
            Effect::Score { pairs, .. } => pairs.pairs().all(|(_, member)| is_new(member)),
            _ => true,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    List,
    Hash,
    Set,
    SortedSet,
}

/// Effects in the making.
struct Making<'a> {
    key: &'a [u8],
    effects: Vec<u8>,
    /// How long they may become.
    bytes_max: usize,
    /// What the next effect will be about.
    items: ItemsBuf,
    /// Of the fields in `items`.
    expiries: ItemsBuf,
    stream: StreamEffects,
    /// Of what kind; `None` where it is a string or a stream, or nothing yet.
    kind: Option<Kind>,
    /// How many parts there were before those of `items`.
    before: u64,
    /// How many parts there were.
    count: u64,
}

impl Making<'_> {
    fn take(&mut self, part: Part<'_>) -> Result<(), LoadError> {
        let kind = match part {
            Part::String(value) => {
                Effect::Set { key: self.key, value, expire_at_ms: None }.encode(&mut self.effects);
                return Ok(());
            }
            Part::Extension(value) => {
                Effect::Store { key: self.key, packed: &value.packed(), expire_at_ms: None }
                    .encode(&mut self.effects);
                return self.check_length();
            }
            Part::Stream(part) => {
                self.stream.take(part, self.key, PIECE_BYTES.max(self.key.len()), &mut self.effects);
                return self.check_length();
            }
            Part::ExpiringField(field, value, at_ms) => {
                self.expiries.push_expiry(Some(at_ms), field);
                return self.take(Part::Field(field, value));
            }
            Part::Element(element) => {
                self.items.push(element);
                Kind::List
            }
            Part::Field(field, value) => {
                self.items.push(field);
                self.items.push(value);
                Kind::Hash
            }
            Part::Member(member) => {
                self.items.push(member);
                Kind::Set
            }
            Part::Scored(member, score) => {
                self.items.push_score(score);
                self.items.push(member);
                Kind::SortedSet
            }
        };
        self.kind = Some(kind);
        self.count += 1;
        // Each piece names the key: however long that is, all pieces together take at most about twice the value's bytes.
        if self.items.len_bytes() >= PIECE_BYTES.max(self.key.len()) {
            self.flush();
        }
        self.check_length()
    }

    fn check_length(&self) -> Result<(), LoadError> {
        if self.effects.len() + self.stream.len_bytes() > self.bytes_max {
            Err(LoadError::TooLong)
        } else {
            Ok(())
        }
    }

    /// Makes an effect of the items so far.
    fn flush(&mut self) {
        let Some(kind) = self.kind else { return self.stream.flush(self.key, &mut self.effects) };
        let key = self.key;
        let items = self.items.items();
        if items.is_empty() {
            return;
        }
        let effect = match kind {
            Kind::List => Effect::Splice { key, index: self.before, removed: 0, elements: items },
            Kind::Hash => Effect::HashSet { key, pairs: items },
            Kind::Set => Effect::SetAdd { key, members: items },
            Kind::SortedSet => Effect::Score { key, pairs: items },
        };
        effect.encode(&mut self.effects);
        if !self.expiries.is_empty() {
            Effect::HashExpire { key, pairs: self.expiries.items() }.encode(&mut self.effects);
            self.expiries.clear();
        }
        self.items.clear();
        self.before = self.count;
    }
}
