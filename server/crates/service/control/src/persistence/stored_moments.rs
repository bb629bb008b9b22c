//! The moments of the last backup and of the archive, which `cluster-admin` reports once it has stored them.
//!
//! The nodes tell each other at each backup and each `status`, and keep them in a note. No decision depends on them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use carousel_admin::control_request::Follower;
use carousel_node::NodeView;
use carousel_node::clock::now;
use carousel_protocol::admin::StoredMoment;
use carousel_runtime::cadence::next_tick;
use serde::{Deserialize, Serialize};

use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::startup::notes::Note;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_millis(500);
/// A moment that is further ahead of this node's clock is from a wrong one.
const SKEW_MS: u64 = 60_000;
/// The note follows the archive in steps of this length.
const ARCHIVE_STEP_MS: u64 = 60_000;

/// Unix times in milliseconds, or 0.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct StoredMoments {
    backup_ms: u64,
    archive_ms: u64,
}

/// Records a moment, unless a later one is known.
pub(crate) fn note_stored(view: &NodeView, follower: Follower, unix_ms: u64) {
    let latest_ms = now().unix_ms + SKEW_MS;
    let replace =
        |known: u64| (unix_ms <= latest_ms && (unix_ms > known || known > latest_ms)).then_some(unix_ms);
    let _ =
        view.followed_unix_ms[follower as usize].fetch_update(Ordering::Relaxed, Ordering::Relaxed, replace);
}

impl StoredMoments {
    fn of(view: &NodeView) -> Self {
        let known = |follower: Follower| view.followed_unix_ms[follower as usize].load(Ordering::Relaxed);
        Self { backup_ms: known(Follower::Backup), archive_ms: known(Follower::Archive) }
    }

    /// Adds these to what the node knows, and returns that.
    pub(crate) fn merge_into(self, view: &NodeView) -> Self {
        note_stored(view, Follower::Backup, self.backup_ms);
        note_stored(view, Follower::Archive, self.archive_ms);
        Self::of(view)
    }

    pub(crate) fn backup(self) -> Option<StoredMoment> {
        with_age(self.backup_ms)
    }

    pub(crate) fn archive(self) -> Option<StoredMoment> {
        with_age(self.archive_ms)
    }
}

fn with_age(unix_ms: u64) -> Option<StoredMoment> {
    (unix_ms > 0).then(|| StoredMoment { unix_ms, age_ms: now().unix_ms.saturating_sub(unix_ms) })
}

/// Reads the node's note, and keeps it current.
pub(crate) async fn keep_note(view: Arc<NodeView>) {
    let line = Note::StoredMoments.read(&view.settings().dir).unwrap_or_default();
    let mut noted = serde_json::from_str::<StoredMoments>(&line).unwrap_or_default();
    noted.merge_into(&view);
    loop {
        next_tick(Duration::from_secs(1)).await;
        let known = StoredMoments::of(&view);
        if known.backup_ms != noted.backup_ms
            || known.archive_ms.abs_diff(noted.archive_ms) >= ARCHIVE_STEP_MS
        {
            noted = known;
            let line = serde_json::to_string(&known).expect("two numbers");
            let dir = view.settings().dir.clone();
            // A stalled disk must not stop the control thread.
            let _ = tokio::task::spawn_blocking(move || Note::StoredMoments.write(&dir, &line)).await;
        }
    }
}

impl Control {
    /// `CAROUSEL CUT BACKED-UP`.
    pub(crate) async fn note_backup(&self, unix_ms: u64) -> StoredMoments {
        note_stored(&self.view, Follower::Backup, unix_ms);
        self.exchange_stored_moments().await
    }

    /// Tells the other members what this node knows. Returns the latest moments that any of them knows.
    pub(crate) async fn exchange_stored_moments(&self) -> StoredMoments {
        let state = self.group.state().borrow().clone();
        let request = &NodeRequest::StoredMoments(StoredMoments::of(&self.view));
        let others = state.members.keys().filter(|node| **node != self.me);
        for reply in join_all(others.map(|&node| ask(&self.group, node, request, TIMEOUT))).await {
            if let Ok(NodeReply::StoredMoments(theirs)) = reply {
                theirs.merge_into(&self.view);
            }
        }
        StoredMoments::of(&self.view)
    }
}
