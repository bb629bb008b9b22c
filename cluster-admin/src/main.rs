//! Carousel's command line for operators: makes clusters, grows, rebalances, watches and loads them.
//!
//! The commands are grouped by their job: [`manage`], [`data`] and [`explore`]. Each is a module with a `run` function
//! that returns how it went. Errors are one line each and go to standard error.

mod cli;
mod connect;
mod data;
mod explore;
mod human;
mod manage;
mod manual;
mod platform;
mod progress_bar;
mod signal;
mod time;

use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{CommandFactory, Parser};

use cli::{Cli, Command};
use connect::ask::Target;

/// How a command that did its work found things.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// All is well.
    Good,
    /// The answer is bad, and was shown: exit code 3.
    Bad,
    /// A node refused a command of the user's, in words that were shown: exit code 1.
    Refused,
    /// `lock` ends with this exit code, usually that of its command.
    Exit(u8),
}

/// What goes to standard output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Lines for people.
    Text,
    /// One JSON document and nothing else.
    Json,
}

impl Format {
    fn of(is_json: bool) -> Self {
        if is_json { Self::Json } else { Self::Text }
    }

    fn text(self, line: impl AsRef<str>) {
        if self == Self::Text {
            say(line);
        }
    }

    fn notes(self, notes: &[String]) {
        notes.iter().for_each(|note| self.text(format!("note: {note}")));
    }

    /// Notes that must not be lost in JSON.
    fn warnings(self, notes: &[String]) {
        notes.iter().for_each(|note| self.progress(&format!("note: {note}")));
    }

    fn progress(self, line: &str) {
        match self {
            Self::Text => say(line),
            Self::Json => note(line),
        }
    }

    fn json(self, document: &impl serde::Serialize) -> serde_json::Result<()> {
        if self == Self::Json {
            say(serde_json::to_string_pretty(document)?);
        }
        Ok(())
    }
}

fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        // The first line names the option, the value and what was expected.
        Err(error) if error.kind() == clap::error::ErrorKind::ValueValidation => {
            note(connect::access::without_login(&error).lines().next().unwrap_or_default());
            return ExitCode::from(2);
        }
        Err(error) => error.exit(),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&anyhow::Error::from(error).context("cannot start the runtime")),
    };
    match runtime.block_on(run(cli)) {
        Ok(Verdict::Good) if IS_OUTPUT_LOST.load(Ordering::Relaxed) => ExitCode::FAILURE,
        Ok(Verdict::Good) => ExitCode::SUCCESS,
        Ok(Verdict::Bad) => ExitCode::from(3),
        Ok(Verdict::Refused) => ExitCode::FAILURE,
        Ok(Verdict::Exit(code)) => ExitCode::from(code),
        Err(error) => failed(&error),
    }
}

async fn run(cli: Cli) -> anyhow::Result<Verdict> {
    let password = cli.password.or_else(|| cli.node.first.password().map(String::from));
    let password = password.or_else(|| std::env::var("CAROUSEL_PASSWORD").ok());
    let mut target = Target::new(cli.access.apply(cli.node.first, "--key-password")?, password);
    target.set_fallbacks(cli.node.others);
    let target = target.first_that_answers().await;
    let target = match cli.command {
        // An operator needs these in the middle of an upgrade from too old a version.
        Command::Status(_) | Command::Cli(_) => target,
        _ => target.with_version_check(),
    };
    match cli.command {
        Command::Create(args) => manage::membership::create(&target, &args).await,
        Command::AddNode(args) => manage::membership::add_node(&target, &args).await,
        Command::RemoveNode(args) => manage::membership::remove_node(&target, &args).await,
        Command::Reconcile(args) => Box::pin(manage::reconcile::run(&target, &args)).await,
        Command::Ready(args) => manage::reconcile::ready::run(&target, &args).await,
        Command::ClearRemoved(args) => manage::reconcile::clear::run(&args),
        Command::SetWeight(args) => manage::rebalance::set_weight(&target, &args).await,
        Command::Migrate(args) => manage::rebalance::migrate(&target, &args).await,
        Command::RecoverConfig(args) => manage::recover_config::run(&target, &args).await,
        Command::Ring(args) => manage::ring::run(&target, &args).await,
        Command::Rebalance(args) => manage::rebalance::run(&target, &args).await,
        Command::Quorum(args) => manage::quorum::run(&target, &args).await,
        Command::Failover(args) => manage::failover::run(&target, &args).await,
        Command::Status(args) => manage::status::run(&target, &args).await,
        Command::Locks(args) => manage::locks::run(&target, &args).await,
        Command::Top(args) => manage::top::run(&target, &args).await,
        Command::Check(args) => manage::check::run(&target, &args).await,
        Command::Doctor(args) => manage::doctor::run(&target, &args).await,
        Command::Config(args) => manage::config::run(&target, args).await,
        Command::RotateSecret => manage::secret::rotate(&target).await,
        Command::Mode(args) => manage::mode::run(&target, &args).await,
        Command::Database(args) => manage::database::run(&target, &args).await,
        Command::Import(args) => Box::pin(data::import::run(&target, &args)).await,
        Command::Backup(args) => Box::pin(data::backup::create::run(&target, &args)).await,
        Command::Backups(args) => data::catalogue::run(&args),
        Command::Restore(args) => Box::pin(data::restore::run(&target, &args)).await,
        Command::Export(args) => Box::pin(data::backup::export::run(&target, &args)).await,
        Command::Archive(args) => Box::pin(data::archive::run(&target, &args)).await,
        Command::Standby(args) => Box::pin(data::standby::run(&target, &args)).await,
        Command::Bridge(args) => Box::pin(data::bridge::run(&target, &args)).await,
        Command::Changes(args) => Box::pin(data::changes::run(&target, &args)).await,
        Command::Playground(args) => explore::playground::run(args).await,
        Command::Load(args) => explore::load::run(&target, args).await,
        Command::Cli(args) => explore::prompt::run(target, args).await,
        Command::Lock(args) => explore::lock::run(&target, &args).await,
        Command::Watch(args) => explore::watch::run(&target, &args).await,
        Command::Completions(args) => Ok(manual::completions(&args, Cli::command())),
        Command::ManPages(args) => manual::man_pages(&args, Cli::command()),
    }
}

fn failed(error: &anyhow::Error) -> ExitCode {
    let line = format!("{error:#}").replace('\n', " ");
    // Nobody is left to tell where standard error is closed.
    let _ = writeln!(std::io::stderr(), "cluster-admin: {line}");
    ExitCode::FAILURE
}

/// Something could not be written to standard output, and that was said.
static IS_OUTPUT_LOST: AtomicBool = AtomicBool::new(false);

/// Standard output carries data, such as a dump.
static IS_OUTPUT_DATA: AtomicBool = AtomicBool::new(false);

/// From now on, [`say`] writes to standard error.
pub(crate) fn leave_output_to_data() {
    IS_OUTPUT_DATA.store(true, Ordering::Relaxed);
}

/// Writes a line to standard output.
pub(crate) fn say(text: impl AsRef<str>) {
    if IS_OUTPUT_DATA.load(Ordering::Relaxed) {
        return note(text);
    }
    let _ = show(format!("{}\n", text.as_ref()).as_bytes());
}

/// Writes to standard output: bytes, as values are. A reader that has gone (`| head`) ends nothing, and is an error only for
/// those who would write on without end; a full disk fails the command when it is done.
pub(crate) fn show(bytes: &[u8]) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    let result = out.write_all(bytes).and_then(|()| out.flush());
    if let Err(error) = &result
        && error.kind() != ErrorKind::BrokenPipe
        && !IS_OUTPUT_LOST.swap(true, Ordering::Relaxed)
    {
        note(format!("cluster-admin: cannot write to standard output, so the output is incomplete: {error}"));
    }
    result
}

/// Writes to standard error, for what goes along with the result.
pub(crate) fn note(text: impl AsRef<str>) {
    let _ = writeln!(std::io::stderr(), "{}", text.as_ref());
}
