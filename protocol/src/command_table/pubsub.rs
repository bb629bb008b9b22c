//! The rows of publish and subscribe.

use super::Arity::{AtLeast, Exactly};
use super::flags::ALWAYS;
use super::{CommandId, CommandSpec, Coverage, Flags, Keys, Place, SubcommandSpec, command, subcommand};

const SUBSCRIPTION: &[Flags] =
    &[Flags::SUBSCRIPTION, Flags::PUBSUB, Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
const PUBLICATION: &[Flags] =
    &[Flags::PUBLISH, Flags::MAY_REPLICATE, Flags::PUBSUB, Flags::LOADING, Flags::STALE, Flags::FAST];
const INSPECTION: &[Flags] = &[Flags::PUBSUB, Flags::LOADING, Flags::STALE];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::Subscribe, "SUBSCRIBE", AtLeast(2), Keys::NONE, Place::Connection, SUBSCRIPTION)
        .also(&[Flags::STARTS_PUSHES])
        .covers(Coverage::Channels)
        .docs("2.0.0", "Starts receiving the messages of channels."),
    command(CommandId::Unsubscribe, "UNSUBSCRIBE", AtLeast(1), Keys::NONE, Place::Connection, SUBSCRIPTION)
        .docs("2.0.0", "Stops receiving the messages of the given channels, or of all."),
    command(CommandId::PSubscribe, "PSUBSCRIBE", AtLeast(2), Keys::NONE, Place::Connection, SUBSCRIPTION)
        .also(&[Flags::STARTS_PUSHES])
        .covers(Coverage::Subscription)
        .docs("2.0.0", "Starts receiving the messages of channels that match patterns."),
    command(CommandId::PUnsubscribe, "PUNSUBSCRIBE", AtLeast(1), Keys::NONE, Place::Connection, SUBSCRIPTION)
        .docs("2.0.0", "Cancels the given pattern subscriptions, or all."),
    command(CommandId::SSubscribe, "SSUBSCRIBE", AtLeast(2), Keys::ALL, Place::Connection, SUBSCRIPTION)
        .also(&[Flags::STARTS_PUSHES])
        .covers(Coverage::Subscription)
        .docs("7.0.0", "Starts receiving the messages of sharded channels."),
    command(CommandId::SUnsubscribe, "SUNSUBSCRIBE", AtLeast(1), Keys::ALL, Place::Connection, SUBSCRIPTION)
        .docs("7.0.0", "Cancels the given sharded subscriptions, or all."),
    command(CommandId::Publish, "PUBLISH", Exactly(3), Keys::NONE, Place::Connection, PUBLICATION)
        .covers(Coverage::Message)
        .docs("2.0.0", "Sends a message to a channel's subscribers on all nodes."),
    command(CommandId::SPublish, "SPUBLISH", Exactly(3), Keys::FIRST, Place::Connection, PUBLICATION)
        .covers(Coverage::Message)
        .docs("7.0.0", "Sends a message to the subscribers of a sharded channel."),
    command(CommandId::PubSub, "PUBSUB", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(PUBSUB)
        .docs("2.8.0", "Inspects this node's subscriptions."),
];

const PUBSUB: &[SubcommandSpec] = &[
    subcommand("CHANNELS", AtLeast(2), Place::Connection, INSPECTION)
        .covers(Coverage::EveryNode)
        .docs("2.8.0", "Names the channels that have subscribers."),
    subcommand("NUMPAT", Exactly(2), Place::Connection, INSPECTION)
        .covers(Coverage::EveryNode)
        .docs("2.8.0", "Counts the patterns that have subscribers."),
    subcommand("NUMSUB", AtLeast(2), Place::Connection, INSPECTION)
        .covers(Coverage::EveryNode)
        .docs("2.8.0", "Counts the subscribers of each given channel."),
    subcommand("SHARDCHANNELS", AtLeast(2), Place::Connection, INSPECTION)
        .covers(Coverage::EveryNode)
        .docs("7.0.0", "Names the sharded channels that have subscribers."),
    subcommand("SHARDNUMSUB", AtLeast(2), Place::Connection, INSPECTION)
        .covers(Coverage::EveryNode)
        .docs("7.0.0", "Counts the subscribers of each given sharded channel."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("6.2.0", "Explains how to use PUBSUB."),
];
