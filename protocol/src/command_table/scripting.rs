//! The rows of scripts and functions.

use super::Arity::{AtLeast, Exactly};
use super::KeyAccess::Change;
use super::Tip::{
    AllSucceed, NondeterministicOrder, NondeterministicOutput, OwnAggregate, ToAllNodes, ToAllShards,
};
use super::{CommandId, CommandSpec, Flags, Keys, Place, SubcommandSpec};

const RUNS: &[Flags] = &[Flags::NOSCRIPT, Flags::STALE, Flags::SKIP_MONITOR, Flags::NO_MANDATORY_KEYS];
const RUNS_READ_ONLY: &[Flags] =
    &[Flags::READONLY, Flags::NOSCRIPT, Flags::STALE, Flags::SKIP_MONITOR, Flags::NO_MANDATORY_KEYS];
const NOSCRIPT: &[Flags] = &[Flags::NOSCRIPT];
const WHILE_BUSY: &[Flags] = &[Flags::NOSCRIPT, Flags::ALLOW_BUSY];
const NOSCRIPT_STALE: &[Flags] = &[Flags::NOSCRIPT, Flags::STALE];
const ALWAYS: &[Flags] = &[Flags::LOADING, Flags::STALE];
const NOSCRIPT_WRITE: &[Flags] = &[Flags::WRITE, Flags::NOSCRIPT];
const NOSCRIPT_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::NOSCRIPT];

pub(super) const ROWS: &[CommandSpec] = &[
    CommandSpec::new(CommandId::Eval, "EVAL", AtLeast(3), Keys::counted(2), Place::Key)
        .access(&[Change])
        .flags(RUNS)
        .docs("scripting", "2.6.0", "Runs a Lua script atomically."),
    CommandSpec::new(CommandId::EvalSha, "EVALSHA", AtLeast(3), Keys::counted(2), Place::Key)
        .access(&[Change])
        .flags(RUNS)
        .docs("scripting", "2.6.0", "Runs a cached Lua script, named by its SHA-1 digest."),
    CommandSpec::new(CommandId::EvalRo, "EVAL_RO", AtLeast(3), Keys::counted(2), Place::Key)
        .flags(RUNS_READ_ONLY)
        .docs("scripting", "7.0.0", "Works like EVAL, but the script may not write."),
    CommandSpec::new(CommandId::EvalShaRo, "EVALSHA_RO", AtLeast(3), Keys::counted(2), Place::Key)
        .flags(RUNS_READ_ONLY)
        .docs("scripting", "7.0.0", "Works like EVALSHA, but the script may not write."),
    CommandSpec::new(CommandId::FCall, "FCALL", AtLeast(3), Keys::counted(2), Place::Key)
        .access(&[Change])
        .flags(RUNS)
        .docs("scripting", "7.0.0", "Runs a function of a loaded library atomically."),
    CommandSpec::new(CommandId::FCallRo, "FCALL_RO", AtLeast(3), Keys::counted(2), Place::Key)
        .flags(RUNS_READ_ONLY)
        .docs("scripting", "7.0.0", "Works like FCALL for a function that has the no-writes flag."),
    CommandSpec::new(CommandId::Script, "SCRIPT", AtLeast(2), Keys::NONE, Place::Connection)
        .subcommands(SCRIPT)
        .docs("scripting", "2.6.0", "Manages this node's cache of Lua scripts."),
    CommandSpec::new(CommandId::Function, "FUNCTION", AtLeast(2), Keys::NONE, Place::Connection)
        .subcommands(FUNCTION)
        .docs("scripting", "7.0.0", "Manages the cluster's libraries of Lua functions."),
];

const SCRIPT: &[SubcommandSpec] = &[
    SubcommandSpec::new("DEBUG", Exactly(3), Place::Connection)
        .flags(NOSCRIPT)
        .docs("3.2.0", "Accepts only NO, because there is no script debugger."),
    SubcommandSpec::new("EXISTS", AtLeast(3), Place::Connection)
        .tips(&[ToAllShards])
        .response_policy("response_policy:agg_logical_and")
        .flags(NOSCRIPT)
        .docs("2.6.0", "Reports for each digest whether its script is cached."),
    SubcommandSpec::new("FLUSH", AtLeast(2), Place::Connection)
        .tips(&[ToAllNodes, AllSucceed])
        .flags(NOSCRIPT)
        .docs("2.6.0", "Empties the script cache."),
    SubcommandSpec::new("KILL", Exactly(2), Place::Connection)
        .tips(&[ToAllShards])
        .response_policy("response_policy:one_succeeded")
        .flags(WHILE_BUSY)
        .docs("2.6.0", "Stops a running script that has not written yet."),
    SubcommandSpec::new("LOAD", Exactly(3), Place::Connection)
        .tips(&[ToAllNodes, AllSucceed])
        .flags(NOSCRIPT_STALE)
        .docs("2.6.0", "Caches a script without running it and returns its digest."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("5.0.0", "Explains how to use SCRIPT."),
];

const FUNCTION: &[SubcommandSpec] = &[
    SubcommandSpec::new("DELETE", Exactly(3), Place::Control)
        .tips(&[ToAllShards, AllSucceed])
        .flags(NOSCRIPT_WRITE)
        .docs("7.0.0", "Removes a library and its functions."),
    SubcommandSpec::new("DUMP", Exactly(2), Place::Connection)
        .flags(NOSCRIPT)
        .docs("7.0.0", "Encodes all libraries as a payload for FUNCTION RESTORE."),
    SubcommandSpec::new("FLUSH", AtLeast(2), Place::Control)
        .tips(&[ToAllShards, AllSucceed])
        .flags(NOSCRIPT_WRITE)
        .docs("7.0.0", "Removes all libraries."),
    SubcommandSpec::new("KILL", Exactly(2), Place::Connection)
        .tips(&[ToAllShards])
        .response_policy("response_policy:one_succeeded")
        .flags(WHILE_BUSY)
        .docs("7.0.0", "Stops a running function that has not written yet."),
    SubcommandSpec::new("LIST", AtLeast(2), Place::Connection)
        .tips(&[NondeterministicOrder])
        .flags(NOSCRIPT)
        .docs("7.0.0", "Describes the libraries and their functions."),
    SubcommandSpec::new("LOAD", AtLeast(3), Place::Control)
        .tips(&[ToAllShards, AllSucceed])
        .flags(NOSCRIPT_GROWING)
        .docs("7.0.0", "Adds or replaces a library."),
    SubcommandSpec::new("RESTORE", AtLeast(3), Place::Control)
        .tips(&[ToAllShards, AllSucceed])
        .flags(NOSCRIPT_GROWING)
        .docs("7.0.0", "Loads the libraries in a FUNCTION DUMP payload."),
    SubcommandSpec::new("STATS", Exactly(2), Place::Connection)
        .tips(&[NondeterministicOutput, ToAllShards, OwnAggregate])
        .flags(WHILE_BUSY)
        .docs("7.0.0", "Shows the running function and counts libraries and functions."),
    SubcommandSpec::new("HELP", Exactly(2), Place::Connection)
        .flags(ALWAYS)
        .docs("7.0.0", "Explains how to use FUNCTION."),
];
