//! Makes the epochs in the feed unique, also if the cluster is put back from copies of its directories.
//!
//! Such a cluster gives out the same epochs again, but only after its nodes have registered. So each registration begins a *timeline*
//! with a random tag, and the feed names an epoch together with the tag of its timeline.

use carousel_protocol::{Epoch, SlotMap};
use serde::{Deserialize, Serialize};

const TAG_BITS: u32 = 24;
/// A reader that has missed more restarts than this is told that its position is lost.
const TIMELINES_MAX: usize = 4096;

/// The first epoch and the tag of each timeline, oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Timelines(Vec<(Epoch, u32)>);

impl Timelines {
    /// `first` is the next epoch that will be given out.
    pub(super) fn begin(&mut self, first: Epoch, random: u64, slots: &SlotMap) {
        self.0.pop_if(|(unused, _)| *unused == first);
        self.0.push((first, random as u32 % (1 << TAG_BITS)));
        if self.0.len() > TIMELINES_MAX {
            let is_unused = |pair: &[(Epoch, u32)]| {
                slots.runs().iter().all(|run| !(pair[0].0..pair[1].0).contains(&run.epoch))
            };
            self.0.windows(2).position(is_unused).into_iter().for_each(|oldest| _ = self.0.remove(oldest));
        }
    }

    /// The name of an epoch in the feed. Names grow with the epochs. One from before the first timeline is its own name.
    #[inline]
    pub fn name(&self, epoch: Epoch) -> Epoch {
        let begun = &self.0[..self.0.partition_point(|(first, _)| *first <= epoch)];
        begun.last().map_or(epoch, |(_, tag)| Epoch(epoch.0 << TAG_BITS | u64::from(*tag)))
    }

    /// The epoch with this name. `None` if the name is from another history.
    pub fn epoch(&self, name: Epoch) -> Option<Epoch> {
        [Epoch(name.0 >> TAG_BITS), name].into_iter().find(|epoch| self.name(*epoch) == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_futures_of_one_state_share_only_the_names_of_their_past() {
        let mut one = Timelines::default();
        let slots = SlotMap::default();
        one.begin(Epoch(3), 900, &slots);
        let past = one.clone();
        let mut other = one.clone();
        one.begin(Epoch(5), 7, &slots);
        other.begin(Epoch(5), 8, &slots);
        for epoch in (0..9).map(Epoch) {
            assert!(one.name(epoch) < one.name(epoch.next()));
            assert_eq!(one.epoch(one.name(epoch)), Some(epoch));
            for lost in [&other, &past] {
                assert_eq!(one.epoch(lost.name(epoch)).is_some(), epoch < Epoch(5));
            }
        }
        assert_eq!(one.name(Epoch(2)), Epoch(2), "positions of earlier versions stay valid");
    }
}
