//! Keeps every node within its `maxmemory`, although only primaries evict.
//!
//! A node gives a budget to each primary of its copies, its own shards included (`division`, `review`). A primary has an account with each such
//! node (`room`). `routing::memory` evicts, delays and refuses by those accounts. See decisions 19 and 31.

mod board;
mod division;
pub(crate) mod postponed;
pub(crate) mod review;
mod room;

/// Says which slots' keys may be evicted.
pub(crate) struct Evictable<'a> {
    slots: &'a Slots,
    later: Removal,
}

impl<'a> Evictable<'a> {
    pub(crate) fn new(slots: &'a Slots, has_doubts: bool) -> Self {
        // A transaction in doubt may hold its slots for as long as the process runs.
        Self { slots, later: if has_doubts { Removal::Never } else { Removal::Later } }
    }

    /// When the slot's keys may be evicted for `replica`, or for this node.
    fn removal(&self, replica: Option<PeerIndex>, slot: SlotId) -> Removal {
        let &Self { slots, later } = self;
        let index = self.slots.index(slot);
        let is_wanted = |peer| replicas_of(&slots[index]).any(|follower| follower.peer == peer);
        match slots.serve[index] {
            Serve::Elsewhere => Removal::Never,
            _ if !replica.is_none_or(is_wanted) => Removal::Never,

            Serve::Leading => Removal::Now,
            Serve::Locked | Serve::Waiting | Serve::Frozen => later,
            Serve::LeadingReadOnly if slots[index].lead().is_some_and(Lead::is_throttled) => later,
            Serve::LeadingReadOnly | Serve::Deposed => Removal::Never,
        }
    }
}

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use carousel_commands::{
    EffectSink, Evicted, EvictionRules, Now, Removal, Scope, StepBounds, Tables, Tracking,
};
use carousel_protocol::SlotId;
use carousel_store::{Packing, Window};

pub use self::board::MemoryBoard;
use self::room::{ReplicaRoom, replicas_of};
use crate::budget::account::{Account, Pressure, Usage};
use crate::budget::coldness::{Coldness, SAMPLE_KEYS};
use crate::context::Context;
use crate::replication::Replica;
pub use crate::replication::buffers::ReplicationBytes;
use crate::slot::{Lead, PeerIndex, Serve};
use crate::turn::Turn;
use crate::{ShardConfig, Slots, limits};

/// How much memory a shard may use, and what it does about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryRules {
    /// Bytes that the keys and tables of all shards may use; `None` for any.
    pub limit_bytes: Option<usize>,
    /// Which keys go first.
    pub eviction: EvictionRules,
    /// What is kept of the use of keys.
    pub tracking: Tracking,
    /// Up to where collections are packed.
    pub packing: Packing,
    /// What streams remember of idempotent producers.
    pub window: Window,
}

/// A shard's state for the limits of its own node and of its replicas.
#[derive(Default)]
pub struct Memory {
    rules: MemoryRules,
    postponed: postponed::Postponed,
    /// Its account with its own node.
    own: Account,
    replicas: BTreeMap<PeerIndex, ReplicaRoom>,
    /// The usage at which replicas lost their limit. If one has a limit again, the count goes on from there, because it may still
    /// answer a figure from before.
    lifted_at: BTreeMap<PeerIndex, Usage>,
    division: division::Division,
    census: review::Census,
    posted: board::MemoryUse,
    /// The node's pressure and bytes at the last review.
    reviewed: (Pressure, usize),
    is_reweighing_due: bool,
}

impl Memory {
    /// All accounts, with their replicas.
    fn accounts(&mut self) -> impl Iterator<Item = (Option<PeerIndex>, &mut Account)> {
        self.replicas
            .iter_mut()
            .map(|(peer, room)| (Some(*peer), &mut room.account))
            .chain([(None, &mut self.own)])
    }

    /// Brings the accounts and the division up to date.
    pub(crate) fn tick(&mut self, cx: &mut Context<'_>, replica: &mut Replica) {
        self.note_caught_up_replicas(cx.slots);
        if self.rules.limit_bytes.is_some() {
            self.recount_unsettled(cx, replica)
        } else {
            self.end_division(replica)
        }
        self.is_reweighing_due = true;
        self.review(cx, replica);
    }

    pub(crate) fn set_rules(
        &mut self,
        config: &ShardConfig,
        tables: &mut Tables,
        turn: &Turn,
        now: Now,
        rules: MemoryRules,
    ) {
        if self.rules.tracking != rules.tracking {
            tables.set_tracking(rules.tracking, now.unix_ms);
        }
        tables.set_packing(rules.packing);
        tables.producer_window = rules.window;
        tables.set_bytes_max(rules.limit_bytes);
        self.note_plan(config);
        let before = std::mem::replace(&mut self.rules, rules);
        self.note_plan(config);
        tables.set_reads_may_warm(!self.is_filling_up());
        tables.set_node_bytes(self.node_bytes());
        let assumed = self.assumed_coldness(turn);
        if (before.eviction, before.tracking) != (rules.eviction, rules.tracking)
            || assumed == Coldness::Nothing
        {
            self.accounts().for_each(|(_, account)| account.start_over(assumed.clone()));
        }
    }

    /// The bytes of all shards' copies, as last posted.
    fn node_bytes(&self) -> usize {
        let total = self.division.board.total();
        total.bytes + total.stale_bytes
    }

    /// Whether the node has exceeded its limit by an eighth.
    pub(crate) fn is_far_beyond_limit(&self) -> bool {
        self.rules.limit_bytes.is_some_and(|limit| self.node_bytes() > limit + limit / 8)
    }

    /// Whether the node has used nine tenths of its limit, and evicts nothing.
    fn is_filling_up(&self) -> bool {
        let is_near = |limit: usize| self.node_bytes() > limit - limit / 10;
        self.rules.eviction.scope == Scope::Nothing && self.rules.limit_bytes.is_some_and(is_near)
    }

    /// The part of those in copies that are catching up now.
    fn bytes_that_may_shrink(&self) -> usize {
        let total = self.division.board.total();
        total.stale_bytes.saturating_sub(total.postponed_bytes)
    }

    /// Makes the next census look at all slots.
    pub(crate) fn outdate_census(&mut self) {
        self.census.taken_at = None;
    }

    /// What is known of keys that have not been sampled.
    fn assumed_coldness(&self, turn: &Turn) -> Coldness {
        if self.rules.eviction.scope == Scope::Nothing || turn.has_lost_log() {
            Coldness::Nothing
        } else {
            Coldness::Unknown
        }
    }

    /// Whether this node, or one of the shard's replicas, asks for room.
    #[inline]
    pub(crate) fn needs_room(&self) -> bool {
        self.own_account().is_some_and(Account::is_behind) || self.full_replicas() > 0
    }

    #[inline]
    pub(crate) fn own_account(&self) -> Option<&Account> {
        self.rules.limit_bytes.and(Some(&self.own))
    }

    /// The account with `replica`, or with this node.
    fn account_mut(&mut self, replica: Option<PeerIndex>) -> &mut Account {
        let room = replica.and_then(|peer| self.replicas.get_mut(&peer));
        room.map_or(&mut self.own, |room| &mut room.account)
    }

    /// Whether a replica of the slot is at its limit, and nothing can be evicted for it.
    #[inline]
    pub fn has_full_replica(&self, slots: &Slots, slot: SlotId) -> bool {
        // Where any key may go, so may the one that this write adds.
        self.tracks_growth()
            && self.rules.eviction.scope != Scope::All
            && self.accounts_of(slots, slot).any(Account::is_exhausted)
    }

    pub(crate) fn limit_bytes(&self) -> Option<usize> {
        self.rules.limit_bytes
    }

    /// Whether this node or one of the shard's replicas is at its limit.
    pub(crate) fn is_any_node_full(&self) -> bool {
        self.replicas.values().map(|room| &room.account).chain(self.own_account()).any(Account::is_node_full)
    }

    pub(crate) fn replace_limit(&mut self, bytes: Option<usize>) -> Option<usize> {
        std::mem::replace(&mut self.rules.limit_bytes, bytes)
    }

    /// Whether more memory is used than may be, and nothing may go.
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.own_account().is_some_and(Account::is_exhausted)
    }

    pub(crate) fn has_debts(&mut self) -> bool {
        self.accounts().any(|(_, account)| account.due() > 0)
    }

    /// The bytes to evict for each replica, or for this node, in ascending order.
    pub(crate) fn debts(&mut self) -> Vec<(usize, Option<PeerIndex>)> {
        let mut owed: Vec<_> = self
            .accounts()
            .map(|(replica, account)| (account.due(), replica))
            .filter(|(due, _)| *due > 0)
            .collect();
        owed.sort_unstable();
        owed
    }

    pub(crate) fn reweigh_if_exhausted(&mut self) {
        // Another shard may have got something to evict since the last tick.
        self.is_reweighing_due |= self.is_out_of_memory() && self.rules.eviction.scope != Scope::Nothing;
    }

    pub(crate) fn tell_coldness_soon(&mut self, turn: &mut Turn) {
        turn.more |= self.replicas.values().any(|room| room.account.has_new_coldness);
    }

    /// Samples the keys for the accounts that are due. Returns whether there were any.
    pub(crate) fn sample(
        &mut self,
        tables: &mut Tables,
        turn: &Turn,
        now: Now,
        evictable: &Evictable<'_>,
    ) -> bool {
        let due: Vec<_> = self
            .accounts()
            .filter_map(|(replica, account)| account.advance(now.mono_ns).then_some(replica))
            .collect();
        if due.is_empty() || self.assumed_coldness(turn) == Coldness::Nothing {
            return false;
        }
        // The tables of locked slots may be lent.
        let rules = self.rules.eviction;
        let without_keys = if tables.lent_keys() > 0 { Coldness::Unknown } else { Coldness::Nothing };
        for replica in due {
            tables.begin_command(now.unix_ms, true);
            let account = self.account_mut(replica);
            let removal = &|slot| evictable.removal(replica, slot);
            let ranks = account.evictor.sample_ranks(tables, rules, removal, SAMPLE_KEYS, now.unix_ms);
            account.set_coldness(if ranks.is_empty() {
                without_keys.clone()
            } else {
                Coldness::Ranks(ranks)
            });
        }
        true
    }

    /// Counts evictions, once they have become records.
    pub(crate) fn note_victims(&mut self, slots: &Slots, victims: Vec<(SlotId, usize)>) {
        for (slot, bytes) in victims {
            let bytes = bytes as i64;
            self.own.usage.evicted += bytes;
            if self.tracks_growth() {
                let usage = Usage { grown: -bytes, evicted: bytes };
                self.note_usage(slots, slot, slots.slot(slot).last_seq, usage);
            }
        }
    }

    /// Evicts for one of the [debts](Self::debts). Also returns the victims' slots and sizes.
    pub(crate) fn evict_keys(
        &mut self,
        tables: &mut Tables,
        effects: &mut EffectSink,
        turn: &mut Turn,
        now: Now,
        evictable: &Evictable<'_>,
        (bytes, replica): (usize, Option<PeerIndex>),
    ) -> (Evicted, Vec<(SlotId, usize)>) {
        let scope = if turn.has_lost_log() { Scope::Nothing } else { self.rules.eviction.scope };
        let rules = EvictionRules { scope, ..self.rules.eviction };
        let bounds =
            StepBounds { keys: limits::EVICT_KEYS_PER_STEP, name_bytes: limits::EVICT_LOG_BYTES / 2 };
        tables.begin_command(now.unix_ms, true);
        let account = self.account_mut(replica);
        let removal = &|slot| evictable.removal(replica, slot);
        let limit = tables.used_bytes().saturating_sub(bytes);
        let had_waiters = account.must_wait();
        let evicted = account.evictor.step(tables, effects, rules, removal, (limit, bounds), now.unix_ms);
        account.note_step(evicted);
        let victims = account.evictor.victims().to_vec();
        turn.news |= (had_waiters || account.must_wait()) && !victims.is_empty();
        (evicted, victims)
    }
}
