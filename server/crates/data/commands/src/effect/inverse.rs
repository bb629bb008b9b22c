//! The effects that take a change of a part of a value back. They are as long as the part, whatever the size of the value.

use carousel_extensions::{Edits, EditsBuf};
use carousel_store::{HashFields, KeyHasher, ListRef, SetRef, SortedSetRef, Value};

use super::stream_inverse::invert_stream_change;
use super::{Effect, Items, ItemsBuf, StreamChange};

/// Takes effects, in the order in which they must be applied.
pub(crate) type Write<'a> = dyn FnMut(Effect<'_>) + 'a;

/// What an effect does to a value.
#[derive(PartialEq, Eq)]
pub(crate) enum Reach {
    /// The effect changes a part of the value, or nothing.
    Part,
    /// The effect drops the value, so no inverse is shorter than the value.
    Whole,
}

/// Gives `write` the inverse of an effect on a key that holds `value`, which is no packed collection.
///
/// The inverse restores neither the key's expiry nor the length of a string. Its [`StreamChange::Append`] puts entries back at
/// any place.
pub(crate) fn invert(
    effect: &Effect<'_>,
    value: Value<'_>,
    hasher: &KeyHasher,
    write: &mut Write<'_>,
) -> Reach {
    let fields = if let Value::Hash(hash) = value { hash.fields() } else { None };
    match (*effect, value) {
        (Effect::Patch { key, offset, bytes }, Value::String(old)) => {
            let from_offset = old.get(offset as usize..).unwrap_or_default();
            let overwritten = &from_offset[..bytes.len().min(from_offset.len())];
            if !overwritten.is_empty() {
                write(Effect::Patch { key, offset, bytes: overwritten });
            }
        }
        (Effect::Edit { key, kind, edits }, Value::Extension(old))
            if old.kind == kind && edits.len_after(old.bytes.len()).is_some() =>
        {
            write(Effect::Edit { key, kind, edits: inverse_edits(edits, old.bytes).edits() });
        }
        (Effect::HashSet { key, pairs }, _) if let Some(old) = fields => {
            restore_fields(key, old, pairs.pairs().map(|(name, _)| name), hasher, write);
        }
        (Effect::HashRemove { key, fields: names }, _) if let Some(old) = fields => {
            restore_fields(key, old, names.iter(), hasher, write);
        }
        (Effect::HashExpire { key, pairs }, _) if let Some(old) = fields => {
            restore_field_expiries(key, old, pairs, hasher, write);
        }
        (Effect::SetAdd { key, members }, Value::Set(old)) => {
            if let Some(members) = members_where(old, members, hasher, false).some() {
                write(Effect::SetRemove { key, members });
            }
        }
        (Effect::SetRemove { key, members }, Value::Set(old)) => {
            if let Some(members) = members_where(old, members, hasher, true).some() {
                write(Effect::SetAdd { key, members });
            }
        }
        (Effect::Score { key, pairs }, Value::SortedSet(old)) => {
            restore_scores(key, old, pairs.pairs().map(|(_, member)| member), hasher, write);
        }
        (Effect::Unscore { key, members }, Value::SortedSet(old)) => {
            restore_scores(key, old, members.iter(), hasher, write);
        }
        (Effect::UnscoreRange { key, first, last }, Value::SortedSet(old)) => {
            let start = old.partition_point(|score, member| (score, member) < first.pair());
            let removed =
                old.iter_from(start).take_while(|(score, member)| (*score, member.as_bytes()) <= last.pair());
            let mut pairs = ItemsBuf::new();
            for (score, member) in removed {
                pairs.push_score(score);
                pairs.push(member.as_bytes());
            }
            if let Some(pairs) = pairs.some() {
                write(Effect::Score { key, pairs });
            }
        }
        (Effect::Splice { key, index, removed, elements }, Value::List(old)) => {
            let index = index.min(old.len() as u64);
            let end = index.saturating_add(removed).min(old.len() as u64);
            let replaced = elements_of(old, index as usize..end as usize);
            let inserted = elements.iter().count() as u64;
            write(Effect::Splice { key, index, removed: inserted, elements: replaced.items() });
        }
        (Effect::Stream { key, change }, Value::Stream(old)) => {
            invert_stream_change(change, old, &mut |change| write(Effect::Stream { key, change }));
        }
        // These replace a value of another type.
        (
            Effect::Set { .. }
            | Effect::Store { .. }
            | Effect::Delete { .. }
            | Effect::Patch { .. }
            | Effect::HashSet { .. }
            | Effect::SetAdd { .. }
            | Effect::Score { .. }
            | Effect::Splice { .. }
            | Effect::Stream { change: StreamChange::Append { .. } | StreamChange::Header(_), .. },
            _,
        ) => return Reach::Whole,
        // These leave it alone.
        (
            Effect::Expire { .. }
            | Effect::Edit { .. }
            | Effect::HashRemove { .. }
            | Effect::HashExpire { .. }
            | Effect::SetRemove { .. }
            | Effect::Unscore { .. }
            | Effect::UnscoreRange { .. }
            | Effect::Stream { .. },
            _,
        ) => {}
        (Effect::Clear | Effect::Swap { .. } | Effect::Rename { .. } | Effect::Derive { .. }, _) => {
            unreachable!("it is not about one value")
        }
    }
    Reach::Part
}

fn inverse_edits(edits: Edits<'_>, old: &[u8]) -> EditsBuf {
    let mut inverse = EditsBuf::default();
    let mut added = 0;
    let mut removed = 0;
    for (range, bytes) in edits.iter() {
        let start = range.start - removed + added;
        added += bytes.len();
        removed += range.len();
        inverse.push(start..start + bytes.len(), &old[range]);
    }
    inverse
}

fn restore_fields<'a>(
    key: &[u8],
    old: HashFields<'_>,
    names: impl Iterator<Item = &'a [u8]>,
    hasher: &KeyHasher,
    write: &mut Write<'_>,
) {
    let mut pairs = ItemsBuf::new();
    let mut expiries = ItemsBuf::new();
    let mut missing = ItemsBuf::new();
    for name in names {
        let Some(field) = old.get(hasher, name) else {
            missing.push(name);
            continue;
        };
        pairs.push(name);
        pairs.push(field.value);
        if field.expire_at_ms.is_some() {
            expiries.push_expiry(field.expire_at_ms, name);
        }
    }
    if let Some(pairs) = pairs.some() {
        write(Effect::HashSet { key, pairs });
    }
    if let Some(pairs) = expiries.some() {
        write(Effect::HashExpire { key, pairs });
    }
    if let Some(fields) = missing.some() {
        write(Effect::HashRemove { key, fields });
    }
}

fn restore_field_expiries(
    key: &[u8],
    old: HashFields<'_>,
    changed: Items<'_>,
    hasher: &KeyHasher,
    write: &mut Write<'_>,
) {
    let mut expiries = ItemsBuf::new();
    for field in changed.expiries().filter_map(|(_, name)| old.get(hasher, name)) {
        expiries.push_expiry(field.expire_at_ms, field.name);
    }
    if let Some(pairs) = expiries.some() {
        write(Effect::HashExpire { key, pairs });
    }
}

fn members_where(set: SetRef<'_>, members: Items<'_>, hasher: &KeyHasher, are_in_set: bool) -> ItemsBuf {
    members.iter().filter(|member| set.contains(hasher, member) == are_in_set).collect()
}

fn restore_scores<'a>(
    key: &[u8],
    old: SortedSetRef<'_>,
    members: impl Iterator<Item = &'a [u8]>,
    hasher: &KeyHasher,
    write: &mut Write<'_>,
) {
    let mut pairs = ItemsBuf::new();
    let mut missing = ItemsBuf::new();
    for member in members {
        match old.score(hasher, member) {
            Some(score) => {
                pairs.push_score(score);
                pairs.push(member);
            }
            None => missing.push(member),
        }
    }
    if let Some(pairs) = pairs.some() {
        write(Effect::Score { key, pairs });
    }
    if let Some(members) = missing.some() {
        write(Effect::Unscore { key, members });
    }
}

fn elements_of(list: ListRef<'_>, range: std::ops::Range<usize>) -> ItemsBuf {
    let mut elements = ItemsBuf::new();
    if !range.is_empty() {
        list.visit(range, |element| elements.push(element.as_bytes()));
    }
    elements
}
