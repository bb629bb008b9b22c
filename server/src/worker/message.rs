//! The messages in a shard's mailbox.

use carousel_node::ToShard;
use carousel_peer::hello::ShardLinkHello;
use carousel_protocol::ShardId;

use super::forwarded::ForwardedBatch;
use super::tasks::Work;

/// A message from another thread.
pub enum Message {
    /// From the control thread or a background thread.
    Control(ToShard),
    /// A forwarded batch from another shard.
    Forwarded(Box<ForwardedBatch>),
    /// One of this shard's forwarded batches, with its replies.
    Returned {
        /// The shard that executed it.
        shard: ShardId,
        /// The batch.
        batch: Box<ForwardedBatch>,
    },
    /// A closure to run on the shard's thread.
    Work(Work),
    /// Another thread has used the shard, and leaves the end of the iteration to its own thread.
    Flush,
    /// Something has happened that this thread has subscribed to.
    News,
}

/// What a shard's worker leaves to the proxy of its thread.
pub(crate) enum ToProxy {
    /// See [`ToShard::ProxyLink`].
    Link(ShardLinkHello, carousel_tls::Socket),
    /// A transaction across nodes is overdue.
    Recovery(carousel_shard::distributed::Recovery),
}
