//! Moves a connection to the thread that should serve it, between two requests.

use carousel_node::limits;
use carousel_protocol::ShardId;
use carousel_protocol::command_table::{CommandId, CommandSpec, Place};
use carousel_protocol::resp::Argv;

use super::input::Input;
use super::outbox::Outbox;
use super::serve::Connection;
use crate::execute::script::Program;
use crate::worker::Habit;

impl Connection {
    #[inline]
    pub(super) fn better_thread(&mut self) -> Option<ShardId> {
        if self.handle.shard_count == 1 {
            return None;
        }
        self.handle.better_thread(self.session.client.shard, &mut self.placement).filter(|_| self.may_move())
    }

    /// Whether the connection should move before this command runs.
    pub(super) fn moves_before(&mut self, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        use CommandId::{Client, Monitor, PSubscribe, SSubscribe, Subscribe};
        let habit = match spec.id {
            Subscribe | PSubscribe | SSubscribe | Monitor => Habit::GetsPushes,
            Client if argv.get(1).eq_ignore_ascii_case(b"TRACKING") => Habit::GetsPushes,
            _ if spec.place == Place::AllShards => Habit::MayTakeLong,
            _ if spec.is_script()
                && self.handle.is_gathering()
                && Program::find(&self.handle, spec, argv).is_ok_and(|program| program.may_take_long()) =>
            {
                Habit::MayTakeLong
            }
            _ => return false,
        };
        self.handle.note_habit(&mut self.placement, habit) && self.better_thread().is_some()
    }

    /// Whether its session, its input and its replies are all that it has. The next thread parses that input from the start.
    fn may_move(&self) -> bool {
        let Self { session, multi, .. } = self;
        let gets_pushes = session.client.is_subscriber()
            || session.client.has_pushes()
            || session.tracking.is_some()
            || session.monitor.is_some();
        let has_transaction = multi.is_open()
            || !multi.watches().is_empty()
            || multi.relayed.is_some()
            || multi.dirty_flag().is_set();
        !gets_pushes
            && !has_transaction
            && self.waits.as_ref().is_none_or(|waits| waits.is_empty())
            && !session.closing
            && session.kind().only_shard().is_none()
            && self.input.len() <= limits::BATCH_REPLY_BYTES_MAX
    }

    /// Prepares the move. Returns false if the connection stays for now.
    pub(super) async fn departs(&mut self, thread: ShardId, input: &mut Input) -> bool {
        self.placement.note_attempt();
        // A client that sends without a pause always has replies waiting. Leaving a busy thread is worth a wait for them.
        if thread > self.handle.id {
            self.until(input, Outbox::is_settled).await;
        }
        let is_answered = |outbox: &Outbox| outbox.is_sent() && outbox.is_relay_idle();
        if is_answered(&self.outbox)
            && input.stop_reading_ahead().await
            && is_answered(&self.outbox)
            && self.may_move()
        {
            self.departure = self.session.client.line_handle().duplicate().map(|socket| (thread, socket));
        }
        if self.departure.is_some() {
            self.input.drain(..self.done);
        }
        self.departure.is_some()
    }
}
