//! What a connection is sent without having asked: the lines of MONITOR, and which of the keys that it has copies of have
//! changed.
//!
//! A client may send a whole pipeline before it takes any of it, so it is read from while it is sent something, as with
//! [replies](super::send).

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::pin;
use std::task::{Context, Poll};

use carousel_runtime::{Runtime, Writer as _};

use super::input::Input;
use super::output::Output;
use super::serve::Connection;
use super::work::Work;

impl Connection {
    /// Whether the client may be sent something without having asked.
    pub(super) fn is_pushed_to(&self) -> bool {
        self.session.monitor.is_some() || self.session.cache.is_some()
    }

    /// Sends what comes for the client until it has sent something itself, which the next read gets. An error where it cannot
    /// be sent.
    pub(super) async fn push_until_input<R: Runtime>(
        &mut self,
        output: &mut Output<R>,
        input: &mut Input<R>,
    ) -> io::Result<()> {
        loop {
            let mut all_sent = pin!(output.all_sent());
            let writer = poll_fn(|context| match input.poll_some(context) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => all_sent.as_mut().poll(context).map(Some),
            });
            let Some(writer) = writer.await.transpose()? else { return Ok(()) };
            let next = poll_fn(|context| match input.poll_some(context) {
                Poll::Ready(()) => Poll::Ready(None),
                Poll::Pending => self.poll_pushes(context).map(Some),
            });
            let Some(pushes) = next.await else { return Ok(()) };
            self.write(writer, input, pushes).await.0?;
            self.session.client.note_active(self.handle.now());
        }
    }

    fn poll_pushes(&self, context: &Context<'_>) -> Poll<Vec<u8>> {
        if let Some(monitor) = &self.session.monitor
            && let Poll::Ready(lines) = monitor.feed().poll_lines(context)
        {
            return Poll::Ready(lines);
        }
        match &self.session.cache {
            Some(cache) => cache.cache().poll_messages(context),
            None => Poll::Pending,
        }
    }

    /// Does work that the client waits for, and meanwhile tells it which of its copies are void. The work never waits for a
    /// client that does not read. Breaks where the connection is to end.
    pub(super) async fn work_and_push<R: Runtime>(
        &mut self,
        work: Work,
        output: &mut Output<R>,
        input: &mut Input<R>,
    ) -> ControlFlow<()> {
        let Some(cache) = self.session.cache.as_ref().map(|cache| cache.cache().clone()) else {
            return self.do_work(work, input).await;
        };
        let (is_writing, is_over) = (Cell::new(false), Cell::new(false));
        let mut pushes = pin!(async {
            let Ok(writer) = output.all_sent().await else { return };
            loop {
                let messages = poll_fn(|context| cache.poll_messages(context)).await;
                is_writing.set(true);
                let sent = writer.write_all(messages).await.0;
                is_writing.set(false);
                if is_over.get() || sent.is_err() {
                    // Whoever sends or reads next finds out about an error too.
                    return;
                }
            }
        });
        let result = {
            let mut work = pin!(self.do_work(work, input));
            let mut is_told = true;
            poll_fn(|context| {
                let done = work.as_mut().poll(context);
                if done.is_pending() && is_told {
                    is_told = pushes.as_mut().poll(context).is_pending();
                }
                done
            })
            .await
        };
        is_over.set(true);
        if is_writing.get() {
            // What has been begun is sent whole.
            self.read_until_sent(pushes.as_mut(), input).await;
        }
        result
    }
}
