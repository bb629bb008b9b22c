//! Runs scripts and functions atomically: `EVAL`, `FCALL` and their other forms.
//!
//! A script is a [`Transaction`] that begins with the slots of its declared keys. `redis.call` is a plain function call.
//!
//! * On a node without other members it may use any key. It runs on its client's thread, with the node's script lock.
//! * In a cluster it may use one slot. It runs on that slot's thread, and its effects are one record.

pub(crate) mod host;
mod program;

use std::cell::RefCell;
use std::rc::Rc;

use carousel_commands::OUT_OF_MEMORY;
use carousel_node::clients::session::Session;
use carousel_protocol::SlotId;
use carousel_runtime::random::random_bytes;
use carousel_script::{Engine, Options};
use carousel_shard::command::{Caller, OwnedCommand};

use self::host::Host;
pub(crate) use self::program::{Program, cache, source_of};
use super::coroutine::{Stack, Suspender};
use super::{Failure, Footprint, Transaction, detached_session, reply_of};
use crate::worker::{ShardHandle, Waits};

thread_local! {
    /// The interpreters of this thread that run no script. There is a second only while a script is suspended.
    static IDLE: RefCell<Vec<(Box<Interpreter>, Stack)>> = RefCell::default();
}

pub(crate) struct Interpreter {
    pub(crate) engine: Engine,
    /// For commands such as `PING` and `PUBLISH`. It is in no client list.
    pub(crate) session: Session,
}

/// A script's reply, and what it waits for.
pub(crate) type Executed = Result<(Vec<u8>, Waits), Failure>;

/// What a script in a cluster does when it names a slot that it has not declared, before it has done anything visible.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restart {
    /// The command gets an error.
    Never,
    /// If it has declared no key, it stops and starts again on that slot.
    OnSlot,
    /// It comes from a proxy. If `may` is set, it stops so that the proxy can run it over several slots.
    ByProxy { may: bool },
}

/// One execution of a script.
pub(crate) struct Run {
    pub(crate) transaction: Transaction,
    command: OwnedCommand,
    /// The slot of its keys, where it may use only one.
    slot: Option<SlotId>,
    restart: Restart,
    /// It has stopped, and is to [start again](Restart).
    pub(crate) restarts_on: Option<SlotId>,
    pub(crate) reply: Vec<u8>,
}

/// Executes a script that is a command of its own. `slot` is that of its first key.
pub(crate) async fn execute(
    handle: Rc<ShardHandle>,
    caller: Caller,
    command: OwnedCommand,
    slot: Option<SlotId>,
) -> Executed {
    let is_replicated = handle.has_other_members();
    if let Some(owner) =
        slot.map(|slot| handle.owner(slot)).filter(|owner| is_replicated && *owner != handle.id)
    {
        return Box::pin(
            handle.run_on(owner, move |handle| Box::pin(execute(handle, caller, command, slot))),
        )
        .await?;
    }
    let program = match Program::find(&handle, &command) {
        Ok(program) => program,
        Err(text) => return Ok((reply_of(caller.version, |out| out.error(&text)), Vec::new())),
    };
    let mut footprint = Footprint::of(&handle, std::iter::once((command.spec, command.argv())), slot);
    footprint.writes = !program.is_read_only;
    let transaction = Transaction::begin(&handle, caller, footprint).await?;
    let restart = if is_replicated { Restart::OnSlot } else { Restart::Never };
    let run = Run { transaction, command, slot, restart, restarts_on: None, reply: Vec::new() };
    let Run { transaction, command, restarts_on, reply, .. } =
        *interpret(&handle, Box::new(run), program).await;
    let waits = transaction.finish();
    if restarts_on.is_some() {
        return Box::pin(execute(handle, caller, command, restarts_on)).await;
    }
    Ok((reply, waits))
}

/// Executes a script as a command of a transaction.
pub(crate) async fn execute_within(
    transaction: Transaction,
    command: OwnedCommand,
    slot: Option<SlotId>,
    restart: Restart,
) -> Run {
    let (handle, version) = (transaction.handle.clone(), transaction.caller.version);
    let run = Run { transaction, command, slot, restart, restarts_on: None, reply: Vec::new() };
    match Program::find(&handle, &run.command) {
        Ok(program) => *interpret(&handle, Box::new(run), program).await,
        Err(text) => Run { reply: reply_of(version, |out| out.error(&text)), ..run },
    }
}

/// Runs the program to its end.
async fn interpret(handle: &ShardHandle, run: Box<Run>, program: Program) -> Box<Run> {
    let work = move |Interpreter { engine, session }: &mut Interpreter,
                     suspender: Suspender<'_>,
                     mut run: Box<Run>| {
        Host::run(&mut run, &program, engine, session, suspender);
        run
    };
    with_interpreter(handle, run, work).await.unwrap_or_else(|mut run| {
        run.reply = reply_of(run.transaction.caller.version, |out| out.error(OUT_OF_MEMORY));
        run
    })
}

/// Calls `work` on an interpreter's own stack. Gives `input` back if there is no memory for one.
pub(crate) async fn with_interpreter<I: 'static, T: 'static>(
    handle: &ShardHandle,
    input: I,
    work: impl FnOnce(&mut Interpreter, Suspender<'_>, I) -> T + 'static,
) -> Result<T, I> {
    let idle = IDLE.with_borrow_mut(Vec::pop);
    let Some((mut interpreter, stack)) = idle.or_else(|| Some((new_interpreter(handle), Stack::new().ok()?)))
    else {
        return Err(input);
    };
    let ((result, interpreter), stack) =
        stack.run(move |suspender| (work(&mut interpreter, suspender, input), interpreter)).await;
    IDLE.with_borrow_mut(|idle| idle.push((interpreter, stack)));
    Ok(result)
}

#[cold]
fn new_interpreter(handle: &ShardHandle) -> Box<Interpreter> {
    let engine = Engine::new(Options { seed: u64::from_le_bytes(random_bytes()), ..Options::default() });
    let session = detached_session(handle);
    Box::new(Interpreter { engine, session })
}
