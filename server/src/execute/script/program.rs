//! Finds the script or function that a command names, and checks its flags.

use std::borrow::Cow;
use std::rc::Rc;

use carousel_node::scripting::{LocalScripts, NO_FUNCTION, NOSCRIPT};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, Version};
use carousel_script::{Engine, Flags, Function, Host, Mentions, RunHistory, Script};

use crate::worker::ShardHandle;

thread_local! {
    static SCRIPTS: std::cell::RefCell<LocalScripts> = Default::default();
}

#[derive(Clone)]
pub(crate) enum Code {
    Script(Rc<Script>),
    Function(Rc<Function>),
}

impl Code {
    /// A script's digest, or a function's name.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Script(script) => script.sha().to_string(),
            Self::Function(function) => function.name().into(),
        }
    }

    /// What its source names.
    pub(super) fn mentions(&self) -> Mentions {
        match self {
            Self::Script(script) => script.mentions(),
            Self::Function(function) => function.mentions(),
        }
    }

    /// A number that tells it from most others.
    pub(super) fn kind(&self) -> u64 {
        match self {
            Self::Script(script) => script.sha().short(),
            Self::Function(function) => {
                function.name().bytes().fold(0, |sum, byte| sum.rotate_left(5) ^ u64::from(byte))
            }
        }
    }
}

/// What a command runs.
pub(crate) struct Program {
    pub(crate) code: Code,
    /// How many of the arguments are keys.
    pub(crate) key_count: usize,
    pub(crate) is_read_only: bool,
    /// It may write when memory is full.
    pub(crate) allows_oom: bool,
    /// It has declared its flags, so it is refused before it starts if it may write and memory is full.
    pub(crate) has_flags: bool,
}

/// The cached script with this digest.
pub(crate) fn cached(handle: &ShardHandle, digest: &[u8]) -> Option<Rc<Script>> {
    SCRIPTS.with_borrow_mut(|scripts| scripts.by_sha(&handle.node.scripts, digest))
}

/// Adds a script to the cache, as `EVAL` does. If that fails, its `EVALSHA` gets `NOSCRIPT`.
pub(crate) fn cache(handle: &ShardHandle, source: &[u8]) {
    let _ = SCRIPTS.with_borrow_mut(|scripts| scripts.by_source(&handle.node.scripts, source));
}

/// As [`CommandSpec::may_write`], but false for a script or a function that has the flag `no-writes`.
///
/// It adds no script to the cache: the command may have to wait for others, which must not find its script yet.
pub(crate) fn may_write_by_flags(handle: &ShardHandle, spec: &CommandSpec, argv: Argv<'_>) -> bool {
    let has_no_writes = || match spec.id {
        CommandId::Eval => Script::flags_of(argv.get(1)).contains(Flags::NO_WRITES),
        _ => spec.is_script() && Program::find(handle, spec, argv).is_ok_and(|program| program.is_read_only),
    };
    spec.may_write() && !has_no_writes()
}

/// Whether a script is known, and does not [take long](Program::may_take_long). As [`may_write_by_flags`], it adds none to the cache.
pub(crate) fn is_known_as_quick(handle: &ShardHandle, spec: &CommandSpec, argv: Argv<'_>) -> bool {
    let is_new = matches!(spec.id, CommandId::Eval | CommandId::EvalRo)
        && cached(handle, carousel_script::Sha::of(argv.get(1)).to_string().as_bytes()).is_none();
    !is_new && Program::find(handle, spec, argv).is_ok_and(|program| !program.may_take_long())
}

impl Program {
    /// See [`Script::is_confined`].
    pub(crate) fn is_confined(&self) -> bool {
        matches!(&self.code, Code::Script(script) if script.is_confined())
    }

    /// Whether its text leaves open that it needs more than the slot of its declared keys. This is never wrongly false.
    pub(crate) fn may_leave_slot(&self) -> bool {
        !self.is_confined() || self.code.mentions().database
    }

    /// Whether neither its text nor its earlier runs show that it is quick.
    pub(crate) fn may_take_long(&self) -> bool {
        !self.is_confined() && !self.history().is_quick()
    }

    pub(super) fn history(&self) -> &RunHistory {
        match &self.code {
            Code::Script(script) => script.history(),
            Code::Function(function) => function.history(),
        }
    }

    /// The commands that its source names, or that it gets as arguments.
    pub(crate) fn mentions(&self, argv: Argv<'_>) -> Mentions {
        argv.skip(3 + self.key_count)
            .iter()
            .filter(|arg| arg.len() <= "SPUBLISH".len())
            .fold(self.code.mentions(), Mentions::with)
    }

    /// Whether its source or one of its arguments names a search command.
    pub(crate) fn may_search(&self, argv: Argv<'_>) -> bool {
        let is_name = |arg: &[u8]| arg.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"FT."));
        self.mentions(argv).searches || argv.skip(3 + self.key_count).iter().any(is_name)
    }

    /// Runs it with the keys and arguments of its command.
    pub(crate) fn run(
        &self,
        engine: &mut Engine,
        argv: Argv<'_>,
        version: Version,
        host: &mut dyn Host,
        reply: &mut Vec<u8>,
    ) {
        let keys = argv.skip(3).iter().take(self.key_count);
        let args = argv.skip(3 + self.key_count);
        match &self.code {
            Code::Script(script) => engine.eval(script, keys, args, version, host, reply),
            Code::Function(function) => engine.fcall(function, keys, args, version, host, reply),
        };
    }

    /// # Errors
    /// The text of the error reply.
    pub(crate) fn find(
        handle: &ShardHandle,
        spec: &CommandSpec,
        argv: Argv<'_>,
    ) -> Result<Self, Cow<'static, str>> {
        let shared = &handle.node.scripts;
        let is_function = matches!(spec.id, CommandId::FCall | CommandId::FCallRo);
        let key_count = match parse_i64(argv.get(2)) {
            None if is_function => Err("ERR Bad number of keys provided"),
            None => Err("ERR value is not an integer or out of range"),
            Some(..0) => Err("ERR Number of keys can't be negative"),
            Some(count) if count as usize > argv.len() - 3 => {
                Err("ERR Number of keys can't be greater than number of args")
            }
            Some(count) => Ok(count as usize),
        };
        if !is_function {
            key_count?;
        }
        let code = SCRIPTS.with_borrow_mut(|scripts| match spec.id {
            CommandId::Eval | CommandId::EvalRo => scripts
                .by_source(shared, argv.get(1))
                .map(Code::Script)
                .map_err(|error| Cow::Owned(error.to_string())),
            _ if is_function => {
                scripts.function(shared, argv.get(1)).map(Code::Function).ok_or(NO_FUNCTION.into())
            }
            _ => scripts.by_sha(shared, argv.get(1)).map(Code::Script).ok_or(NOSCRIPT.into()),
        })?;
        let key_count = key_count?;
        let (flags, has_flags) = match &code {
            Code::Script(script) => (script.flags(), script.has_shebang()),
            Code::Function(function) => (function.flags(), true),
        };
        let no_writes = flags.contains(Flags::NO_WRITES);
        let is_ro_command = !spec.may_write();
        if flags.contains(Flags::NO_CLUSTER)
            && handle.node.is_cluster()
            && !handle.node.clients.is_standalone()
        {
            return Err("ERR Can not run script on cluster, 'no-cluster' flag is set.".into());
        }
        if has_flags && is_ro_command && !no_writes {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        let is_read_only = no_writes || is_ro_command;
        Ok(Self { code, key_count, is_read_only, allows_oom: flags.contains(Flags::ALLOW_OOM), has_flags })
    }
}
