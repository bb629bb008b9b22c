//! Passes the ids of [wide scripts](carousel_cluster::config::WideScripts) from the shards to the control thread, which stores them.

use std::collections::BTreeSet;

use carousel_cluster::config::WIDE_SCRIPTS_MAX;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The wide scripts that this node has found, and that the cluster may not know yet.
#[derive(Default)]
pub struct UnstoredScripts {
    ids: Mutex<BTreeSet<u64>>,
    has_news: Notify,
}

impl UnstoredScripts {
    /// Adds a script. If the set is full, the script's next request adds it again.
    #[cold]
    pub fn add(&self, id: u64) {
        let mut ids = self.ids.lock();
        if ids.len() < WIDE_SCRIPTS_MAX && ids.insert(id) {
            self.has_news.notify_one();
        }
    }

    /// Waits until scripts have been added, and takes them.
    pub async fn take(&self) -> BTreeSet<u64> {
        self.has_news.notified().await;
        std::mem::take(&mut *self.ids.lock())
    }
}
