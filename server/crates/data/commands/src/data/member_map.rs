//! A temporary map of the members of several sets or sorted sets, which copies none of them.

use carousel_store::{Item, KeyHasher};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// Members and their values, in the order of insertion.
pub(super) struct MemberMap<'t, V> {
    hasher: KeyHasher,
    entries: Vec<(V, Item<'t>)>,
    /// Indexes into `entries`.
    index: HashTable<usize>,
}

impl<'t, V> MemberMap<'t, V> {
    /// An empty map for the union of collections of these sizes.
    pub(super) fn new(hasher: &KeyHasher, lens: impl Iterator<Item = usize>) -> Self {
        let (total, largest) = lens.fold((0, 0), |(total, largest), len| (total + len, len.max(largest)));
        // Many collections may have the same members.
        let capacity = total.min(2 * largest);
        Self {
            hasher: *hasher,
            entries: Vec::with_capacity(capacity),
            index: HashTable::with_capacity(capacity),
        }
    }

    /// Adds a new member. The error is the value of a member that the map has already.
    pub(super) fn try_insert(&mut self, member: Item<'t>, value: V) -> Result<(), &mut V> {
        let Self { hasher, entries, index } = self;
        let is_it = |at: &usize| entries[*at].1.as_bytes() == member.as_bytes();
        match index.entry(hasher.hash(member.as_bytes()), is_it, |at| hasher.hash(entries[*at].1.as_bytes()))
        {
            Entry::Occupied(found) => Err(&mut entries[*found.get()].0),
            Entry::Vacant(place) => {
                place.insert(entries.len());
                entries.push((value, member));
                Ok(())
            }
        }
    }

    pub(super) fn contains(&self, member: &[u8]) -> bool {
        let is_it = |at: &usize| self.entries[*at].1.as_bytes() == member;
        !self.entries.is_empty() && self.index.find(self.hasher.hash(member), is_it).is_some()
    }

    pub(super) fn into_entries(self) -> Vec<(V, Item<'t>)> {
        self.entries
    }
}
