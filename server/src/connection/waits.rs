//! `CO.WAIT`, `CO.POLL` and `CO.CANCEL`: many watches and waits for locks on one connection. See decision 83.

use std::sync::Arc;

use carousel_acl::{Account, Context};
use carousel_commands::{CommandError, Now, block_timeout_ms, parse_block_ms};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;
use carousel_shard::command::OwnedCommand;

use super::blocking::blocked::Unserved;
use super::input::Input;
use super::request::{Flow, later, refused};
use super::serve::Connection;
use super::work::Task;
use crate::execute::Failure;
use crate::execute::blocking::deadline_ns;
use crate::plan::Plan;
use crate::relay::blocking::background::{BackgroundWaits, Call};

/// A connection's waits, and the permissions that they were last checked against.
pub(super) struct Waits {
    background: BackgroundWaits,
    checked_for: Option<Arc<Account>>,
}

impl Waits {
    pub(super) fn is_empty(&self) -> bool {
        self.background.is_empty()
    }
}

/// For how long a `CO.POLL` waits for a reply.
#[derive(Clone, Copy)]
pub(crate) enum PollTime {
    AtOnce,
    /// Until this monotonic time, or without a limit.
    Until(Option<u64>),
}

impl Connection {
    /// Executes one of the three commands.
    pub(super) fn run_wait_command(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> Flow {
        if spec.id == CommandId::CoWait {
            self.start_wait(now, argv)
        } else if spec.id == CommandId::CoCancel {
            self.cancel_waits(argv)
        } else {
            match poll_time(now, argv) {
                Ok(time) => later(Task::Poll(time)),
                Err(error) => self.fail(&error.to_string()),
            }
        }
    }

    /// `CO.WAIT id command arg...`
    fn start_wait(&mut self, now: Now, argv: Argv<'_>) -> Flow {
        let Some(id) = id_of(argv.get(1)) else { return self.fail(&CommandError::NotAnInteger.to_string()) };
        let command = match self.command_of_wait(argv.skip(2)) {
            Ok(command) => command,
            Err(text) => return self.fail(&text),
        };
        if let Some(text) = self.denial_of(&command) {
            return refused(text);
        }
        if self.session.kind().is_replica() {
            self.plan_at_replica(Plan::Session, command.spec, None, command.argv())?;
        }
        if self.lacks_map {
            self.await_map(now, Plan::BlockingInCluster, command.spec)?;
        }
        let write_quorum = self.session.write_quorum.filter(|_| command.spec.may_write());
        let call = Call { command, version: self.session.version, write_quorum };
        match self.checked_waits().start(id, call) {
            Ok(()) => self.reply(|out| out.ok()),
            Err(full) => self.fail(&full.to_string()),
        }
    }

    /// The command inside a `CO.WAIT`, or the text of an error.
    fn command_of_wait(&self, argv: Argv<'_>) -> Result<OwnedCommand, String> {
        let spec = self.handle.node.renames.lookup(argv.get(0));
        let Some(spec) = spec.filter(|spec| matches!(spec.id, CommandId::CoWatch | CommandId::CoLock)) else {
            return Err("ERR CO.WAIT takes only CO.WATCH and CO.LOCK".into());
        };
        if !spec.arity_ok(argv.len()) {
            return Err(format!("ERR wrong number of arguments for '{}' command", spec.name.to_lowercase()));
        }
        block_timeout_ms(spec, argv).map_err(|error| error.to_string())?;
        let mut args = Vec::from_iter(argv.iter());
        args[0] = spec.name.as_bytes();
        Ok(OwnedCommand::new(spec, self.database, &args).counting_as_use(self.session.counts_as_use))
    }

    /// `CO.CANCEL id...`
    fn cancel_waits(&mut self, argv: Argv<'_>) -> Flow {
        let Some(ids) = argv.iter().skip(1).map(id_of).collect::<Option<Vec<_>>>() else {
            return self.fail(&CommandError::NotAnInteger.to_string());
        };
        let waits = self.checked_waits();
        let mut cancelled = 0;
        for id in ids {
            cancelled += i64::from(waits.cancel(id));
        }
        self.reply(|out| out.integer(cancelled))
    }

    /// Carries out [`Task::Poll`].
    pub(super) async fn poll_waits(
        &mut self,
        command: &OwnedCommand,
        time: PollTime,
        input: &mut Input,
    ) -> Result<Vec<u8>, Failure> {
        self.checked_waits();
        let has_next_request = self.done < self.input.len();
        if let PollTime::Until(until_ns) = time
            && let Some(waits) = &self.waits
            && !has_next_request
            && let Err(Unserved::Failed(failure)) =
                self.block_until(command, waits.background.any_ended(), until_ns, input).await
        {
            return Err(failure);
        }
        self.handle.node.refresh_login(&mut self.session);
        let version = self.session.version;
        Ok(self.checked_waits().take_replies(version).await)
    }

    /// The connection's waits. If its user or that user's permissions have changed, the forbidden ones have ended.
    fn checked_waits(&mut self) -> &BackgroundWaits {
        let limits = self.session.login.limits.clone();
        let mut waits = self.waits.take().unwrap_or_else(|| {
            let background = BackgroundWaits::new(self.router.clone(), Arc::clone(&self.session.client));
            Box::new(Waits { background, checked_for: None })
        });
        if limits.as_ref().map(Arc::as_ptr) != waits.checked_for.as_ref().map(Arc::as_ptr) {
            waits.background.deny(|command| self.denial_of(command));
            waits.checked_for = limits;
        }
        &self.waits.insert(waits).background
    }

    /// The error for a command that the connection's user may not run.
    fn denial_of(&self, command: &OwnedCommand) -> Option<String> {
        let account = self.session.login.limits.as_deref()?;
        let is_denied = account.user.check(command.spec, command.argv(), command.database.plain()).is_err();
        is_denied.then(|| self.observer.denied(&self.handle, account, command.borrowed(), Context::TopLevel))
    }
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
