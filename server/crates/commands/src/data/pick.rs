//! Choosing items of a collection at random: HRANDFIELD, SRANDMEMBER, SPOP, ZRANDMEMBER.

use std::collections::BTreeSet;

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
