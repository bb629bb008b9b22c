//! Which copy of a slot serves a read. Pure.

use std::time::Duration;

use carousel_protocol::command_table::{self, CommandId, Flags};

/// One read in this many goes to a random copy, to keep the latency of every copy measured.
const EXPLORE_ONE_IN: u64 = 128;

/// Where reads go. Writes always go to the primary.
///
/// The policy does not decide how fresh a read is: the read quorum does. See
/// [`ClusterClient::with_read_quorum`](crate::ClusterClient::with_read_quorum).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadPolicy {
    /// The slot's primary.
    #[default]
    Primary,
    /// Any copy other than the primary, spread evenly.
    Replica,
    /// The copy with the lowest measured read latency, which may be the primary.
    Nearest,
    /// The nearest copy, and also the next nearest if the first is slower than usual. The first answer wins.
    Hedged,
}

/// What is known about the node of one copy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) latency: Option<Duration>,
    pub(crate) is_down: bool,
}

/// The copies to ask, as indexes of candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub(crate) first: usize,
    /// Asked when the first fails or, for a hedged read, is slow.
    pub(crate) second: Option<usize>,
}

impl ReadPolicy {
    /// Chooses among `copies`, of which the first is the primary. `None` leaves the read to the primary.
    pub(crate) fn choose(self, copies: &[Candidate], dice: u64) -> Option<Choice> {
        // `dice` counts calls. Scrambling it keeps a regular pattern of calls from always choosing alike.
        let dice = dice.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let mut live: Vec<usize> = (0..copies.len()).filter(|index| !copies[*index].is_down).collect();
        match self {
            Self::Primary => None,
            Self::Replica => {
                live.retain(|index| *index != 0);
                let place = dice.checked_rem(live.len() as u64)?;
                Some(Choice { first: live[place as usize], second: None })
            }
            Self::Nearest | Self::Hedged => {
                // Unmeasured copies sort first, and so get measured.
                live.sort_by_key(|index| copies[*index].latency);
                if dice.is_multiple_of(EXPLORE_ONE_IN) {
                    let place = (dice / EXPLORE_ONE_IN).checked_rem(live.len() as u64)?;
                    live[..=place as usize].rotate_right(1);
                }
                let first = *live.first()?;
                // Without hedging, the fallback for a replica is the primary.
                let second = live.get(1).copied().filter(|_| self == Self::Hedged || first == 0);
                Some(Choice { first, second })
            }
        }
    }
}

/// Whether any copy can answer the command of this name.
pub(crate) fn suits_replicas(name: &[u8]) -> bool {
    // A cursor is valid only on the copy that returned it, and only the primary's access times affect eviction.
    const PRIMARY_ONLY: [CommandId; 4] =
        [CommandId::HScan, CommandId::SScan, CommandId::ZScan, CommandId::Touch];
    command_table::lookup(name)
        .is_some_and(|spec| spec.flags.contains(Flags::READONLY) && !PRIMARY_ONLY.contains(&spec.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOWN: Candidate = Candidate { latency: Some(Duration::ZERO), is_down: true };

    fn up(ms: u64) -> Candidate {
        Candidate { latency: Some(Duration::from_millis(ms)), is_down: false }
    }

    /// How often each copy is asked first, of 10,000 reads that are every second call.
    fn firsts(policy: ReadPolicy, copies: [Candidate; 3]) -> [u32; 3] {
        let mut counts = [0; 3];
        (0..10_000)
            .filter_map(|i| policy.choose(&copies, 2 * i))
            .for_each(|choice| counts[choice.first] += 1);
        counts
    }

    #[test]
    fn replica_reads_are_spread_over_the_replicas_that_are_up() {
        let counts = firsts(ReadPolicy::Replica, [up(1), up(9), up(2)]);
        assert!(matches!(counts, [0, 4_800..5_200, 4_800..5_200]), "{counts:?}");
        assert_eq!(firsts(ReadPolicy::Replica, [up(1), DOWN, up(2)]), [0, 0, 10_000]);
        assert_eq!(firsts(ReadPolicy::Replica, [up(1), DOWN, DOWN]), [0; 3]);
    }

    #[test]
    fn the_nearest_copy_gets_all_reads_except_a_few_that_measure_the_others() {
        let counts = firsts(ReadPolicy::Nearest, [up(5), up(9), up(2)]);
        assert!(matches!(counts, [1..50, 1..50, 9_900..10_000]), "{counts:?}");
        assert_eq!(firsts(ReadPolicy::Nearest, [DOWN, up(9), DOWN]), [0, 10_000, 0]);
        assert_eq!(firsts(ReadPolicy::Nearest, [DOWN; 3]), [0; 3]);
        let unmeasured = Candidate { latency: None, is_down: false };
        assert!(firsts(ReadPolicy::Nearest, [up(1), unmeasured, up(2)])[1] > 9_900);
    }

    #[test]
    fn a_second_copy_backs_up_a_hedged_read_and_a_read_at_the_primary() {
        let choice = |first, second| Some(Choice { first, second });
        assert_eq!(ReadPolicy::Hedged.choose(&[up(9), up(5), up(2)], 1), choice(2, Some(1)));
        assert_eq!(ReadPolicy::Nearest.choose(&[up(9), up(5), up(2)], 1), choice(2, None));
        assert_eq!(ReadPolicy::Nearest.choose(&[up(1), up(5), up(2)], 1), choice(0, Some(2)));
    }

    #[test]
    fn only_read_only_commands_without_a_cursor_suit_replicas() {
        for name in ["GET", "hgetall", "ZRANGE", "SORT_RO"] {
            assert!(suits_replicas(name.as_bytes()), "{name}");
        }
        for name in ["SET", "GETEX", "SORT", "HSCAN", "TOUCH", "NOSUCH"] {
            assert!(!suits_replicas(name.as_bytes()), "{name}");
        }
    }
}
