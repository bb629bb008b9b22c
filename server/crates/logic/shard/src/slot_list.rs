//! Commands on all keys, for a list of slots. A proxy sends each primary the slots that it expects there, and sends the
//! ones that are not served elsewhere. So each slot counts exactly once, even while slots move.

use carousel_cluster::SlotMask;
use carousel_commands::{Exec, LogRoom, Now, execute, is_flush, scan_slots};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{ReplyWriter, Version};
use serde::{Deserialize, Serialize};

use crate::command::{OwnedCommand, ReserveLog};
use crate::distributed::Blob;
use crate::receipts::Stamp;
use crate::slot::Serve;
use crate::{CommitWait, Membership, Refusal, Shard, limits};

/// One shard's part of the result.
#[derive(Debug, Serialize, Deserialize)]
pub enum Found {
    /// The reply of the command. An error applies to the whole request.
    Reply(Blob),
    /// What [`scan_slots`] returns.
    Scanned {
        /// In the order of the walk.
        keys: Vec<Blob>,
        /// How many keys were looked at.
        visited: usize,
        /// Where the walk has stopped, unless it has covered all slots.
        cursor: Option<u64>,
    },
}

/// See [`Shard::execute_on_list`].
pub struct Listed {
    /// The result for the slots that are served.
    pub found: Found,
    /// The other slots.
    pub missed: Vec<SlotId>,
    /// Why one of those was missed.
    pub refusal: Option<Refusal>,
    /// What the result waits for.
    pub waits: Vec<CommitWait>,
}

impl Shard {
    /// Executes `KEYS`, `DBSIZE`, `RANDOMKEY`, `SCAN`, `FLUSHDB` or `FLUSHALL` on those of `slots` that are served here.
    /// They must ascend. A flush that comes again with the same ticket leaves out the slots that it has flushed here.
    pub fn execute_on_list(
        &mut self,
        now: Now,
        (command, version): (&OwnedCommand, Version),
        (slots, stamp): (&[SlotId], &Stamp),
        room: &ReserveLog<'_>,
    ) -> Listed {
        let writes = is_flush(command.spec);
        let mut refusal = None;
        self.config.check_lease(now);
        let by_mode = match command.spec.id {
            CommandId::FlushAll => self.admit_unless_frozen(|_| true),
            // It would count the keys that are in two slots twice.
            CommandId::DbSize => self.admit_database(command.database, true),
            _ => self.admit_database(command.database, writes),
        };
        let (served, missed): (Vec<SlotId>, _) = slots.iter().partition(|slot| {
            let admitted = match self.tables.local_slots().has(**slot) {
                true => by_mode.clone().and(self.admit(**slot, writes)).and_then(|()| {
                    if writes {
                        self.slots.admit_stamp(**slot, stamp).and_then(|()| self.admit_whole(**slot))
                    } else {
                        Ok(())
                    }
                }),
                false => Err(Refusal::Locked),
            };
            admitted.map_err(|why| refusal = Some(why)).is_ok()
        });
        self.confirm_without_lease(&served);
        let mut out = Vec::new();
        let found = if command.spec.id == CommandId::Scan {
            match scan_slots(&self.tables, (command.database, now.unix_ms), &served, command.argv()) {
                Ok((keys, visited, cursor)) => {
                    Found::Scanned { keys: keys.into_iter().map(Blob).collect(), visited, cursor }
                }
                Err(error) => {
                    ReplyWriter::new(&mut out, version).error(&error.to_string());
                    Found::Reply(Blob(out))
                }
            }
        } else {
            let open = self.unflushed(&served, stamp);
            self.run_on_slots(now, (command, version), &open, &mut out, room);
            if let Some(ticket) = stamp.ticket.filter(|_| !open.is_empty() && out.first() == Some(&b'+')) {
                self.receipts.remember_flush(ticket, open.into_iter().collect());
            }
            Found::Reply(Blob(out))
        };
        Listed { found, missed, refusal, waits: self.end_inline(now, (&served, false), room) }
    }

    /// Returns the slots among `slots` that no flush with the stamp's ticket has flushed here.
    pub(crate) fn unflushed(&self, slots: &[SlotId], stamp: &Stamp) -> Vec<SlotId> {
        let mut open = slots.to_vec();
        for (earlier, done) in stamp.ticket.iter().flat_map(|ticket| self.receipts.flushes_of(*ticket)) {
            open.retain(|slot| !done.contains(*slot) || self.slots.is_outdated(*slot, *earlier));
        }
        open
    }

    /// Admits a search to those of `slots` that can be read here. Returns them, and why another one cannot. Adds what a
    /// reply that has read them must wait for.
    pub fn admit_search(
        &mut self,
        now: Now,
        slots: &SlotMask,
        waits: &mut Vec<CommitWait>,
    ) -> (SlotMask, Option<Refusal>) {
        /// So many slots in a row are on one shard.
        const GROUP: usize = 16;
        self.config.check_lease(now);
        // A query is too short to look at each slot, so the usual case is found from the bytes of `serve`.
        let mut served = SlotMask::default();
        for (group, all) in self
            .slots
            .serve
            .as_chunks::<GROUP>()
            .0
            .iter()
            .enumerate()
            .filter(|_| !self.config.lease.has_expired)
        {
            let bits = match all.map(|serve| serve as u8) == [Serve::Leading as u8; GROUP] {
                true => (1 << GROUP) - 1,
                false => {
                    all.iter().rev().fold(0, |bits, serve| bits << 1 | u64::from(*serve == Serve::Leading))
                }
            };
            served.insert_bits(self.slot_at(group * GROUP), bits);
        }
        let (mut served, mut refusal) = (served.intersection(slots), None);
        let mut others = Vec::new();
        for slot in slots.difference(&served).iter().filter(|slot| self.tables.local_slots().has(*slot)) {
            match self.admit(slot, false) {
                Ok(()) => others.push(slot),
                Err(why) => refusal = Some(why),
            }
        }
        self.confirm_without_lease(&others);
        others.iter().for_each(|slot| served.insert(*slot));
        // A transaction across nodes may have been acknowledged before its writes are applied here.
        for slot in self.tables.slots_with_held_keys() {
            if served.contains(slot)
                && let Err(why) = self.admit_whole(slot)
            {
                served.remove(slot);
                refusal = Some(why);
            }
        }
        let all: Vec<_> = match self.config.standing {
            Membership::Member { .. } => {
                let open =
                    self.slots.states.iter().enumerate().filter(|(_, slot)| slot.last_seq > slot.commit);
                let open = open.map(|(index, _)| self.slot_at(index)).chain(others);
                open.filter(|slot| served.contains(*slot))
                    .map(|slot| self.slots.hold_of(&self.config, slot))
                    .collect()
            }
            Membership::Lone | Membership::Reserved { .. } => vec![self.hold_of_seen(&[])],
        };
        waits.extend(all.into_iter().filter(|wait| *wait != CommitWait::None));
        (served, refusal)
    }

    fn run_on_slots(
        &mut self,
        now: Now,
        (command, version): (&OwnedCommand, Version),
        slots: &[SlotId],
        out: &mut Vec<u8>,
        room: &ReserveLog<'_>,
    ) {
        let sizes = is_flush(command.spec).then(|| self.memory.slot_sizes(&self.slots, &self.tables));
        let records_bytes = self.turn_log_bytes() + slots.len() * limits::RECORD_OVERHEAD_BYTES;
        let reserve = |bytes| room(records_bytes + bytes);
        self.close_revisions();
        self.tables.begin_command(now.unix_ms, false);
        // `RANDOMKEY` must not remove an expired key that a transaction holds.
        self.tables.set_read_only(sizes.is_none());
        let mut exec = Exec {
            now,
            slot: self.slot_at(0),
            tables: &mut self.tables,
            effects: &mut self.effects,
            reply: ReplyWriter::new(out, version).up_to(self.rules.reply_bytes_max),
            database: command.database.plain(),
            database_count: self.config.options.databases,
            value_bytes_max: self.rules.value_bytes_max,
            owned: &|slot| slots.binary_search(&slot).is_ok(),
            room: LogRoom::new(&reserve),
            is_alone: false,
            looks_beyond_slot: false,
        };
        execute(command.spec, &mut exec, command.argv());
        self.tables.set_read_only(false);
        self.record_as_one();
        if let Some(sizes) = sizes {
            self.memory.note_growth_since(&self.slots, &self.tables, &sizes);
            self.keep_memory_posted();
        }
    }
}
