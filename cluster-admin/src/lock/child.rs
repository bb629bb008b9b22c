//! The command's process group, and the signals that are forwarded to it.

use std::ffi::OsString;
use std::io;
use std::process::ExitStatus;
use std::task::Poll;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};

use super::terminal::{self, Foreground};
use crate::playground::death_signal::ends_with_this_thread;

const FORWARDED: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// No event announces that a process group is empty.
const EMPTY_POLL_PAUSE: Duration = Duration::from_millis(5);

/// A command and the processes that it starts.
pub struct ProcessGroup {
    leader: Child,
    id: Pid,
    _foreground: Option<Foreground>,
}

impl ProcessGroup {
    /// Starts `words` as the leader of a new group. The leader gets SIGTERM if this process is killed.
    pub fn spawn(words: &[OsString], environment: &[(&str, &str)]) -> io::Result<Self> {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).envs(environment.iter().copied()).process_group(0);
        ends_with_this_thread(&mut command);
        terminal::forbid_suspension();
        let foreground = Foreground::give_to(&mut command);
        let leader = command.spawn()?;
        let id = leader.id().and_then(|id| Pid::from_raw(id as i32)).expect("a new child has an id");
        Ok(Self { leader, id, _foreground: foreground })
    }

    /// Waits for the leader.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.leader.wait().await
    }

    /// Sends `signal` to all processes of the group.
    pub fn signal(&self, signal: Signal) {
        // Fails if none is left.
        let _ = kill_process_group(self.id, signal);
    }

    /// Sends SIGTERM to the processes that are left, and SIGKILL to those that outlast `grace`.
    pub async fn stop(mut self, grace: Duration) {
        self.signal(Signal::TERM);
        // A stopped process handles SIGTERM only when it runs again.
        self.signal(Signal::CONT);
        let empty = async {
            let _ = self.leader.wait().await;
            while test_kill_process_group(self.id).is_ok() {
                tokio::time::sleep(EMPTY_POLL_PAUSE).await;
            }
        };
        if tokio::time::timeout(grace, empty).await.is_err() {
            self.signal(Signal::KILL);
            // The leader may have moved to another group.
            let _ = self.leader.kill().await;
        }
    }
}

/// The signals that would otherwise end this process.
pub struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Catches them from now on. One that is ignored, as under `nohup`, stays ignored here and in the command.
    pub fn catch() -> io::Result<Self> {
        let catch = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let wanted = FORWARDED.into_iter().filter(|signal| !terminal::is_ignored(*signal));
        wanted.map(catch).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for one.
    pub async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let caught =
                all.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            caught.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
