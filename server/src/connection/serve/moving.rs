//! Moves a connection to the thread that should serve it, between two requests.

use carousel_node::limits;
use carousel_protocol::ShardId;
use carousel_protocol::command_table::{Flags, Place};

use super::Connection;
use crate::connection::input::Input;
use crate::connection::pipeline::Outbox;
use crate::connection::requester::Requester;
use crate::execute::script::Program;
use crate::plan::{Executor, Incoming};
use crate::worker::Habit;

impl Connection {
    #[inline]
    pub(super) fn better_thread(&mut self) -> Option<ShardId> {
        let Requester { handle, session, .. } = &self.requester;
        if handle.shard_count == 1 {
            return None;
        }
        handle.better_thread(session.client.shard, &mut self.placement).filter(|_| self.may_move())
    }

    /// Whether the connection should move before this request runs.
    #[inline]
    pub(super) fn moves_before(&mut self, request: &Incoming<'_>, executor: &Executor) -> bool {
        // A command on one key says nothing about its client's habits.
        self.requester.handle.shard_count > 1
            && !request.spec.keys.is_one()
            && self.shows_habit(request, executor)
    }

    /// Records the habit that a request shows. Returns whether another thread is better for it.
    fn shows_habit(&mut self, request: &Incoming<'_>, executor: &Executor) -> bool {
        let Incoming { spec, argv, .. } = *request;
        let handle = &self.requester.handle;
        let may_take_long = || Program::find(handle, spec, argv).is_ok_and(|program| program.may_take_long());
        let habit = if !executor.executes() {
            return false;
        } else if request.has_flag(Flags::STARTS_PUSHES) {
            Habit::GetsPushes
        } else if spec.place == Place::AllShards
            || spec.is_script() && handle.is_gathering() && may_take_long()
        {
            Habit::MayTakeLong
        } else {
            return false;
        };
        handle.note_habit(&mut self.placement, habit) && self.better_thread().is_some()
    }

    /// Whether its session, its input and its replies are all that it has. The next thread parses that input from the start.
    fn may_move(&self) -> bool {
        let session = &self.requester.session;
        let gets_pushes = session.client.is_subscriber()
            || session.client.has_pushes()
            || session.tracking.is_some()
            || session.monitor.is_some();
        !gets_pushes
            && self.multi.is_idle()
            && self.waits.is_empty()
            && !session.closing
            && session.kind().only_shard().is_none()
    }

    /// Prepares the move. Returns false if the connection stays for now.
    pub(super) async fn departs(&mut self, thread: ShardId, input: &mut Input) -> bool {
        if input.len() > limits::BATCH_REPLY_BYTES_MAX {
            return false;
        }
        self.placement.note_attempt();
        // A client that sends without a pause always has replies waiting. Leaving a busy thread is worth a wait for them.
        if thread > self.requester.handle.id {
            self.waiting(input).until(Outbox::is_settled).await;
        }
        let outbox = self.pipeline.outbox();
        let is_answered = || outbox.is_sent() && outbox.is_relay_idle();
        if is_answered() && input.stop_reading_ahead().await && is_answered() && self.may_move() {
            let socket = self.requester.session.client.line_handle().duplicate();
            self.departure = socket.map(|socket| (thread, socket));
        }
        self.departure.is_some()
    }
}
