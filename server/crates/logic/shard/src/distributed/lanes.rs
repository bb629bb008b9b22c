//! Lets the transactions of one coordinator that use the same keys share their commits.
//!
//! A key is held for several round trips, so a hot key would allow only a few hundred transactions a second. Instead, a
//! transaction that shares a key with a running one waits in that one's *lane*. When the running one has ended, those that
//! have waited run as one transaction, with their commands in the order of arrival.

use std::collections::{BTreeMap, VecDeque};

use carousel_protocol::command_table::Group;
use carousel_protocol::resp::Version;
use carousel_store::KeyHasher;

use super::plan::{keys_of, needs_copies};
use crate::command::{OwnedCommand, User};

/// Transactions that are merged into one.
const MEMBERS_MAX: usize = 64;
/// The same if they have scripts, which then share their limits on time and on undeclared keys.
const SCRIPT_MEMBERS_MAX: usize = 16;
/// A larger transaction runs alone.
const MEMBER_KEYS_MAX: usize = 256;
const MEMBER_BYTES_MAX: usize = 256 << 10;

/// What decides with which others a transaction is merged.
pub struct Traits {
    /// Hashes of its keys. A collision only merges transactions that need not be.
    keys: Vec<u64>,
    kind: (Option<User>, Version, bool),
}

impl Traits {
    /// `None` for a transaction that runs alone.
    pub fn of(
        commands: &[OwnedCommand],
        (user, version): (Option<User>, Version),
        hasher: &KeyHasher,
    ) -> Option<Self> {
        let is_script = |command: &OwnedCommand| command.spec.group_id() == Group::Scripting;
        // Merging would make a command such as `LMOVE` copy its whole lists.
        let may_merge = |command| is_script(command) || needs_copies(command) == Some(false);
        if commands.iter().map(OwnedCommand::len_bytes).sum::<usize>() > MEMBER_BYTES_MAX
            || !commands.iter().all(may_merge)
        {
            return None;
        }
        let keys = commands.iter().flat_map(keys_of).take(MEMBER_KEYS_MAX + 1);
        let keys: Vec<_> = keys.map(|key| hasher.hash(key)).collect();
        let has_script = commands.iter().any(is_script);
        (keys.len() <= MEMBER_KEYS_MAX).then_some(Self { keys, kind: (user, version, has_script) })
    }
}

/// Names a lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LaneId(u64);

/// See [`Lanes::enter`].
pub enum Entered<T> {
    /// It runs now, in a new lane. The caller must then call [`Lanes::next`] until that is empty, or [`Lanes::close`].
    Runs(LaneId, T),
    /// It waits in a lane.
    Waits,
}

struct Lane<T> {
    /// The keys of the transactions that run.
    keys: Vec<u64>,
    waiting: VecDeque<(Traits, T)>,
}

/// See the module. `T` is a transaction, with the way to its client.
pub struct Lanes<T> {
    lanes: BTreeMap<LaneId, Lane<T>>,
    by_key: BTreeMap<u64, LaneId>,
    opened: u64,
}

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self { lanes: BTreeMap::new(), by_key: BTreeMap::new(), opened: 0 }
    }
}

impl<T> Lanes<T> {
    /// Takes a new transaction.
    pub fn enter(&mut self, traits: Traits, member: T) -> Entered<T> {
        if let Some(id) = traits.keys.iter().find_map(|key| self.by_key.get(key)) {
            self.lanes.get_mut(id).expect("a key is in an open lane").waiting.push_back((traits, member));
            return Entered::Waits;
        }
        self.opened += 1;
        let id = LaneId(self.opened);
        self.run(id, Lane { keys: traits.keys, waiting: VecDeque::new() });
        Entered::Runs(id, member)
    }

    fn run(&mut self, id: LaneId, lane: Lane<T>) {
        lane.keys.iter().for_each(|key| _ = self.by_key.entry(*key).or_insert(id));
        self.lanes.insert(id, lane);
    }

    fn remove(&mut self, id: LaneId) -> VecDeque<(Traits, T)> {
        let Some(Lane { keys, waiting }) = self.lanes.remove(&id) else { return VecDeque::new() };
        for key in keys {
            if let std::collections::btree_map::Entry::Occupied(entry) = self.by_key.entry(key)
                && *entry.get() == id
            {
                entry.remove();
            }
        }
        waiting
    }

    /// The transactions of a lane have ended. Returns those that run next, as one. If there are none, the lane is closed.
    pub fn next(&mut self, id: LaneId) -> Vec<T> {
        let mut waiting = self.remove(id);
        let Some(kind @ (_, _, has_script)) = waiting.front().map(|(traits, _)| traits.kind) else {
            return Vec::new();
        };
        let count_max = if has_script { SCRIPT_MEMBERS_MAX } else { MEMBERS_MAX };
        let mut keys = Vec::new();
        let mut members = Vec::new();
        let mut others = Vec::new();
        while members.len() < count_max
            && others.len() < MEMBERS_MAX
            && let Some((traits, member)) = waiting.pop_front()
        {
            if traits.kind == kind {
                keys.extend(traits.keys);
                members.push(member);
            } else {
                others.push((traits, member));
            }
        }
        others.into_iter().rev().for_each(|other| waiting.push_front(other));
        self.run(id, Lane { keys, waiting });
        members
    }

    /// Closes a lane, and returns all that wait in it.
    pub fn close(&mut self, id: LaneId) -> Vec<T> {
        self.remove(id).into_iter().map(|(_, member)| member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::request;

    fn enter(lanes: &mut Lanes<usize>, line: &str, member: usize) -> Option<LaneId> {
        let traits = Traits::of(&[request(line)], (None, Version::Resp2), &KeyHasher::new(1)).unwrap();
        if let Entered::Runs(id, _) = lanes.enter(traits, member) { Some(id) } else { None }
    }

    #[test]
    fn only_transactions_with_a_common_key_wait_and_they_run_together_in_order() {
        let mut lanes = Lanes::default();
        let hot = enter(&mut lanes, "MSET hot 1 a 1", 0).unwrap();
        let other = enter(&mut lanes, "MSET b 1 c 1", 1).unwrap();
        for member in 2..=100 {
            assert_eq!(enter(&mut lanes, &format!("MSET k{member} 1 hot 1"), member), None);
        }
        assert_eq!(lanes.next(hot), (2..66).collect::<Vec<_>>());
        assert_eq!(lanes.next(hot), (66..=100).collect::<Vec<_>>());
        assert!(lanes.next(hot).is_empty() && lanes.next(other).is_empty());
        assert!(lanes.lanes.is_empty() && lanes.by_key.is_empty());
    }

    #[test]
    fn scripts_are_merged_only_with_scripts_and_wait_for_one_turn() {
        let mut lanes = Lanes::default();
        let lane = enter(&mut lanes, "DEL hot a", 0).unwrap();
        for (member, line) in [(1, "DEL hot b"), (2, "EVAL x 2 hot c"), (3, "DEL hot d")] {
            enter(&mut lanes, line, member);
        }
        assert_eq!(lanes.next(lane), [1, 3]);
        enter(&mut lanes, "DEL hot e", 4);
        assert_eq!(lanes.next(lane), [2]);
        assert_eq!(lanes.close(lane), [4]);
        assert!(lanes.by_key.is_empty());
    }
}
