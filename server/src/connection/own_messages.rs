//! Keeps a client that does not relay behind the messages of its transactions and scripts, while those wait for their commit.

use carousel_protocol::command_table::{CommandSpec, Group};
use futures::FutureExt as _;

use super::outbox::Outbox;
use super::request::Begun;
use super::serve::Connection;
use crate::execute::messages::{Finished, Underway};
use crate::execute::{Executed, Transacted};
use crate::worker::Waits;

impl Connection {
    /// Holds the replies of the current batch until the messages have left, so that no later request overtakes those. Returns what else
    /// the reply waits for. If the messages are dropped, those waits fail too.
    #[inline]
    pub(crate) fn hold_for_messages(&mut self, Finished { waits, messages }: Finished) -> Waits {
        if let Some(Underway { delivered, bytes }) = messages {
            self.batch.request_bytes += bytes;
            // This replaces an earlier hold of the batch, whose messages are ahead in the same queue.
            self.outbox.hold_next(delivered.map(drop).boxed_local());
        }
        waits
    }

    /// As [`Self::hold_for_messages`], for a reply that is not in the batch yet.
    #[inline]
    pub(crate) fn take_transacted(&mut self, Transacted { reply, finished }: Transacted) -> Executed {
        Executed { reply, waits: self.hold_for_messages(finished) }
    }

    /// What a pipelined command must wait for, if it publishes or subscribes.
    #[inline]
    pub(crate) fn behind_own_messages(&self, spec: &CommandSpec) -> Option<Begun> {
        let must_wait =
            spec.group_id() == Group::PubSub && !self.session.kind().relays() && !self.outbox.has_no_hold();
        must_wait.then_some(Begun::Behind(Outbox::has_no_hold))
    }
}
