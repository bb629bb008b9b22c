//! SUBSCRIBE, PUBLISH, PUBSUB and their variants for patterns and shard channels.

use carousel_commands::error::subcommand_syntax_error;
use carousel_commands::subcommand::{help, subcommand};
use carousel_node::clients::pubsub::{Kind, Message, confirm};
use carousel_node::clients::session::Session;
use carousel_node::{MapView, NodeView};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{SlotId, key_slot};
use carousel_settings::CrossSlot;
use carousel_shard::{Redirection, Refusal};

/// Executes a publish/subscribe command. Those that subscribe or unsubscribe write one reply per name.
pub(super) fn execute(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    match spec.id {
        CommandId::Publish | CommandId::SPublish => publish(spec, argv, session, node, reply),
        CommandId::Subscribe => subscribe(Kind::Channel, "subscribe", argv, session, node, reply),
        CommandId::PSubscribe => subscribe(Kind::Pattern, "psubscribe", argv, session, node, reply),
        CommandId::SSubscribe => ssubscribe(argv, session, node, reply),
        CommandId::Unsubscribe => unsubscribe(Kind::Channel, "unsubscribe", argv, session, reply),
        CommandId::PUnsubscribe => unsubscribe(Kind::Pattern, "punsubscribe", argv, session, reply),
        CommandId::SUnsubscribe => unsubscribe(Kind::ShardChannel, "sunsubscribe", argv, session, reply),
        CommandId::PubSub => pubsub(spec, argv, session, node, reply),
        other => unreachable!("{other:?} is not a publish/subscribe command"),
    }
}

/// The error for a command that a RESP2 subscriber may not send, because its reply could be mistaken for a message.
pub fn refusal(spec: &CommandSpec, argv: Argv<'_>) -> Option<String> {
    use CommandId::{
        PSubscribe, PUnsubscribe, Ping, Quit, Reset, SSubscribe, SUnsubscribe, Subscribe, Unsubscribe,
    };
    let allowed =
        [Subscribe, PSubscribe, SSubscribe, Unsubscribe, PUnsubscribe, SUnsubscribe, Ping, Quit, Reset];
    (!allowed.contains(&spec.id)).then(|| {
        format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            spec.entry_for(argv).name()
        )
    })
}

fn subscribe(
    kind: Kind,
    word: &str,
    argv: Argv<'_>,
    session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    let subscriber = session.subscriber.get_or_insert_with(|| node.pubsub.join(session.client.clone()));
    for name in argv.iter().skip(1) {
        subscriber.subscribe(kind, name);
        confirm(reply, word, Some(name), kind, &session.client);
    }
}

/// Without names, ends all subscriptions of that kind.
fn unsubscribe(kind: Kind, word: &str, argv: Argv<'_>, session: &Session, reply: &mut ReplyWriter<'_>) {
    let names: Vec<Box<[u8]>> = match &session.subscriber {
        Some(subscriber) if argv.len() == 1 => subscriber.names(kind),
        _ => argv.iter().skip(1).map(Box::from).collect(),
    };
    if names.is_empty() {
        confirm(reply, word, None, kind, &session.client);
    }
    for name in &names {
        if let Some(subscriber) = &session.subscriber {
            subscriber.unsubscribe(kind, name);
        }
        confirm(reply, word, Some(name), kind, &session.client);
    }
}

fn ssubscribe(argv: Argv<'_>, session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    let map_version = node.map.version();
    let map = node.map();
    let slot = key_slot(argv.get(1));
    let is_strict = node.settings().cross_slot == CrossSlot::Strict || map.state.members.len() > 1;
    if is_strict && !session.kind().relays() && argv.iter().skip(2).any(|channel| key_slot(channel) != slot) {
        return reply.error("CROSSSLOT Keys in request don't hash to the same slot");
    }
    if !map.serves_channels(slot, &session.client) {
        return reply.error(&redirect(slot, &map, node, session));
    }
    subscribe(Kind::ShardChannel, "ssubscribe", argv, session, node, reply);
    if node.map.version() != map_version {
        // The slot may have left between the check and the subscription.
        node.end_moved_subscriptions();
    }
}

fn publish(
    spec: &CommandSpec,
    argv: Argv<'_>,
    session: &Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    let map = node.map();
    let message =
        Message { is_sharded: spec.id == CommandId::SPublish, channel: argv.get(1), payload: argv.get(2) };
    match map.forward_of(message) {
        Some(forward) => reply.integer(node.publish(message, forward) as i64),
        None => reply.error(&redirect(key_slot(message.channel), &map, node, session)),
    }
}

/// The error for a shard channel that this node does not serve.
fn redirect(slot: SlotId, map: &MapView, node: &NodeView, session: &Session) -> String {
    let primary = map.state.slots.run_of(slot).map(|run| run.primary());
    let reachable = primary.filter(|id| *id != map.me && !map.unreachable.contains(id));
    let Some(member) = reachable.and_then(|id| map.member(id)) else {
        return "CLUSTERDOWN Hash slot not served".into();
    };
    let to =
        Redirection::new(slot, member.spec.id, &map.state, node.settings().cluster_preferred_endpoint_type);
    Refusal::Redirect(to).into_text_for(session.is_tls).into()
}

fn pubsub(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    session: &Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    let Some(sub) = subcommand(spec, argv, reply) else { return };
    let kind = if sub.name.starts_with("SHARD") { Kind::ShardChannel } else { Kind::Channel };
    // A script cannot ask the other nodes, as a client's own `PUBSUB` does. Its session has no id.
    let map = (session.id == 0 && session.kind().relays()).then(|| node.map());
    let names_of = |kind, pattern| {
        let mut names = map
            .as_ref()
            .map(|map| node.pubsub.remote_names(kind, pattern, &map.unreachable))
            .unwrap_or_default();
        names.extend(node.pubsub.names(kind, pattern, session.kind().only_shard()));
        names
    };
    match sub.name {
        "CHANNELS" | "SHARDCHANNELS" if argv.len() > 3 => subcommand_syntax_error(argv, reply),
        "CHANNELS" | "SHARDCHANNELS" => {
            let names = names_of(kind, argv.iter().nth(2));
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }
        "NUMSUB" | "SHARDNUMSUB" => {
            reply.array(2 * (argv.len() - 2));
            for channel in argv.iter().skip(2) {
                reply.bulk(channel);
                let remote = map
                    .as_ref()
                    .map_or(0, |map| node.pubsub.remote_subscriber_count(kind, channel, &map.unreachable));
                reply.integer(
                    (node.pubsub.subscriber_count(kind, channel, session.kind().only_shard()) + remote)
                        as i64,
                );
            }
        }
        "NUMPAT" if session.kind().only_shard().is_some() || map.is_some() => {
            reply.integer(names_of(Kind::Pattern, None).len() as i64);
        }
        "NUMPAT" => reply.integer(node.pubsub.name_count(Kind::Pattern) as i64),
        "HELP" => help(reply, HELP),
        other => unreachable!("PUBSUB {other} is in the table and has no handler"),
    }
}

const HELP: &str = "\
PUBSUB <subcommand> [<argument> ...], where <subcommand> is one of:
CHANNELS [<pattern>]
    Name the channels that have a subscriber on this node.
NUMPAT
    Count the distinct patterns that have a subscriber on this node.
NUMSUB [<channel> ...]
    Count each channel's subscribers on this node. Patterns are not counted.
SHARDCHANNELS [<pattern>]
    As CHANNELS, for shard channels.
SHARDNUMSUB [<channel> ...]
    As NUMSUB, for shard channels.
HELP
    Show this list.";

#[cfg(test)]
mod tests {
    use carousel_node::clients::Activity;

    use crate::commands::testing::{Tester, check};

    fn pushed(tester: &Tester) -> String {
        tester.session.client.pushed(Activity::Reading).unwrap_or_default()
    }

    #[test]
    fn a_message_reaches_each_matching_subscription_in_the_subscribers_protocol() {
        let mut publisher = Tester::new();
        let [mut resp2, mut resp3] = [(); 2].map(|()| Tester::of(publisher.node.clone()));
        resp3.run("HELLO 3");
        check(
            &mut resp2,
            &[
                ("SUBSCRIBE a a", "*3|$9|subscribe|$1|a|:1|*3|$9|subscribe|$1|a|:1|"),
                ("PSUBSCRIBE ?", "*3|$10|psubscribe|$1|?|:2|"),
                ("SSUBSCRIBE a", "*3|$10|ssubscribe|$1|a|:1|"),
                ("PING", "*2|$4|pong|$0||"),
            ],
        );
        check(&mut resp3, &[("SUBSCRIBE a", ">3|$9|subscribe|$1|a|:1|"), ("PING", "+PONG|")]);
        check(
            &mut publisher,
            &[
                ("PUBLISH a 1", ":3|"),
                ("SPUBLISH a 2", ":1|"),
                ("PUBLISH other 3", ":0|"),
                ("PUBSUB NUMSUB a b", "*4|$1|a|:2|$1|b|:0|"),
                ("PUBSUB SHARDCHANNELS a*", "*1|$1|a|"),
                ("PUBSUB CHANNELS b*", "*0|"),
                ("PUBSUB NUMPAT", ":1|"),
            ],
        );
        assert_eq!(
            pushed(&resp2),
            "*3|$7|message|$1|a|$1|1|*4|$8|pmessage|$1|?|$1|a|$1|1|*3|$8|smessage|$1|a|$1|2|"
        );
        assert_eq!(pushed(&resp3), ">3|$7|message|$1|a|$1|1|");
        assert!(publisher.run("CLIENT LIST TYPE pubsub").contains(" flags=P db=0 sub=1 psub=1 ssub=1 "));
    }

    #[test]
    fn subscriptions_end_by_request_by_reset_and_with_the_connection() {
        let mut tester = Tester::new();
        let node = tester.node.clone();
        tester.run("SUBSCRIBE a b");
        check(
            &mut tester,
            &[
                ("PUNSUBSCRIBE", "*3|$12|punsubscribe|$-1|:2|"),
                ("UNSUBSCRIBE", "*3|$11|unsubscribe|$1|a|:1|*3|$11|unsubscribe|$1|b|:0|"),
                ("PING", "+PONG|"),
            ],
        );
        assert_eq!(node.pubsub.client_count(), 0);
        tester.run("PSUBSCRIBE *");
        check(&mut tester, &[("RESET", "+RESET|"), ("PUBLISH a 1", ":0|")]);
        tester.run("SSUBSCRIBE a");
        assert_eq!(node.pubsub.client_count(), 1);
        drop(tester);
        assert_eq!(node.pubsub.client_count(), 0);
    }
}
