//! A set of slots as bits.

use carousel_protocol::SlotId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const WORDS: usize = SlotId::COUNT as usize / 64;

/// A set of slots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotMask(Box<[u64; WORDS]>);

impl Default for SlotMask {
    fn default() -> Self {
        Self(Box::new([0; WORDS]))
    }
}

impl SlotMask {
    /// All slots.
    pub fn all() -> Self {
        Self(Box::new([u64::MAX; WORDS]))
    }

    /// Adds a slot.
    #[inline]
    pub fn insert(&mut self, slot: SlotId) {
        self.insert_bits(slot, 1);
    }

    /// Adds `first` plus the number of each set bit. They must lie within one aligned run of 64.
    #[inline]
    pub fn insert_bits(&mut self, first: SlotId, bits: u64) {
        self.0[first.index() / 64] |= bits << (first.index() % 64);
    }

    /// Takes a slot out.
    pub fn remove(&mut self, slot: SlotId) {
        self.0[slot.index() / 64] &= !(1 << (slot.index() % 64));
    }

    /// Whether it has a slot.
    #[inline]
    pub fn contains(&self, slot: SlotId) -> bool {
        self.0[slot.index() / 64] >> (slot.index() % 64) & 1 == 1
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    /// The least slot.
    pub fn first(&self) -> Option<SlotId> {
        let at = self.0.iter().position(|word| *word != 0)?;
        SlotId::new(64 * at as u16 + self.0[at].trailing_zeros() as u16)
    }

    /// The slots, ascending.
    pub fn iter(&self) -> impl Iterator<Item = SlotId> {
        (0..).zip(self.0.iter()).flat_map(|(at, word): (u16, _)| {
            let rests = std::iter::successors(Some(*word), |rest| Some(rest & rest.wrapping_sub(1)));
            rests
                .take_while(|rest| *rest != 0)
                .filter_map(move |rest| SlotId::new(64 * at + rest.trailing_zeros() as u16))
        })
    }

    /// The slots that both have.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.combined(other, |own, other| own & other)
    }

    /// The slots that `other` lacks.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.combined(other, |own, other| own & !other)
    }

    /// The slots that exactly one has.
    #[must_use]
    pub fn symmetric_difference(&self, other: &Self) -> Self {
        self.combined(other, |own, other| own ^ other)
    }

    fn combined(&self, other: &Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        let mut result = self.clone();
        result.0.iter_mut().zip(other.0.iter()).for_each(|(own, other)| *own = combine(*own, *other));
        result
    }
}

impl FromIterator<SlotId> for SlotMask {
    fn from_iter<T: IntoIterator<Item = SlotId>>(slots: T) -> Self {
        let mut mask = Self::default();
        slots.into_iter().for_each(|slot| mask.insert(slot));
        mask
    }
}

impl Serialize for SlotMask {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0.map(u64::to_le_bytes).as_flattened())
    }
}

impl<'de> Deserialize<'de> for SlotMask {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = serde_bytes::ByteArray::<{ 8 * WORDS }>::deserialize(deserializer)?;
        Ok(Self(Box::new(std::array::from_fn(|at| u64::from_le_bytes(bytes.as_chunks().0[at])))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mask_gives_its_slots_back_also_after_encoding() {
        let slots = [0, 1, 63, 64, 5000, 16_383].map(|slot| SlotId::new(slot).unwrap());
        let encoded = postcard::to_stdvec(&SlotMask::from_iter(slots)).unwrap();
        let mask: SlotMask = postcard::from_bytes(&encoded).unwrap();
        assert!(mask.iter().eq(slots) && mask.len() == 6);
        assert_eq!(SlotMask::all().difference(&mask).iter().count(), 16_378);
    }
}
