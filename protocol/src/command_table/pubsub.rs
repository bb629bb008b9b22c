//! The rows of publish and subscribe.

use super::Arity::{AtLeast, Exactly};
use super::{CommandId, CommandSpec, Flags, Keys, Place, SubcommandSpec};

const SUBSCRIPTION: &[Flags] = &[Flags::PUBSUB, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const PUBLICATION: &[Flags] = &[Flags::PUBSUB, Flags::LOADING, Flags::STALE, Flags::FAST];
const INSPECTION: &[Flags] = &[Flags::PUBSUB, Flags::LOADING, Flags::STALE];
const ALWAYS: &[Flags] = &[Flags::LOADING, Flags::STALE];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::Subscribe, "SUBSCRIBE", AtLeast(2), Keys::NONE, Place::Connection)
        .flags(SUBSCRIPTION)
        .docs("pubsub", "2.0.0", "Starts receiving the messages of channels."),
    CommandSpec::new(CommandId::Unsubscribe, "UNSUBSCRIBE", AtLeast(1), Keys::NONE, Place::Connection)
        .flags(SUBSCRIPTION)
        .docs("pubsub", "2.0.0", "Stops receiving the messages of the given channels, or of all."),
    CommandSpec::new(CommandId::PSubscribe, "PSUBSCRIBE", AtLeast(2), Keys::NONE, Place::Connection)
        .flags(SUBSCRIPTION)
        .docs("pubsub", "2.0.0", "Starts receiving the messages of channels that match patterns."),
    CommandSpec::new(CommandId::PUnsubscribe, "PUNSUBSCRIBE", AtLeast(1), Keys::NONE, Place::Connection)
        .flags(SUBSCRIPTION)
        .docs("pubsub", "2.0.0", "Cancels the given pattern subscriptions, or all."),
    CommandSpec::new(CommandId::SSubscribe, "SSUBSCRIBE", AtLeast(2), Keys::ALL, Place::Connection)
        .flags(SUBSCRIPTION)
        .docs("pubsub", "7.0.0", "Starts receiving the messages of sharded channels."),
    CommandSpec::new(CommandId::SUnsubscribe, "SUNSUBSCRIBE", AtLeast(1), Keys::ALL, Place::Connection)
        .flags(SUBSCRIPTION)
        .docs("pubsub", "7.0.0", "Cancels the given sharded subscriptions, or all."),
    CommandSpec::new(CommandId::Publish, "PUBLISH", Exactly(3), Keys::NONE, Place::Connection)
        .flags(PUBLICATION)
        .docs("pubsub", "2.0.0", "Sends a message to a channel's subscribers on all nodes."),
    CommandSpec::new(CommandId::SPublish, "SPUBLISH", Exactly(3), Keys::FIRST, Place::Connection)
        .flags(PUBLICATION)
        .docs("pubsub", "7.0.0", "Sends a message to the subscribers of a sharded channel."),
    CommandSpec::new(CommandId::PubSub, "PUBSUB", AtLeast(2), Keys::NONE, Place::Connection)
        .subcommands(PUBSUB)
        .docs("pubsub", "2.8.0", "Inspects this node's subscriptions."),
];

const PUBSUB: &[SubcommandSpec] = &[
    SubcommandSpec::new("CHANNELS", AtLeast(2), Place::Connection)
        .flags(INSPECTION)
        .docs("2.8.0", "Names the channels that have subscribers."),
    SubcommandSpec::new("NUMPAT", Exactly(2), Place::Connection)
        .flags(INSPECTION)
        .docs("2.8.0", "Counts the patterns that have subscribers."),
    SubcommandSpec::new("NUMSUB", AtLeast(2), Place::Connection)
        .flags(INSPECTION)
        .docs("2.8.0", "Counts the subscribers of each given channel."),
    SubcommandSpec::new("SHARDCHANNELS", AtLeast(2), Place::Connection)
        .flags(INSPECTION)
        .docs("7.0.0", "Names the sharded channels that have subscribers."),
    SubcommandSpec::new("SHARDNUMSUB", AtLeast(2), Place::Connection)
        .flags(INSPECTION)
        .docs("7.0.0", "Counts the subscribers of each given sharded channel."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("6.2.0", "Explains how to use PUBSUB."),
];
