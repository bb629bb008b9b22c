//! `CO.WAIT`, `CO.POLL` and `CO.CANCEL`: many watches and waits for locks on one connection. See decision 83.

use std::sync::Arc;

use carousel_acl::{Account, Context};
use carousel_commands::{CommandError, Now, block_timeout_ms, parse_block_ms};
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;
use carousel_shard::command::OwnedCommand;

use super::facts::Circumstances;
use super::flow::{Flow, Task, later, refused};
use super::input::Input;
use super::pipeline::Pipeline;
use super::requester::Requester;
use super::transaction::Multi;
use super::waiting::{Unserved, WaitingClient};
use crate::execute::Failure;
use crate::execute::blocking::deadline_ns;
use crate::plan::Incoming;
use crate::relay::blocking::background::{BackgroundWaits, Call};

/// A connection's waits. Most connections never have any.
#[derive(Default)]
pub(super) struct Waits(Option<Box<Checked>>);

/// The waits, and the permissions that they were last checked against.
struct Checked {
    background: BackgroundWaits,
    checked_for: Option<Arc<Account>>,
}

impl Waits {
    pub(super) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|waits| waits.background.is_empty())
    }

    /// Ends all waits.
    pub(super) fn clear(&mut self) {
        self.0 = None;
    }

    /// The waits. If the connection's user or that user's permissions have changed, the forbidden ones have ended.
    fn checked(&mut self, requester: &Requester) -> &BackgroundWaits {
        let Requester { router, session, .. } = requester;
        let waits = self.0.get_or_insert_with(|| {
            let background = BackgroundWaits::new(router.clone(), Arc::clone(&session.client));
            Box::new(Checked { background, checked_for: None })
        });
        let limits = &session.login.limits;
        if limits.as_ref().map(Arc::as_ptr) != waits.checked_for.as_ref().map(Arc::as_ptr) {
            waits.background.deny(|command| denial_of(requester, command));
            waits.checked_for = limits.clone();
        }
        &waits.background
    }
}

/// For how long a `CO.POLL` waits for a reply.
#[derive(Clone, Copy)]
pub(super) enum PollTime {
    AtOnce,
    /// Until this monotonic time, or without a limit.
    Until(Option<u64>),
}

/// `CO.WAIT id command arg...`
pub(super) fn start(
    requester: &mut Requester,
    pipeline: &mut Pipeline,
    multi: &Multi,
    waits: &mut Waits,
    now: Now,
    request: &Incoming<'_>,
) -> Flow {
    let Some(id) = id_of(request.argv.get(1)) else {
        return pipeline.fail(&CommandError::NotAnInteger.to_string());
    };
    let command = match command_of_wait(requester, request.argv.skip(2)) {
        Ok(command) => command,
        Err(text) => return pipeline.fail(&text),
    };
    if let Some(text) = denial_of(requester, &command) {
        return refused(text);
    }
    let inner = Incoming::new(command.spec, command.argv());
    if let Some(refusal) =
        requester.planner().refusal_of_inner(&inner, &Circumstances { requester, pipeline, multi })
    {
        return Err(refusal);
    }
    if requester.lacks_map() {
        return Err(requester.refusal_without_map(now, pipeline.read_since_ns()));
    }
    let write_quorum = requester.write_quorum_if(command.spec.may_write());
    let call = Call { command, version: requester.session.version, write_quorum };
    match waits.checked(requester).start(id, call) {
        Ok(()) => pipeline.reply_ok(),
        Err(full) => pipeline.fail(&full.to_string()),
    }
}

/// The command inside a `CO.WAIT`, or the text of an error.
fn command_of_wait(requester: &Requester, argv: Argv<'_>) -> Result<OwnedCommand, String> {
    let spec = requester.handle.node.renames.lookup(argv.get(0));
    let Some(spec) = spec.filter(|spec| matches!(spec.id, CommandId::CoWatch | CommandId::CoLock)) else {
        return Err("ERR CO.WAIT takes only CO.WATCH and CO.LOCK".into());
    };
    if !spec.arity_ok(argv.len()) {
        return Err(format!("ERR wrong number of arguments for '{}' command", spec.name.to_lowercase()));
    }
    block_timeout_ms(spec, argv).map_err(|error| error.to_string())?;
    let mut args = Vec::from_iter(argv.iter());
    args[0] = spec.name.as_bytes();
    Ok(OwnedCommand::new(spec, requester.database(), &args).counting_as_use(requester.session.counts_as_use))
}

/// `CO.CANCEL id...`
pub(super) fn cancel(
    requester: &Requester,
    pipeline: &mut Pipeline,
    waits: &mut Waits,
    request: &Incoming<'_>,
) -> Flow {
    let Some(ids) = request.argv.iter().skip(1).map(id_of).collect::<Option<Vec<_>>>() else {
        return pipeline.fail(&CommandError::NotAnInteger.to_string());
    };
    let waits = waits.checked(requester);
    let mut cancelled = 0;
    for id in ids {
        cancelled += i64::from(waits.cancel(id));
    }
    pipeline.reply(requester.session.version, |out| out.integer(cancelled))
}

pub(super) fn start_poll(pipeline: &mut Pipeline, now: Now, request: &Incoming<'_>) -> Flow {
    match poll_time(now, request.argv) {
        Ok(time) => later(Task::Poll(time)),
        Err(error) => pipeline.fail(&error.to_string()),
    }
}

/// Carries out [`Task::Poll`].
pub(super) async fn poll(
    requester: &mut Requester,
    pipeline: &Pipeline,
    waits: &mut Waits,
    input: &mut Input,
    command: &OwnedCommand,
    time: PollTime,
) -> Result<Vec<u8>, Failure> {
    let background = waits.checked(requester);
    if let PollTime::Until(until_ns) = time
        && input.unconsumed_bytes() == 0
    {
        let mut client = WaitingClient { requester, pipeline, input };
        if let Err(Unserved::Failed(failure)) =
            client.block_until(command, background.any_ended(), until_ns).await
        {
            return Err(failure);
        }
    }
    requester.handle.node.refresh_login(&mut requester.session);
    Ok(waits.checked(requester).take_replies(requester.session.version).await)
}

/// The error for a command that the connection's user may not run.
fn denial_of(requester: &Requester, command: &OwnedCommand) -> Option<String> {
    let Requester { handle, session, observer, .. } = requester;
    let account = session.login.limits.as_deref()?;
    let is_denied = account.user.check(command.spec, command.argv(), command.database.plain()).is_err();
    is_denied.then(|| observer.denied(handle, account, command.borrowed(), Context::TopLevel))
}

fn id_of(text: &[u8]) -> Option<u64> {
    parse_i64(text)?.try_into().ok()
}

/// `CO.POLL [BLOCK ms]`
fn poll_time(now: Now, argv: Argv<'_>) -> Result<PollTime, CommandError> {
    match argv.len() {
        1 => Ok(PollTime::AtOnce),
        3 if argv.get(1).eq_ignore_ascii_case(b"BLOCK") => {
            let timeout_ms = Some(parse_block_ms(argv.get(2))?).filter(|ms| *ms > 0);
            Ok(PollTime::Until(deadline_ns(now, timeout_ms)))
        }
        _ => Err(CommandError::Syntax),
    }
}
