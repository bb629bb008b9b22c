//! Encoded sequences of what changes to streams are about.
//!
//! ```text
//! id:        ms  seq
//! delivery:  id  time (Unix ms)  count
//! release:   id  turn  count
//! entry:     id  len items: field, value, ...
//! ```
//!
//! All numbers are varints.

use std::marker::PhantomData;

use carousel_protocol::varint::{VARINT_BYTES_MAX, put_varint, take_varint, varint_bytes};
use carousel_store::{Delivery, Release, StreamId};

use super::codec::put_bytes;
use super::items::Items;

/// A kind of row.
pub trait Row: Copy {
    /// A row as it is read.
    type Read<'a>;

    /// Takes a row from the start of `bytes`; `None` if there is no whole one.
    fn take<'a>(bytes: &mut &'a [u8]) -> Option<Self::Read<'a>>;
}

/// The row of a new entry, which is read as its id and its pairs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewEntry;

impl Row for StreamId {
    type Read<'a> = Self;

    #[inline]
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self { ms: take_varint(bytes).ok()?, seq: take_varint(bytes).ok()? })
    }
}

impl Row for Delivery {
    type Read<'a> = Self;

    #[inline]
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            id: StreamId::take(bytes)?,
            at_ms: take_varint(bytes).ok()?,
            count: take_varint(bytes).ok()?,
        })
    }
}

impl Row for Release {
    type Read<'a> = Self;

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            id: StreamId::take(bytes)?,
            turn: take_varint(bytes).ok()?,
            count: take_varint(bytes).ok()?,
        })
    }
}

impl Row for NewEntry {
    type Read<'a> = (StreamId, Items<'a>);

    #[inline]
    fn take<'a>(bytes: &mut &'a [u8]) -> Option<Self::Read<'a>> {
        let id = StreamId::take(bytes)?;
        let len = usize::try_from(take_varint(bytes).ok()?).ok()?;
        Some((id, Items(bytes.split_off(..len)?)))
    }
}

/// Encoded rows of one kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rows<'a, T>(pub(super) &'a [u8], PhantomData<T>);

impl<'a, T: Row> Rows<'a, T> {
    /// `None` unless `bytes` are whole rows.
    pub(super) fn checked(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = bytes;
        while !rest.is_empty() {
            T::take(&mut rest)?;
        }
        Some(Self(bytes, PhantomData))
    }

    /// The rows.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = T::Read<'a>> + use<'a, T> {
        let mut rest = self.0;
        std::iter::from_fn(move || T::take(&mut rest))
    }
}

impl Rows<'_, NewEntry> {
    /// The entries before an id, given that they ascend.
    pub fn before(self, id: StreamId) -> Option<Self> {
        let mut rest = self.0;
        let mut len = 0;
        while NewEntry::take(&mut rest).is_some_and(|(taken, _)| taken < id) {
            len = self.0.len() - rest.len();
        }
        (len > 0).then(|| Self(&self.0[..len], PhantomData))
    }
}

/// Rows in the making.
pub struct RowsBuf<T>(Vec<u8>, PhantomData<T>);

impl<T> Default for RowsBuf<T> {
    fn default() -> Self {
        Self(Vec::new(), PhantomData)
    }
}

impl<T> RowsBuf<T> {
    /// The rows.
    pub fn rows(&self) -> Rows<'_, T> {
        Rows(&self.0, PhantomData)
    }

    /// The rows, unless there is none.
    pub fn some(&self) -> Option<Rows<'_, T>> {
        (!self.0.is_empty()).then(|| self.rows())
    }

    /// Their bytes.
    pub fn len_bytes(&self) -> usize {
        self.0.len()
    }

    /// Forgets the rows and keeps the memory.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

impl RowsBuf<StreamId> {
    /// Appends an id.
    pub fn push(&mut self, id: StreamId) {
        self.0.reserve(2 * VARINT_BYTES_MAX);
        put_id(&mut self.0, id);
    }
}

impl RowsBuf<Delivery> {
    /// Appends a delivery.
    pub fn push(&mut self, delivery: Delivery) {
        self.0.reserve(4 * VARINT_BYTES_MAX);
        put_id(&mut self.0, delivery.id);
        put_varint(&mut self.0, delivery.at_ms);
        put_varint(&mut self.0, delivery.count);
    }
}

impl RowsBuf<Release> {
    /// Appends a released entry.
    pub fn push(&mut self, release: Release) {
        put_id(&mut self.0, release.id);
        put_varint(&mut self.0, release.turn);
        put_varint(&mut self.0, release.count);
    }
}

impl RowsBuf<NewEntry> {
    /// Appends an entry: field, value, field, value, ...
    #[inline]
    pub fn push(&mut self, id: StreamId, items: impl Iterator<Item = impl AsRef<[u8]>> + Clone) {
        let lengths = items.clone().map(|item| item.as_ref().len());
        let len: usize = lengths.map(|len| varint_bytes(len as u64) + len).sum();
        self.0.reserve(3 * VARINT_BYTES_MAX + len);
        put_id(&mut self.0, id);
        put_varint(&mut self.0, len as u64);
        items.for_each(|item| put_bytes(&mut self.0, item.as_ref()));
    }
}

impl FromIterator<StreamId> for RowsBuf<StreamId> {
    fn from_iter<I: IntoIterator<Item = StreamId>>(ids: I) -> Self {
        let mut buf = Self::default();
        ids.into_iter().for_each(|id| buf.push(id));
        buf
    }
}

impl FromIterator<Delivery> for RowsBuf<Delivery> {
    fn from_iter<I: IntoIterator<Item = Delivery>>(deliveries: I) -> Self {
        let mut buf = Self::default();
        deliveries.into_iter().for_each(|delivery| buf.push(delivery));
        buf
    }
}

impl FromIterator<Release> for RowsBuf<Release> {
    fn from_iter<I: IntoIterator<Item = Release>>(releases: I) -> Self {
        let mut buf = Self::default();
        releases.into_iter().for_each(|release| buf.push(release));
        buf
    }
}

#[inline]
pub(super) fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_varint(out, id.ms);
    put_varint(out, id.seq);
}
