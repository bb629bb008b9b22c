//! Values of the types in `carousel_extensions`.

use carousel_extensions::{Edits, ValueType, type_of_kind};

use super::super::entry::{Entry, NewValue};
use super::super::table::Table;
use super::Value;

/// With more edits that change the length, a value is copied once instead of moved for each.
const MOVES_MAX: usize = 4;

/// A value whose bytes only its type understands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Extension<'a> {
    /// Names the type.
    pub kind: u8,
    /// The value.
    pub bytes: &'a [u8],
}

impl Extension<'_> {
    /// Its type.
    ///
    /// # Panics
    /// For a kind that [`super::check_packed`] refuses.
    pub fn value_type(self) -> &'static dyn ValueType {
        type_of_kind(self.kind).expect("the kind was checked")
    }

    /// The value as an entry or an effect holds it.
    pub fn packed(self) -> Vec<u8> {
        [&[self.kind], self.bytes].concat()
    }
}

impl Table {
    /// Edits the key's value, if it is of this kind and long enough. The expiry stays.
    pub fn edit(&mut self, hash: u64, key: &[u8], kind: u8, edits: Edits<'_>) {
        self.change_collection(hash, key, |entry| edit(entry, kind, edits));
    }
}

fn edit(entry: &mut Entry, kind: u8, edits: Edits<'_>) {
    let Value::Extension(old) = entry.as_ref().value() else { return };
    let Some(len) = edits.len_after(old.bytes.len()).filter(|_| old.kind == kind) else { return };
    let moves = edits.iter().filter(|(range, bytes)| range.len() != bytes.len());
    if moves.clone().count() > MOVES_MAX {
        let mut new = Vec::with_capacity(1 + len);
        new.push(kind);
        edits.apply(old.bytes, &mut new);
        return entry.set(NewValue::Packed(&new), entry.as_ref().expire_at_ms());
    }
    let value = &mut entry.value_mut()[1..];
    edits
        .iter()
        .filter(|(range, bytes)| range.len() == bytes.len())
        .for_each(|(range, bytes)| value[range].copy_from_slice(bytes));
    for (range, bytes) in moves.collect::<Vec<_>>().into_iter().rev() {
        entry.splice(1 + range.start..1 + range.end, bytes);
    }
}
