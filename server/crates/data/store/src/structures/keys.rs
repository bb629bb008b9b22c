//! The keys of a slot, as code outside their table sees them.
//!
//! A [`KeyRef`] names a key and says what is known without its value. An [`EntryRef`] reads a value. They are two types so that
//! a reader that forgets to expand a compressed value does not compile.

use std::borrow::Cow;

use super::collection::{ListRef, SetRef, SortedSetRef, Type, Value, View};
use super::entry::{Compressed, Entry, EntryRef};
use super::expiring_hash::ExpiringHash;
use super::stream::{Producers, Stream};
use super::table::{PrefetchDepth, Table, TakenKey};
use crate::prefetch::prefetch;
use crate::{Compression, KeyHasher, ScanPosition, Stamp};

/// A key in its table. Only the methods that give out its value may have to expand that.
#[derive(Clone, Copy)]
pub struct KeyRef<'a>(EntryRef<'a>);

/// Holds the value that [`KeyRef::open`] has last expanded. It allocates nothing until then.
#[derive(Default)]
pub struct Scratch(Option<Expanded>);

/// A copy of a compressed entry.
struct Expanded(Entry);

impl Drop for Expanded {
    fn drop(&mut self) {
        self.0.free_fields();
    }
}

impl Scratch {
    /// An empty one.
    #[inline]
    pub fn new() -> Self {
        Self::default()
    }
}

/// A kind of value that is never compressed, so that [`KeyRef::view`] can lend it from its table.
pub trait PlainView<'a>: View<'a> {}

impl<'a> PlainView<'a> for ListRef<'a> {}
impl<'a> PlainView<'a> for SetRef<'a> {}
impl<'a> PlainView<'a> for SortedSetRef<'a> {}
impl<'a> PlainView<'a> for &'a Stream {}

impl<'a> KeyRef<'a> {
    /// The key's name.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        self.0.key()
    }

    /// See [`EntryRef::expire_at_ms`].
    #[inline]
    pub fn expire_at_ms(&self) -> Option<u64> {
        self.0.expire_at_ms()
    }

    /// See [`EntryRef::is_volatile`].
    #[inline]
    pub fn is_volatile(&self) -> bool {
        self.0.is_volatile()
    }

    /// See [`EntryRef::has_expiring_parts`].
    #[inline]
    pub fn has_expiring_parts(&self) -> bool {
        self.0.has_expiring_parts()
    }

    /// See [`EntryRef::expiring_hash`].
    #[inline]
    pub fn expiring_hash(&self) -> Option<&'a ExpiringHash> {
        self.0.expiring_hash()
    }

    /// See [`EntryRef::expiring_producers`].
    #[inline]
    pub fn expiring_producers(&self) -> Option<&'a Producers> {
        self.0.expiring_producers()
    }

    /// What kind of value the key holds.
    #[inline]
    pub fn type_of(&self) -> Type {
        match self.0.compressed() {
            Some(compressed) => compressed.type_of(),
            None => self.0.value().type_of(),
        }
    }

    /// Whether the value is a big collection, which is copied item by item.
    #[inline]
    pub fn is_big(&self) -> bool {
        self.0.big().is_some() || self.0.compressed().is_some_and(Compressed::is_big)
    }

    /// The length of the key's string. `None` if it holds another type.
    #[inline]
    pub fn string_len(&self) -> Option<usize> {
        match self.0.string() {
            Some(string) => Some(string.len()),
            None => Some(self.compressed_string()?.expanded_len()),
        }
    }

    /// A copy under another name, if the value's memory can be copied as it is: a string, a packed collection or a list.
    pub fn duplicate(&self, key: &[u8]) -> Option<TakenKey> {
        TakenKey::duplicate(self.0, key)
    }

    /// Whether the value is compressed. No reply, record or digest may depend on that.
    #[inline]
    pub fn is_compressed(&self) -> bool {
        self.0.compressed().is_some()
    }

    /// Whether the value is plain, and has a type and a size that are compressed.
    pub fn is_compressible(&self, compression: Compression) -> bool {
        self.0.is_compressible(compression)
    }

    fn compressed_string(&self) -> Option<Compressed<'a>> {
        self.0.compressed().filter(|compressed| compressed.is_string())
    }

    /// The frame of a compressed value. Only a bug that a test has planted uses it.
    pub fn planted_frame(&self) -> Option<&'a [u8]> {
        Some(self.0.compressed()?.frame())
    }

    /// The bytes that the key takes from the allocator, with its word in the table.
    ///
    /// Clients must not learn this for a single key: how well a value compresses says something about other values.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.0.used_bytes()
    }

    /// What [`Self::memory_bytes`] would be without compression. It measures the work of sending or saving the key.
    #[inline]
    pub fn full_bytes(&self) -> usize {
        self.0.used_bytes().wrapping_add_signed(self.0.saved_bytes())
    }

    /// The key with its value, which is expanded into `scratch` if it is compressed.
    #[inline]
    pub fn open<'s>(&self, scratch: &'s mut Scratch) -> EntryRef<'s>
    where
        'a: 's,
    {
        match self.0.compressed() {
            Some(compressed) => scratch.0.insert(Expanded(compressed.to_entry())).0.as_ref(),
            None => self.0,
        }
    }

    /// The key's string, which is a copy if it is compressed. `None` if the key holds another type.
    #[inline]
    pub fn string(&self) -> Option<Cow<'a, [u8]>> {
        match self.0.string() {
            Some(string) => Some(Cow::Borrowed(string)),
            None => Some(Cow::Owned(self.compressed_string()?.to_vec())),
        }
    }

    /// Appends the key's string to `out`. It appends nothing if the key holds another type.
    pub fn append_string(&self, out: &mut Vec<u8>) {
        match self.compressed_string() {
            Some(compressed) => compressed.append_to(out),
            None => out.extend_from_slice(self.0.string().unwrap_or_default()),
        }
    }

    /// The key's value if it is of this extension kind. It is a copy if it is compressed.
    pub fn extension(&self, kind: u8) -> Option<Cow<'a, [u8]>> {
        let Some(compressed) = self.0.compressed() else {
            let Value::Extension(value) = self.0.value() else { return None };
            return (value.kind == kind).then_some(Cow::Borrowed(value.bytes));
        };
        let Type::Extension(_) = compressed.type_of() else { return None };
        let mut packed = compressed.to_vec();
        let held_kind = packed.remove(0);
        (held_kind == kind).then_some(Cow::Owned(packed))
    }

    /// The key's value, if it is a list, a set, a sorted set or a stream. Those need no [`Scratch`].
    #[inline]
    pub fn plain_collection(&self) -> Option<Value<'a>> {
        // A compressed value reads as an extension here.
        match self.0.value() {
            value @ (Value::List(_) | Value::Set(_) | Value::SortedSet(_) | Value::Stream(_)) => Some(value),
            Value::String(_) | Value::Hash(_) | Value::Extension(_) => None,
        }
    }

    /// The key with its value, unless that is compressed.
    #[inline]
    pub fn unless_compressed(&self) -> Option<EntryRef<'a>> {
        (!self.is_compressed()).then_some(self.0)
    }

    /// The key's value, if it is of this kind.
    #[inline]
    pub fn view<V: PlainView<'a>>(&self) -> Option<V> {
        // A compressed value reads as an extension here, which is no `PlainView`.
        V::of(self.0.value())
    }

    /// The key with its value, in a table that never compresses, such as one of a tool.
    ///
    /// # Panics
    /// If the value is compressed.
    #[inline]
    pub fn expect_plain(self) -> EntryRef<'a> {
        assert!(!self.is_compressed(), "this table never compresses");
        self.0
    }
}

/// Reads a table of keys. Its methods are those of [`Table`], but give a [`KeyRef`].
#[derive(Clone, Copy)]
pub struct KeyTable<'a>(&'a Table);

impl Table {
    /// This table as one of keys.
    #[inline]
    pub fn keys(&self) -> KeyTable<'_> {
        KeyTable(self)
    }
}

impl<'a> KeyTable<'a> {
    /// The number of keys.
    #[inline]
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Whether there is no key.
    #[inline]
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// See [`Table::volatile_len`].
    #[inline]
    pub fn volatile_len(self) -> usize {
        self.0.volatile_len()
    }

    /// See [`Table::has_expiries`].
    #[inline]
    pub fn has_expiries(self) -> bool {
        self.0.has_expiries()
    }

    /// See [`Table::used_bytes`].
    #[inline]
    pub fn memory_bytes(self) -> usize {
        self.0.used_bytes()
    }

    /// What [`Self::memory_bytes`] would be without compression.
    #[inline]
    pub fn full_bytes(self) -> usize {
        self.0.used_bytes().wrapping_add_signed(self.0.saved_bytes())
    }

    /// See [`Table::get`].
    #[inline]
    pub fn get(self, hash: u64, key: &[u8]) -> Option<KeyRef<'a>> {
        self.0.get(hash, key).map(KeyRef)
    }

    /// The first key that has this hash.
    pub fn get_by_hash(self, hasher: &KeyHasher, hash: u64) -> Option<KeyRef<'a>> {
        self.0.get_by_hash(hasher, hash).map(KeyRef)
    }

    /// See [`Table::stamp`].
    pub fn stamp(self, hash: u64, key: &[u8]) -> Option<Stamp> {
        self.0.stamp(hash, key)
    }

    /// See [`Table::prefetch`].
    #[inline]
    pub fn prefetch(self, hash: u64, depth: PrefetchDepth) {
        self.0.prefetch(hash, depth);
    }

    /// Starts loading the table itself, before a key's hash is known.
    #[inline]
    pub fn prefetch_table(self) {
        prefetch(self.0);
    }

    /// See [`Table::iter`].
    pub fn iter(self) -> impl Iterator<Item = KeyRef<'a>> {
        self.0.iter().map(KeyRef)
    }

    /// See [`Table::random`].
    pub fn random(self, dice: u64) -> Option<KeyRef<'a>> {
        self.0.random(dice).map(KeyRef)
    }

    /// See [`Table::sample`].
    pub fn sample(
        self,
        dice: u64,
        count: usize,
        only_volatile: bool,
        visit: &mut impl FnMut(KeyRef<'a>, Stamp),
    ) {
        self.0.sample(dice, count, only_volatile, &mut |entry, stamp| visit(KeyRef(entry), stamp));
    }

    /// See [`Table::scan`].
    pub fn scan(
        self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        visit: &mut impl FnMut(KeyRef<'a>),
    ) -> Option<ScanPosition> {
        self.0.scan(hasher, from, budget, &mut |entry| visit(KeyRef(entry)))
    }

    /// See [`Table::scan_while`].
    pub fn scan_while(
        self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        visit: &mut impl FnMut(KeyRef<'a>) -> bool,
    ) -> Option<ScanPosition> {
        self.0.scan_while(hasher, from, budget, &mut |entry| visit(KeyRef(entry)))
    }

    /// See [`Table::scan_volatile`].
    pub fn scan_volatile(
        self,
        hasher: &KeyHasher,
        from: ScanPosition,
        budget: usize,
        visit: &mut impl FnMut(KeyRef<'a>) -> bool,
    ) -> Option<ScanPosition> {
        self.0.scan_volatile(hasher, from, budget, &mut |entry| visit(KeyRef(entry)))
    }
}
