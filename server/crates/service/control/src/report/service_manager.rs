//! What a service manager is told: systemd's `Type=notify`, and whatever else sets `NOTIFY_SOCKET`.
//!
//! Without that variable nothing is sent. A message that cannot be sent is a warning: the node serves its clients whether or not
//! somebody supervises it.

use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use carousel_node::NodeView;
use carousel_node::liveness::ShardLiveness;
use sd_notify::NotifyState;

use crate::platform;

/// How much more time a stop asks for at once.
const EXTENSION: Duration = Duration::from_secs(20);

/// The node is about to do something that takes long; `status` says what.
pub(crate) fn tell_status(status: &str) {
    tell(&[NotifyState::Status(status)]);
}

/// The node serves clients.
pub fn tell_ready(status: &str) {
    tell(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// The node was asked to stop.
pub(crate) fn tell_stopping() {
    tell(&[NotifyState::Stopping, NotifyState::Status("closing the logs")]);
}

/// Does what a stop has to wait for. The service manager would kill the node when its time for that is over, and with it what is
/// nowhere else yet: it is asked for more time for as long as this lasts.
pub(crate) async fn hold_up_the_stop<T>(status: &str, work: impl Future<Output = T>) -> T {
    let mut ticks = tokio::time::interval(EXTENSION / 4);
    tokio::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            _ = ticks.tick() => {
                let more_us = EXTENSION.as_micros() as u32;
                tell(&[NotifyState::ExtendTimeoutUsec(more_us), NotifyState::Status(status)]);
            }
        }
    }
}

fn tell(states: &[NotifyState<'_>]) {
    let socket = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    let sent = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => send_to_abstract(name, states),
        None => sd_notify::notify(states),
    };
    if let Err(error) = sent {
        tracing::warn!(%error, "cannot notify the service manager; check NOTIFY_SOCKET");
    }
}

/// sd_notify(3) allows a name in the abstract namespace, which the library takes for a path.
fn send_to_abstract(name: &[u8], states: &[NotifyState<'_>]) -> std::io::Result<()> {
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &platform::abstract_address(name)?).map(drop)
}

/// Tells a service manager that asks for it (`WatchdogSec=`) that the node is alive, while no shard has hung.
#[derive(Debug)]
pub struct Watchdog {
    /// Half of the time after which the service manager gives up; none where it does not watch.
    interval: Option<Duration>,
    told: Instant,
}

impl Watchdog {
    /// As the environment says.
    pub(crate) fn from_environment() -> Self {
        Self::new(sd_notify::watchdog_enabled().map(|patience| patience / 2))
    }

    fn new(interval: Option<Duration>) -> Self {
        Self { interval, told: Instant::now() }
    }

    /// Tells it if it is time.
    pub fn check(&mut self, view: &NodeView) {
        if self.is_due(Instant::now(), view.liveness.shards()) {
            tell(&[NotifyState::Watchdog]);
        }
    }

    fn is_due(&mut self, now: Instant, shards: &[ShardLiveness]) -> bool {
        let is_time = self.interval.is_some_and(|interval| now.duration_since(self.told) >= interval);
        let is_due = is_time && !shards.iter().any(ShardLiveness::is_hung);
        if is_due {
            self.told = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_is_fed_only_while_no_shard_has_hung() {
        let second = Duration::from_secs(1);
        let mut watchdog = Watchdog::new(Some(second));
        let start = watchdog.told;
        let shards = [ShardLiveness::default(), ShardLiveness::default()];
        let mut due = |at: u32| watchdog.is_due(start + second * at / 2, &shards);
        assert!(!due(1), "too early");
        assert!(due(2));
        shards[1].set_verdict(second, true);
        assert!(!due(6), "the second shard has hung");
        shards[1].set_verdict(second, false);
        assert!(due(7), "it is only busy");
        assert!(!due(8), "too early again");
    }

    #[test]
    fn nobody_is_told_who_does_not_watch() {
        let mut watchdog = Watchdog::new(None);
        assert!(!watchdog.is_due(watchdog.told + Duration::from_secs(3600), &[]));
    }
}
