//! The scripts that are running on a node's shards, for `BUSY`, `SCRIPT KILL`, `FUNCTION KILL` and `FUNCTION STATS`.
//!
//! Registering takes a lock, so a shard registers only a script that has already run for a while.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use carousel_protocol::resp::Argv;
use parking_lot::Mutex;

/// `FUNCTION STATS` shows at most this many arguments, and this many bytes of each.
const ARGUMENTS_SHOWN_MAX: usize = 128;
const ARGUMENT_BYTES_SHOWN_MAX: usize = 1024;

/// The states of a run. It leaves `READING` at most once, so a script is never both killed and writing.
const READING: u8 = 0;
const WRITING: u8 = 1;
const KILLED: u8 = 2;

#[derive(Default)]
pub struct Running(Arc<Registry>);

#[derive(Default)]
struct Registry {
    runs: Mutex<Vec<Arc<Run>>>,
    /// The number of runs that are past `busy-reply-threshold`.
    busy: AtomicUsize,
}

/// Which command started a run, and so which one kills it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Script,
    Function,
}

/// A running script or function.
pub struct Run {
    /// `None` for a script.
    pub function: Option<String>,
    /// The command that called a function.
    pub command: Vec<Vec<u8>>,
    pub started: Instant,
    state: AtomicU8,
    is_busy: AtomicBool,
}

/// Keeps a run registered.
pub struct RunGuard {
    registry: Arc<Registry>,
    run: Arc<Run>,
}

impl Running {
    /// Registers a script, or the function called `function`, that `argv` started `elapsed` ago.
    pub fn register(
        &self,
        function: Option<&str>,
        argv: Argv<'_>,
        elapsed: Duration,
        has_written: bool,
    ) -> RunGuard {
        let shown = argv.iter().take(if function.is_some() { ARGUMENTS_SHOWN_MAX } else { 0 });
        let now = Instant::now();
        let run = Arc::new(Run {
            function: function.map(str::to_owned),
            command: shown.map(|arg| arg[..arg.len().min(ARGUMENT_BYTES_SHOWN_MAX)].to_vec()).collect(),
            started: now.checked_sub(elapsed).unwrap_or(now),
            state: AtomicU8::new(if has_written { WRITING } else { READING }),
            is_busy: AtomicBool::new(false),
        });
        self.0.runs.lock().push(run.clone());
        RunGuard { registry: self.0.clone(), run }
    }

    /// Whether any script has run for longer than `busy-reply-threshold`.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.0.busy.load(Ordering::Relaxed) > 0
    }

    /// The error reply for a command that a busy script holds up.
    pub fn busy_error(&self) -> &'static str {
        let runs = self.0.runs.lock();
        runs.iter().find(|run| run.is_busy()).map_or(Kind::Script, |run| run.kind()).busy_error()
    }

    /// Whether there is no script to kill.
    pub fn is_idle(&self) -> bool {
        self.0.runs.lock().is_empty()
    }

    /// The function that has been running for the longest time.
    pub fn oldest_function(&self) -> Option<Arc<Run>> {
        self.0.runs.lock().iter().filter(|run| run.function.is_some()).min_by_key(|run| run.started).cloned()
    }

    /// Kills the busy runs of `kind` that have not written. If nothing is busy, it tries the oldest run only: the
    /// others are probably about to end.
    ///
    /// # Errors
    /// The text of an error reply, if nothing was killed.
    pub fn kill(&self, kind: Kind) -> Result<(), &'static str> {
        let runs = self.0.runs.lock();
        let mut targets: Vec<_> = runs.iter().filter(|run| run.is_busy()).collect();
        if targets.is_empty() {
            targets.extend(runs.iter().min_by_key(|run| run.started));
        }
        let first = targets.first().ok_or("NOTBUSY No scripts in execution right now.")?.kind();
        targets.retain(|run| run.kind() == kind);
        if targets.is_empty() {
            return Err(first.busy_error());
        }
        if targets.iter().filter(|run| run.leave_reading(KILLED)).count() == 0 {
            return Err(
                "UNKILLABLE The script has already written, so it cannot be killed. Wait until it ends, or \
                        stop the node with SHUTDOWN NOSAVE.",
            );
        }
        Ok(())
    }
}

impl Kind {
    /// Clients recognise these texts.
    fn busy_error(self) -> &'static str {
        match self {
            Self::Script => {
                "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
            }
            Self::Function => {
                "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
            }
        }
    }
}

impl Run {
    fn kind(&self) -> Kind {
        if self.function.is_some() { Kind::Function } else { Kind::Script }
    }

    fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Relaxed)
    }

    /// Moves to `state` unless the run is in the other final state. Returns whether it is in `state` now.
    fn leave_reading(&self, state: u8) -> bool {
        let exchanged = self.state.compare_exchange(READING, state, Ordering::Relaxed, Ordering::Relaxed);
        exchanged.is_ok() || exchanged == Err(state)
    }
}

impl RunGuard {
    /// Called before each write. If it returns false, the script has been killed and must not write.
    pub fn begin_write(&self) -> bool {
        self.run.leave_reading(WRITING)
    }

    pub fn is_killed(&self) -> bool {
        self.run.state.load(Ordering::Relaxed) == KILLED
    }

    /// Notes that the run is past `busy-reply-threshold`.
    pub fn mark_busy(&self) {
        if !self.run.is_busy.swap(true, Ordering::Relaxed) {
            self.registry.busy.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.registry.runs.lock().retain(|run| !Arc::ptr_eq(run, &self.run));
        if self.run.is_busy() {
            self.registry.busy.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(running: &Running, function: Option<&str>, elapsed_ms: u64) -> RunGuard {
        running.register(function, Argv::new(b"", &[]), Duration::from_millis(elapsed_ms), false)
    }

    #[test]
    fn a_script_is_either_killed_or_writes() {
        let running = Running::default();
        assert!(running.kill(Kind::Script).unwrap_err().starts_with("NOTBUSY"));
        let reader = start(&running, None, 0);
        assert_eq!(running.kill(Kind::Script), Ok(()));
        assert!(reader.is_killed() && !reader.begin_write());
        drop(reader);
        let writer = start(&running, None, 0);
        assert!(writer.begin_write() && writer.begin_write());
        assert!(running.kill(Kind::Script).unwrap_err().starts_with("UNKILLABLE"));
        assert!(!writer.is_killed());
    }

    #[test]
    fn a_kill_spares_short_scripts_and_the_other_kind() {
        let running = Running::default();
        let (short, long) = (start(&running, Some("short"), 1), start(&running, Some("long"), 6000));
        assert!(!running.is_busy());
        long.mark_busy();
        long.mark_busy();
        assert!(running.is_busy());
        assert_eq!(running.oldest_function().unwrap().function.as_deref(), Some("long"));
        assert!(running.kill(Kind::Script).unwrap_err().contains("FUNCTION KILL"));
        assert_eq!(running.kill(Kind::Function), Ok(()));
        assert!(long.is_killed() && !short.is_killed());
        drop(long);
        assert!(!running.is_busy());
    }
}
