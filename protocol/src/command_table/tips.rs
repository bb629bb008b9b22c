//! Hints for clients and proxies about requests and replies, as `COMMAND` shows them.

use super::{CommandId, CommandSpec, Merge, Place, SubcommandSpec};

/// One hint. Source: "Command tips" of Redis' documentation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tip {
    /// The same request may be answered differently though no data changed.
    NondeterministicOutput,
    /// The reply's elements come in no particular order.
    NondeterministicOrder,
    /// To be sent to all nodes of a cluster, replicas too.
    ToAllNodes,
    /// To be sent to all primaries.
    ToAllShards,
    /// To be split by its keys and sent to their primaries.
    ToShardsOfKeys,
    /// To be sent in a way of its own.
    ToSome,
    /// The replies of several nodes are to be added up.
    AddUp,
    /// The smallest of several replies is the whole.
    Least,
    /// Of several replies all have to be good.
    AllSucceed,
    /// Several replies become one in a way of their own.
    OwnAggregate,
}

impl Tip {
    /// As `COMMAND` shows it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NondeterministicOutput => "nondeterministic_output",
            Self::NondeterministicOrder => "nondeterministic_output_order",
            Self::ToAllNodes => "request_policy:all_nodes",
            Self::ToAllShards => "request_policy:all_shards",
            Self::ToShardsOfKeys => "request_policy:multi_shard",
            Self::ToSome => "request_policy:special",
            Self::AddUp => "response_policy:agg_sum",
            Self::Least => "response_policy:agg_min",
            Self::AllSucceed => "response_policy:all_succeeded",
            Self::OwnAggregate => "response_policy:special",
        }
    }
}

impl SubcommandSpec {
    /// All hints, as `COMMAND` shows them.
    pub fn tip_names(&self) -> impl Iterator<Item = &'static str> {
        self.tips.iter().map(|tip| tip.name()).chain(self.response_policy)
    }
}

impl CommandSpec {
    /// All hints: what a node does with its shards a client should do with its nodes; the row has the others.
    pub fn all_tips(&self) -> impl Iterator<Item = Tip> {
        let request = match (self.place, self.merge) {
            // A cluster refuses it.
            _ if self.id == CommandId::SwapDb => None,
            (Place::AllShards, _) => Some(Tip::ToAllShards),
            (_, Merge::Sum | Merge::Ok | Merge::PerKey) => Some(Tip::ToShardsOfKeys),
            (_, Merge::None | Merge::Concat | Merge::Any) => None,
        };
        let response = match self.merge {
            Merge::Ok if self.id == CommandId::SwapDb => None,
            Merge::Sum => Some(Tip::AddUp),
            Merge::Ok => Some(Tip::AllSucceed),
            Merge::Any => Some(Tip::OwnAggregate),
            Merge::None | Merge::PerKey | Merge::Concat => None,
        };
        request.into_iter().chain(response).chain(self.tips.iter().copied())
    }
}
