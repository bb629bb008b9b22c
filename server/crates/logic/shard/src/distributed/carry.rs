//! Carries big collections between slots in pieces, for commands such as `RENAME` that never look into a value.
//!
//! 1. A slot votes with a *placeholder* for each big collection: a short string that names the collection.
//! 2. The coordinator executes the commands on the placeholders. An effect that stores one becomes the rename of a
//!    [partial copy](super::partial) in that slot.
//! 3. [`Carrier`] fills the partial copies, one piece per round. The sources cannot change, because their keys are held.
//! 4. The transaction is staged and decided as any other. Its renames take constant time.

use std::collections::{BTreeMap, VecDeque};

use carousel_commands::{Effect, EffectIter, EffectsBuf, reserved_copy_name};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::{Database, SlotId};
use serde::{Deserialize, Serialize};

use super::message::{Action, Append, Blob, Cursor, Fetch, Piece, Token, TxnId, Work};
use super::plan::Transaction;
use super::stored::encode;
use crate::command::OwnedCommand;

/// Whether the command treats a placeholder exactly as it would treat the collection.
pub(super) fn ignores_values(command: &OwnedCommand) -> bool {
    use CommandId::{
        Copy, Del, Exists, Expire, ExpireAt, ExpireTime, Move, PExpire, PExpireAt, PExpireTime, PTtl,
        Persist, Rename, RenameNx, Ttl, Unlink,
    };
    let id = command.spec.id;
    matches!(id, Rename | RenameNx | Copy | Move | Del | Unlink | Exists)
        || matches!(
            id,
            Expire | ExpireAt | PExpire | PExpireAt | Persist | Ttl | PTtl | ExpireTime | PExpireTime
        )
}

/// The collection that a placeholder stands for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) database: Database,
    pub(super) key: Blob,
}

impl Source {
    /// A placeholder begins with the id of the attempt. No user's string does, because the id has a random part.
    pub(super) fn placeholder(&self, id: TxnId) -> Vec<u8> {
        [encode(&id), encode(self)].concat()
    }

    fn of_placeholder(value: &[u8], id: TxnId) -> Option<Self> {
        postcard::from_bytes(value.strip_prefix(&encode(&id)[..])?).ok()
    }
}

/// A collection that has not been read to its end.
struct Job {
    source: Source,
    source_slot: SlotId,
    destination: SlotId,
    name: Blob,
    cursor: Option<Cursor>,
    pieces: u32,
}

/// The coordinator's state while it fills the partial copies of one attempt. It keeps one piece at a time.
#[derive(Default)]
pub(super) struct Carrier {
    jobs: VecDeque<Job>,
    /// The piece that the next round sends to its destination.
    fetched: Option<(SlotId, Box<Append>)>,
    bytes: usize,
}

impl Carrier {
    /// Replaces the effects that store placeholders. Returns the carrier for the collections that they need.
    pub(super) fn replacing_placeholders(
        id: TxnId,
        transaction: &Transaction,
        effects: &mut BTreeMap<SlotId, Blob>,
    ) -> Self {
        let mut jobs = VecDeque::new();
        for (&destination, payload) in effects {
            let mut replaced = EffectsBuf::default();
            for effect in EffectIter::new(payload) {
                let (database, effect) = effect.expect("own effects decode");
                if let Effect::Set { key, value, expire_at_ms } = effect
                    && let Some(source) = Source::of_placeholder(value, id)
                {
                    // The change feed shows the name among the users' keys, so its number should be an unlikely one.
                    let number = (id.started_us as u32).wrapping_add(jobs.len() as u32);
                    let name = Blob(reserved_copy_name(database, key, number));
                    replaced.push(Database::RESERVED, &Effect::Rename { key: &name, database, to: key });
                    if expire_at_ms.is_some() {
                        replaced.push(database, &Effect::Expire { key, expire_at_ms });
                    }
                    let source_slot = transaction.slot_of(source.database, &source.key);
                    jobs.push_back(Job { source, source_slot, destination, name, cursor: None, pieces: 0 });
                } else {
                    replaced.push(database, &effect);
                }
            }
            *payload = Blob(replaced.take());
        }
        Self { jobs, ..Self::default() }
    }

    /// The size of the pieces that have been read.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The next round, which stores the last piece and reads the next one. It is empty when all copies are complete.
    pub(super) fn next_steps(
        &mut self,
        id: TxnId,
        token_of: impl Fn(SlotId) -> Token,
    ) -> BTreeMap<SlotId, Action> {
        let mut steps = BTreeMap::new();
        if let Some((slot, append)) = self.fetched.take() {
            steps.insert(slot, Action::Append { id, token: token_of(slot), append });
        }
        if let Some(job) = self.jobs.front() {
            let slot = job.source_slot;
            let fetch =
                Box::new(Fetch { source: job.source.clone(), name: job.name.clone(), cursor: job.cursor });
            // A slot takes one step per round, so a copy within a slot reads in every second round.
            steps.entry(slot).or_insert(Action::Fetch { id, token: token_of(slot), fetch });
        }
        steps
    }

    /// Takes the answer to the round's `Fetch`.
    pub(super) fn receive(&mut self, Piece { effects, next }: Piece) {
        let Some(job) = self.jobs.pop_front() else { return };
        self.bytes += effects.len();
        let work = Work { effects, ..Work::default() };
        let append = Append { name: job.name.clone(), index: job.pieces, is_last: next.is_none(), work };
        self.fetched = Some((job.destination, Box::new(append)));
        if next.is_some() {
            self.jobs.push_front(Job { cursor: next, pieces: job.pieces + 1, ..job });
        }
    }
}
