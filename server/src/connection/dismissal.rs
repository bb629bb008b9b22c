//! Closes the connection of a [dismissed](Client::dismiss) client without losing a reply.
//!
//! The kernel resets a connection that is closed with unread input, and drops what it has not sent. A client that is writing a long
//! pipeline may not read before that is done. So these waits discard input. Whoever has dismissed the client bounds them by a kill.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use carousel_node::clients::Client;
use carousel_protocol::command_table::{CommandSpec, Flags};
use carousel_runtime::{WakeFilter, Writer as _, current};
use carousel_tls::ShardWriter;

use super::pipeline::Outbox;

const POLL: Duration = Duration::from_millis(10);
/// How long a wait goes on that may be about to end by itself.
const WAIT_GRACE: Duration = Duration::from_millis(250);

/// The result of `read`, or `None` once the client is dismissed. The dismissal wakes the connection's task.
#[inline]
pub(super) fn unless_dismissed<T>(
    client: &Client,
    filter: &mut WakeFilter,
    mut read: Pin<&mut impl Future<Output = T>>,
) -> impl Future<Output = Option<T>> {
    poll_fn(move |context| match client.is_dismissed() {
        true => Poll::Ready(None),
        false => filter.poll(context, |context| read.as_mut().poll(context)).map(Some),
    })
}

/// Completes when a dismissed client should stop waiting in this command. A blocked pop has taken nothing, so it stops at once.
/// A relayed `CO.LOCK` counts as blocked while it runs, and so does `WAIT`.
pub(super) async fn end_of_wait(spec: &CommandSpec) {
    if spec.is_coordination() || spec.flags.contains(Flags::AWAITS_REPLICAS) {
        Box::pin(current::sleep(WAIT_GRACE)).await;
    }
}

/// Waits until the client's machine has all replies.
pub(super) async fn deliver(client: &Client, outbox: &Outbox) {
    let line = client.line_handle();
    while !outbox.is_sent() || line.unsent_bytes() > 0 && client.is_there() {
        line.discard_input();
        current::sleep(POLL).await;
    }
}

/// Ends the stream of replies, and waits until the client stops sending.
pub(super) async fn close(client: &Client, writer: &mut ShardWriter) {
    let _ = writer.shutdown().await;
    current::sleep(POLL).await;
    while client.line_handle().discard_input() && !client.is_killed() {
        current::sleep(POLL).await;
    }
}
