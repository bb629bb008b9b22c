//! What a command covers for a client that sees the cluster as one server.

/// The nodes that a command concerns, for a client of a standalone cluster or of the proxy port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coverage {
    /// The primaries of its keys. Without keys, the client's own node.
    Own,
    /// Every node executes it, and the replies are merged.
    EveryNode,
    /// An operator's command, which covers all nodes if `server-scope` says so.
    Scoped(Scoped),
    /// Every node delivers its message.
    Message,
    /// A subscription to channels. Other nodes must know of it first if one is a channel of keyspace events.
    Channels,
    /// A subscription that other nodes must know of first.
    Subscription,
    /// Once it turns tracking on, the client's node must hear of the changes on other nodes.
    Tracking,
    /// The command shows or changes which node has a slot, and one server has no slots.
    SlotMap,
    /// The command is refused.
    Unavailable,
}

/// How an operator's command covers all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scoped {
    /// The cluster stores the settings, under any `server-scope`.
    Configure,
    /// Each node writes its file, under any `server-scope`.
    Rewrite,
    /// Each node resets its counters.
    ResetStats,
    /// The counters are summed.
    Info,
    /// The logs are merged.
    Log,
    /// The client gets the lines of all nodes.
    Monitor,
    /// Each node starts a checkpoint.
    Save,
    /// The oldest time counts.
    LastSave,
}
