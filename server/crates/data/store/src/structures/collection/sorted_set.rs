//! Sorted sets.

use std::iter::Rev;
use std::ops::Range;
use std::vec;

use super::bulk::{Addition, add_all, are_new};
use super::{Big, Type, Value, items, splice_items};
use crate::KeyHasher;
use crate::packed::{Item, Packed, PackedIter, Place, item_bytes_max, put_item, put_score};
use crate::structures::entry::Entry;
use crate::structures::sorted_set::{SortedSet, SortedSetIter};
use crate::structures::table::Table;

/// A sorted set as it is read.
#[derive(Clone, Copy)]
pub enum SortedSetRef<'a> {
    /// Members and scores in turn, in order.
    Packed(Packed<'a>),
    /// Both ways to them.
    Big(&'a SortedSet),
}

impl<'a> SortedSetRef<'a> {
    /// Number of members.
    pub fn len(&self) -> usize {
        match self {
            Self::Packed(items) => items.len() / 2,
            Self::Big(set) => set.len(),
        }
    }

    /// Never true of a key's value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The member's score.
    #[inline]
    pub fn score(&self, hasher: &KeyHasher, member: &[u8]) -> Option<f64> {
        match self {
            Self::Packed(items) => {
                Some(items.item_at(&items.place_after(&items.find_text(member, 2)?)).as_score())
            }
            Self::Big(set) => set.score(hasher, member),
        }
    }

    /// How many members come before this one.
    pub fn rank(&self, hasher: &KeyHasher, member: &[u8]) -> Option<usize> {
        match self {
            Self::Packed(items) => items.find_text(member, 2).map(|place| place.index / 2),
            Self::Big(set) => set.rank(hasher, member),
        }
    }

    /// How many members, counted from the first, `holds` is true of; it must be false of all behind one of which it is
    /// false.
    pub fn partition_point(&self, holds: impl Fn(f64, &[u8]) -> bool) -> usize {
        match self {
            Self::Packed(_) => {
                self.iter_from(0).take_while(|(score, member)| holds(*score, member.as_bytes())).count()
            }
            Self::Big(set) => set.partition_point(holds),
        }
    }

    /// As [`Self::partition_point`] by the score alone, which does not touch the members' memory.
    pub fn partition_point_by_score(&self, holds: impl Fn(f64) -> bool) -> usize {
        match self {
            Self::Packed(_) => self.partition_point(|score, _| holds(score)),
            Self::Big(set) => set.partition_point_by_score(holds),
        }
    }

    /// Scores and members in order, from a rank on; none where it is too high.
    pub fn iter_from(&self, rank: usize) -> SortedSetRefIter<'a> {
        match self {
            Self::Packed(items) => SortedSetRefIter::Packed(items.iter_from(2 * rank.min(self.len()))),
            Self::Big(set) => SortedSetRefIter::Big(set.iter_from(rank)),
        }
    }

    /// Scores and members in reverse order, from a rank on; all of them where it is too high.
    #[inline]
    pub fn iter_back_from(&self, rank: usize) -> SortedSetRefIter<'a> {
        match self {
            Self::Packed(_) => {
                let pairs: Vec<_> = self.iter_from(0).take(rank.saturating_add(1)).collect();
                SortedSetRefIter::Reversed(pairs.into_iter().rev())
            }
            Self::Big(set) => SortedSetRefIter::Big(set.iter_back_from(rank)),
        }
    }
}

/// See [`SortedSetRef::iter_from`].
pub enum SortedSetRefIter<'a> {
    /// Of a packed sorted set.
    Packed(PackedIter<'a>),
    /// Of a packed one backwards, which runs of items cannot be walked.
    Reversed(Rev<vec::IntoIter<(f64, Item<'a>)>>),
    /// Of a big one.
    Big(SortedSetIter<'a>),
}

impl<'a> Iterator for SortedSetRefIter<'a> {
    type Item = (f64, Item<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Packed(items) => {
                let member = items.next()?;
                Some((items.next()?.as_score(), member))
            }
            Self::Reversed(pairs) => pairs.next(),
            Self::Big(members) => members.next().map(|(score, member)| (score, Item::Text(member))),
        }
    }
}

impl Table {
    /// Gives members of the key's sorted set these scores (not NaN); returns how many are new. A missing key, or one of
    /// another type, begins as an empty sorted set.
    pub fn sorted_set_set<'v>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        members: impl Iterator<Item = (f64, &'v [u8])> + Clone,
    ) -> usize {
        let change = |entry: &mut Entry| add_all(entry, hasher, members.clone());
        self.make_or_change_collection(hasher, (hash, key), Type::SortedSet, change)
    }

    /// Removes members of the key's sorted set; returns how many there were.
    pub fn sorted_set_remove<'v>(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        members: impl Iterator<Item = &'v [u8]>,
    ) -> usize {
        let change = |entry: &mut Entry| members.filter(|member| remove(entry, hasher, member)).count();
        self.change_collection(hash, key, change).unwrap_or(0)
    }

    /// Removes the members of the key's sorted set from `first` to `last`, which need not be members themselves. Returns how many
    /// there were.
    pub fn sorted_set_remove_range(
        &mut self,
        hasher: &KeyHasher,
        hash: u64,
        key: &[u8],
        first: (f64, &[u8]),
        last: (f64, &[u8]),
    ) -> usize {
        let change = |entry: &mut Entry| {
            let Value::SortedSet(set) = entry.as_ref().value() else { return 0 };
            let start = set.partition_point(|score, member| (score, member) < first);
            let end = set.partition_point(|score, member| (score, member) <= last).max(start);
            remove_ranks(entry, hasher, start..end);
            end - start
        };
        self.change_collection(hash, key, change).unwrap_or(0)
    }
}

impl Addition for (f64, &[u8]) {
    fn add(self, entry: &mut Entry, hasher: &KeyHasher) -> bool {
        set(entry, hasher, self.1, self.0)
    }

    fn add_to_packed(members: &[Self], entry: &mut Entry, hasher: &KeyHasher) -> bool {
        let packed = items(entry.as_ref().bytes());
        let packing = hasher.packing();
        let mut names = members.iter().map(|(_, name)| *name);
        if !are_new(names.clone().take(packing.sorted_set_members + 1), packed, 2, hasher) {
            return false;
        }
        let len = packed.len() + 2 * members.len();
        if len / 2 > packing.sorted_set_members
            || names.any(|name| name.len() > packing.sorted_set_item_bytes)
        {
            grow(entry, hasher);
            return false;
        }
        let held: Vec<_> = SortedSetRef::Packed(packed).iter_from(0).collect();
        let mut all: Vec<_> = held.iter().map(|(score, name)| (*score, name.as_bytes())).collect();
        all.extend_from_slice(members);
        all.sort_by(|a, b| a.partial_cmp(b).expect("a score is a number"));
        let mut new = Vec::with_capacity(all.iter().map(|(_, name)| pair_bytes_max(name)).sum());
        for (score, name) in all {
            put_item(&mut new, name);
            put_score(&mut new, score);
        }
        splice_items(entry, 0..packed.bytes().len(), &new, len);
        true
    }

    fn add_to_big(members: &[Self], entry: &mut Entry, hasher: &KeyHasher) -> usize {
        let Some(Big::SortedSet(big)) = entry.big_mut() else { unreachable!("called for a big sorted set") };
        big.set_all(hasher, members)
    }
}

/// The most bytes of a packed member and its score.
fn pair_bytes_max(member: &[u8]) -> usize {
    item_bytes_max(member.len()) + 1 + size_of::<f64>()
}

/// Makes a packed sorted set a big one.
fn grow(entry: &mut Entry, hasher: &KeyHasher) {
    let members: Vec<_> = SortedSetRef::Packed(items(entry.as_ref().bytes())).iter_from(0).collect();
    let mut big = SortedSet::new();
    big.set_all(hasher, &members);
    entry.set_big(Box::new(Big::SortedSet(big)));
}

/// Sets a member's score; returns whether it is new.
fn set(entry: &mut Entry, hasher: &KeyHasher, member: &[u8], score: f64) -> bool {
    if let Some(Big::SortedSet(big)) = entry.big_mut() {
        return big.set(hasher, member, score);
    }
    let found = items(entry.as_ref().bytes()).find_text(member, 2);
    if let Some(place) = &found {
        remove_pair(entry, place);
    }
    let packed = items(entry.as_ref().bytes());
    let packing = hasher.packing();
    if member.len() > packing.sorted_set_item_bytes || packed.len() / 2 >= packing.sorted_set_members {
        grow(entry, hasher);
        set(entry, hasher, member, score);
        return found.is_none();
    }
    let is_before = |other: f64, name: &[u8]| other < score || (other == score && name < member);
    let rank = SortedSetRef::Packed(packed).partition_point(is_before);
    let mut new = Vec::with_capacity(pair_bytes_max(member));
    put_item(&mut new, member);
    put_score(&mut new, score);
    let at = packed.offset_of(2 * rank);
    let len = packed.len() + 2;
    splice_items(entry, at..at, &new, len);
    found.is_none()
}

/// Removes a member; returns whether it was there.
fn remove(entry: &mut Entry, hasher: &KeyHasher, member: &[u8]) -> bool {
    let Value::SortedSet(set) = entry.as_ref().value() else { return false };
    match set {
        SortedSetRef::Packed(packed) => {
            let found = packed.find_text(member, 2);
            if let Some(place) = &found {
                remove_pair(entry, place);
            }
            found.is_some()
        }
        SortedSetRef::Big(_) => match entry.big_mut() {
            Some(Big::SortedSet(set)) => set.remove(hasher, member),
            _ => unreachable!("seen above"),
        },
    }
}

/// Removes the members of a sorted set that have these ranks.
fn remove_ranks(entry: &mut Entry, hasher: &KeyHasher, ranks: Range<usize>) {
    if let Some(Big::SortedSet(set)) = entry.big_mut() {
        let mut member = Vec::new();
        for _ in ranks.clone() {
            member.clear();
            member.extend_from_slice(set.iter_from(ranks.start).next().expect("the rank exists").1);
            set.remove(hasher, &member);
        }
        return;
    }
    let packed = items(entry.as_ref().bytes());
    let bytes = packed.offset_of(2 * ranks.start)..packed.offset_of(2 * ranks.end);
    let len = packed.len() - 2 * ranks.len();
    splice_items(entry, bytes, &[], len);
}

fn remove_pair(entry: &mut Entry, member: &Place) {
    let packed = items(entry.as_ref().bytes());
    let range = member.bytes.start..packed.place_after(member).bytes.end;
    let len = packed.len() - 2;
    splice_items(entry, range, &[], len);
}
