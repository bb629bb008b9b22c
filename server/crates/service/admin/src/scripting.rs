//! SCRIPT, and the subcommands of FUNCTION that change no library. The control thread answers the others.

use carousel_commands::glob::{Case, glob_match};
use carousel_commands::subcommand::{help, subcommand};
use carousel_node::NodeView;
use carousel_node::clients::session::Session;
use carousel_node::scripting::{Kind, Scripts};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_script::{Library, Sha};
use carousel_store::rdb;

use crate::control_request::function::is_flush_mode;

const SCRIPT_HELP: &str = "\
SCRIPT <subcommand> [<argument> ...], where <subcommand> is one of:
DEBUG NO
    Do nothing. There is no script debugger.
EXISTS <sha1> [<sha1> ...]
    Report for each digest whether this node has its script.
FLUSH [ASYNC|SYNC]
    Remove all scripts from this node.
KILL
    Stop a running script that has not written yet.
LOAD <script>
    Store <script> on this node for EVALSHA, and return its digest.
HELP
    Show this list.";

const FUNCTION_HELP: &str = "\
FUNCTION <subcommand> [<argument> ...], where <subcommand> is one of:
DELETE <library>
    Remove a library from the cluster.
DUMP
    Return all libraries as a payload for FUNCTION RESTORE.
FLUSH [ASYNC|SYNC]
    Remove all libraries from the cluster.
KILL
    Stop a running function that has not written yet.
LIST [LIBRARYNAME <pattern>] [WITHCODE]
    Describe the libraries and their functions.
LOAD [REPLACE] <code>
    Add a library to the cluster, and return its name.
RESTORE <payload> [APPEND|REPLACE|FLUSH]
    Add the libraries of a payload. REPLACE overwrites those of the same name; FLUSH removes all others.
STATS
    Show the running function, and count libraries and functions.
HELP
    Show this list.";

pub(super) fn execute(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    _session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    let Some(sub) = subcommand(spec, argv, reply) else { return };
    let scripts = &node.scripts;
    let args = argv.skip(2);
    let kind = if spec.id == CommandId::Script { Kind::Script } else { Kind::Function };
    match (kind, sub.name) {
        (_, "KILL") => match scripts.running.kill(kind) {
            Ok(()) => reply.ok(),
            Err(text) => reply.error(text),
        },
        (Kind::Script, "LOAD") => match scripts.cache.load(args.get(0)) {
            Ok(sha) => reply.bulk(sha.to_string().as_bytes()),
            Err(text) => reply.error(&text),
        },
        (Kind::Script, "EXISTS") => {
            reply.array(args.len());
            for hex in args {
                reply.integer(Sha::parse(hex).is_some_and(|sha| scripts.cache.contains(&sha)).into());
            }
        }
        (Kind::Script, "FLUSH") if args.len() <= 1 && args.iter().all(is_flush_mode) => {
            scripts.cache.flush();
            reply.ok();
        }
        (Kind::Script, "FLUSH") => reply.error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
        (Kind::Script, "DEBUG") if args.get(0).eq_ignore_ascii_case(b"NO") => reply.ok(),
        (Kind::Script, "DEBUG") => {
            reply.error("ERR there is no script debugger: only SCRIPT DEBUG NO is accepted")
        }
        (Kind::Script, "HELP") => help(reply, SCRIPT_HELP),
        (Kind::Function, "LIST") => list(args, scripts, reply),
        (Kind::Function, "STATS") => stats(scripts, reply),
        (Kind::Function, "DUMP") => {
            reply.bulk(&rdb::functions::save(scripts.functions().libraries().map(Library::source)));
        }
        (Kind::Function, "HELP") => help(reply, FUNCTION_HELP),
        (_, name) => reply.error(&format!("ERR {} {name} is not allowed here", spec.name)),
    }
}

fn list(args: Argv<'_>, scripts: &Scripts, reply: &mut ReplyWriter<'_>) {
    let mut with_code = false;
    let mut pattern = None;
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if !with_code && arg.eq_ignore_ascii_case(b"WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && arg.eq_ignore_ascii_case(b"LIBRARYNAME") {
            pattern = args.next();
            if pattern.is_none() {
                return reply.error("ERR library name argument was not given");
            }
        } else {
            return reply.error_bytes(&[b"ERR Unknown argument ", &arg[..arg.len().min(128)]].concat());
        }
    }
    let functions = scripts.functions();
    let matching = functions.libraries().filter(|library| {
        pattern.is_none_or(|pattern| glob_match(pattern, library.name().as_bytes(), Case::Insensitive))
    });
    reply.array(matching.clone().count());
    matching.for_each(|library| describe(library, with_code, reply));
}

fn describe(library: &Library, with_code: bool, reply: &mut ReplyWriter<'_>) {
    reply.map(3 + usize::from(with_code));
    for text in ["library_name", library.name(), "engine", "LUA", "functions"] {
        reply.bulk(text.as_bytes());
    }
    reply.array(library.declarations().len());
    for function in library.declarations() {
        reply.map(3);
        for text in ["name", &function.name, "description"] {
            reply.bulk(text.as_bytes());
        }
        match &function.description {
            Some(description) => reply.bulk(description),
            None => reply.null(),
        }
        reply.bulk(b"flags");
        reply.set(function.flags.names().count());
        function.flags.names().for_each(|name| reply.simple(name));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(library.source());
    }
}

fn stats(scripts: &Scripts, reply: &mut ReplyWriter<'_>) {
    reply.map(2);
    reply.bulk(b"running_script");
    match scripts.running.oldest_function() {
        Some(run) => {
            reply.map(3);
            for text in ["name", run.function.as_deref().unwrap_or_default(), "command"] {
                reply.bulk(text.as_bytes());
            }
            reply.array(run.command.len());
            run.command.iter().for_each(|arg| reply.bulk(arg));
            reply.bulk(b"duration_ms");
            reply.integer(run.started.elapsed().as_millis() as i64);
        }
        None => reply.null(),
    }
    let functions = scripts.functions();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.integer(functions.library_count() as i64);
    reply.bulk(b"functions_count");
    reply.integer(functions.function_count() as i64);
}
