//! The collections that a transaction [carries](super::carry) into a slot, until it commits.
//!
//! A partial copy is a key of the reserved database, so clients cannot see it, and replicas build it piece by piece too.
//! It belongs to an intent, and is renamed or deleted in the record that ends the intent.

use carousel_commands::{Effect, EffectIter};
use carousel_protocol::Database;
use serde::{Deserialize, Serialize};

use super::message::{Append, Token, TxnId, Work};
use super::stored::{PARTIAL_COPIES, Stored, awaits_work, load, stored};

/// How much of a partial copy a slot has. It is part of the data format.
#[derive(Serialize, Deserialize)]
struct Progress {
    id: TxnId,
    pieces: u32,
    is_complete: bool,
}

/// How a piece relates to those that its slot has.
pub(crate) enum Arrival {
    Next,
    Duplicate,
    /// A failover has lost earlier pieces.
    AfterGap,
}

impl Stored<'_> {
    fn progress(&self, id: TxnId, name: &[u8]) -> Option<Progress> {
        load::<Progress>(self.tables, self.slot, PARTIAL_COPIES, name).filter(|progress| progress.id == id)
    }

    /// Counts a piece if it is the next one. The caller must then apply its effects in the same record.
    pub(crate) fn count_piece(&mut self, id: TxnId, append: &Append) -> Arrival {
        let pieces = self.progress(id, &append.name).map_or(0, |progress| progress.pieces);
        if append.index != pieces {
            return if append.index < pieces { Arrival::Duplicate } else { Arrival::AfterGap };
        }
        let progress = Progress { id, pieces: pieces + 1, is_complete: append.is_last };
        self.store(PARTIAL_COPIES, [&append.name[..]], &progress);
        Arrival::Next
    }

    /// Aborts an intent that is about to get work for which a copy is incomplete. That takes a failover that loses
    /// acknowledged records, as with a write quorum of 1.
    pub(crate) fn abort_if_pieces_are_lost(&mut self, id: TxnId, token: Token, work: &Work) {
        let is_incomplete = |(database, effect): (Database, Effect<'_>)| match effect {
            Effect::Rename { key, .. } if database == Database::RESERVED => {
                self.progress(id, key).is_none_or(|progress| !progress.is_complete)
            }
            _ => false,
        };
        if EffectIter::new(&work.effects).map_while(Result::ok).any(is_incomplete)
            && awaits_work(self.tables, self.slot, id, token)
        {
            self.abort(id);
        }
    }

    /// Forgets a transaction's partial copies, and deletes those that have not been renamed.
    pub(crate) fn remove_partial_copies(&mut self, id: TxnId) {
        let Some(all) = stored(self.tables, self.slot, PARTIAL_COPIES) else { return };
        let mut names: Vec<_> = all.iter().map(|(name, _)| name.as_bytes().to_vec()).collect();
        names.retain(|name| self.progress(id, name).is_some());
        for name in &names {
            self.tables.remove(self.tables.key_at(self.slot, Database::RESERVED, name), name, self.effects);
        }
        self.unstore(PARTIAL_COPIES, names.iter().map(Vec::as_slice));
    }
}
