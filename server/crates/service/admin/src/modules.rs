//! `MODULE`: Carousel loads no modules, and names those whose commands it has built in.

use carousel_commands::subcommand::{help, subcommand};
use carousel_extensions::MODULES;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};

const MODULE_HELP: &str = "\
MODULE <subcommand>. Subcommands are:
LIST
    Name the modules of Redis whose commands are built in. No others can be loaded.
HELP
    Print this help.";

const JSON_DEBUG_HELP: &str = "\
JSON.DEBUG <subcommand>. Subcommands are:
MEMORY <key> [<path>]
    Return the sizes of the values at the path, in bytes.
HELP
    Print this help.";

/// `MODULE`, and `JSON.DEBUG HELP`.
pub(super) fn execute(spec: &'static CommandSpec, argv: Argv<'_>, reply: &mut ReplyWriter<'_>) {
    match subcommand(spec, argv, reply).map(|sub| sub.name) {
        Some("LIST") => list(reply),
        Some(_) => help(reply, if spec.id == CommandId::Module { MODULE_HELP } else { JSON_DEBUG_HELP }),
        None => {}
    }
}

/// The list of `MODULE LIST` and `HELLO`.
pub(super) fn list(reply: &mut ReplyWriter<'_>) {
    reply.array(MODULES.len());
    for (name, version) in MODULES {
        reply.map(4);
        [&b"name"[..], name.as_bytes(), b"ver"].iter().for_each(|text| reply.bulk(text));
        reply.integer(version.into());
        [&b"path"[..], b"built-in", b"args"].iter().for_each(|text| reply.bulk(text));
        reply.array(0);
    }
}

/// The values of the fields `module` of `INFO`.
pub(super) fn info_values() -> impl Iterator<Item = String> {
    MODULES.iter().map(|(name, version)| {
        format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]")
    })
}
