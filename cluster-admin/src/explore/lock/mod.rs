//! `lock`: runs a command while holding a lock.

mod child;
mod terminal;

use std::ffi::OsString;
use std::io::{ErrorKind, IsTerminal};
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use carousel_client::coordination::{Error, LockGuard, LockRequest, Session, SessionOptions, SessionState};
use clap::Args;

use self::child::{ProcessGroup, Signals};
use crate::connect::ask::Target;
use crate::time::parse_interval;
use crate::{Verdict, note};

/// `EX_TEMPFAIL` of sysexits.h.
const EXIT_NOT_ACQUIRED: u8 = 75;
const EXIT_LOST: u8 = 76;
/// These three are as in a shell.
const EXIT_CANNOT_RUN: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;
const EXIT_SIGNAL_BASE: u8 = 128;

/// How long the release may delay the exit. An unreleased lock expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

const AFTER_HELP: &str = "\
Examples:
  cluster-admin lock deploy -- ./deploy.sh                    wait for the lock, then run
  cluster-admin lock backup --no-wait -- ./backup.sh          from cron on many hosts: skip if one is running
  cluster-admin lock schema --shared --wait 30s -- ./report   together with other --shared holders
  cluster-admin lock builds --permits 4 -- make               at most four at a time

The command gets CAROUSEL_LOCK_NAME and CAROUSEL_LOCK_TOKEN, a fencing token that grows with each holder.
It runs in its own process group, and signals are forwarded to that group. If the lock may be lost, the group
gets SIGTERM, and SIGKILL before the lock can pass on. Processes that the command leaves in the group are
stopped the same way before the lock is released, and so is the group if cluster-admin is killed. Processes in
another group, such as daemons, containers and the remote side of ssh, are not stopped: fence them with the token.
The lock outlives FLUSHDB and FLUSHALL.

Exit codes:
  the command's own, or 128 plus the signal that ended it
  1         the cluster could not be reached, or refused
  75        the lock was not free in time; the command did not run
  76        the lock was lost or in doubt; the command's process group was stopped
  126, 127  the command could not be started, or was not found";

/// `lock`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct LockArgs {
    /// The lock's key
    #[arg(value_name = "NAME")]
    name: String,

    /// The database of the lock
    #[arg(long, short = 'n', value_name = "N", default_value_t = 0)]
    database: u16,

    /// How long the lock outlasts this process if it dies, 1s to 10m; outages of up to 40 % of this are survived
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = parse_ttl)]
    ttl: Duration,

    /// Give up if the lock is not free within this time [default: wait without limit]
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    wait: Option<Duration>,

    /// Give up if the lock is not free at once
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,

    /// Share the lock with other --shared holders
    #[arg(long)]
    shared: bool,

    /// Admit this many holders at a time; all must give the same number
    #[arg(long, value_name = "N", conflicts_with = "shared", value_parser = clap::value_parser!(u32).range(1..))]
    permits: Option<u32>,

    /// What `watch` shows about this holder [default: HOST:PID]
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,

    /// Time between SIGTERM and SIGKILL, at most a third of --ttl [default: a fifth of --ttl]
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    kill_after: Option<Duration>,

    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl LockArgs {
    fn kill_after(&self) -> Duration {
        self.kill_after.unwrap_or(self.ttl / 5)
    }

    fn request(&self) -> LockRequest {
        let request = match self.permits {
            Some(permits) => LockRequest::one_of(permits),
            None if self.shared => LockRequest::shared(),
            None => LockRequest::exclusive(),
        };
        request.label(self.label.clone().unwrap_or_else(|| {
            let system = rustix::system::uname();
            format!("{}:{}", system.nodename().to_string_lossy(), std::process::id())
        }))
    }
}

/// Takes the lock, runs the command and releases the lock.
///
/// # Errors
/// If the cluster cannot be reached or refuses the lock.
pub async fn run(target: &Target, args: &LockArgs) -> Result<Verdict> {
    if args.kill_after() > args.ttl / 3 {
        bail!("--kill-after must be at most a third of --ttl, so that the command ends before the lock does");
    }
    let client = target.cluster_client(args.database).await?;
    // SIGKILL must have taken effect before the server can end the session.
    let margin = args.kill_after() + args.ttl / 20;
    let session = Session::with_options(&client, SessionOptions::ttl(args.ttl).margin(margin));
    let code = lock_and_run(&session, args).await;
    if !matches!(tokio::time::timeout(RELEASE_TIMEOUT, session.close()).await, Ok(Ok(()))) {
        note(format!("cluster-admin: cannot release the lock {}; it expires with its ttl", args.name));
    }
    code.map(Verdict::Exit)
}

async fn lock_and_run(session: &Session, args: &LockArgs) -> Result<u8> {
    let mut signals = Signals::catch().context("cannot catch signals")?;
    let acquired = tokio::select! {
        signal = signals.next() => return Ok(signal_code(signal.as_raw())),
        acquired = acquire(session, args) => acquired,
    };
    match acquired.with_context(|| format!("cannot take the lock {}", args.name))? {
        Some(guard) => supervise(session, &guard, args, &mut signals).await,
        None => Ok(EXIT_NOT_ACQUIRED),
    }
}

async fn acquire(session: &Session, args: &LockArgs) -> Result<Option<LockGuard>, Error> {
    let name = &args.name;
    let request = args.request();
    let mut guard = session.try_lock(name, &request).await?;
    if guard.is_none() && !args.no_wait {
        if std::io::stderr().is_terminal() {
            note(format!("waiting for the lock {name}"));
        }
        let waited = tokio::time::timeout(args.wait.unwrap_or(Duration::MAX), session.lock(name, &request));
        guard = waited.await.ok().transpose()?;
    }
    if guard.is_none() {
        let database =
            if args.database == 0 { String::new() } else { format!(" --database {}", args.database) };
        note(format!(
            "cluster-admin: the lock {name} is taken; `cluster-admin watch {name}{database}` shows its holders"
        ));
    }
    Ok(guard)
}

/// Runs the command until it ends or the lock is in doubt. Returns the exit code.
async fn supervise(
    session: &Session,
    guard: &LockGuard,
    args: &LockArgs,
    signals: &mut Signals,
) -> Result<u8> {
    let token = guard.token().to_string();
    let environment = [("CAROUSEL_LOCK_NAME", args.name.as_str()), ("CAROUSEL_LOCK_TOKEN", &token)];
    let mut group = match ProcessGroup::spawn(&args.command, &environment, args.kill_after()) {
        Ok(group) => group,
        Err(error) => {
            note(format!("cluster-admin: cannot run {}: {error}", args.command[0].display()));
            return Ok(if error.kind() == ErrorKind::NotFound { EXIT_NOT_FOUND } else { EXIT_CANNOT_RUN });
        }
    };
    let status = loop {
        tokio::select! {
            // If both have happened, the command may have finished without the lock.
            biased;
            () = guard.in_doubt() => break None,
            status = group.wait() => break Some(status),
            signal = signals.next() => group.signal(signal),
        }
    };
    let why = match session.state() {
        SessionState::Ended => "its session has ended",
        SessionState::Live | SessionState::InDoubt => "the cluster did not confirm it in time",
    };
    // Before any output, which could block.
    group.stop().await;
    let Some(status) = status else {
        note(format!(
            "cluster-admin: lost the lock {}, because {why}; the command's process group was stopped",
            args.name
        ));
        return Ok(EXIT_LOST);
    };
    let status = status.context("cannot wait for the command")?;
    Ok(status.code().map_or_else(|| signal_code(status.signal().unwrap_or_default()), |code| code as u8))
}

fn signal_code(signal: i32) -> u8 {
    EXIT_SIGNAL_BASE.saturating_add(signal as u8)
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse_interval(text)?;
    let range = Duration::from_secs(1)..=Duration::from_secs(600);
    if range.contains(&ttl) { Ok(ttl) } else { Err(format!("'{text}' is out of range: 1s to 10m")) }
}
