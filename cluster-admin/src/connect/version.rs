//! The oldest server that this program works with, and the check for it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use carousel_client::Connection;
use carousel_protocol::text::printable;

use super::wire::info_field;

/// The major and the minor number.
const VERSION_MIN: [u32; 2] = [0, 7];

/// Checks the first node that a command connects to. That costs one round trip.
#[derive(Debug, Default)]
pub(super) struct VersionCheck {
    has_passed: AtomicBool,
}

impl VersionCheck {
    /// A server passes if it does not tell a version of Carousel: it is another product, or the user may not run `INFO`. The
    /// command's own requests then show what is wrong.
    ///
    /// # Errors
    /// The node is too old.
    pub(super) async fn run(&self, connection: &Connection, timeout: Duration) -> Result<()> {
        if self.has_passed.load(Ordering::Relaxed) {
            return Ok(());
        }
        let reply = tokio::time::timeout(timeout, connection.request(&[b"INFO", b"server"])).await;
        let Ok(Ok(info)) = reply else { return Ok(()) };
        if let Some(version) = info_field(&info, "carousel_version")
            && is_too_old(version)
        {
            bail!(
                "{} runs Carousel {}, and {}. Use the cluster-admin of that version, or upgrade the node. `status` and `cli` work \
                 with any version",
                connection.address(),
                printable(version),
                requirement()
            );
        }
        self.has_passed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// The clause of an error that names the oldest version.
pub fn requirement() -> String {
    let [major, minor] = VERSION_MIN;
    format!("this cluster-admin needs Carousel {major}.{minor}.0 or later")
}

fn is_too_old(version: &str) -> bool {
    let mut numbers = version.split('.').map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) => [major, minor] < VERSION_MIN,
        _ => false,
    }
}
