//! Stores the definitions of search indexes, and publishes them to the shards.
//!
//! A cluster keeps them in the config group's state. A lone node keeps them in a file. When it becomes a member, it
//! merges them into the cluster's and then removes the file.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ConfigCommand, ConfigReply, IndexChange, Indexes};
use carousel_node::NodeView;
use carousel_protocol::admin::StoredIndex;
use carousel_raft::ConfigGroup;
use carousel_search::{Catalog, Definition};
use carousel_settings::SettingsError;
use carousel_wal::DiskStorage;
use carousel_wal::storage::replace_file;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use crate::catalog::error::StoreError;
use crate::error::{RequestError, Result};
use crate::run::Control;

/// It holds the reply of `CAROUSEL INDEXES`, and then a line with its checksum. Earlier versions wrote no checksum.
const FILE: &str = "indexes";
/// The pause after a merge has failed.
const MERGE_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct IndexStore {
    view: Arc<NodeView>,
    group: ConfigGroup,
    /// The indexes in the file, and those that were published last.
    own_and_published: Mutex<(Indexes, Indexes)>,
    /// Held during a change or a merge.
    changing: tokio::sync::Mutex<()>,
}

impl IndexStore {
    /// Reads the file and publishes the indexes.
    ///
    /// # Errors
    /// If the file is unreadable or damaged.
    pub(crate) fn open(view: Arc<NodeView>, group: ConfigGroup) -> Result<Arc<Self>, SettingsError> {
        let path = view.settings().dir.join(FILE);
        let mut own = Indexes::default();
        let read = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error.to_string()),
            Ok(json) => from_file(&json),
        };
        let change = read.map(IndexChange::ReplaceAll);
        change.and_then(|change| check(&change).and_then(|()| own.apply(&change))).map_err(|why| {
            let reason =
                format!("cannot read the search indexes: {why}. Remove the file and create them again");
            SettingsError { place: path.display().to_string(), reason }
        })?;
        let own_and_published = Mutex::new((own, Indexes::default()));
        let store = Arc::new(Self { view, group, own_and_published, changing: Default::default() });
        store.publish();
        Ok(store)
    }

    /// Gives the shards the indexes of the latest state. The node's own stay usable until they are merged.
    pub(crate) fn publish(&self) {
        let (own, published) = &mut *self.own_and_published.lock();
        let mut all = self.group.state().borrow().indexes.clone();
        if all.all().is_empty() {
            all.clone_from(own);
        } else {
            all.apply(&IndexChange::Merge(own.all().into())).expect("a merge is never refused");
        }
        if all != *published {
            self.view.search.publish(Catalog::new(all.all()));
            *published = all;
        }
    }

    /// Whether the node has indexes that no cluster has been offered.
    pub(crate) fn has_own(&self) -> bool {
        !self.own().all().is_empty()
    }

    fn own(&self) -> Indexes {
        self.own_and_published.lock().0.clone()
    }

    async fn set_own(&self, indexes: Indexes) -> Result<()> {
        let path = self.view.settings().dir.join(FILE);
        let json = to_json(indexes.all());
        let is_empty = indexes.all().is_empty();
        let write = move || {
            replace_file(&DiskStorage, &path, &with_checksum(json.as_bytes()))?;
            // If the file is back after a crash, it is empty.
            if is_empty { std::fs::remove_file(path) } else { Ok(()) }
        };
        let written = spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into()));
        written.map_err(|error| StoreError::IndexFile { error })?;
        self.own_and_published.lock().0 = indexes;
        self.publish();
        Ok(())
    }
}

fn to_json(indexes: &[StoredIndex]) -> String {
    serde_json::to_string(indexes).expect("texts and numbers always encode")
}

fn with_checksum(json: &[u8]) -> Vec<u8> {
    [json, format!("\ncrc32c {:08x}\n", crc_fast::crc32_iscsi(json)).as_bytes()].concat()
}

fn from_file(content: &[u8]) -> Result<Vec<StoredIndex>, String> {
    let json = content.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if content != json && content != with_checksum(json) {
        return Err("the file is damaged".into());
    }
    serde_json::from_slice(json).map_err(|error| error.to_string())
}

/// Parses the definitions that no search command has parsed.
fn check(change: &IndexChange) -> Result<(), String> {
    let IndexChange::ReplaceAll(all) = change else { return Ok(()) };
    Indexes::default().apply(change)?;
    all.iter().try_for_each(|one| Definition::parse(one).map(drop).map_err(|error| error.into_text()))
}

impl Control {
    /// Makes a change, and gives the reachable members time to use it. Without one, returns all indexes as JSON.
    pub(crate) async fn change_indexes(&self, change: Option<IndexChange>) -> Result<String> {
        let Some(change) = change else { return Ok(to_json(self.view.search.catalog.load().stored())) };
        check(&change).map_err(RequestError::Reply)?;
        let _changing = self.indexes.changing.lock().await;
        if self.was_member || self.cluster().is_ok() {
            self.merge_indexes().await?;
            self.commit_indexes(change).await?;
        } else {
            let mut own = self.indexes.own();
            own.apply(&change).map_err(RequestError::Reply)?;
            self.indexes.set_own(own).await?;
        }
        Ok("OK".into())
    }

    async fn commit_indexes(&self, change: IndexChange) -> Result<()> {
        match self.propose(ConfigCommand::ChangeIndexes(change)).await? {
            ConfigReply::Applied { version } => _ = self.state_with(|state| state.version >= version).await?,
            ConfigReply::Refused(why) => return Err(RequestError::Reply(why)),
            other => return Err(RequestError::Unexpected(other)),
        }
        self.indexes.publish();
        // A member publishes a state's indexes before its functions.
        self.functions.wait_for_members().await;
        Ok(())
    }

    pub(crate) async fn merge_indexes_when_member(self: Arc<Self>) {
        let mut states = self.group.state();
        while states.wait_for(|state| state.members.contains_key(&self.me)).await.is_ok() {
            let changing = self.indexes.changing.lock().await;
            let Err(why) = self.merge_indexes().await else { return };
            drop(changing);
            tracing::warn!("cannot add this node's search indexes to the cluster yet: {why}");
            tokio::time::sleep(MERGE_RETRY).await;
        }
    }

    async fn merge_indexes(&self) -> Result<()> {
        let own = self.indexes.own();
        if own.all().is_empty() {
            return Ok(());
        }
        self.commit_indexes(IndexChange::Merge(own.all().into())).await?;
        let state = self.cluster()?;
        let left_out: Vec<_> =
            own.all().iter().filter(|one| !state.indexes.all().contains(one)).cloned().collect();
        if !left_out.is_empty() {
            tracing::warn!(
                "these search indexes conflict with the cluster's and were not added: {}",
                to_json(&left_out)
            );
        }
        self.indexes.set_own(Indexes::default()).await
    }
}
