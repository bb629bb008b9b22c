//! Sends and grants bulk data, in the steps that the driver gives time for.

use carousel_commands::Now;

use crate::Shard;
use crate::context::context;
use crate::message::ToPrimary;
use crate::slot::LinkId;
use crate::transfer::catch_up::read_on;
use crate::transfer::source::Sent;
use crate::transfer::{BulkState, Need};
use crate::view::{Peers, Stats};

impl Peers<'_> {
    /// Refills the bandwidth credit. Every tick does so too, but frequent small steps delay clients less.
    pub fn refill_bandwidth(&mut self, now: Now) {
        self.0.transfers.refill_bandwidth(&mut context!(self.0), &self.0.primary, now);
    }

    /// While the node has clients, less bulk data is on its way at a time.
    pub fn set_has_clients(&mut self, has_clients: bool) {
        self.0.transfers.has_clients = has_clients;
    }

    /// Does one step of the transfers and catch-ups. Returns whether another one can follow at once. If not,
    /// [`crate::TurnOutput::can_send_bulk`] will say when.
    pub fn send_bulk(&mut self) -> bool {
        self.0.send_chunks();
        self.0.transfers.is_driver_sending = self.0.can_send_bulk();
        self.0.transfers.is_driver_sending
    }

    /// Grants one chunk of the bulk data that has arrived, and returns the number of those that are left. After the last one,
    /// [`crate::TurnOutput::can_grant`] will say when there are more.
    pub fn grant_chunk(&mut self) -> usize {
        let Shard { replica, transfers, .. } = &mut *self.0;
        let waiting =
            replica.links_mut().filter_map(|(id, link)| Some((*id, link.ungranted.next_grant()?, link)));
        // The links take turns.
        if let Some((id, count, link)) =
            waiting.min_by_key(|(id, ..)| (Some(*id) <= transfers.last_granted, *id))
        {
            link.ungranted.grant(count);
            ToPrimary::Grant { count }.encode(&mut link.out);
            transfers.last_granted = Some(id);
        }
        let left = replica.links().values().map(|link| link.ungranted.chunks()).sum();
        transfers.is_driver_granting = left > 0;
        left
    }
}

impl Stats<'_> {
    /// The state of the link that is nearest to sending bulk data.
    pub fn bulk_state(&self) -> BulkState {
        let Shard { transfers, config, slots, primary, .. } = self.0;
        let states = (0..primary.peers.len()).map(|peer| transfers.state_of(config, slots, primary, peer));
        states.max().unwrap_or(BulkState::Idle)
    }

    /// Whether bulk data has arrived within the last few ticks.
    #[inline]
    pub fn is_receiving_bulk(&self) -> bool {
        self.0.transfers.receiving_ticks > 0
    }

    /// The bulk data that has arrived and not been granted.
    pub fn ungranted_bytes(&self) -> usize {
        self.0.replica.links().values().map(|link| link.ungranted.bytes()).sum()
    }

    /// The records so far that this shard has taken as a replica in sync.
    pub fn live_records(&self) -> u64 {
        self.0.replica.live_records
    }
}

impl Shard {
    fn can_send_bulk(&self) -> bool {
        matches!(self.stats().bulk_state(), BulkState::Ready(_))
    }

    /// Whether the driver must be told that it can send bulk data.
    pub(crate) fn announce_bulk(&mut self) -> bool {
        let is_new = !self.transfers.is_driver_sending && self.can_send_bulk();
        self.transfers.is_driver_sending |= is_new;
        is_new
    }

    /// A bulk frame has arrived, as the `nth` of those that the link has not counted yet.
    #[cold]
    pub(crate) fn note_bulk_frame(&mut self, link: LinkId, nth: u64, bytes: usize) {
        const RECEIVING_TICKS: u8 = 10;
        self.transfers.receiving_ticks = RECEIVING_TICKS;
        if let Some(inbound) = self.replica.link_mut(link) {
            inbound.ungranted.add(inbound.received + nth, bytes, self.config.options.limits.chunk_bytes / 2);
            self.turn.can_grant |= !std::mem::replace(&mut self.transfers.is_driver_granting, true);
        }
    }

    fn send_chunks(&mut self) {
        let mut budget = self.config.options.limits.turn_bytes;
        // Time that was given for waiting writes goes to their link.
        let least = match self.stats().bulk_state() {
            urgent @ BulkState::Ready(Need::Writes) => urgent,
            _ => BulkState::Ready(Need::Move),
        };
        for peer in self.transfers.peer_order(&self.primary) {
            while budget > 0
                && self.transfers.state_of(&self.config, &self.slots, &self.primary, peer) >= least
            {
                self.transfers.first_peer = peer + 1;
                read_on(&mut context!(self), &mut self.primary, peer, self.transfers.has_clients);
                let Some((place, to)) =
                    self.transfers.next_transfer(&self.config, &self.slots, &self.primary, peer)
                else {
                    break;
                };
                if let Some(Sent { cost, is_last }) =
                    self.transfers.send_chunk(&mut context!(self), &mut self.primary, to)
                {
                    budget = budget.saturating_sub(cost);
                    if !is_last {
                        continue;
                    }
                    let index = self.slots.index(to.slot);
                    self.turn.commits.push(index);
                    self.follower_changed(index);
                }
                self.primary.peers[peer].transfers.remove(place);
            }
        }
    }
}
