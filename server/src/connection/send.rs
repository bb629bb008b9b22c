//! Sends a batch's replies.
//!
//! Many clients send a whole pipeline before they read the first reply. Once the socket's buffers are full in both
//! directions, that would deadlock. So the connection reads ahead while a send is stalled.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;

use carousel_node::limits;
use carousel_runtime::{Writer as _, current};
use carousel_tls::ShardWriter;

use super::input::Input;
use super::output::Output;
use super::serve::Connection;

/// Success if everything was sent or fits the backlog, and the buffer for reuse.
type Sent = (io::Result<()>, Vec<u8>);

impl Connection {
    /// As [`Writer::write_all`]. Requests that the client sends before it takes the replies are kept, up to
    /// `client-query-buffer-limit`, and executed later.
    #[inline]
    pub(crate) async fn write(&self, writer: &mut ShardWriter, input: &mut Input, bytes: Vec<u8>) -> Sent {
        let mut sending = pin!(writer.write_all(bytes));
        // Nearly always the socket's buffer takes everything at once.
        match poll_fn(|context| Poll::Ready(sending.as_mut().poll(context))).await {
            Poll::Ready(sent) => sent,
            Poll::Pending => Box::pin(self.read_until_sent(sending, input)).await,
        }
    }

    /// As [`Self::write`], but with a hard output limit the replies may go to the backlog, so that later requests can
    /// execute. Fails if the backlog exceeds the limit.
    pub(crate) async fn send_within_limit(
        &self,
        output: &mut Output,
        input: &mut Input,
        bytes: Vec<u8>,
    ) -> Sent {
        // An unauthenticated client gets no backlog. Neither does any client once the limit is removed.
        if self.caller().user.is_none() || !self.handle.has_hard_output_limit() {
            return match self.all_sent(output, input).await {
                Ok(writer) => self.write(writer, input, bytes).await,
                Err(error) => (Err(error), bytes),
            };
        }
        let sent = output.send_or_keep(bytes, &self.session.client, &self.handle).await;
        if self.is_too_slow(output.waiting_bytes()) {
            return (Err(io::ErrorKind::ConnectionAborted.into()), Vec::new());
        }
        sent
    }

    /// Waits until all replies have been sent.
    pub(crate) async fn all_sent<'a>(
        &self,
        output: &'a mut Output,
        input: &mut Input,
    ) -> io::Result<&'a mut ShardWriter> {
        self.read_until_sent(pin!(output.all_sent()), input).await
    }

    /// Awaits a send, and reads ahead if it stalls.
    pub(crate) async fn read_until_sent<T>(
        &self,
        mut sending: Pin<&mut impl Future<Output = T>>,
        input: &mut Input,
    ) -> T {
        // Wait a little first. A client that merely reads slowly needs no read-ahead.
        let (mut timer, mut is_in_grace) = (pin!(current::sleep(limits::SEND_PATIENCE)), true);
        let read_before = self.input.len();
        // An unauthenticated client gets no read-ahead buffer.
        let ahead_bytes_max = if self.caller().user.is_some() {
            self.handle.input_bytes_max().saturating_sub(read_before)
        } else {
            0
        };
        poll_fn(|context| {
            if let Poll::Ready(sent) = sending.as_mut().poll(context) {
                return Poll::Ready(sent);
            }
            is_in_grace = is_in_grace && timer.as_mut().poll(context).is_pending();
            if !is_in_grace {
                // The end of the input is no reason to stop: the client may have closed only that direction. If not,
                // the send fails.
                input.read_ahead(context, ahead_bytes_max);
                self.session.client.set_input(read_before + input.early_bytes());
            }
            Poll::Pending
        })
        .await
    }
}
