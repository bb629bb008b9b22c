//! `CAROUSEL STANDBY slot ...`: a slot that follows another cluster.
//!
//! `cluster-admin standby` brings all slots from one moment of the source to the next in a numbered *batch*. It stages
//! each slot's effects, publishes the batch in the head, and then settles each slot. If it dies, its successor settles
//! the published batch and drops a later one. So a standby can always be brought to one whole moment.
//!
//! The state is in the slot's reserved database, so the log, replication and moves carry it. Every request may be
//! repeated, and may arrive late. The upper 32 bits of a batch's number name its writer. `docs/internals/feed.md` lists the requests.

use carousel_commands::standby_items::{ALL, HEAD, MARK, STAGED};
use carousel_commands::{
    Effect, EffectIter, ItemsBuf, Now, REVISION_FLOOR_MAX, is_for_any_copy, raise_revision, reset_after_loss,
    revision_of, transaction_items,
};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{Database, SlotId};
use carousel_store::{EntryRef, HashRef, View as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::command::ReserveLog;
use crate::{Refusal, Shard};

const SUPERSEDED: &str = "SUPERSEDED Another process writes to this standby, or it has been promoted";
const DIVERGED: &str = "DIVERGED The slot has lost changes that it had applied";

/// The error for a client that is blocked on a slot which closes.
pub const BECAME_STANDBY: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";
/// Log space for the items of a request.
const ITEMS_LOG_BYTES: usize = 4096;
const WRITER_BITS: u32 = 32;

/// The item [`MARK`].
#[derive(Default, Serialize, Deserialize)]
struct Mark {
    /// Batches up to this one are over.
    floor: u64,
    /// The batch of the item [`STAGED`], or 0.
    staged: u64,
    /// The last batch that has changed the slot.
    applied: u64,
}

/// The item [`HEAD`].
#[derive(Default, Serialize, Deserialize)]
struct Head {
    /// The number before the first batch of the present writer.
    fence: u64,
    published: u64,
    /// What the writer says about that batch.
    note: String,
}

/// The arguments of `STAGE`.
#[derive(Clone, Copy)]
struct BatchPart<'a> {
    batch: u64,
    /// The slot's last batch, as the writer knows it.
    applied: u64,
    index: u64,
    bytes: &'a [u8],
    /// The writer says that the batch is small, and makes no key larger.
    shrinks: bool,
}

fn refusal(text: &str) -> Refusal {
    Refusal::Answer(text.into())
}

impl Shard {
    pub(crate) fn execute_standby(
        &mut self,
        now: Now,
        (slot, argv): (SlotId, Argv<'_>),
        reply: &mut ReplyWriter<'_>,
        room: &ReserveLog<'_>,
    ) -> Result<(), Refusal> {
        let number = |at| parse_i64(argv.get(at)).and_then(|number| u64::try_from(number).ok());
        let number = |at| number(at).ok_or_else(|| refusal("ERR value is not an integer or out of range"));
        let action = argv.get(3).get(..8).unwrap_or(argv.get(3)).to_ascii_uppercase();
        let writes = action != b"HEAD";
        self.admit_data()?;
        self.admit_slot(slot, writes)?;
        if writes {
            self.admit_during_cut()?;
            let staged = self
                .item(slot, STAGED)
                .filter(|_| action == b"SETTLE")
                .and_then(|entry| HashRef::of(entry.value()));
            let staged = staged.iter().flat_map(HashRef::iter).map(|(_, part)| part.as_bytes().len());
            let bytes = argv.iter().map(<[u8]>::len).chain(staged).sum::<usize>() + ITEMS_LOG_BYTES;
            room(self.turn_log_bytes() + bytes).map_err(Refusal::of_log)?;
            self.close_revisions();
        }
        let mut head: Head = self.read_item(slot, HEAD).unwrap_or_default();
        let mark: Option<Mark> = self.read_item(slot, MARK);
        match (&action[..], argv.len() - 4, mark) {
            (b"HEAD", 0, _) | (b"FENCE", 1, _) => {
                if writes && number(4)? == head.published {
                    head.fence += 1 << WRITER_BITS;
                    self.write_item(slot, HEAD, &head);
                }
                reply.array(3);
                [head.fence, head.published].into_iter().for_each(|number| reply.integer(number as i64));
                reply.bulk(head.note.as_bytes());
            }
            (b"PUBLISH", 2, _) => {
                let published = number(4)?;
                if published >> WRITER_BITS != head.fence >> WRITER_BITS || published < head.published {
                    return Err(refusal(SUPERSEDED));
                }
                let note = String::from_utf8_lossy(argv.get(5)).into();
                self.write_item(slot, HEAD, &Head { published, note, ..head });
                reply.ok();
            }
            (b"CLOSE", 0, mark) => {
                if mark.is_none() {
                    self.write_item(slot, MARK, &Mark::default());
                    self.release_waiters_of(slot);
                }
                reply.ok();
            }
            (b"STAGE", count @ (4 | 5), Some(mark)) => {
                let shrinks = count == 5;
                if shrinks && !argv.get(8).eq_ignore_ascii_case(b"SHRINKS") {
                    return Err(refusal("ERR syntax error"));
                }
                let part = BatchPart {
                    batch: number(4)?,
                    applied: number(5)?,
                    index: number(6)?,
                    bytes: argv.get(7),
                    shrinks,
                };
                self.stage_part(now, (slot, mark), part, room)?;
                reply.ok();
            }
            (b"STAGE", 4 | 5, None) => return Err(refusal(SUPERSEDED)),
            (b"SETTLE", 2, Some(mark)) => {
                reply.integer(self.settle_batch(slot, mark, number(4)?, number(5)?)? as i64)
            }
            (b"SETTLE", 2, None) => reply.null(),
            (b"OPEN", 0, mark) => {
                if mark.is_some() {
                    self.open_standby(now, slot);
                }
                reply.ok();
            }
            _ => return Err(refusal("ERR syntax error")),
        }
        self.record_as_one();
        self.sessions.change_timers(&mut self.tables, now);
        self.keep_memory_posted();
        self.after_command(now, &room);
        Ok(())
    }

    /// Blocked clients would otherwise never look for the server that takes the writes now.
    fn release_waiters_of(&mut self, slot: SlotId) {
        if self.blocked.awaited_slots().any(|awaited| awaited == slot) {
            self.blocked.fail_waiters(&mut self.effects, &mut self.turn, |request| {
                request.slots().contains(&slot).then(|| refusal(BECAME_STANDBY))
            });
            self.turn.news = true;
        }
    }

    fn stage_part(
        &mut self,
        now: Now,
        (slot, mark): (SlotId, Mark),
        BatchPart { batch, applied, index, bytes, shrinks }: BatchPart<'_>,
        room: &ReserveLog<'_>,
    ) -> Result<(), Refusal> {
        if batch <= mark.floor {
            return Err(refusal(SUPERSEDED));
        }
        if applied != mark.applied || ![0, batch].contains(&mark.staged) {
            return Err(refusal(DIVERGED));
        }
        // A full standby takes what frees memory. A part without effects empties the slot.
        if bytes.len() > 1 && !shrinks {
            self.make_room(now, room)?;
        }
        let pairs = ItemsBuf::from_iter([&index.to_be_bytes()[..], bytes]);
        self.follow(slot, Database::RESERVED, &Effect::HashSet { key: STAGED, pairs: pairs.items() });
        self.write_item(slot, MARK, &Mark { staged: batch, ..mark });
        Ok(())
    }

    /// Applies the batch `published` if it is staged, and ends all batches up to `floor`. Returns the last one applied.
    fn settle_batch(
        &mut self,
        slot: SlotId,
        mut mark: Mark,
        published: u64,
        floor: u64,
    ) -> Result<u64, Refusal> {
        if mark.staged == published && published != 0 {
            let staged = self.item(slot, STAGED).and_then(|entry| HashRef::of(entry.value()));
            let mut parts: Vec<_> = staged.iter().flat_map(HashRef::iter).collect();
            parts.sort_by(|a, b| a.0.as_bytes().cmp(b.0.as_bytes()));
            let bytes = parts.iter().map(|(_, part)| part.as_bytes()).collect::<Vec<_>>().concat();
            self.apply_batch(slot, &bytes)?;
            mark.applied = published;
        }
        if mark.staged != 0 && mark.staged <= floor.max(published) {
            self.follow(slot, Database::RESERVED, &Effect::Delete { key: STAGED });
            mark.staged = 0;
        }
        mark.floor = mark.floor.max(floor).max(published);
        self.write_item(slot, MARK, &mark);
        Ok(mark.applied)
    }

    /// The first byte is 1 if the slot is emptied first. Effects follow.
    fn apply_batch(&mut self, slot: SlotId, bytes: &[u8]) -> Result<(), Refusal> {
        let Some((&is_reset, effects)) = bytes.split_first().filter(|(_, rest)| is_for_any_copy(rest)) else {
            return Err(refusal(
                "ERR the source has sent data that this version does not understand: upgrade the standby",
            ));
        };
        if is_reset == 1 {
            let used: Vec<_> = self.tables.tables_of(slot).map(|(database, _)| database).collect();
            used.into_iter().for_each(|database| self.tables.clear(slot, database, &mut self.effects));
            self.clear_coordination(slot);
        }
        for (database, effect) in EffectIter::new(effects).flatten() {
            match effect.key() {
                None if database == Database::RESERVED => self.clear_coordination(slot),
                // No transaction is open at a moment, and the source may be a standby itself.
                Some(key)
                    if database == Database::RESERVED
                        && (ALL.contains(&key) || transaction_items::ALL.contains(&key)) => {}
                _ => self.follow(slot, database, &effect),
            }
        }
        Ok(())
    }

    fn clear_coordination(&mut self, slot: SlotId) {
        let names = self.tables.table(slot, Database::RESERVED).iter().map(|entry| entry.key().to_vec());
        for key in names.filter(|name| !ALL.contains(&&name[..])).collect::<Vec<_>>() {
            self.follow(slot, Database::RESERVED, &Effect::Delete { key: &key });
        }
    }

    /// Revokes the source's sessions, whose holders cannot know that time has gone back.
    fn open_standby(&mut self, now: Now, slot: SlotId) {
        for key in [STAGED, MARK] {
            self.follow(slot, Database::RESERVED, &Effect::Delete { key });
        }
        if let Some(revision) = revision_of(&self.tables, slot) {
            let loss_epoch = self.config.loss_epoch(slot).0;
            self.tables.coordination.loss_epoch = loss_epoch;
            reset_after_loss(&mut self.tables, &mut self.effects, now, slot, loss_epoch);
            raise_revision(&mut self.tables, &mut self.effects, now, slot, revision.min(REVISION_FLOOR_MAX));
        }
    }

    /// Applies and records an effect as it is: it gives no key a version, because the source's effects do.
    fn follow(&mut self, slot: SlotId, database: Database, effect: &Effect<'_>) {
        self.effects.push(slot, database, *effect);
        self.tables.apply(slot, database, effect);
    }

    fn item(&self, slot: SlotId, name: &[u8]) -> Option<EntryRef<'_>> {
        self.tables.reserved_item(slot, name)
    }

    fn read_item<T: DeserializeOwned>(&self, slot: SlotId, name: &[u8]) -> Option<T> {
        postcard::from_bytes(self.item(slot, name)?.string()?).ok()
    }

    fn write_item(&mut self, slot: SlotId, key: &[u8], item: &impl Serialize) {
        let value = postcard::to_stdvec(item).expect("numbers and text always encode");
        self.follow(slot, Database::RESERVED, &Effect::Set { key, value: &value, expire_at_ms: None });
    }
}
