//! `carousel-server`: one node.

mod allocator;
mod log_output;
mod manual;

use crate::log_output::LogOutput;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use carousel_control::refusal::exit_code;
use carousel_server::boot::log_file::LogFile;
use carousel_server::boot::{DirChoice, log_filter};
use carousel_server::{boot, platform};
use carousel_settings::{Invocation, Loaded, LogFormat, LogLevel, Settings, help, version};
use carousel_wal::storage::read_fault::report_read_faults;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::prelude::*;

/// How long the process waits at its end for log lines to be written.
const LAST_LINES_WAIT: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    allocator::fit_address_limit();
    carousel_node::metrics::process::free_huge_blocks_at_once();
    abort_on_panic();
    match manual::generate() {
        Some(Ok(text)) => {
            tell(std::io::stdout(), &text);
            return ExitCode::SUCCESS;
        }
        Some(Err(error)) => return fail(&error),
        None => {}
    }
    let loaded = match carousel_control::restart::read_settings() {
        Ok(Invocation::Run(loaded)) => loaded,
        Ok(Invocation::Help) => {
            tell(std::io::stdout(), &help());
            return ExitCode::SUCCESS;
        }
        Ok(Invocation::Version) => {
            tell(std::io::stdout(), &format!("{}\n", version_line()));
            return ExitCode::SUCCESS;
        }
        Err(error) => return fail(&error),
    };
    let hidden = carousel_control::restart::hide_password_arguments();
    let Loaded { settings, lines, warnings, asks_for_no_storage } = *loaded;
    let dir_choice =
        if asks_for_no_storage && is_named_redis_server() { DirChoice::SideBySide } else { DirChoice::Fixed };
    // Relative paths lead there. Whether it can be used is found out, and said, below.
    let is_in_dir = |path: &String| !path.is_empty() && Path::new(path).starts_with(&settings.dir);
    if is_in_dir(&settings.logfile) || is_in_dir(&settings.unixsocket) {
        let _ = std::fs::create_dir_all(&settings.dir);
    }
    let output = match open_log_output(&settings) {
        Ok(output) => output,
        Err(error) => {
            return fail(&anyhow!("cannot open the log file {}: {error}", settings.logfile));
        }
    };
    let set_log_level = start_logging(&settings, output.clone());
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    if let Err(error) = hidden {
        tracing::warn!(%error, "a password among the arguments stays in the process list: put it in a settings file");
    }
    if settings.disable_thp
        && let Err(error) = platform::disable_huge_pages()
    {
        tracing::warn!(%error, "disable-thp yes: has no effect, the kernel refused it");
    }
    // Whoever reads standard output reads standard error as well; whoever reads a file may read nothing else.
    let has_log_file = !settings.logfile.is_empty();
    if let Err(error) = report_read_faults(has_log_file.then(|| Path::new(&settings.logfile))) {
        tracing::warn!(%error, "cannot handle SIGBUS, so a read error on the disk would end the process without a message");
    }
    let ran = boot::run(dir_choice, settings, lines, set_log_level);
    if let Some(error) = ran.as_ref().err().filter(|_| has_log_file) {
        tracing::error!("{error:#}");
    }
    output.drain(LAST_LINES_WAIT);
    ran.map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS)
}

fn is_named_redis_server() -> bool {
    std::env::args_os().next().is_some_and(|name| Path::new(&name).ends_with("redis-server"))
}

/// Test fixtures take the first number of `redis-server --version` for the version of Redis.
fn version_line() -> String {
    if !is_named_redis_server() {
        return version();
    }
    let redis = Settings::default().redis_version;
    let bits = usize::BITS;
    format!("Redis server v={redis} sha=00000000:0 malloc=jemalloc bits={bits} build=0 ({})", version())
}

/// A packaged crate is built without the workspace's `panic = "abort"`, but a node must not keep serving after a panic.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if let Some(error) = carousel_control::refusal::behind_panic(panic) {
            tracing::error!("{error:#}");
            fail(&error);
            std::process::exit(exit_code(&error).into());
        }
        report(panic);
        std::process::abort();
    }));
}

/// Ends with one line that says why.
fn fail(error: &anyhow::Error) -> ExitCode {
    tell(std::io::stderr(), &format!("carousel-server: {error:#}\n"));
    exit_code(error).into()
}

/// Says something where it can be said: what is read may be closed, or be a file on a disk that is full, and neither is a
/// reason to panic, as the macros of the standard library do.
fn tell(mut out: impl Write, text: &str) {
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

fn open_log_output(settings: &Settings) -> std::io::Result<LogOutput> {
    match settings.logfile.as_str() {
        "" => LogOutput::start(std::io::stdout()),
        path => LogOutput::start(LogFile::open(path.as_ref())?),
    }
}

/// Starts logging; what it returns changes the least level that is logged.
fn start_logging(settings: &Settings, output: LogOutput) -> Box<dyn Fn(LogLevel)> {
    // Whoever filters by the environment knows better than `loglevel`, now and later.
    let chosen = std::env::var("CAROUSEL_LOG").ok().filter(|text| !text.is_empty());
    let (chosen, wrong) = match chosen.as_deref().map(log_filter::of_text).transpose() {
        Ok(chosen) => (chosen, None),
        Err(wrong) => (None, Some(wrong)),
    };
    let filter = chosen.clone().unwrap_or_else(|| log_filter::of_level(settings.loglevel));
    let is_watched = settings.logfile.is_empty() && std::io::IsTerminal::is_terminal(&std::io::stdout());
    let lines = tracing_subscriber::fmt::layer()
        .with_target(false)
        // Where a line of the log cannot be written, one more about that cannot be either, and would end the process.
        .log_internal_errors(false)
        .with_writer(move || output.clone());
    let lines = match settings.log_format {
        LogFormat::Json => lines.with_ansi(false).json().flatten_event(true).boxed(),
        // Colours are for people who watch, not for files and journals.
        LogFormat::Legacy | LogFormat::Logfmt => lines.with_ansi(is_watched).boxed(),
    };
    let (filter, handle) = tracing_subscriber::reload::Layer::new(EnvFilter::new(filter));
    tracing_subscriber::registry().with(filter).with(lines).init();
    if let Some(wrong) = wrong {
        tracing::warn!("CAROUSEL_LOG is ignored, so loglevel applies: {wrong}");
    }
    Box::new(move |level| {
        if chosen.is_none()
            && let Err(error) = handle.reload(EnvFilter::new(log_filter::of_level(level)))
        {
            tracing::error!(%error, "loglevel could not be changed");
        }
    })
}
