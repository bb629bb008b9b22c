//! Runs scripts and functions atomically: `EVAL`, `FCALL` and their other forms.
//!
//! A script starts on the thread of its first key as an inline transaction, and `redis.call` is then a plain function call.
//!
//! * On a node without other members it may use any key. It takes the node's script lock, and goes on under slot locks as soon
//!   as it needs another shard, meets a locked slot or runs for long.
//! * In a cluster it may use one slot. It stays inline, so its effects are one record.

mod copies;
mod host;
mod program;

use std::cell::RefCell;
use std::rc::Rc;

use carousel_commands::OUT_OF_MEMORY;
use carousel_node::clients::session::Session;
use carousel_node::limits;
use carousel_protocol::SlotId;
use carousel_protocol::command_table::Flags;
use carousel_protocol::resp::ReplyWriter;
use carousel_runtime::random::random_bytes;
use carousel_script::{Engine, Options};
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::distributed::{Check, REPLY_TOO_LONG};
use carousel_shard::{CommitWait, Membership, Refusal};

pub(crate) use self::copies::compute;
use self::host::{Host, Run};
use self::program::Program;
pub(crate) use self::program::{cache, source_of};
use super::coroutine::{Stack, Suspender};
use super::plan::{Target, is_script, may_write};
use super::transaction::{Inline, Transaction};
use super::{Failure, detached_session, reply_of};
use crate::worker::{ScriptLock, ShardHandle, Stopped};

thread_local! {
    /// The interpreters of this thread that run no script. There is a second only while a script is suspended.
    static IDLE: RefCell<Vec<(Box<Interpreter>, Stack)>> = RefCell::default();
}

struct Interpreter {
    engine: Engine,
    /// For commands such as `PING` and `PUBLISH`. It is in no client list.
    session: Session,
}

/// A script's reply, and what it waits for on this shard.
pub(crate) type Executed = Result<(Vec<u8>, Vec<CommitWait>), Failure>;

/// Tells a proxy that a script needs more than the slot of its declared keys. Nothing has been changed.
pub(crate) const NEEDS_OTHER_SLOTS: &str = "ERR the script needs other slots";

/// Executes a script that is a command of its own. `slot` is that of its first key.
pub(crate) fn execute(
    handle: Rc<ShardHandle>,
    caller: Caller,
    command: OwnedCommand,
    slot: Option<SlotId>,
) -> impl Future<Output = Executed> {
    execute_alone(handle, caller, command, slot, false)
}

/// As [`execute`], on a slot of this shard. It may fail with [`NEEDS_OTHER_SLOTS`].
pub(crate) async fn execute_for_proxy(
    handle: Rc<ShardHandle>,
    caller: Caller,
    command: OwnedCommand,
    slot: SlotId,
) -> Executed {
    execute_alone(handle, caller, command, Some(slot), true).await
}

async fn execute_alone(
    handle: Rc<ShardHandle>,
    caller: Caller,
    command: OwnedCommand,
    mut slot: Option<SlotId>,
    is_proxied: bool,
) -> Executed {
    let is_replicated = handle.has_other_members();
    if let Some(owner) = slot.map(|slot| handle.owner(slot)).filter(|owner| *owner != handle.id) {
        let there = move |handle| Box::pin(execute_and_wait(handle, caller, command, slot));
        return Ok((Box::pin(handle.run_on(owner, there)).await??, Vec::new()));
    }
    let program = match Program::find(&handle, &command) {
        Ok(program) => program,
        Err(text) => return Ok((reply_of(caller.version, |out| out.error(&text)), Vec::new())),
    };
    let (inline, script_lock) = begin(&handle, slot.filter(|_| is_replicated), !program.is_read_only).await?;
    let mut run = Run::new(Transaction::Inline(inline), caller, program, command, slot);
    (run.may_restart, run.is_proxied) = (is_replicated || is_proxied, is_proxied);
    let Run { transaction, reply, restarts_on, command, .. } = *interpret(&handle, run).await;
    let waits = match end(transaction, caller, script_lock).await? {
        Ok(waits) => waits,
        Err(unknown) => return Ok((unknown, Vec::new())),
    };
    handle.end_batch();
    if restarts_on.is_some() {
        if is_proxied {
            return Err(Failure::error(NEEDS_OTHER_SLOTS));
        }
        slot = restarts_on;
        return Box::pin(execute_alone(handle, caller, command, slot, false)).await;
    }
    Ok((reply, waits))
}

/// Ends a transaction, and returns what its reply waits for. The inner error replaces the reply: the outcome is unknown.
async fn end(
    transaction: Transaction,
    caller: Caller,
    script_lock: Option<ScriptLock>,
) -> Result<Result<Vec<CommitWait>, Vec<u8>>, Stopped> {
    let mut coordinator = match transaction {
        Transaction::Inline(inline) if inline.lock.is_none() => return Ok(Ok(inline.end())),
        Transaction::Inline(mut inline) => inline.continue_locked(caller),
        Transaction::Locked(coordinator) => coordinator,
    };
    coordinator.script_lock = script_lock;
    Ok(Box::pin(coordinator.finish()).await?.map(|()| Vec::new()))
}

/// Executes data commands and scripts on one slot of this shard, as one transaction. Returns their replies, or `None` if a
/// watched key has changed, and what the result waits for. It may fail with [`NEEDS_OTHER_SLOTS`].
pub(crate) async fn execute_all(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    slot: SlotId,
    commands: Vec<OwnedCommand>,
    watched: &[Check],
) -> Result<(Option<Vec<Vec<u8>>>, Vec<CommitWait>), Failure> {
    let writes = commands.iter().any(|command| may_write(command.spec));
    if commands.iter().any(|command| command.spec.flags_for(command.argv()).contains(Flags::DENYOOM)) {
        handle.make_room(handle.now(), [slot]).map_err(Failure::error)?;
    }
    if writes {
        let bytes =
            handle.core.borrow().turn_log_bytes() + super::locks::record_bytes_here(&commands, handle);
        handle.reserve_log(bytes).map_err(Failure::error)?;
    }
    let (inline, script_lock) = begin(handle, Some(slot), writes).await?;
    let is_unchanged = inline.act(|core| watched.iter().all(|check| core.is_unchanged(inline.now, check)));
    let (mut transaction, mut replies) = (Transaction::Inline(inline), Vec::new());
    let (mut may_have_written, mut needs_other_slots, mut reply_bytes) = (false, false, 0);
    for command in commands.into_iter().filter(|_| is_unchanged) {
        let may_restart = !may_have_written;
        may_have_written |= may_write(command.spec);
        let caller = Caller { database: command.database, counts_as_use: command.counts_as_use, ..caller };
        let (target, mut reply) = (Target::One(handle.id, Scope::Slot, slot), Vec::new());
        match &mut transaction {
            _ if is_script(command.spec) => match Program::find(handle, &command) {
                Ok(program) => {
                    let mut run = Run::new(transaction, caller, program, command, Some(slot));
                    // The transaction has been admitted as a whole.
                    (run.has_written, run.may_restart, run.is_proxied) = (true, may_restart, true);
                    let run = *interpret(handle, run).await;
                    (transaction, reply, needs_other_slots) =
                        (run.transaction, run.reply, run.restarts_on.is_some());
                }
                Err(text) => ReplyWriter::new(&mut reply, caller.version).error(&text),
            },
            Transaction::Inline(inline) => {
                if let Err(refusal) =
                    inline.execute(caller, (command.spec, command.argv()), target, &mut reply)
                {
                    ReplyWriter::new(&mut reply, caller.version).error(&refusal.into_text());
                }
            }
            Transaction::Locked(coordinator) => reply = coordinator.execute_at(&command, target).await?,
        }
        if needs_other_slots {
            break;
        }
        if reply_bytes + reply.len() > handle.output_bytes_max() {
            reply = super::reply_of(caller.version, |out| out.error(REPLY_TOO_LONG));
        }
        reply_bytes += reply.len();
        replies.push(reply);
    }
    let waits = end(transaction, caller, script_lock)
        .await?
        .map_err(|_| Failure::error("NOQUORUM outcome unknown"))?;
    if needs_other_slots {
        return Err(Failure::error(NEEDS_OTHER_SLOTS));
    }
    Ok((is_unchanged.then_some(replies), waits))
}

/// As [`execute`], but returns the reply only when it may be sent.
pub(crate) async fn execute_and_wait(
    handle: Rc<ShardHandle>,
    caller: Caller,
    command: OwnedCommand,
    slot: Option<SlotId>,
) -> Result<Vec<u8>, Failure> {
    let executed = Box::pin(execute(handle.clone(), caller, command, slot)).await;
    wait_for_commit(&handle, executed).await
}

pub(crate) async fn wait_for_commit(handle: &ShardHandle, executed: Executed) -> Result<Vec<u8>, Failure> {
    let (reply, waits) = executed?;
    Ok(handle.released(waits).await.map_err(Stopped::from)?.err().unwrap_or(reply))
}

/// Executes a script of an `EXEC`, and returns its reply.
pub(super) async fn execute_within(
    transaction: Transaction,
    caller: Caller,
    command: OwnedCommand,
    slot: Option<SlotId>,
) -> (Transaction, Vec<u8>) {
    let handle = transaction.handle().clone();
    match Program::find(&handle, &command) {
        Ok(program) => {
            let mut run = Run::new(transaction, caller, program, command, slot);
            // Earlier commands may have written, and the transaction has been admitted as a whole.
            run.has_written = true;
            let run = interpret(&handle, run).await;
            (run.transaction, run.reply)
        }
        Err(text) => (transaction, reply_of(caller.version, |out| out.error(&text))),
    }
}

/// Waits until a script may start: in a cluster for its slot, otherwise for the script lock.
async fn begin(
    handle: &Rc<ShardHandle>,
    slot: Option<SlotId>,
    writes: bool,
) -> Result<(Inline, Option<ScriptLock>), Failure> {
    let mut since_ns = None;
    loop {
        let script_lock = if handle.has_other_members() { None } else { Some(handle.lock_scripts().await) };
        let now = handle.now();
        // The first map of a cluster must find no slot locked, and any script may take locks.
        let is_joining = matches!(handle.core.borrow().standing, Membership::Reserved { .. });
        if !is_joining && (!writes || handle.node.pause.kind(now.unix_ms).is_none()) {
            match Inline::begin(handle, now, Vec::from_iter(slot), writes, limits::WRITE_ARGUMENTS_BYTES_MAX)
            {
                Ok(inline) => return Ok((inline, script_lock)),
                Err(Refusal::Locked) => {}
                Err(refusal @ Refusal::Park(_))
                    if now.mono_ns < *since_ns.get_or_insert(now.mono_ns) + handle.park_ns_for(&refusal) => {}
                Err(refusal) => return Err(Failure::Refused(refusal)),
            }
        }
        drop(script_lock);
        handle.news().await;
    }
}

/// Runs the program to its end.
async fn interpret(handle: &ShardHandle, run: Box<Run>) -> Box<Run> {
    let work =
        |Interpreter { engine, session }: &mut Interpreter, suspender: Suspender<'_>, run: Box<Run>| {
            session.only_shard = run.caller.only_shard;
            Host::run(run, engine, session, suspender)
        };
    with_interpreter(handle, run, work).await.unwrap_or_else(|mut run| {
        run.reply = reply_of(run.caller.version, |out| out.error(OUT_OF_MEMORY));
        run
    })
}

/// Calls `work` on an interpreter's own stack. Gives `input` back if there is no memory for one.
async fn with_interpreter<I: 'static, T: 'static>(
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
