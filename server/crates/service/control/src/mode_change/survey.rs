//! Finds out whether a change of mode can go on, and how large its databases are.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ModeChange};
use carousel_cluster::pieces::{Planner, Room, Shortage, Size, Sizes, piece_bytes_max};
use carousel_protocol::mode_change::ChangeEstimate;
use carousel_protocol::prefixes::Rules;
use carousel_protocol::{Database, NodeId, SlotId};
use carousel_shard::mode_change::{Facts, Pass, Progress};
use tokio::time::timeout;

use super::member::{Answers, Task, ask_all, facts_here, room_here};
use super::sender::Sender;
use super::until_state;
use crate::catalog::error::{DatabaseError, MemoryLimit, Obstacle};
use crate::error::Result;
use crate::membership::sizes::footprints_here;
use crate::run::Control;

/// A failback that is due is worth a short wait.
const FAILBACK_PATIENCE: Duration = Duration::from_secs(3);
/// A database that has less than this part of a piece is not divided.
const UNDIVIDED_PART: u64 = 16;
const MIB: u64 = 1 << 20;

/// Checks that nothing is known which would interrupt a copy.
async fn check_members(control: &Control) -> Result<()> {
    let state = control.cluster()?;
    if state.plan.is_some() {
        return Err(Obstacle::SlotsMove.into());
    }
    let all_stats = control.stats(&state).await;
    for id in state.members.keys() {
        let node = state.address_of(*id);
        match all_stats.get(id) {
            None => return Err(DatabaseError::Silent { node }.into()),
            Some(stats) if stats.catching_up => return Err(Obstacle::CatchingUp { node }.into()),
            Some(_) => {}
        }
    }
    let _ =
        timeout(FAILBACK_PATIENCE, until_state(control, |state| state.member_on_standby().is_none())).await;
    match control.cluster()?.member_on_standby() {
        Some(node) => Err(Obstacle::Failback { node: state.address_of(node) }.into()),
        None => Ok(()),
    }
}

/// Checks that a lone node could unshard these databases, once it is a cluster.
pub(crate) async fn check_lone_node(control: &Control, address: &str, numbers: &BTreeSet<u16>) -> Result<()> {
    check_sessions(facts_here(&control.shards, numbers, &BTreeMap::new()).await.unwrap_or_default(), None)?;
    let (room, limit) = room_here(&control.view, &control.shards).await;
    let largest = footprints_here(&control.shards).await.into_iter().max_by_key(|(_, bytes)| *bytes);
    let Some((slot, bytes)) = largest else { return Ok(()) };
    match room.lack_for_piece(control.me, bytes) {
        Some(shortage) => {
            Err(obstacle_of(shortage, address.into(), format!("a second copy of slot {slot}"), limit).into())
        }
        None => Ok(()),
    }
}

pub(super) fn check_sessions(facts: Facts, change: Option<&ModeChange>) -> Result<(), Obstacle> {
    let named = Vec::from_iter(facts.pinned_sessions);
    match change.is_some_and(|change| !change.rules.is_empty()) {
        _ if named.is_empty() => Ok(()),
        true => Err(Obstacle::Locks(named)),
        false => Err(Obstacle::Sessions(named)),
    }
}

pub(super) fn numbers_of(change: &ModeChange) -> BTreeSet<u16> {
    change.layout.databases.keys().copied().collect()
}

/// What the members say before a piece is chosen.
pub(super) struct Survey(Answers);

impl Survey {
    /// Asks the members, and fails if a piece could not be switched now.
    pub(super) async fn take(sender: &Sender<'_>, change: &ModeChange) -> Result<Self> {
        let survey = Self::ask(sender, change).await?;
        check_sessions(survey.0.facts(), Some(change))?;
        Ok(survey)
    }

    pub(super) async fn ask(sender: &Sender<'_>, change: &ModeChange) -> Result<Self> {
        let task = match change.rules.is_empty() {
            true => Task::Survey(numbers_of(change)),
            false => Task::SurveyWithRules(numbers_of(change), change.rules.clone()),
        };
        let answers = ask_all(sender.control, task).await?;
        sender.note_clients(&answers);
        Ok(Self(answers))
    }

    /// The further checks for databases that have keys.
    pub(super) async fn check_for_keys(&self, control: &Control) -> Result<()> {
        if self.0.facts().is_standby {
            return Err(Obstacle::Standby.into());
        }
        // A later failback costs only the piece that it interrupts.
        check_members(control).await
    }

    pub(super) fn rooms(&self) -> BTreeMap<NodeId, Room> {
        self.0.0.iter().filter_map(|(node, answer)| Some((*node, answer.room?.0))).collect()
    }

    /// Goes through the remaining pieces of a change, with the room that the members have now.
    pub(super) async fn rehearse(
        &self,
        sender: &Sender<'_>,
        planner: Planner<'_>,
        change: &ModeChange,
    ) -> Result<ChangeEstimate, Obstacle> {
        match planner.rehearse(change, &self.rooms()) {
            Ok(estimate) => Ok(estimate),
            Err(shortage) => Err(self.explain(sender, (planner.state, change), shortage).await),
        }
    }

    /// Says what does not fit where.
    pub(super) async fn explain(
        &self,
        sender: &Sender<'_>,
        (state, change): (&ClusterState, &ModeChange),
        shortage: Shortage,
    ) -> Obstacle {
        let room = self.0.0.get(&shortage.node).and_then(|answer| answer.room);
        let limit = room.map_or(MemoryLimit::Machine, |(_, limit)| limit);
        let free_bytes_now =
            room.and_then(|(room, _)| if shortage.is_disk { room.disk_bytes } else { room.memory_bytes });
        let what = match shortage.big_slot {
            Some((number, slot)) => {
                match largest_tag(sender, state, (number, rules_of(change, number)), slot).await {
                    Ok(Some(name)) => {
                        format!("a second copy of the key or hash tag '{name}' of database {number}")
                    }
                    _ => format!("a second copy of slot {slot} of database {number}"),
                }
            }
            None if free_bytes_now > Some(shortage.free_bytes) => {
                "a later piece (once the earlier ones have filled it)".into()
            }
            None => "the next piece".into(),
        };
        obstacle_of(shortage, state.address_of(shortage.node), what, limit)
    }
}

pub(crate) fn obstacle_of(shortage: Shortage, node: String, what: String, limit: MemoryLimit) -> Obstacle {
    let Shortage { needed_bytes, free_bytes, .. } = shortage;
    match shortage.is_disk {
        // A room counts half of the disk.
        true => Obstacle::NoDisk {
            node,
            what,
            needed_mib: (2 * needed_bytes).div_ceil(MIB),
            free_mib: 2 * free_bytes / MIB,
        },
        false => Obstacle::NoMemory {
            node,
            what,
            needed_mib: needed_bytes.div_ceil(MIB),
            free_mib: free_bytes / MIB,
            limit,
        },
    }
}

fn rules_of(change: &ModeChange, number: u16) -> Rules {
    change.rules.get(&number).copied().unwrap_or_default()
}

/// Measures those databases of a change that have keys. Strays count too.
pub(super) async fn measure(sender: &Sender<'_>, state: &ClusterState, change: &ModeChange) -> Result<Sizes> {
    let mut usage = sender.control.usage_of_all(state).await?;
    usage.retain(|number, usage| change.layout.databases.contains_key(number) && usage.keys > 0);
    let undivided_bytes = piece_bytes_max(usage.values().map(|usage| usage.bytes).sum()) / UNDIVIDED_PART;
    let mut sizes = Sizes::new();
    for (number, usage) in usage {
        let mut size = Size { bytes: usage.bytes, by_slot: Vec::new() };
        let rules = rules_of(change, number);
        if let Some(database) =
            Database::new(number).filter(|_| usage.bytes > undivided_bytes || rules.has_prefixes())
        {
            size.by_slot = vec![0; SlotId::COUNT.into()];
            let add = |progress| {
                if let Progress::Measured { by_slot, .. } = progress {
                    by_slot.into_iter().for_each(|(slot, bytes)| size.by_slot[slot.index()] += bytes);
                }
            };
            sender.run(Pass::measuring(state, (database, rules), None), add).await?;
            size.bytes = size.by_slot.iter().sum();
        }
        sizes.insert(number, size);
    }
    Ok(sizes)
}

/// The key or the hash tag that takes most of a slot.
async fn largest_tag(
    sender: &Sender<'_>,
    state: &ClusterState,
    (number, rules): (u16, Rules),
    slot: SlotId,
) -> Result<Option<String>> {
    /// A longer name is cut.
    const NAME_BYTES_MAX: usize = 200;
    let Some(database) = Database::new(number) else { return Ok(None) };
    let mut tags = BTreeMap::<_, u64>::new();
    let add = |progress| {
        if let Progress::Measured { by_tag, .. } = progress {
            by_tag.into_iter().for_each(|(tag, bytes)| *tags.entry(tag).or_default() += bytes);
        }
    };
    sender.run(Pass::measuring(state, (database, rules), Some(slot)), add).await?;
    let largest = tags.into_iter().max_by_key(|(_, bytes)| *bytes);
    Ok(largest.map(|(tag, _)| carousel_protocol::text::printable(&tag[..tag.len().min(NAME_BYTES_MAX)])))
}
