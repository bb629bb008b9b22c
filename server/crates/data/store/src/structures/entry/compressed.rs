//! The compressed form of an entry's value. It is a packed value of a [kind](Kind) that no record, dump or reader knows:
//!
//! ```text
//! kind u8 | the expanded length u32 LE | the address of its dictionary | [the plain table's memory u32 LE] | padding | zstd frame
//! ```
//!
//! The address is an `Arc<Dictionary>` that the entry owns. Only [`Entry::set_compressed`] writes a packed value of such a kind:
//! `NewValue::parts` refuses it, and `Table::change` expands a value before its bytes are changed in place.
//!
//! The padding makes the value at least an eighth of the plain one. So a limit on memory still bounds the disk, a start and a reply.

use std::ops::RangeInclusive;
use std::sync::Arc;

use carousel_extensions::json;

use super::{Entry, EntryRef, Form, NewValue, Shape, allocate, pack, write_expiry, write_header};
use crate::compression::{Compression, Compressor, Dictionary, Frame, RATIO_MAX};
use crate::structures::collection::{Big, HashRef, Type, Value};
use crate::{HashFields, KeyHasher, SEGMENT_ENTRIES_MAX, Table};

/// What a compressed value was.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    String = 6,
    PackedHash = 7,
    Json = 8,
    /// Its frame holds the flat form of its table.
    BigHash = 9,
}

const KINDS: RangeInclusive<u8> = Kind::String as u8..=Kind::BigHash as u8;

const LENGTH_AT: usize = 1;
const DICTIONARY_AT: usize = LENGTH_AT + size_of::<u32>();
const TABLE_BYTES_AT: usize = DICTIONARY_AT + size_of::<*const Dictionary>();

/// No frame begins with this byte, because it has a bit that zstd reserves.
const PADDING: u8 = 0xff;
/// Compression must save this part of an entry.
const SAVED_PART_MIN: usize = 8;

impl Kind {
    fn header_bytes(self) -> usize {
        match self {
            Self::String | Self::PackedHash | Self::Json => TABLE_BYTES_AT,
            Self::BigHash => TABLE_BYTES_AT + size_of::<u32>(),
        }
    }
}

/// What a compressed value records of the plain one.
#[derive(Clone, Copy)]
struct Original {
    kind: Kind,
    /// The length to which the frame expands.
    len: usize,
    /// The memory of a big hash beside its entry, or 0.
    table_bytes: usize,
}

impl Original {
    /// The length of the compressed form.
    fn compressed_len(self, frame_len: usize) -> usize {
        let plain_bytes = self.len.max(self.table_bytes);
        (self.kind.header_bytes() + frame_len).max(plain_bytes.div_ceil(RATIO_MAX))
    }
}

/// A compressed value in its entry.
#[derive(Clone, Copy)]
pub(in crate::structures) struct Compressed<'a>(EntryRef<'a>);

impl<'a> EntryRef<'a> {
    /// The value, if it is compressed. For a plain string, this does not touch the entry's memory.
    #[inline]
    pub(in crate::structures) fn compressed(&self) -> Option<Compressed<'a>> {
        let is_compressed =
            self.form() == Form::Packed && self.bytes().first().is_some_and(|kind| KINDS.contains(kind));
        is_compressed.then_some(Compressed(*self))
    }

    /// The bytes of memory that compression saves. They can be negative with [`Compression::Always`].
    #[inline]
    pub(in crate::structures) fn saved_bytes(&self) -> isize {
        match self.form() {
            Form::String | Form::Expiring => 0,
            Form::Packed => self.compressed().map_or(0, Compressed::saved_bytes),
            Form::Big => match self.big() {
                Some(Big::List(list)) => list.saved_bytes(),
                _ => 0,
            },
        }
    }

    /// The kind that a plain value would get. `None` if its type or size rules compression out.
    fn compressible_kind(&self, compression: Compression) -> Option<Kind> {
        let kind = match self.value() {
            Value::String(string) => return compression.takes_string(string).then_some(Kind::String),
            Value::Hash(HashRef::Big(table)) => {
                return compression.takes_table(table.used_bytes()).then_some(Kind::BigHash);
            }
            // Its fields take at most 64 KiB.
            Value::Hash(HashRef::Compact(fields)) => {
                let fits = compression != Compression::Off && fields.len() <= SEGMENT_ENTRIES_MAX;
                return fits.then_some(Kind::BigHash);
            }
            Value::Hash(HashRef::Packed(_)) => Kind::PackedHash,
            Value::Extension(value) if value.kind == json::NAMES.kind => Kind::Json,
            _ => return None,
        };
        compression.takes_length(self.bytes().len()).then_some(kind)
    }

    /// Whether the value is plain, and has a type and a size that are compressed.
    pub(in crate::structures) fn is_compressible(&self, compression: Compression) -> bool {
        self.compressible_kind(compression).is_some()
    }
}

impl<'a> Compressed<'a> {
    fn kind(self) -> Kind {
        const ALL: [Kind; 4] = [Kind::String, Kind::PackedHash, Kind::Json, Kind::BigHash];
        ALL[usize::from(self.0.bytes()[0] - KINDS.start())]
    }

    fn number_at(self, at: usize) -> usize {
        let number = self.0.bytes()[at..].first_chunk().expect("a compressed value has a header");
        u32::from_le_bytes(*number) as usize
    }

    /// The length to which the frame expands.
    pub(in crate::structures) fn expanded_len(self) -> usize {
        self.number_at(LENGTH_AT)
    }

    pub(in crate::structures) fn type_of(self) -> Type {
        match self.kind() {
            Kind::String => Type::String,
            Kind::PackedHash | Kind::BigHash => Type::Hash,
            Kind::Json => Type::Extension(json::NAMES.name),
        }
    }

    pub(in crate::structures) fn is_string(self) -> bool {
        self.kind() == Kind::String
    }

    /// Whether it expands to a [`Big`].
    pub(in crate::structures) fn is_big(self) -> bool {
        self.kind() == Kind::BigHash
    }

    #[inline(never)]
    fn saved_bytes(self) -> isize {
        let shape = self.0.shape();
        let plain_bytes = if self.is_big() {
            Shape { value_len: size_of::<*mut Big>(), ..shape }.class() + self.number_at(TABLE_BYTES_AT)
        } else {
            Shape { value_len: self.expanded_len(), ..shape }.class()
        };
        plain_bytes as isize - shape.class() as isize
    }

    pub(in crate::structures) fn frame(self) -> &'a [u8] {
        let padded = &self.0.bytes()[self.kind().header_bytes()..];
        let start = padded.iter().position(|byte| *byte != PADDING).expect("a frame is not empty");
        &padded[start..]
    }

    fn dictionary(self) -> *const Dictionary {
        let place = &self.0.bytes()[DICTIONARY_AT..TABLE_BYTES_AT];
        // SAFETY: `place` has the size of an address, and `Entry::set_compressed` has written one there.
        unsafe { place.as_ptr().cast::<*const Dictionary>().read_unaligned() }
    }

    fn borrow_dictionary(self) -> &'a Dictionary {
        // SAFETY: the entry owns a reference to the dictionary, and is borrowed for 'a.
        unsafe { &*self.dictionary() }
    }

    /// Appends what the frame expands to.
    #[inline(never)]
    pub(in crate::structures) fn append_to(self, out: &mut Vec<u8>) {
        self.borrow_dictionary().append_expanded(self.frame(), self.expanded_len(), out);
    }

    /// What the frame expands to.
    #[inline(never)]
    pub(in crate::structures) fn to_vec(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.append_to(&mut bytes);
        bytes
    }

    /// A plain entry with the same key, value and expiry. Its tag is 0.
    #[inline(never)]
    pub(in crate::structures) fn to_entry(self) -> Entry {
        match self.kind() {
            Kind::String => self.to_entry_of_bytes(Form::String),
            Kind::PackedHash | Kind::Json => self.to_entry_of_bytes(Form::Packed),
            Kind::BigHash => Entry::of_hash_table(self.0, Table::from_flat(&self.to_vec())),
        }
    }

    fn to_entry_of_bytes(self, form: Form) -> Entry {
        let key = self.0.key();
        let shape = Shape { value_len: self.expanded_len(), ..self.0.shape() };
        let base = allocate(shape);
        // SAFETY: `base` has the room that `shape` asks for, and nobody else knows it yet. `shape` has the length of this key, and is
        // volatile if this entry is. All bytes of the new entry are written.
        unsafe {
            write_header(base, shape);
            write_expiry(base, shape, self.0.expire_at_ms());
            base.as_ptr().add(shape.key_at()).copy_from_nonoverlapping(key.as_ptr(), key.len());
            base.as_ptr().add(shape.value_at()).write_bytes(0, shape.value_len);
        }
        let mut entry = Entry(pack(base, 0, shape.volatile, form));
        self.borrow_dictionary().expand(self.frame(), entry.value_mut());
        entry
    }
}

impl Entry {
    /// Compresses a plain value as the hasher's packing says, if that saves enough.
    pub(in crate::structures) fn compress(&mut self, hasher: &KeyHasher, compressor: &mut Compressor) {
        let compression = hasher.packing().compression;
        let entry = self.as_ref();
        let Some(kind) = entry.compressible_kind(compression) else { return };
        if let Value::Hash(HashRef::Compact(fields)) = entry.value() {
            let table = Table::of_sorted_fields(hasher, HashFields::Compact(fields));
            return self.compress_as_table(table, hasher, compressor);
        }
        let table_bytes = entry.big().map_or(0, Big::heap_bytes);
        let mut flat = Vec::with_capacity(table_bytes);
        let bytes = match entry.big() {
            Some(Big::Hash(table)) => {
                table.flatten(hasher, &mut flat);
                &flat
            }
            _ => entry.bytes(),
        };
        let original = Original { kind, len: bytes.len(), table_bytes };
        let plain_bytes = self.heap_bytes();
        let is_worth_it = |frame_len| {
            let compressed = Shape { value_len: original.compressed_len(frame_len), ..entry.shape() };
            compressed.class() <= plain_bytes - plain_bytes / SAVED_PART_MIN
        };
        if let Some(frame) = compressor.compress(compression, bytes, is_worth_it) {
            self.set_compressed(original, &frame);
        }
    }

    /// Compresses a compressed value again with the current dictionary, if that makes it smaller.
    pub(in crate::structures) fn recompress(&mut self, hasher: &KeyHasher, compressor: &mut Compressor) {
        let is_outdated = |value: &Compressed<'_>| !compressor.is_current(value.dictionary());
        if let Some(compressed) = self.as_ref().compressed().filter(is_outdated) {
            self.take_if_smaller(compressed.to_entry(), hasher, compressor);
        }
    }

    /// Replaces a hash that has lost its last expiry by the compressed table of its fields, if that is smaller.
    fn compress_as_table(&mut self, table: Table, hasher: &KeyHasher, compressor: &mut Compressor) {
        self.take_if_smaller(Self::of_hash_table(self.as_ref(), table), hasher, compressor);
    }

    /// Compresses a plain copy of this entry, and takes that in its place if it is smaller.
    fn take_if_smaller(&mut self, mut copy: Self, hasher: &KeyHasher, compressor: &mut Compressor) {
        copy.compress(hasher, compressor);
        if copy.as_ref().compressed().is_some() && copy.heap_bytes() < self.heap_bytes() {
            copy.set_tag(self.tag());
            *self = copy;
        } else {
            copy.free_fields();
        }
    }

    /// An entry with the key and expiry of `like`, and a big hash. Its tag is 0.
    fn of_hash_table(like: EntryRef<'_>, table: Table) -> Self {
        let address = NewValue::String(&[0; size_of::<*mut Big>()]);
        let mut entry = Self::new(0, like.key(), address, like.expire_at_ms());
        entry.set_big(Box::new(Big::Hash(table)));
        entry
    }

    /// Replaces a plain value by its frame.
    fn set_compressed(&mut self, original: Original, frame: &Frame<'_>) {
        self.free_fields();
        drop(self.take_owned());
        let len = original.compressed_len(frame.bytes.len());
        let frame_at = len - frame.bytes.len();
        let header_bytes = original.kind.header_bytes();
        self.resize(len, 0, |value| {
            value[0] = original.kind as u8;
            value[LENGTH_AT..DICTIONARY_AT].copy_from_slice(&(original.len as u32).to_le_bytes());
            if original.kind == Kind::BigHash {
                value[TABLE_BYTES_AT..header_bytes]
                    .copy_from_slice(&(original.table_bytes as u32).to_le_bytes());
            }
            value[header_bytes..frame_at].fill(PADDING);
            value[frame_at..].copy_from_slice(frame.bytes);
            let place = value[DICTIONARY_AT..TABLE_BYTES_AT].as_mut_ptr().cast::<*const Dictionary>();
            // SAFETY: `place` is a slice with the size of an address.
            unsafe { place.write_unaligned(Arc::into_raw(Arc::clone(frame.dictionary))) }
        });
        // Only now: the address is there, and this entry owns the reference.
        self.set_form(Form::Packed);
    }

    /// Frees the fields of a big hash that is about to be dropped. They would otherwise wait in the graveyard, where a walk over
    /// all keys could pile up the full size of the data.
    pub(in crate::structures) fn free_fields(&mut self) {
        if let Some(Big::Hash(table)) = self.big_mut() {
            let mut budget = usize::MAX;
            table.take_apart(&mut budget);
        }
    }

    /// Makes a compressed value plain.
    #[inline]
    pub(in crate::structures) fn expand(&mut self) {
        if self.as_ref().compressed().is_some() {
            self.expand_compressed();
        }
    }

    #[cold]
    fn expand_compressed(&mut self) {
        let mut plain = Compressed(self.as_ref()).to_entry();
        plain.set_tag(self.tag());
        *self = plain;
    }

    /// Gives up the dictionary of a compressed value. What the entry holds then is to be replaced by the caller.
    #[inline]
    pub(super) fn release_dictionary(&mut self) {
        let Some(compressed) = self.as_ref().compressed() else { return };
        let dictionary = compressed.dictionary();
        // The address is only bytes from here on, so that nobody releases it twice.
        self.set_form(Form::String);
        // SAFETY: the address came from `Arc::into_raw`, and this entry has owned that reference.
        drop(unsafe { Arc::from_raw(dictionary) });
    }
}

impl NewValue<'_> {
    /// Whether these bytes would be taken for a compressed value, and so for an address.
    #[inline]
    pub(super) fn looks_compressed(self) -> bool {
        matches!(self, Self::Packed([kind, ..]) if KINDS.contains(kind))
    }
}
