//! Signals that ask the node to stop, and those that it outlives.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::tasks::spawn;

#[derive(Clone, Copy)]
pub(crate) enum StopSignal {
    Terminate,
    Interrupt,
}

/// SIGTERM and SIGINT. What comes while nobody waits is not lost.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Listens from now on; before, either signal ends the process at once.
    ///
    /// # Errors
    /// As the system's.
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Completes when either has come since it last did.
    pub(super) async fn any(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.terminate.recv() => StopSignal::Terminate,
            _ = self.interrupt.recv() => StopSignal::Interrupt,
        }
    }
}

/// SIGHUP from now on only makes a line of the log, which goes to a new file where the old one was moved away: programs
/// that rotate logs send it for that. And SIGXFSZ does nothing: a write above the limit for the sizes of files fails, as on a full disk.
///
/// # Errors
/// As the system's.
pub(super) fn outlive_others() -> io::Result<()> {
    // (The first that listens replaces what the signal does by itself, for good.)
    drop(signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?);
    let mut hang_ups = signal(SignalKind::hangup())?;
    spawn(async move {
        while hang_ups.recv().await.is_some() {
            tracing::info!("SIGHUP: reopening the log file if it was moved");
        }
    });
    Ok(())
}
