//! Orders the parts of a pipeline where applications depend on it.
//!
//! A producer stores a job and then pushes its name to a queue, in one pipeline. A consumer that pops the name must find
//! the job. So a push waits for the earlier writes to other slots. Everything else is sent at once.

use std::collections::BTreeMap;

use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};

/// What a command means for the order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// It can wake a blocked consumer.
    Push,
    /// A write that a consumer may depend on.
    Store,
    /// A read, or the upkeep that often follows each push. Waiting for that would send the pushes one by one.
    Other,
}

impl Role {
    #[inline]
    pub(super) fn of(spec: &CommandSpec) -> Self {
        use CommandId::{
            Expire, ExpireAt, LPush, LPushX, LTrim, PExpire, PExpireAt, RPush, RPushX, XAdd, XTrim, ZAdd,
        };
        match spec.id {
            LPush | RPush | LPushX | RPushX | XAdd | ZAdd => Self::Push,
            Expire | PExpire | ExpireAt | PExpireAt | LTrim | XTrim => Self::Other,
            _ if spec.flags.contains(Flags::WRITE) => Self::Store,
            _ => Self::Other,
        }
    }
}

/// Divides requests into stages, and returns their indices. A stage is sent when the previous one is answered.
pub(super) fn stages(requests: impl ExactSizeIterator<Item = (SlotId, Role)> + Clone) -> Vec<Vec<usize>> {
    let mut after_store = requests.clone().skip_while(|(_, role)| *role != Role::Store);
    if !after_store.any(|(_, role)| role == Role::Push) {
        return vec![(0..requests.len()).collect()];
    }
    let (mut stages, mut stage_of_slot) = (Vec::<Vec<usize>>::new(), BTreeMap::new());
    // The last stage that has stores, and their slot if they have only one.
    let mut stores: Option<(usize, Option<SlotId>)> = None;
    for (index, (slot, role)) in requests.enumerate() {
        let stage: &mut usize = stage_of_slot.entry(slot).or_default();
        match (role, stores) {
            (Role::Push, Some((last, only))) if only != Some(slot) => *stage = (*stage).max(last + 1),
            (Role::Store, Some((last, only))) if *stage <= last => {
                stores = Some((last, only.filter(|only| *only == slot || *stage < last)));
            }
            (Role::Store, _) => stores = Some((*stage, Some(slot))),
            _ => {}
        }
        stages.resize_with(stages.len().max(*stage + 1), Vec::new);
        stages[*stage].push(index);
    }
    stages
}

#[cfg(test)]
mod tests {
    use super::Role::{Other, Push, Store};
    use super::*;

    fn of(requests: &[(u16, Role)]) -> Vec<Vec<usize>> {
        stages(requests.iter().map(|(slot, role)| (SlotId::new(*slot).unwrap(), *role)))
    }

    #[test]
    fn only_a_push_after_a_store_to_another_slot_waits() {
        assert_eq!(of(&[(1, Push), (2, Store), (3, Store), (4, Other)]), [[0, 1, 2, 3]]);
        assert_eq!(of(&[(1, Store), (1, Push), (1, Other)]), [[0, 1, 2]]);
        assert_eq!(
            of(&[(1, Store), (9, Push), (9, Other), (2, Store), (9, Push)]),
            [vec![0, 3], vec![1, 2, 4]]
        );
        assert_eq!(of(&[(1, Store), (2, Push), (2, Store), (3, Push)]), [vec![0], vec![1, 2], vec![3]]);
    }

    #[test]
    fn every_short_pipeline_keeps_both_orders() {
        for code in 0..9_usize.pow(5) {
            let request = |at| (code / 9_usize.pow(at) % 3, code / 9_usize.pow(at) / 3 % 3);
            let requests: Vec<_> =
                (0..5).map(request).map(|(slot, role)| (slot as u16, [Push, Store, Other][role])).collect();
            let stages = of(&requests);
            let stage = |index| stages.iter().position(|stage| stage.contains(&index)).unwrap();
            for (later, earlier) in (0..5).flat_map(|later| (0..later).map(move |earlier| (later, earlier))) {
                if requests[earlier].0 == requests[later].0 {
                    assert!(stage(earlier) <= stage(later), "{requests:?}");
                } else if (requests[earlier].1, requests[later].1) == (Store, Push) {
                    assert!(stage(earlier) < stage(later), "{requests:?}");
                }
            }
        }
    }
}
