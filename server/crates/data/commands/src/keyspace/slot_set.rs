//! A set of a shard's slots, by their numbers there: one bit for each.

/// A set of slot indices.
#[derive(Clone)]
pub struct SlotSet(Box<[u64]>);

impl SlotSet {
    /// An empty set for the slots numbered below `slots`.
    pub fn new(slots: usize) -> Self {
        Self(vec![0; slots.div_ceil(64)].into())
    }

    /// Adds a slot.
    #[inline]
    pub fn insert(&mut self, index: usize) {
        self.0[index / 64] |= 1 << (index % 64);
    }

    /// Whether the slot is a member.
    #[inline]
    pub fn contains(&self, index: usize) -> bool {
        self.0[index / 64] & 1 << (index % 64) != 0
    }

    /// Removes a slot.
    pub fn remove(&mut self, index: usize) {
        self.0[index / 64] &= !(1 << (index % 64));
    }

    /// The first member from `from` on.
    pub fn next_from(&self, from: usize) -> Option<usize> {
        let first = from / 64;
        let behind = u64::MAX << (from % 64);
        let words = self.0.iter().enumerate().skip(first);
        let mut members = words.map(|(at, word)| (at, if at == first { word & behind } else { *word }));
        members.find(|(_, word)| *word != 0).map(|(at, word)| at * 64 + word.trailing_zeros() as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_follow_each_other_from_any_number_on() {
        let mut set = SlotSet::new(200);
        assert_eq!(set.next_from(0), None);
        for index in [0, 63, 64, 130, 199] {
            set.insert(index);
        }
        set.remove(64);
        let after = |from| set.next_from(from);
        assert_eq!([0, 1, 63, 64, 131, 199].map(after), [0, 63, 63, 130, 199, 199].map(Some));
        assert_eq!(after(200), None);
    }
}
