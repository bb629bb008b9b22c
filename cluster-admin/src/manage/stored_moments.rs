//! What `status` and `doctor` say of the last backup and of the archive.

use std::time::Duration;

use carousel_protocol::admin::{HealthReport, StoredMoment};

use crate::{human, time};

/// One line for each of the two that the cluster knows of.
pub fn lines(health: &HealthReport) -> impl Iterator<Item = String> {
    let line = |what: &str, StoredMoment { unix_ms, age_ms }| {
        format!("{what}: {} ago, at {}", human::duration(Duration::from_millis(age_ms)), time::show(unix_ms))
    };
    let backup = health.last_backup.map(|moment| line("last backup", moment));
    backup.into_iter().chain(health.last_archived.map(|moment| line("last archived moment", moment)))
}
