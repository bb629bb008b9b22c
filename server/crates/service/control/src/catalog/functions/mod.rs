//! Stores the function libraries, and publishes them to the shards.
//!
//! A cluster keeps them in the config group's state. A lone node keeps them in a file. When it becomes a member, it
//! merges them into the cluster's and then removes the file.

mod check;
mod file;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use carousel_admin::control_request::function::{FunctionRequest, RestorePolicy};
use carousel_cluster::config::{ConfigCommand, ConfigReply, IfExists, Libraries, LibraryChange};
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_raft::ConfigGroup;
use carousel_settings::SettingsError;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::catalog::error::StoreError;
use crate::dispatch::PROPOSE_TIMEOUT;
use crate::error::Result;
use crate::node_rpc::{NodeReply, NodeRequest, wait_for_members};
use crate::tasks::spawn;

/// How long the code of one request may run.
const LOAD_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a change waits for the other members to use it.
const SPREAD_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause after a merge has failed.
const MERGE_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct FunctionStore {
    me: NodeId,
    view: Arc<NodeView>,
    group: ConfigGroup,
    dir: PathBuf,
    /// The node is a member, even while it does not know its cluster.
    was_member: bool,
    /// The libraries in the file.
    own: Mutex<Libraries>,
    /// Held during a change or a merge.
    changing: tokio::sync::Mutex<()>,
}

impl FunctionStore {
    /// Reads the file and publishes the libraries.
    ///
    /// # Errors
    /// If the file is unreadable or damaged.
    pub(crate) async fn open(
        me: NodeId,
        view: Arc<NodeView>,
        group: ConfigGroup,
        was_member: bool,
    ) -> Result<Arc<Self>, SettingsError> {
        let dir = view.settings().dir.clone();
        let own = Mutex::new(file::read(&dir).await?);
        let store = Arc::new(Self { me, view, group, dir, was_member, own, changing: Default::default() });
        store.publish();
        spawn(store.clone().merge_when_member());
        Ok(store)
    }

    /// Gives the shards the libraries of the latest state. The node's own stay usable until they are merged.
    pub(crate) fn publish(&self) {
        let own = self.own.lock();
        let state = self.group.state().borrow().clone();
        if own.is_empty() {
            return self.view.scripts.publish_functions(&state.libraries, state.version);
        }
        let mut libraries = state.libraries.clone();
        if state.cluster_id.is_some() {
            libraries.apply(&self.merge_of(&own)).expect("a merge is never refused");
        } else {
            libraries = own.clone();
        }
        self.view.scripts.publish_functions(&libraries, state.version);
    }

    /// Whether the node has libraries that no cluster has been offered.
    pub(crate) fn has_own(&self) -> bool {
        !self.own.lock().is_empty()
    }

    /// Answers with the library's name for `LOAD`, and otherwise with `OK`.
    pub(crate) async fn answer(&self, request: FunctionRequest) -> Result<String> {
        let _changing =
            timeout(PROPOSE_TIMEOUT, self.changing.lock()).await.map_err(|_| StoreError::FunctionsBusy)?;
        let if_exists = |replace| match (replace, self.is_member()) {
            (true, _) => IfExists::Replace,
            (false, true) => IfExists::RefuseIfDifferent,
            (false, false) => IfExists::Refuse,
        };
        let is_restore = matches!(request, FunctionRequest::Restore(..));
        let mut answer = "OK".to_owned();
        let change = match request {
            FunctionRequest::Load { source, replace } => {
                let libraries = check::sources(vec![source], Some(LOAD_TIME_MAX)).await?;
                answer.clone_from(&libraries[0].name);
                LibraryChange::Add(libraries, if_exists(replace))
            }
            FunctionRequest::Delete(name) => LibraryChange::Delete { name, through: self.me },
            FunctionRequest::Flush => LibraryChange::ReplaceAll(Vec::new()),
            FunctionRequest::Restore(payload, policy) => {
                let libraries = check::payload(payload, Some(LOAD_TIME_MAX)).await?;
                match policy {
                    RestorePolicy::Flush => LibraryChange::ReplaceAll(libraries),
                    _ => LibraryChange::Add(libraries, if_exists(policy == RestorePolicy::Replace)),
                }
            }
        };
        let changed = if self.is_member() {
            self.change_in_cluster(change).await
        } else {
            self.change_own(&change).await
        };
        changed.map_err(|why| if is_restore { StoreError::Restore(why.into()) } else { why })?;
        Ok(answer)
    }

    fn is_member(&self) -> bool {
        self.was_member || self.group.state().borrow().cluster_id.is_some()
    }

    async fn change_own(&self, change: &LibraryChange) -> Result<(), StoreError> {
        let mut libraries = self.own.lock().clone();
        libraries.apply(change).map_err(StoreError::Refused)?;
        if libraries != *self.own.lock() {
            let dir = self.dir.clone();
            let payload = file::payload(&libraries);
            on_disk(move || file::write(&dir, &payload)).await?;
            *self.own.lock() = libraries;
            self.publish();
        }
        Ok(())
    }

    async fn change_in_cluster(&self, change: LibraryChange) -> Result<(), StoreError> {
        self.merge().await?;
        // Applications load their library at every start. An empty entry shows that this node's state is current, and
        // keeps the code out of the log.
        if self.result_if_idle(&change).is_some() {
            self.commit(LibraryChange::Add(Vec::new(), IfExists::Refuse)).await?;
            if let Some(result) = self.result_if_idle(&change) {
                return result;
            }
        }
        self.commit(change).await?;
        self.wait_for_members().await;
        Ok(())
    }

    /// The result of `change`, if it would leave this node's state as it is.
    fn result_if_idle(&self, change: &LibraryChange) -> Option<Result<(), StoreError>> {
        let state = self.group.state().borrow().clone();
        let mut libraries = state.libraries.clone();
        let result = libraries.apply(change).map_err(StoreError::Refused);
        (libraries == state.libraries).then_some(result)
    }

    /// Returns once this node uses the result.
    async fn commit(&self, change: LibraryChange) -> Result<(), StoreError> {
        let reply = self.group.propose(ConfigCommand::ChangeLibraries(change), PROPOSE_TIMEOUT).await;
        let version = match reply? {
            ConfigReply::Applied { version } => version,
            ConfigReply::Refused(why) => return Err(StoreError::Refused(why)),
            other => return Err(StoreError::Unexpected(other)),
        };
        if self.group.state().borrow().version < version {
            return Err(StoreError::FunctionsBehind);
        }
        self.publish();
        Ok(())
    }

    /// Gives the reachable members time to use this node's state, so that the client's next `FCALL` works on any.
    pub(crate) async fn wait_for_members(&self) {
        let own = self.group.state().borrow().version;
        let is_behind = |reply| matches!(reply, NodeReply::FunctionsVersion(theirs) if theirs < own);
        wait_for_members(&self.group, self.me, &NodeRequest::FunctionsVersion, SPREAD_TIME_MAX, is_behind)
            .await;
    }

    async fn merge_when_member(self: Arc<Self>) {
        if self.group.state().wait_for(|state| state.members.contains_key(&self.me)).await.is_err() {
            return;
        }
        loop {
            let changing = self.changing.lock().await;
            let Err(why) = self.merge().await else { return };
            drop(changing);
            tracing::warn!("cannot add this node's function libraries to the cluster yet: {why}");
            sleep(MERGE_RETRY).await;
        }
    }

    /// Adds the node's own libraries to the cluster's. The file is kept under another name if some are left out.
    async fn merge(&self) -> Result<(), StoreError> {
        let own = self.own.lock().clone();
        if own.is_empty() {
            return Ok(());
        }
        self.commit(self.merge_of(&own)).await?;
        self.wait_for_members().await;
        let state = self.group.state().borrow().clone();
        let left_out: Vec<_> = own
            .iter()
            .filter(|library| !state.libraries.contains(library))
            .map(|library| &*library.name)
            .collect();
        let dir = self.dir.clone();
        if left_out.is_empty() {
            on_disk(move || file::remove(&dir)).await?;
        } else {
            let kept = on_disk(move || file::set_aside(&dir)).await?;
            tracing::warn!(
                "these function libraries conflict with the cluster's and were not added: {}. {} holds them as a payload \
                 for FUNCTION RESTORE",
                left_out.join(", "),
                kept.display()
            );
        }
        *self.own.lock() = Libraries::default();
        self.publish();
        Ok(())
    }

    fn merge_of(&self, own: &Libraries) -> LibraryChange {
        LibraryChange::Merge(own.iter().cloned().collect(), self.me)
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, StoreError> {
    let result = spawn_blocking(work).await.unwrap_or_else(|error| Err(error.into()));
    result.map_err(|error| StoreError::FunctionFile { error })
}
