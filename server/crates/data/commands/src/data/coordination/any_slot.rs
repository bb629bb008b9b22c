//! The parts of `CO.EXEC ... ANYSLOT` that depend on a slot's coordination state. The shard runs the transaction.

use carousel_protocol::command_table::coordination::Batch;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_protocol::{Database, SlotId, key_slot};
use serde::{Deserialize, Serialize};

use super::batch::{self, check_command, digest_of, keys_of};
use super::session::{self, Acknowledgement, DIGEST_BYTES};
use super::state::{Reader, Writer};
use crate::effect::EffectSink;
use crate::error::CommandError;
use crate::keyspace::tables::Tables;
use crate::{Now, looks_up_keys};

/// The `ONCE` clause of a request, with the request's digest. It is stored in decision records.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OnceRequest {
    database: Database,
    session: Vec<u8>,
    number: u64,
    acknowledged: u64,
    digest: [u8; DIGEST_BYTES],
}

/// How a batch has ended.
pub enum BatchEnd<'a> {
    /// The condition with this index was false.
    Failed(u32),
    /// The RESP2 replies of its commands.
    Executed(&'a [&'a [u8]]),
}

impl BatchEnd<'_> {
    /// The batch's reply in RESP2.
    pub fn reply(&self, revision: u64) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, Version::Resp2);
        match self {
            Self::Failed(index) => {
                reply.array(2);
                reply.integer(0);
                reply.integer((*index).into());
            }
            Self::Executed(replies) => {
                reply.array(3);
                reply.integer(1);
                reply.integer(revision as i64);
                reply.array(replies.len());
                replies.iter().for_each(|one| reply.out.extend_from_slice(one));
            }
        }
        out
    }
}

/// Whether the request is a valid `CO.EXEC ... ANYSLOT` that names keys of several slots.
pub fn spans_slots(argv: Argv<'_>) -> bool {
    // Most batches have no `ANYSLOT`, and are not parsed here.
    argv.iter().skip(5).take(3).any(|word| word.eq_ignore_ascii_case(b"ANYSLOT"))
        && Batch::parse(argv).is_ok_and(|batch| {
            let session_slot = key_slot(argv.get(1));
            batch.is_any_slot && keys_of(&batch).any(|key| key_slot(key) != session_slot)
        })
}

/// Checks that a coordination command uses only the key that it names, so that holding that key is enough.
///
/// # Errors
/// It uses a session or a prefix.
pub fn check_uses_only_its_key(spec: &CommandSpec, argv: Argv<'_>) -> Result<(), CommandError> {
    let is_plain = match spec.id {
        CommandId::CoGet => argv.len() == 2,
        CommandId::CoPut => argv.iter().skip(2).step_by(2).all(|option| {
            !option.eq_ignore_ascii_case(b"SESSION") && !option.eq_ignore_ascii_case(b"SEQUENTIAL")
        }),
        _ => !spec.is_coordination(),
    };
    is_plain.then_some(()).ok_or(CommandError::Argument(
        "a transaction over several slots takes only CO.GET and CO.PUT, without SESSION, SEQUENTIAL or PREFIX",
    ))
}

/// Converts the RESP2 reply of a batch for a client of `version`.
pub fn batch_reply_in(version: Version, resp2: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(resp2.len());
    batch::write_in(&mut ReplyWriter::new(&mut out, version), resp2);
    out
}

/// Checks the commands of a batch that uses several slots.
///
/// # Errors
/// A command is not allowed, or names several slots.
pub fn check_batch_across_slots(database: Database, batch: &Batch<'_>) -> Result<(), CommandError> {
    for &(spec, argv) in &batch.commands {
        check_command(spec, argv)?;
        let mut slots = spec.key_indices(argv).map(|index| database.slot_of(argv.get(index)));
        let first = slots.next();
        let has_patterns =
            matches!(spec.id, CommandId::Sort | CommandId::SortRo) && looks_up_keys(spec, argv);
        if has_patterns || slots.any(|slot| Some(slot) != first) {
            return Err(CommandError::CrossSlot);
        }
    }
    Ok(())
}

impl OnceRequest {
    /// The `ONCE` clause of a batch, if it has one.
    pub fn of(database: Database, argv: Argv<'_>, batch: &Batch<'_>) -> Option<Self> {
        let once = batch.once?;
        let number = once.number;
        let acknowledged = once.acknowledged;
        Some(Self {
            database,
            session: once.session.into(),
            number,
            acknowledged,
            digest: digest_of(argv, batch),
        })
    }

    /// Its database, in the layout by which its slot was chosen.
    pub fn database(&self) -> Database {
        self.database
    }

    /// Identifies its request number among those of all sessions of a slot.
    pub fn name(&self) -> Vec<u8> {
        [&self.database.get().to_be_bytes()[..], &self.number.to_be_bytes(), &self.session].concat()
    }

    /// The remembered reply, or `None` if the request may run.
    ///
    /// # Errors
    /// The session has ended or is full, or the number is used up.
    pub fn check(&self, tables: &Tables, slot: SlotId) -> Result<Option<Vec<u8>>, CommandError> {
        let reader = Reader { tables, slot, database: self.database };
        let (id, session) = session::find(reader, &self.session)?;
        let acknowledgement = Acknowledgement::of(reader, id, session, self.acknowledged);
        batch::remembered_reply(reader, (id, self.number), &acknowledgement, &self.digest)
    }

    /// Returns the batch's RESP2 reply. The session remembers it, unless it has ended or is done with the number.
    pub fn remember(
        &self,
        (tables, effects): (&mut Tables, &mut EffectSink),
        now: Now,
        slot: SlotId,
        end: &BatchEnd<'_>,
    ) -> Vec<u8> {
        let mut state = Writer { tables, effects, now, slot, database: self.database };
        let out = end.reply(state.revision());
        if let Ok((id, session)) = session::find(state.read(), &self.session)
            && !session.is_acknowledged(self.number)
            && state.read().remembered(id, self.number).is_none()
        {
            let stored = [&self.digest[..], &out].concat();
            let acknowledgement = Acknowledgement::of(state.read(), id, session, self.acknowledged);
            acknowledgement.store(&mut state, id, Some((self.number, &stored)));
        }
        out
    }
}
