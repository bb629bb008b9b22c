//! Routes the frames and the reads of [read leases](crate::read_lease).

use carousel_cluster::SlotMask;
use carousel_cluster::planted::{Bug, is_planted};
use carousel_commands::{Now, Tracking, has_foreign_cursor};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::{Database, Seq, SlotId};

use crate::blocking::offers::OFFER_TICKS;
use crate::execute::counts_as_use;
use crate::lease_frames::{KeyRead, LeaseToPrimary, LeaseToReplica};
use crate::message::{ToPrimary, ToReplica};
use crate::read_lease::grants::LeaseRequest;
use crate::read_lease::held::{HeldLease, PrimaryClock};
use crate::read_lease::{LeaseFigures, LeaseRules};
use crate::replication::commit::joint_quorum_seq;
use crate::slot::{Attachment, Change, LinkId, PeerIndex, Role, Serve};
use crate::view::{Control, Stats, Upkeep};
use crate::{CommitWait, Request, Shard};

impl Upkeep<'_> {
    /// Sets the rules of read leases. If they are turned off, the next tick ends those that exist.
    pub fn set_lease_rules(&mut self, rules: LeaseRules) {
        self.0.lease_rules = rules;
    }
}

impl Control<'_> {
    /// Begins or cancels a planned stop. The shard gives its read leases back, so that no write waits for it afterwards.
    pub fn set_stopping(&mut self, is_stopping: bool) {
        self.0.is_stopping = is_stopping;
        if is_stopping {
            self.0.return_read_leases();
        }
    }
}

impl Stats<'_> {
    /// The figures of read leases.
    pub fn read_leases(&self, now: Now) -> LeaseFigures {
        let replica = &self.0.replica;
        LeaseFigures {
            local_reads: replica.local_reads,
            remote_reads: replica.remote_reads,
            held: replica.leases.values().filter(|lease| lease.is_valid(now)).count() as u64,
            ..self.0.primary.grants.figures()
        }
    }

    /// When the last read lease ends that this shard has granted, on the monotonic clock. `None` if there is none.
    #[inline]
    pub fn read_leases_end_ns(&self) -> Option<u64> {
        let grants = &self.0.primary.grants;
        (!grants.is_empty()).then(|| grants.until_ns())
    }

    /// Whether this replica may answer strong reads of the slot by itself, as far as its lease goes.
    pub fn holds_read_lease(&self, now: Now, slot: SlotId) -> bool {
        self.0.valid_lease(now, slot).is_some()
    }

    /// What must happen before every holder of a read lease shows the slot's changes so far. `None` while a transaction has the
    /// slot, because its record is still to come.
    pub fn wait_for_holders(&self, slot: SlotId) -> Option<CommitWait> {
        match self.0.serve(slot) {
            Serve::Locked => None,
            _ if self.0.primary.grants.covers(slot) => Some(self.0.slots.commit_hold_of(slot)),
            _ => Some(CommitWait::None),
        }
    }
}

/// Whether the reply to a read depends on more than the data, such as the use of its key or the node's representation of it.
/// Clients pair the replies of `HKEYS` and `HVALS`, so both must have one node's order.
fn needs_primary(spec: &CommandSpec) -> bool {
    use CommandId::{ClusterScan, Debug, HKeys, HVals, Memory, Object, Touch};
    matches!(spec.id, ClusterScan | Debug | HKeys | HVals | Memory | Object | Touch) || spec.is_coordination()
}

/// The holder's end.
impl Shard {
    /// Executes a read on this replica's copy if a read lease allows it. Its reply waits for nothing. Returns false if the read
    /// must go to the primary. `now` must have been read after the request arrived.
    #[inline]
    pub fn read_locally(&mut self, now: Now, request: Request<'_>, out: &mut Vec<u8>) -> bool {
        let is_local = self.read_under_lease(now, request, out);
        self.count_strong_read(now, request, is_local);
        is_local
    }

    /// As [`Self::read_locally`], and counts nothing.
    #[inline]
    pub(crate) fn read_under_lease(&mut self, now: Now, request: Request<'_>, out: &mut Vec<u8>) -> bool {
        let Request { spec, slot, database, argv, .. } = request;
        let Some((lease, clock)) = self.valid_lease(now, slot) else { return false };
        let is_answerable = !needs_primary(spec)
            && !lease.meets_offer(request)
            && self.effects.is_empty()
            && (!self.slots.has_pending_change(request) || is_planted(Bug::ReadPastPending))
            && self.admit_database(database, false).is_ok()
            && self.admit_keys(spec, (slot, database), argv).is_ok()
            && !has_foreign_cursor(spec.id, argv, self.tables.hasher())
            && !self.has_due_key(request, clock.latest_ms);
        if is_answerable {
            self.execute_on_copy(Now { unix_ms: clock.likely_ms, ..now }, request, out);
        }
        is_answerable
    }

    /// The attachment of a copy whose state may be read.
    #[inline]
    fn readable_attachment(&self, slot: SlotId) -> Option<Attachment> {
        let copy = self.slot(slot).replication.as_deref()?;
        let is_readable = copy.role == Role::Replica
            && copy.is_committed
            && !copy.is_loading
            && self.serve(slot) == Serve::Elsewhere
            && self.config.active();
        copy.link.filter(|_| is_readable)
    }

    /// This shard's lease for a slot and the clock of the slot's primary, if the lease is valid.
    #[inline]
    fn valid_lease(&self, now: Now, slot: SlotId) -> Option<(&HeldLease, PrimaryClock)> {
        let attached = self.readable_attachment(slot)?;
        let lease = self.replica.leases.get(&attached.link)?;
        Some((lease, lease.clock_for(now, slot, attached.attach)?))
    }

    /// Counts a strong read of a slot that another node leads, for the figures, the demand and the primary's eviction.
    #[inline]
    pub fn count_strong_read(&mut self, now: Now, request: Request<'_>, is_local: bool) {
        if !is_local && !self.wants_read_leases() {
            return;
        }
        self.replica.local_reads += u64::from(is_local);
        self.replica.remote_reads += u64::from(!is_local);
        let Some(Attachment { link, .. }) = self.readable_attachment(request.slot) else { return };
        let Some(frames) = self.replica.links().get(&link).map(|inbound| inbound.received) else { return };
        if needs_primary(request.spec) {
            return;
        }
        let may_ask = self.wants_read_leases();
        let lease = self.replica.leases.entry(link).or_default();
        lease.note_read(now, frames, self.lease_rules.reads_min);
        if is_local && lease.reports_keys() && counts_as_use(request) {
            for index in request.spec.key_indices(request.argv) {
                lease.note_key(request.slot, request.database, request.argv.get(index));
            }
        }
        if may_ask && let Some(frame) = lease.next_frame(now) {
            self.replica.answer(link, &ToPrimary::ReadLease(frame));
        }
    }

    #[inline]
    fn has_read_leases_on(&self) -> bool {
        self.lease_rules.is_on && self.config.is_member()
    }

    #[inline]
    fn wants_read_leases(&self) -> bool {
        self.has_read_leases_on() && !self.is_stopping
    }

    pub(super) fn handle_lease_to_replica(&mut self, link: LinkId, frame: LeaseToReplica) {
        let Some(lease) = self.replica.leases.get_mut(&link) else { return };
        match frame {
            LeaseToReplica::Grant(terms) => lease.take_grant(terms),
            LeaseToReplica::Offered(key) => lease.note_offer(key, OFFER_TICKS),
            // Without anything to give back, an earlier return is on its way.
            LeaseToReplica::Recall => {
                if let Some(frame) = lease.give_back() {
                    self.replica.answer(link, &ToPrimary::ReadLease(frame));
                }
            }
        }
    }

    fn return_read_leases(&mut self) {
        let leases = self.replica.leases.iter_mut();
        let returns: Vec<_> = leases.filter_map(|(link, lease)| Some((*link, lease.give_back()?))).collect();
        for (link, frame) in returns {
            self.replica.answer(link, &ToPrimary::ReadLease(frame));
        }
    }

    /// Reports the keys that were read, and renews or returns the leases.
    fn tick_held_leases(&mut self, now: Now) {
        let may_ask = self.wants_read_leases();
        let links: Vec<_> = self.replica.leases.keys().copied().collect();
        for link in links {
            let frames = self.replica.links()[&link].received;
            let lease = &mut self.replica.leases[&link];
            lease.update_demand(now, frames, self.lease_rules.reads_min);
            lease.age_offers();
            let report = lease.take_report();
            let next = if may_ask { lease.next_frame(now) } else { lease.give_back() };
            for frame in report.into_iter().chain(next) {
                self.replica.answer(link, &ToPrimary::ReadLease(frame));
            }
        }
    }
}

/// The primary's end.
impl Shard {
    pub(super) fn handle_lease_to_primary(&mut self, now: Now, peer: PeerIndex, frame: LeaseToPrimary) {
        match frame {
            LeaseToPrimary::Request { asked_ns } => self.grant_read_lease(now, peer, asked_ns),
            LeaseToPrimary::Return => {
                let ended = self.primary.grants.take_back(peer);
                self.go_on_without_holders(now, &ended);
            }
            LeaseToPrimary::KeysRead(keys) => self.note_keys_read(now, &keys),
        }
    }

    fn grant_read_lease(&mut self, now: Now, peer: PeerIndex, asked_ns: u64) {
        if !self.has_read_leases_on() || !self.config.active() {
            return;
        }
        // A new holder would not know of the offers so far. It asks again.
        if self.blocked.has_offers() && self.primary.grants.holders().all(|holder| holder != peer) {
            return;
        }
        let last_attach = self.primary.last_attach();
        let wants_keys = self.tables.tracking() != Tracking::Off;
        let request = LeaseRequest { peer, asked_ns, last_attach, wants_keys };
        if let Some(terms) =
            self.primary.grants.grant(&self.config, self.lease_rules, &self.slots, now, request)
        {
            let frame = ToReplica::ReadLease(LeaseToReplica::Grant(Box::new(terms)));
            frame.encode(&mut self.primary.peers[peer].out);
        }
    }

    fn note_keys_read(&mut self, now: Now, keys: &[KeyRead]) {
        self.tables.begin_command(now.unix_ms, true);
        for KeyRead { slot, database, key } in keys {
            if let Some(database) = Database::new(*database)
                && self.slots.own_index(*slot).is_some()
                && self.slots.leads(*slot)
            {
                self.tables.note_read_elsewhere(self.tables.key_at(*slot, database, key), key);
            }
        }
    }

    /// Lets the commits and the changes of sets go on that have waited for leases on these slots.
    fn go_on_without_holders(&mut self, now: Now, ended: &[SlotMask]) {
        for slot in ended.iter().flat_map(SlotMask::iter) {
            let is_changing = self.slot(slot).lead().is_some_and(|lead| lead.change != Change::None);
            if self.slots.is_open(slot) || is_changing {
                let index = self.slots.index(slot);
                self.recompute_commit(index);
                self.advance_change(index);
            }
        }
        self.review_holders(now);
    }

    /// Begins to time the holders that a record waits for, if it has its quorum.
    pub(super) fn time_holders(&mut self, now: Now, slot: SlotId, seq: Seq) {
        let state = self.slots.slot(slot);
        if state.commit < seq
            && let Some(lead) = state.lead()
            && joint_quorum_seq(&self.config, lead) >= seq
        {
            self.primary.grants.begin_waits(now, slot, lead, seq);
        }
    }

    pub(super) fn review_holders(&mut self, now: Now) {
        self.primary.grants.review_waits(&mut self.primary.peers, &self.slots, now);
    }

    /// The periodic work of both ends.
    pub(super) fn tick_read_leases(&mut self, now: Now) {
        if !self.replica.leases.is_empty() {
            self.tick_held_leases(now);
        }
        if self.primary.grants.is_empty() {
            return;
        }
        if !self.lease_rules.is_on {
            self.primary.grants.recall_all(&mut self.primary.peers);
        }
        // At W = 1, a record has its quorum without an ack that could begin the timing.
        let oldest_record = |peer: PeerIndex| {
            let frame = self.primary.peers[peer].in_flight.front()?;
            Some((frame.slot, frame.seq?))
        };
        let unacknowledged: Vec<_> = self.primary.grants.holders().filter_map(oldest_record).collect();
        for (slot, seq) in unacknowledged {
            self.time_holders(now, slot, seq);
        }
        let ended = self.primary.grants.expire(now);
        self.go_on_without_holders(now, &ended);
    }
}
