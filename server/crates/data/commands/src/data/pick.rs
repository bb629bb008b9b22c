//! Choosing items of a collection at random: HRANDFIELD, SRANDMEMBER, SPOP, ZRANDMEMBER.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::resp::ReplyWriter;

use super::exec::integer;
use crate::error::CommandError;
use crate::keyspace::dice::Dice;

/// How many items are wanted, and how.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PickCount {
    /// So many different ones, or all.
    Distinct(usize),
    /// So many, each chosen without regard to the others: whoever writes them stops where the reply
    /// [is over](ReplyWriter::is_over) its limit.
    Repeated(usize),
}

impl PickCount {
    /// A count of which the sign says how.
    ///
    /// # Errors
    /// It is no integer, or beyond what Redis takes.
    pub(super) fn parse(text: &[u8]) -> Result<Self, CommandError> {
        let count = integer(text)?;
        let size = usize::try_from(count.unsigned_abs()).map_err(|_| CommandError::OutOfRange)?;
        match count {
            0.. => Ok(Self::Distinct(size)),
            i64::MIN => Err(CommandError::CountRange),
            _ => Ok(Self::Repeated(size)),
        }
    }

    /// Whether twice as many are still a count, as the reply has two elements for each.
    ///
    /// # Errors
    /// They are not.
    pub(super) fn check_pairs(self) -> Result<(), CommandError> {
        let (Self::Distinct(count) | Self::Repeated(count)) = self;
        if count > i64::MAX as usize / 2 { Err(CommandError::OutOfRange) } else { Ok(()) }
    }

    /// Whether a reply of so many items is possible at all. Making one up to where it is too long keeps everybody else waiting.
    ///
    /// # Errors
    /// It is not.
    pub(super) fn check_reply(self, reply: &ReplyWriter<'_>) -> Result<(), CommandError> {
        const SHORTEST: usize = b"$0\r\n\r\n".len();
        let Self::Repeated(count) = self else { return Ok(()) };
        match count.checked_mul(SHORTEST) {
            Some(bytes) if reply.has_room_for(bytes) => Ok(()),
            _ => Err(CommandError::OutOfRange),
        }
    }

    /// How many items that gives of a collection of `len`.
    pub(super) fn len_of(self, len: usize) -> usize {
        match self {
            Self::Distinct(count) => count.min(len),
            Self::Repeated(count) => count,
        }
    }
}

/// Access to a collection's items in constant time. Each item is in exactly one cell, and other cells are empty.
pub(super) struct Cells<F> {
    /// 0 if the collection can only be walked.
    pub(super) count: usize,
    pub(super) get: F,
}

impl<T, F: Fn(usize) -> Option<T>> Cells<F> {
    /// Draws cells until it has `count` of the `len` items. `None` if a walk is quicker.
    fn sample(&self, count: usize, len: usize, dice: &mut Dice) -> Option<Vec<T>> {
        /// A draw takes about as long as so many steps of a walk.
        const STEPS_PER_DRAW: usize = 8;
        let draws_max = len / STEPS_PER_DRAW;
        let draws_expected = count.checked_mul(self.count)?.checked_div(len)?;
        if self.count == 0 || draws_expected > draws_max / 2 {
            return None;
        }
        let mut chosen = BTreeMap::new();
        for _ in 0..draws_max {
            if chosen.len() == count {
                return Some(chosen.into_values().collect());
            }
            let cell = (dice.roll() % self.count as u64) as usize;
            chosen.extend((self.get)(cell).map(|item| (cell, item)));
        }
        None
    }
}

/// `count` different ones of `len` items, or all of them. Every such choice is equally likely.
pub(super) fn pick_items<T>(
    count: usize,
    (items, len): (impl Iterator<Item = T>, usize),
    cells: &Cells<impl Fn(usize) -> Option<T>>,
    dice: &mut Dice,
) -> Vec<T> {
    cells
        .sample(count, len, dice)
        .unwrap_or_else(|| at_indices(items, &pick_indices(count, len, dice)).collect())
}

/// `count` different numbers below `len`, or all of them, ascending; every such choice is equally likely.
pub(super) fn pick_indices(count: usize, len: usize, dice: &mut Dice) -> Vec<usize> {
    if count >= len {
        return (0..len).collect();
    }
    // Floyd's algorithm (Bentley and Floyd, "A sample of brilliance", 1987).
    let mut chosen = BTreeSet::new();
    for last in len - count..len {
        let index = (dice.roll() % (last as u64 + 1)) as usize;
        chosen.insert(if chosen.contains(&index) { last } else { index });
    }
    chosen.into_iter().collect()
}

/// The items at those indices, which ascend.
pub(super) fn at_indices<I: Iterator>(mut items: I, indices: &[usize]) -> impl Iterator<Item = I::Item> {
    let mut next = 0;
    indices.iter().map_while(move |&index| {
        let item = items.nth(index - next);
        next = index + 1;
        item
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_many_may_be_wanted_as_in_redis() {
        let repeated = |text: &str| match PickCount::parse(text.as_bytes()) {
            Ok(PickCount::Repeated(count)) => Some((count, PickCount::Repeated(count).check_pairs().is_ok())),
            _ => None,
        };
        assert_eq!(repeated("-100000001"), Some((100_000_001, true)));
        assert_eq!(repeated("-9223372036854775807"), Some((i64::MAX as usize, false)));
        assert_eq!(repeated("-9223372036854775808"), None);
    }

    #[test]
    fn a_few_items_of_many_are_picked_without_a_walk() {
        let cells = Cells { count: 3 << 30, get: |cell: usize| cell.is_multiple_of(3).then_some(cell) };
        let walk = std::iter::from_fn(|| panic!("the collection is walked"));
        let picked = pick_items(10, (walk, 1 << 30), &cells, &mut Dice::new(1));
        assert!(picked.len() == 10 && picked.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn every_index_is_chosen_about_as_often() {
        let mut dice = Dice::new(3);
        let mut seen = [0; 10];
        for _ in 0..3000 {
            let indices = pick_indices(3, 10, &mut dice);
            assert!(indices.len() == 3 && indices.is_sorted_by(|a, b| a < b));
            indices.iter().for_each(|&index| seen[index] += 1);
        }
        assert!(seen.iter().all(|times| (700..1100).contains(times)), "{seen:?}");
        assert_eq!(pick_indices(12, 4, &mut dice), [0, 1, 2, 3]);
        assert_eq!(at_indices("abcdef".chars(), &[0, 2, 5]).collect::<String>(), "acf");
    }
}
