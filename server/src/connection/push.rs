//! Writes a client's push queue while its connection waits for input or for a command to finish.
//!
//! Between those waits, pushes leave with the replies of a batch.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use carousel_node::clients::{Activity, Client, start_wakeups};
use carousel_runtime::{Writer as _, current};
use futures::future::LocalBoxFuture;

use super::bounds::reuse;
use super::input::Input;
use super::output::Output;
use super::serve::Connection;
use super::work::Work;
use crate::worker::ShardHandle;

impl Connection {
    /// Makes the push queue wake the current task. Call it once, before the first request.
    pub(super) async fn attach_pushes(&self) {
        if let Some(wakeups) = start_wakeups() {
            current::spawn(wakeups);
        }
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.session.client.attach_task(&task);
    }

    /// Reads from the client, and writes its pushes until input arrives.
    #[inline]
    pub(super) async fn read(
        &self,
        output: &mut Output,
        input: &mut Input,
        buffer: Vec<u8>,
    ) -> (io::Result<usize>, Vec<u8>) {
        let state = Cell::new(State::Idle);
        let mut pusher = Pusher::new(&self.session.client, &self.handle, output, Activity::Reading, &state);
        let result = pusher.run_beside(pin!(input.read(buffer))).await;
        if let Some(mut write) = pusher.unfinished_write() {
            Box::pin(self.read_until_sent(Pin::new(&mut write), input)).await;
        }
        result
    }

    /// Does work that the client waits for, and writes the pushes that may precede its reply. The work never waits for
    /// a client that does not read. Breaks if the connection is to end.
    pub(super) async fn work_and_push(
        &mut self,
        work: Work,
        output: &mut Output,
        input: &mut Input,
    ) -> ControlFlow<()> {
        let (client, handle) = (Arc::clone(&self.session.client), self.handle.clone());
        let state = Cell::new(State::Idle);
        let mut pusher = Pusher::new(&client, &handle, output, Activity::Executing, &state);
        let result = pusher.run_beside(pin!(self.do_work(work, input))).await;
        if let Some(mut write) = pusher.unfinished_write() {
            self.read_until_sent(Pin::new(&mut write), input).await;
        }
        result
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    /// Part of a message may have been written, so the write must not be dropped.
    Writing,
    /// No further write is to begin.
    Stopped,
}

/// Writes pushes beside another future. It allocates nothing until there is a push.
struct Pusher<'a> {
    client: &'a Client,
    handle: &'a ShardHandle,
    /// Moves into `writes` at the first push.
    output: Option<&'a mut Output>,
    activity: Activity,
    state: &'a Cell<State>,
    writes: Option<LocalBoxFuture<'a, ()>>,
}

impl<'a> Pusher<'a> {
    #[inline]
    fn new(
        client: &'a Client,
        handle: &'a ShardHandle,
        output: &'a mut Output,
        activity: Activity,
        state: &'a Cell<State>,
    ) -> Self {
        Self { client, handle, output: Some(output), activity, state, writes: None }
    }

    #[inline]
    fn run_beside<F: Future>(&mut self, mut main: Pin<&mut F>) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let result = main.as_mut().poll(context);
            if result.is_pending() && self.client.has_pushes() {
                self.poll_writes(context);
            }
            result
        })
    }

    #[cold]
    fn poll_writes(&mut self, context: &mut Context<'_>) {
        if let Some(output) = self.output.take() {
            let writes = write_pushes(self.client, self.handle, output, self.activity, self.state);
            self.writes = Some(Box::pin(writes));
        }
        if self.writes.as_mut().is_some_and(|writes| writes.as_mut().poll(context).is_ready()) {
            self.writes = None;
        }
    }

    /// Stops writing. Returns the write that has begun, if any. A client may send a whole pipeline before it reads, so
    /// the caller must read ahead while it waits for that write.
    #[inline]
    fn unfinished_write(self) -> Option<LocalBoxFuture<'a, ()>> {
        self.writes.filter(|_| self.state.replace(State::Stopped) == State::Writing)
    }
}

/// Writes what is queued until `state` says to stop. After an error the client is disconnected.
async fn write_pushes(
    client: &Client,
    handle: &ShardHandle,
    output: &mut Output,
    activity: Activity,
    state: &Cell<State>,
) {
    let Ok(writer) = output.all_sent().await else { return client.kill() };
    let mut buffer = Vec::new();
    loop {
        // The queue wakes this task: see `attach_pushes`.
        poll_fn(|_| {
            client.take_pushes(activity, &mut buffer);
            if buffer.is_empty() { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        handle.metrics.writes.add(1);
        handle.metrics.net_out_bytes.add(buffer.len() as u64);
        handle.core.let_go();
        state.set(State::Writing);
        let result;
        (result, buffer) = writer.write_all(buffer).await;
        if result.is_err() {
            return client.kill();
        }
        if state.replace(State::Idle) == State::Stopped {
            return;
        }
        client.note_active(handle.now());
        let written_bytes = buffer.len();
        reuse(&mut buffer);
        if client.push_bytes() > written_bytes {
            // Another thread adds messages as fast as they are written. Other clients must be served too.
            current::yield_now().await;
        }
    }
}
