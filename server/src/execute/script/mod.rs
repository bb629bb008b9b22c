//! Runs scripts and functions atomically: `EVAL`, `FCALL` and their other forms.
//!
//! A script is a [`Transaction`] that begins with the slots of its declared keys. `redis.call` is a plain function call.
//!
//! * On a node without other members it may use any key, and has the node's script lock unless it is
//!   [confined](carousel_script::Script::is_confined) to its declared keys.
//! * In a cluster it may use one slot, and its effects are one record.
//! * In a transaction across nodes it runs on [copies](super::transaction::copies). A relayed script that needs a second slot is
//!   [undone](Transaction::begin_undo), and starts again there.

mod host;
mod program;

use std::cell::RefCell;
use std::rc::Rc;

use carousel_commands::OUT_OF_MEMORY;
use carousel_node::clients::session::Session;
use carousel_protocol::SlotId;
use carousel_runtime::clock::ThreadClock;
use carousel_runtime::random::random_bytes;
use carousel_script::{Engine, Options};
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand};

use self::host::Host;
pub(crate) use self::program::{Program, cache, cached, is_known_as_quick, may_write_by_flags};
use super::context::{Context, Keyspace, Restart};
use super::coroutine::{Stack, Suspender};
use super::messages::Finished;
use super::observe::Observer;
use super::session::detached_session;
use super::transaction::Transaction;
use super::transaction::footprint::Footprint;
use super::{Transacted, error_reply};
use crate::worker::ShardHandle;

thread_local! {
    /// The interpreters of this thread that run no script. There is a second only while a script is suspended.
    static IDLE: RefCell<Vec<(Box<Interpreter>, Stack)>> = RefCell::default();
}

struct Interpreter {
    engine: Engine,
    /// For commands such as `PING` and `PUBLISH`. It is in no client list.
    session: Session,
    /// The version of the settings that `working_bytes` is from.
    settings_version: u64,
    working_bytes: usize,
}

/// Executes a script that is a command of its own. `slot` is that of its first key.
pub(crate) async fn execute(
    handle: Rc<ShardHandle>,
    (caller, observer): (Caller, Observer),
    mut command: OwnedCommand,
    mut slot: Option<SlotId>,
) -> Result<Transacted, Refusal> {
    let mut restart = if handle.has_other_members() { Restart::OnSlot } else { Restart::Never };
    observer.show(&handle, command.borrowed(), false);
    loop {
        let program = match Program::find(&handle, command.spec, command.argv()) {
            Ok(program) => program,
            Err(text) => return Ok(Transacted { reply: error_reply(&text), finished: Finished::default() }),
        };
        let mut footprint = Footprint::of(&handle, std::iter::once((command.spec, command.argv())), slot);
        footprint.writes = !program.is_read_only;
        if !handle.has_other_members() && program.is_confined() {
            footprint.is_confined = true;
            footprint.fills = footprint.writes;
        }
        let keyspace = Keyspace::Stored(Transaction::begin(&handle, caller, footprint).await?);
        let mut context = Context::new(&handle, (caller, &observer), keyspace, restart);
        let mut reply = Vec::new();
        (context, command) = run(context, program, command, slot, &mut reply).await;
        slot = context.restarts_on;
        restart = Restart::Never;
        let finished = context.finish_unrelayed();
        if slot.is_none() {
            return Ok(Transacted { reply, finished });
        }
    }
}

/// Runs a program to its end on an interpreter's own stack, and appends its reply. `slot` is the one that it may use in a cluster.
pub(crate) async fn run(
    mut context: Box<Context>,
    program: Program,
    command: OwnedCommand,
    slot: Option<SlotId>,
    out: &mut Vec<u8>,
) -> (Box<Context>, OwnedCommand) {
    let idle = IDLE.with_borrow_mut(Vec::pop);
    let Some((mut interpreter, stack)) =
        idle.or_else(|| Some((new_interpreter(&context.handle), Stack::new().ok()?)))
    else {
        out.extend(error_reply(OUT_OF_MEMORY));
        return (context, command);
    };
    interpreter.set_limits(&context.handle, &command);
    let handle = context.handle.clone();
    let work = move |suspender: Suspender<'_>| {
        let reply = Host::run(&mut context, (&program, command.argv(), slot), &mut interpreter, suspender);
        (context, command, interpreter, reply)
    };
    let ((context, command, interpreter, reply), stack) = stack.run(&handle, work).await;
    IDLE.with_borrow_mut(|idle| idle.push((interpreter, stack)));
    if out.capacity() == 0 {
        *out = reply
    } else {
        out.extend(reply)
    }
    (context, command)
}

#[cold]
fn new_interpreter(handle: &ShardHandle) -> Box<Interpreter> {
    let clock = || ThreadClock::of_this_thread().used().unwrap_or_default().as_secs_f64();
    let engine = Engine::new(Options {
        clock: Some(clock),
        seed: u64::from_le_bytes(random_bytes()),
        ..Options::default()
    });
    let session = detached_session(handle);
    Box::new(Interpreter { engine, session, settings_version: 0, working_bytes: 0 })
}

impl Interpreter {
    fn set_limits(&mut self, handle: &ShardHandle, command: &OwnedCommand) {
        let version = handle.node.settings.version();
        if version != self.settings_version {
            self.settings_version = version;
            self.working_bytes = handle.node.settings().working_bytes();
        }
        // As a Lua string in a table, a short argument takes several times its length.
        self.engine.set_working_bytes(self.working_bytes + 4 * command.memory_bytes());
    }
}
