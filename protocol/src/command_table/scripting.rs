//! The rows of scripts and functions.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::Change;
use super::Tip::{
    AllSucceed, NondeterministicOrder, NondeterministicOutput, OwnAggregate, ToAllNodes, ToAllShards,
};
use super::flags::ALWAYS;
use super::{CommandId, CommandSpec, Coverage, Flags, Keys, Place, SubcommandSpec, command, subcommand};

const RUNS: &[Flags] =
    &[Flags::SCRIPT, Flags::NOSCRIPT, Flags::STALE, Flags::SKIP_MONITOR, Flags::NO_MANDATORY_KEYS];
const RUNS_READ_ONLY: &[Flags] = &[
    Flags::SCRIPT,
    Flags::READONLY,
    Flags::NOSCRIPT,
    Flags::STALE,
    Flags::SKIP_MONITOR,
    Flags::NO_MANDATORY_KEYS,
];
const NOSCRIPT: &[Flags] = &[Flags::NOSCRIPT];
const WHILE_BUSY: &[Flags] = &[Flags::NOSCRIPT, Flags::ALLOW_BUSY];
const NOSCRIPT_STALE: &[Flags] = &[Flags::NOSCRIPT, Flags::STALE];
const NOSCRIPT_WRITE: &[Flags] = &[Flags::WRITE, Flags::NOSCRIPT];
const NOSCRIPT_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::NOSCRIPT];

pub(super) const ROWS: &[CommandSpec] = &[
    command(CommandId::Eval, "EVAL", AtLeast(3), Keys::counted(2), Place::Key, RUNS)
        .access(&[Change])
        .docs("2.6.0", "Runs a Lua script atomically."),
    command(CommandId::EvalSha, "EVALSHA", AtLeast(3), Keys::counted(2), Place::Key, RUNS)
        .access(&[Change])
        .docs("2.6.0", "Runs a cached Lua script, named by its SHA-1 digest."),
    command(CommandId::EvalRo, "EVAL_RO", AtLeast(3), Keys::counted(2), Place::Key, RUNS_READ_ONLY)
        .docs("7.0.0", "Works like EVAL, but the script may not write."),
    command(CommandId::EvalShaRo, "EVALSHA_RO", AtLeast(3), Keys::counted(2), Place::Key, RUNS_READ_ONLY)
        .docs("7.0.0", "Works like EVALSHA, but the script may not write."),
    command(CommandId::FCall, "FCALL", AtLeast(3), Keys::counted(2), Place::Key, RUNS)
        .access(&[Change])
        .docs("7.0.0", "Runs a function of a loaded library atomically."),
    command(CommandId::FCallRo, "FCALL_RO", AtLeast(3), Keys::counted(2), Place::Key, RUNS_READ_ONLY)
        .docs("7.0.0", "Works like FCALL for a function that has the no-writes flag."),
    command(CommandId::Script, "SCRIPT", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(SCRIPT)
        .docs("2.6.0", "Manages this node's cache of Lua scripts."),
    command(CommandId::Function, "FUNCTION", AtLeast(2), Keys::NONE, Place::Connection, &[])
        .subcommands(FUNCTION)
        .docs("7.0.0", "Manages the cluster's libraries of Lua functions."),
];

const SCRIPT: &[SubcommandSpec] = &[
    subcommand("DEBUG", Exactly(3), Place::Connection, NOSCRIPT)
        .docs("3.2.0", "Accepts only NO, because there is no script debugger."),
    subcommand("EXISTS", AtLeast(3), Place::Connection, NOSCRIPT)
        .tips(&[ToAllShards])
        .response_policy("response_policy:agg_logical_and")
        .also(&[Flags::NO_EFFECT])
        .docs("2.6.0", "Reports for each digest whether its script is cached."),
    subcommand("FLUSH", AtLeast(2), Place::Connection, NOSCRIPT)
        .tips(&[ToAllNodes, AllSucceed])
        .covers(Coverage::EveryNode)
        .docs("2.6.0", "Empties the script cache."),
    subcommand("KILL", Exactly(2), Place::Connection, WHILE_BUSY)
        .tips(&[ToAllShards])
        .response_policy("response_policy:one_succeeded")
        .covers(Coverage::EveryNode)
        .docs("2.6.0", "Stops a running script that has not written yet."),
    subcommand("LOAD", Exactly(3), Place::Connection, NOSCRIPT_STALE)
        .tips(&[ToAllNodes, AllSucceed])
        .covers(Coverage::EveryNode)
        .docs("2.6.0", "Caches a script without running it and returns its digest."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("5.0.0", "Explains how to use SCRIPT."),
];

const FUNCTION: &[SubcommandSpec] = &[
    subcommand("DELETE", Exactly(3), Place::Control, NOSCRIPT_WRITE)
        .tips(&[ToAllShards, AllSucceed])
        .docs("7.0.0", "Removes a library and its functions."),
    subcommand("DUMP", Exactly(2), Place::Connection, NOSCRIPT)
        .docs("7.0.0", "Encodes all libraries as a payload for FUNCTION RESTORE."),
    subcommand("FLUSH", AtLeast(2), Place::Control, NOSCRIPT_WRITE)
        .tips(&[ToAllShards, AllSucceed])
        .docs("7.0.0", "Removes all libraries."),
    subcommand("KILL", Exactly(2), Place::Connection, WHILE_BUSY)
        .tips(&[ToAllShards])
        .response_policy("response_policy:one_succeeded")
        .covers(Coverage::EveryNode)
        .docs("7.0.0", "Stops a running function that has not written yet."),
    subcommand("LIST", AtLeast(2), Place::Connection, NOSCRIPT)
        .tips(&[NondeterministicOrder])
        .docs("7.0.0", "Describes the libraries and their functions."),
    subcommand("LOAD", AtLeast(3), Place::Control, NOSCRIPT_GROWING)
        .tips(&[ToAllShards, AllSucceed])
        .docs("7.0.0", "Adds or replaces a library."),
    subcommand("RESTORE", AtLeast(3), Place::Control, NOSCRIPT_GROWING)
        .tips(&[ToAllShards, AllSucceed])
        .docs("7.0.0", "Loads the libraries in a FUNCTION DUMP payload."),
    subcommand("STATS", Exactly(2), Place::Connection, WHILE_BUSY)
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .docs("7.0.0", "Shows the running function and counts libraries and functions."),
    subcommand("HELP", Exactly(2), Place::Connection, ALWAYS).docs("7.0.0", "Explains how to use FUNCTION."),
];
