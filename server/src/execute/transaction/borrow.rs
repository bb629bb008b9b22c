//! Runs a command's ordinary handler on the tables of slots of several shards. See [`carousel_shard::transaction::Borrower`].

use std::cell::RefCell;

use carousel_protocol::ShardId;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_shard::transaction::Borrower;
use carousel_shard::{LockRequest, Refusal};

use super::Transaction;
use super::footprint::{Need, RESULT_BYTES_RESERVED, SlotSet, key_slots};
use crate::plan::first_slot;

thread_local! {
    static BORROWER: RefCell<Option<Box<Borrower>>> = const { RefCell::new(None) };
}

impl Transaction {
    pub(super) fn execute_borrowed(
        &mut self,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        if self.footprint.has_scripts && spec.is_write() {
            let mut need = Need::default();
            need.add(&self.handle, spec, argv);
            need.check_length()?;
        }
        self.take_locks();
        let handle = self.handle.clone();
        let now = self.now;
        let has_begun = self.has_begun;
        let request = self.caller.request(spec, first_slot(spec, argv).unwrap_or(handle.first_slot()), argv);
        let mut borrower =
            BORROWER.take().unwrap_or_else(|| Box::new(Borrower::new(&handle.enter_own().core)));
        let _may_borrow = handle.begin_loans();
        let slots = match self.footprint.is_one_command {
            true => self.footprint.slots.clone(),
            false if handle.may_cross_slots() => SlotSet::of_command(&handle, spec, argv),
            false => SlotSet::of(&handle, key_slots(spec, argv)),
        };
        let parts = slots.into_parts();
        let mut loans = Vec::with_capacity(parts.len());
        // The last shard that was locked comes first, because its mutex is still cached.
        let lent = parts.into_iter().rev().try_for_each(|(shard, slots)| {
            let loan = self.act(shard, |core| match slots {
                LockRequest::Slots(slots) => core.transactions().lend(now, request, slots, &mut borrower),
                LockRequest::All => {
                    let slots = core.tables.slots().collect();
                    core.transactions().lend(now, request, slots, &mut borrower)
                }
            })?;
            loans.push((shard, loan));
            Ok(())
        });
        if lent.is_ok() {
            let reserve_on = |shard: ShardId, bytes: usize| {
                let mut shard = handle.enter(shard);
                let bytes = shard.core.turn_log_bytes() + argv.parts().0.len() + bytes;
                let log = shard.log_space();
                if has_begun { log.reserve_within(bytes) } else { log.reserve(bytes) }
            };
            let reserve_log = |bytes| match bytes <= RESULT_BYTES_RESERVED && !has_begun {
                true => Ok(()),
                false => loans.iter().try_for_each(|(shard, _)| reserve_on(*shard, bytes)),
            };
            handle.release_mutex();
            borrower.execute(now, request, out, &reserve_log);
        }
        for (shard, loan) in loans.into_iter().rev() {
            self.act(shard, |core| core.transactions().take_back(now, loan, &mut borrower));
        }
        BORROWER.set(Some(borrower));
        lent
    }
}
