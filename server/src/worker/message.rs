//! The messages in a shard's mailbox.

use carousel_node::ToShard;
use carousel_peer::hello::ShardLinkHello;

use super::tasks::Work;

/// A message from another thread.
pub enum Message {
    /// From the control thread or a background thread.
    Control(ToShard),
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
    /// The node has published another map.
    NewMap,
    /// A transaction across nodes is overdue.
    Recovery(carousel_shard::distributed::Recovery),
}
