//! Subcommands: finding the one that a request names, and HELP replies.

use carousel_protocol::command_table::{CommandId, CommandSpec, Place, SubcommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};

/// The subcommand that a request names; answers with an error where it is unknown or its arity is wrong.
pub fn subcommand(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Option<&'static SubcommandSpec> {
    let Some(sub) = spec.subcommand(argv.get(1)) else {
        let given = &argv.get(1)[..argv.get(1).len().min(128)];
        let mut text = b"ERR unknown subcommand '".to_vec();
        text.extend_from_slice(given);
        let advice =
            alternative(spec, given).map_or_else(|| format!("Try {} HELP.", spec.name), String::from);
        text.extend_from_slice(format!("'. {advice}").as_bytes());
        reply.error_bytes(&text);
        return None;
    };
    if !sub.arity.fits(argv.len()) {
        let (name, sub) = (spec.name.to_ascii_lowercase(), sub.name.to_ascii_lowercase());
        reply.error(&format!("ERR wrong number of arguments for '{name}|{sub}' command"));
        return None;
    }
    Some(sub)
}

/// What to use in place of a `CLUSTER` subcommand of Redis or Valkey that has no meaning here.
fn alternative(spec: &CommandSpec, name: &[u8]) -> Option<&'static str> {
    match (spec.id, &name.to_ascii_uppercase()[..]) {
        (CommandId::Cluster, b"FAILOVER") => {
            Some("Use 'cluster-admin failover NODE' to move a node's primary slots to their replicas.")
        }
        (CommandId::Cluster, b"COUNT-FAILURE-REPORTS") => {
            Some("Use 'cluster-admin status' to see which nodes are down.")
        }
        (CommandId::Cluster, b"MIGRATION" | b"SYNCSLOTS") => {
            Some("Use 'cluster-admin migrate' or CLUSTER MIGRATESLOTS to move slots.")
        }
        _ => None,
    }
}

/// The error reply to a request whose subcommand is unknown or has another number of arguments, if it is such a one.
pub fn wrong_subcommand(spec: &'static CommandSpec, argv: Argv<'_>) -> Option<Vec<u8>> {
    // Nodes say more to each other than the row of CAROUSEL has.
    let is_told_all = spec.place != Place::Control && !spec.shown_subcommands().is_empty();
    let names_one = is_told_all && argv.len() > 1;
    let mut error = Vec::new();
    let is_wrong =
        names_one && subcommand(spec, argv, &mut ReplyWriter::new(&mut error, Version::Resp2)).is_none();
    is_wrong.then_some(error)
}

/// The lines of a HELP subcommand, as simple strings.
pub fn help(reply: &mut ReplyWriter<'_>, lines: &str) {
    reply.array(lines.lines().count());
    lines.lines().for_each(|line| reply.simple(line));
}

/// `ERR syntax error`.
pub fn syntax_error(reply: &mut ReplyWriter<'_>) {
    reply.error("ERR syntax error");
}

/// The reply to `OBJECT HELP`.
pub const OBJECT_HELP: &str = "\
OBJECT <subcommand> [<argument> ...], where <subcommand> is one of:
ENCODING <key>
    Name the Redis encoding that corresponds to the value at <key>.
FREQ <key>
    Report the usage counter by which eviction ranks <key>. Needs an LFU policy.
IDLETIME <key>
    Report for how many seconds <key> has been unused. Fails under an LFU policy.
REFCOUNT <key>
    Reply 1 if <key> exists: values are never shared.
HELP
    Show this list.";

/// The reply to `XGROUP HELP`.
pub const XGROUP_HELP: &str = "\
XGROUP <subcommand> [<argument> ...], where <subcommand> is one of:
CREATE <key> <group> (<id> | $) [MKSTREAM] [ENTRIESREAD <count>]
    Add a group that reads the entries after <id>; $ is the last id. MKSTREAM creates a missing stream.
CREATECONSUMER <key> <group> <consumer>
    Add a consumer to a group.
DELCONSUMER <key> <group> <consumer>
    Remove a consumer and its pending entries from a group.
DESTROY <key> <group>
    Remove a group.
SETID <key> <group> (<id> | $) [ENTRIESREAD <count>]
    Set the id after which a group reads next.
HELP
    Show this list.";

/// The reply to `XINFO HELP`.
pub const XINFO_HELP: &str = "\
XINFO <subcommand> [<argument> ...], where <subcommand> is one of:
CONSUMERS <key> <group>
    Describe each consumer of a group.
GROUPS <key>
    Describe each group of a stream.
STREAM <key> [FULL [COUNT <count>]]
    Describe a stream. FULL adds its entries, groups and pending entries.
HELP
    Show this list.";
