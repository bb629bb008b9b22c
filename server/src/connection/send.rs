//! Sending a batch's replies.
//!
//! Many clients send all requests of a pipeline before they read the first reply. Once what the system keeps for both
//! directions is full, neither side would ever go on: so who does not take replies is read from meanwhile.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;

use carousel_runtime::{Runtime, Writer as _};

use super::input::Input;
use super::output::{Output, WriterOf};
use super::serve::Connection;
use crate::limits;

/// Whether everything was sent, or waits within the limits; and the buffer.
type Sent = (io::Result<()>, Vec<u8>);

impl Connection {
    /// As [`Writer::write_all`]. Requests that the client sends before it takes the replies are kept, up to
    /// `client-query-buffer-limit`, and executed later.
    #[inline]
    pub(crate) async fn write<R: Runtime>(
        &self,
        writer: &mut WriterOf<R>,
        input: &mut Input<R>,
        bytes: Vec<u8>,
    ) -> Sent {
        let mut sending = pin!(writer.write_all(bytes));
        // Nearly always this is all: the system has room for the replies.
        match poll_fn(|context| Poll::Ready(sending.as_mut().poll(context))).await {
            Poll::Ready(sent) => sent,
            Poll::Pending => Box::pin(self.read_until_sent(sending, input)).await,
        }
    }

    /// As [`Self::write`], where replies may wait already: with a hard limit, the client's next requests are executed while it does not
    /// take these. An error where they are more than that.
    pub(crate) async fn send_within_limit<R: Runtime>(
        &self,
        output: &mut Output<R>,
        input: &mut Input<R>,
        bytes: Vec<u8>,
    ) -> Sent {
        // Who has not said the password gets no memory for that; nor does anybody once the limit is gone.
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
    pub(crate) async fn all_sent<'a, R: Runtime>(
        &self,
        output: &'a mut Output<R>,
        input: &mut Input<R>,
    ) -> io::Result<&'a mut WriterOf<R>> {
        self.read_until_sent(pin!(output.all_sent()), input).await
    }

    /// Waits until that has been sent, and reads ahead from a client that lets it wait for long.
    pub(crate) async fn read_until_sent<T, R: Runtime>(
        &self,
        mut sending: Pin<&mut impl Future<Output = T>>,
        input: &mut Input<R>,
    ) -> T {
        // Who only reads more slowly than it is sent to takes them soon, and reading ahead would be in vain.
        let (mut patience, mut is_patient) = (pin!(R::sleep(limits::SEND_PATIENCE)), true);
        let read_before = self.input.len();
        // Who has not said the password gets no memory for that.
        let ahead_bytes_max = if self.caller().user.is_some() {
            self.handle.input_bytes_max().saturating_sub(read_before)
        } else {
            0
        };
        poll_fn(|context| {
            if let Poll::Ready(sent) = sending.as_mut().poll(context) {
                return Poll::Ready(sent);
            }
            is_patient = is_patient && patience.as_mut().poll(context).is_pending();
            if !is_patient {
                // The end of what it sends is not yet its own: it may have closed that direction only. If not, sending fails.
                input.read_ahead(context, ahead_bytes_max);
                self.session.client.set_input(read_before + input.early_bytes());
            }
            Poll::Pending
        })
        .await
    }
}
