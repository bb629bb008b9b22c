//! A participant's rules: which transaction may hold keys, and what each step stores.

use carousel_commands::{DirtyFlag, Effect, EffectIter, Now, OnceRequest, Tables};
use carousel_protocol::command_table::Flags;
use carousel_protocol::{Database, SlotId};

use super::holds::holder_of_key;
use super::message::{Action, Answer, Blob, Decision, End, Prepare, Token, TxnId, Work};
use super::stored::{
    HOLDS, INTENTS, Intent, IntentState, RECORDS, REQUESTS, Record, Stored, encode, intent_of, record_of,
};
use super::{BYTES_MAX, Participation};
use crate::{Refusal, limits};

/// Log space for a step's own state, besides its keys and its work.
const STEP_LOG_BYTES: usize = 1024;

/// What the steps of one message share.
pub struct StepContext {
    /// Set when the connection of their sender has ended. Its watches then end too.
    pub is_sender_gone: DirtyFlag,
    pub(crate) copy_bytes_left: usize,
    pub(crate) reply_bytes_left: usize,
}

impl StepContext {
    /// The context of a new message.
    pub fn new(is_sender_gone: DirtyFlag) -> Self {
        Self { is_sender_gone, copy_bytes_left: BYTES_MAX, reply_bytes_left: limits::REPLY_BYTES_MAX }
    }
}

impl Action {
    /// Whether it takes less time than a message to the shard's own thread.
    pub fn is_brief(&self) -> bool {
        match self {
            Self::ReadAcross { slots, .. } | Self::ValidateAcross { slots, .. } => slots.len() <= 64,
            other => matches!(other, Self::Validate(_) | Self::Watch { .. } | Self::Unwatch { .. }),
        }
    }

    /// Whether it would begin to change the slot. `CLIENT PAUSE` delays only these, so that held keys are released.
    pub fn begins_write(&self) -> bool {
        matches!(self, Self::Prepare(_) | Self::PrepareToCarry(_))
    }

    pub(crate) fn work(&self) -> Option<&Work> {
        match self {
            Self::Prepare(prepare) | Self::PrepareToCarry(prepare) => prepare.work.as_ref(),
            Self::Append { append, .. } => Some(&append.work),
            Self::Stage { work, .. } | Self::Decide { work, .. } => Some(work),
            _ => None,
        }
    }

    /// Log space for what it stores, besides its work.
    pub(crate) fn state_log_bytes(&self) -> usize {
        let bytes = match self {
            Self::Append { append, .. } => append.name.len(),
            Self::Prepare(prepare) | Self::PrepareToCarry(prepare) => {
                names(&prepare.gather.keys).map(|key| 3 * (key.len() + 32)).sum()
            }
            Self::Decide { decision, .. } => 32 * decision.votes.len(),
            Self::Finish { end: Some(End::Executed(replies)), .. } => names(replies).map(<[u8]>::len).sum(),
            _ => 0,
        };
        STEP_LOG_BYTES + bytes
    }

    pub(crate) fn writes(&self) -> bool {
        use Action::{Append, Apply, Decide, Drop, Finish, Stage};
        self.begins_write()
            || matches!(self, Self::ChangeMode(step) if step.writes())
            || matches!(
                self,
                Append { .. } | Stage { .. } | Decide { .. } | Apply { .. } | Drop { .. } | Finish { .. }
            )
    }
}

impl Work {
    pub(crate) fn log_bytes(&self) -> usize {
        let commands = self.commands.iter();
        let of_commands =
            commands.map(|one| one.len_bytes() + one.argv().len() * limits::RECORD_OVERHEAD_BYTES);
        of_commands.sum::<usize>() + self.effects.len()
    }

    /// The users' databases that it may write to, with repeats.
    pub(crate) fn databases(&self) -> impl Iterator<Item = Database> {
        self.commands
            .iter()
            .map(|command| command.database)
            .chain(self.changed_keys().map(|(database, _)| database))
    }

    /// The users' keys that its effects change, with repeats.
    pub(crate) fn changed_keys(&self) -> impl Iterator<Item = (Database, &[u8])> {
        let keys = EffectIter::new(&self.effects).flatten().flat_map(|(database, effect)| {
            let renamed =
                if let Effect::Rename { database, to, .. } = effect { Some((database, to)) } else { None };
            effect.key().map(|key| (database, key)).into_iter().chain(renamed)
        });
        keys.filter(|(database, _)| *database != Database::RESERVED)
    }

    pub(crate) fn may_grow(&self) -> bool {
        !self.effects.is_empty()
            || self
                .commands
                .iter()
                .any(|command| command.spec.flags_for(command.argv()).contains(Flags::DENYOOM))
    }
}

pub(crate) fn names(keys: &[Blob]) -> impl Iterator<Item = &[u8]> {
    keys.iter().map(|key| &key[..])
}

impl Participation {
    /// Decides by wait-die whether a transaction may hold its keys now. Returns the token of its intent, or `None` if it
    /// must abort. While a cut `is_draining`, none may.
    pub(crate) fn admit_prepare(
        &mut self,
        tables: &Tables,
        slot: SlotId,
        &Prepare { id, decider, ref gather, .. }: &Prepare,
        is_draining: bool,
    ) -> Result<Option<Token>, Refusal> {
        let oldest_holder = names(&gather.keys).filter_map(|key| holder_of_key(tables, slot, key)).min();
        let gives_way = is_draining || self.must_give_way(tables, slot);
        if oldest_holder.is_some() || gives_way {
            let may_wait = slot == decider || !gives_way && Some(id) < oldest_holder;
            return if may_wait { Err(Refusal::Held) } else { Ok(None) };
        }

        self.tokens_given += 1;
        let token = Token(tables.process_number(), self.tokens_given);
        Ok(Some(token))
    }
}

/// The decider's answer to a participant that asks about a transaction.
pub(crate) fn outcome_for(tables: &Tables, slot: SlotId, id: TxnId, participant: SlotId) -> Answer {
    match record_of(tables, slot, id).map(|record| record.decision) {
        None => Answer::Gone,
        Some(None) => Answer::Pending,
        Some(Some(Decision { votes, .. })) => {
            let vote = votes.iter().find(|(voter, _)| *voter == participant);
            vote.map_or(Answer::Gone, |(_, token)| Answer::Committed(*token))
        }
    }
}

impl Stored<'_> {
    /// Holds the keys and stores the intent. The decider also stores a pending record.
    pub(crate) fn store_intent(&mut self, now: Now, token: Token, prepare: &Prepare) {
        let &Prepare { id, decider, ref gather, patience_ns, .. } = prepare;
        let field = encode(&id);
        let keys = gather.keys.clone();
        let work = prepare.work.clone();
        let state = IntentState::Prepared { keys, unix_ms: now.unix_ms, work };
        self.store(HOLDS, names(&gather.keys), &id);
        self.store(INTENTS, [&field[..]], &Intent { token, decider, patience_ns, state });
        if self.slot == decider {
            let once = prepare.once.clone();
            self.store(REQUESTS, once.as_ref().map(OnceRequest::name).as_deref(), &());
            self.store(RECORDS, [&field[..]], &Record { token, patience_ns, once, decision: None });
        }
    }

    pub(crate) fn stage(&mut self, (id, token): (TxnId, Token), staged: &Work) -> Answer {
        let Some(mut intent) = intent_of(self.tables, self.slot, id).filter(|intent| intent.token == token)
        else {
            return Answer::Gone;
        };
        if let IntentState::Prepared { work: work @ None, .. } = &mut intent.state {
            *work = Some(staged.clone());
            self.store(INTENTS, [&encode(&id)[..]], &intent);
        }
        Answer::Done
    }

    /// Commits at the decider, once. Returns false if the record is gone.
    pub(crate) fn store_decision(&mut self, (id, token): (TxnId, Token), decision: &Decision) -> bool {
        let Some(mut record) = record_of(self.tables, self.slot, id).filter(|record| record.token == token)
        else {
            return false;
        };
        if record.decision.is_none() {
            record.decision = Some(decision.clone());
            self.store(RECORDS, [&encode(&id)[..]], &record);
        }
        true
    }

    /// Drops what the slot has of a transaction, unless it is the decider of a committed one.
    pub(crate) fn abort(&mut self, id: TxnId) -> Answer {
        let record = record_of(self.tables, self.slot, id);
        if record.as_ref().is_none_or(|record| record.decision.is_none()) {
            self.remove_all_of(id, record.as_ref());
        }
        Answer::Done
    }

    /// Removes a transaction's holds and intent, and its record if that is given.
    pub(crate) fn remove_all_of(&mut self, id: TxnId, record: Option<&Record>) {
        let field = encode(&id);
        if let Some(intent) = intent_of(self.tables, self.slot, id) {
            if let IntentState::Prepared { keys, .. } = &intent.state {
                self.unstore(HOLDS, names(keys));
                self.remove_partial_copies(id);
            }
            self.unstore(INTENTS, [&field[..]]);
        }
        if let Some(record) = record {
            self.unstore(REQUESTS, record.once.as_ref().map(OnceRequest::name).as_deref());
            self.unstore(RECORDS, [&field[..]]);
        }
    }
}
