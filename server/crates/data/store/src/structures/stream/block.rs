//! Up to 100 consecutive entries of a stream in one allocation.
//!
//! ```text
//! block: number of names u8 | names (packed items) | bytes of trimmed entries | entries
//! entry: ms - base ms | seq, minus the base's in the base's millisecond | 2 * body bytes + has own names | body
//! body:  values (packed items)                                 if the entry has the block's field names
//!        number of fields | name, value, ... (packed items)    otherwise
//! ```
//!
//! Numbers are varints. The names are those of the first entry, and the base is its id.

use super::id::StreamId;
use crate::Defrag;
use crate::fitting::array_bytes;
use crate::packed::{Item, Packed, PackedIter, put_item, with_item};
use crate::size_class::class_bytes;
use carousel_protocol::varint::{put_varint, take_varint, varint_bytes};

/// Most entries that are ever appended to a block. Redis has the same default, so approximate trimming is as coarse.
const ENTRIES_MAX: u8 = 100;
/// Most bytes of a block with more than one entry.
const BYTES_MAX: usize = 4096;
/// Most bytes of the names that a block's entries share.
const NAMES_BYTES_MAX: usize = 2048;

const _: () = assert!(NAMES_BYTES_MAX < BYTES_MAX && BYTES_MAX <= u16::MAX as usize, "offsets fit 16 bits");

/// Consecutive entries of a stream, at least one.
pub struct Block {
    base: StreamId,
    bytes: Vec<u8>,
    /// Where the names end.
    names_end: u16,
    /// Where the first and the last entry begin.
    first_at: u16,
    last_at: u16,
    len: u8,
    appended: u8,
}

/// An entry as it is read.
#[derive(Clone, Copy)]
pub struct StreamEntry<'a> {
    /// Its id.
    pub id: StreamId,
    /// `None` where the body has the names.
    names: Option<Packed<'a>>,
    body: &'a [u8],
}

impl<'a> StreamEntry<'a> {
    /// Field, value, field, value, ...
    #[inline]
    pub fn items(&self) -> EntryItems<'a> {
        match self.names {
            Some(names) => {
                EntryItems { names: Some(names.iter()), body: Packed::new(self.body, names.len()).iter() }
            }
            None => {
                let mut body = self.body;
                let fields = number(&mut body) as usize;
                EntryItems { names: None, body: Packed::new(body, 2 * fields).iter() }
            }
        }
    }
}

/// See [`StreamEntry::items`].
#[derive(Clone)]
pub struct EntryItems<'a> {
    names: Option<PackedIter<'a>>,
    body: PackedIter<'a>,
}

impl<'a> Iterator for EntryItems<'a> {
    type Item = Item<'a>;

    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        match &mut self.names {
            Some(names) if names.len() == self.body.len() => names.next(),
            Some(_) | None => self.body.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.names.as_ref().map_or(0, PackedIter::len) + self.body.len();
        (len, Some(len))
    }
}

impl ExactSizeIterator for EntryItems<'_> {}

impl Block {
    /// A block of one entry, with room for about `expected_bytes`.
    pub(super) fn new<'v>(
        id: StreamId,
        pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone,
        expected_bytes: usize,
    ) -> Self {
        let mut bytes = Vec::with_capacity(class_bytes(expected_bytes.clamp(32, BYTES_MAX)));
        let names_bytes: usize = pairs.clone().map(|(name, _)| item_bytes(name)).sum();
        match u8::try_from(pairs.clone().count()) {
            Ok(count) if names_bytes <= NAMES_BYTES_MAX => {
                bytes.push(count);
                pairs.clone().for_each(|(name, _)| put_item(&mut bytes, name));
            }
            Ok(_) | Err(_) => bytes.push(0),
        }
        let at = bytes.len() as u16;
        let mut block =
            Self { base: id, bytes, names_end: at, first_at: at, last_at: at, len: 0, appended: 0 };
        assert!(block.append(id, pairs), "a block takes its first entry");
        block
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len.into()
    }

    /// Never true of a stream's block.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The id of the last entry.
    #[inline]
    pub fn last_id(&self) -> StreamId {
        self.last().id
    }

    /// The entries in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = StreamEntry<'_>> + Clone {
        let mut rest = &self.bytes[self.first_at.into()..];
        std::iter::from_fn(move || (!rest.is_empty()).then(|| self.read(&mut rest)))
    }

    /// No entry of this block or a later one has a smaller id.
    pub(super) fn base(&self) -> StreamId {
        self.base
    }

    #[inline]
    pub(super) fn last(&self) -> StreamEntry<'_> {
        self.read(&mut &self.bytes[self.last_at.into()..])
    }

    pub(super) fn heap_bytes(&self) -> usize {
        array_bytes(&self.bytes)
    }

    /// Appends an entry whose id is greater than the last; false if the block has no room for it.
    pub(super) fn append<'v>(
        &mut self,
        id: StreamId,
        pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone,
    ) -> bool {
        if self.appended == ENTRIES_MAX {
            return false;
        }
        let mut names = self.names().iter();
        let has_own_names = !(pairs.clone().all(|(name, _)| names.next().is_some_and(|held| held == *name))
            && names.len() == 0);
        let mut fields = 0;
        let mut body_bytes = 0;
        for (name, value) in pairs.clone() {
            fields += 1;
            body_bytes += item_bytes(value) + if has_own_names { item_bytes(name) } else { 0 };
        }
        body_bytes += if has_own_names { varint_bytes(fields) } else { 0 };
        let ms = id.ms - self.base.ms;
        let seq = if ms == 0 { id.seq - self.base.seq } else { id.seq };
        let head = [ms, seq, 2 * body_bytes as u64 + u64::from(has_own_names)];
        let at = self.bytes.len();
        let end = at + head.into_iter().map(varint_bytes).sum::<usize>() + body_bytes;
        if end > BYTES_MAX && self.len > 0 {
            return false;
        }
        if end > self.bytes.capacity() {
            self.bytes.reserve_exact(class_bytes(end.max((2 * at).min(BYTES_MAX))) - at);
        }
        head.into_iter().for_each(|number| put_varint(&mut self.bytes, number));
        if has_own_names {
            put_varint(&mut self.bytes, fields);
        }
        for (name, value) in pairs {
            if has_own_names {
                put_item(&mut self.bytes, name);
            }
            put_item(&mut self.bytes, value);
        }
        self.last_at = at as u16;
        self.len += 1;
        self.appended += 1;
        true
    }

    /// Gives back unused memory.
    pub(super) fn fit(&mut self) {
        self.bytes.shrink_to(class_bytes(self.bytes.len()));
    }

    /// Removes an entry; returns whether it was there. The caller drops a block that becomes empty.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        let mut previous_at = self.first_at;
        let mut at = self.first_at;
        let end = loop {
            let mut rest = &self.bytes[at.into()..];
            let found = self.read(&mut rest).id;
            let end = self.bytes.len() - rest.len();
            if found == id {
                break end;
            }
            if found > id || rest.is_empty() {
                return false;
            }
            (previous_at, at) = (at, end as u16);
        };
        self.len -= 1;
        if self.len > 0 {
            let removed = self.bytes.drain(usize::from(at)..end).len() as u16;
            self.last_at = if at == self.last_at { previous_at } else { self.last_at - removed };
            if self.bytes.len() <= self.bytes.capacity() / 4 {
                self.fit();
            }
        }
        true
    }

    /// Removes the entries up to an id below the last one; returns how many. Their bytes go with the block.
    pub(super) fn trim(&mut self, through: StreamId) -> usize {
        let before = self.len;
        loop {
            let mut rest = &self.bytes[self.first_at.into()..];
            if self.read(&mut rest).id > through {
                return usize::from(before - self.len);
            }
            self.first_at = (self.bytes.len() - rest.len()) as u16;
            self.len -= 1;
        }
    }

    #[inline]
    fn names(&self) -> Packed<'_> {
        Packed::new(&self.bytes[1..self.names_end.into()], self.bytes[0].into())
    }

    /// Takes the entry at the start of `rest`.
    #[inline]
    fn read<'a>(&'a self, rest: &mut &'a [u8]) -> StreamEntry<'a> {
        let ms = number(rest);
        let seq = number(rest);
        let shape = number(rest);
        let id = StreamId { ms: self.base.ms + ms, seq: if ms == 0 { self.base.seq + seq } else { seq } };
        let body;
        (body, *rest) = rest.split_at((shape / 2) as usize);
        StreamEntry { id, names: (shape & 1 == 0).then(|| self.names()), body }
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) {
        step.vec(&mut self.bytes);
    }
}

#[inline]
fn number(bytes: &mut &[u8]) -> u64 {
    take_varint(bytes).expect("a block holds whole entries")
}

#[inline]
fn item_bytes(text: &[u8]) -> usize {
    let mut bytes = 0;
    with_item(text, |head, rest| bytes = head.len() + rest.len());
    bytes
}
