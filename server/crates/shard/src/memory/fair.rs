//! Max-min fair division of a shard's memory among the sources of its data, weighted by their numbers of slots.

/// The slots of one primary on a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Source {
    pub(super) bytes: usize,
    pub(super) slots: usize,
    /// It gives back what it has above its share.
    pub(super) can_evict: bool,
}

/// The bytes by which `sources[asking]` may grow, or must shrink if negative, while `free` bytes of the limit are unused.
///
/// A source may take all that is free. Beyond that, it may take from those that have more bytes per slot and can evict, until
/// all have the same. So nobody has to shrink while memory is free, and an excess is divided exactly.
pub(super) fn room_of(sources: &[Source], asking: usize, free: i64) -> i64 {
    let own = sources[asking];
    if own.slots == 0 {
        return free.max(0);
    }
    let is_rival = |(at, source): &(usize, &Source)| *at != asking && source.can_evict && source.slots > 0;
    let rivals = sources.iter().enumerate().filter(is_rival);
    let mut rivals: Vec<(i128, i128)> = rivals.map(|(_, s)| (s.bytes as i128, s.slots as i128)).collect();
    rivals.sort_unstable_by(|a, b| (a.0 * b.1).cmp(&(b.0 * a.1)));
    let mut bytes = i128::from(free) + own.bytes as i128 + rivals.iter().map(|rival| rival.0).sum::<i128>();
    let mut slots = own.slots as i128 + rivals.iter().map(|rival| rival.1).sum::<i128>();
    for (rival_bytes, rival_slots) in rivals {
        if rival_bytes * slots > bytes * rival_slots {
            break;
        }
        // It needs less than its share, and leaves the rest to the others.
        (bytes, slots) = (bytes - rival_bytes, slots - rival_slots);
    }
    (bytes.max(0) * own.slots as i128 / slots) as i64 - own.bytes as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evicts(bytes: usize, slots: usize) -> Source {
        Source { bytes, slots, can_evict: true }
    }

    fn rooms<const N: usize>(sources: [Source; N], free: i64) -> [i64; N] {
        std::array::from_fn(|asking| room_of(&sources, asking, free))
    }

    #[test]
    fn nobody_shrinks_while_memory_is_free() {
        assert_eq!(rooms([evicts(800, 1), evicts(50, 1), evicts(50, 1)], 100), [100, 425, 425]);
        assert_eq!(rooms([evicts(900, 1), evicts(0, 9)], 0), [0, 810]);
    }

    #[test]
    fn an_excess_is_taken_from_those_with_most_per_slot() {
        assert_eq!(rooms([evicts(400, 1), evicts(400, 1), evicts(400, 1)], -300), [-100; 3]);
        assert_eq!(rooms([evicts(600, 1), evicts(500, 1), evicts(100, 1)], -300), [-200, -100, 200]);
        assert_eq!(rooms([evicts(600, 2), evicts(600, 1)], -300), [0, -300]);
    }

    #[test]
    fn what_cannot_be_evicted_is_taken_from_the_others() {
        let keeps = |bytes| Source { can_evict: false, ..evicts(bytes, 1) };
        assert_eq!(rooms([keeps(100), keeps(700)], 30), [30, 30]);
        assert_eq!(rooms([evicts(300, 1), keeps(700)], -100)[0], -100);
        assert_eq!(rooms([evicts(300, 1), keeps(700)], -500)[0], -300, "no more than it has");
    }

    #[test]
    fn a_source_without_slots_never_has_to_shrink() {
        assert_eq!(rooms([evicts(0, 0), evicts(700, 1)], -100), [0, -100]);
    }
}
