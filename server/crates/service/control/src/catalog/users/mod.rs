//! Stores the users, and puts them in force on this node.
//!
//! A lone node keeps them in a file. A cluster keeps them in the config group's state, and each member keeps a copy in
//! that file. The founders of a cluster add their users to it; a node that joins later takes the cluster's.
//!
//! `user` lines and `aclfile` are applied where they have changed since the node last read them. So a restart with an old
//! file does not undo a later `ACL SETUSER` or `ACL DELUSER`.

mod edits;
pub(crate) mod files;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use carousel_acl::file::{self, Definitions};
use carousel_acl::{DEFAULT_USER, User};
use carousel_admin::control_request::acl::AclRequest;
use carousel_cluster::config::{ClusterState, ConfigCommand, ConfigReply, UserChange, UserEdits, Users};
use carousel_cluster::controller::incarnation_of;
use carousel_node::NodeView;
use carousel_protocol::NodeId;
use carousel_raft::ConfigGroup;
use carousel_settings::SettingsError;
use carousel_settings::lasting::Source;
use carousel_settings::scope::REQUIREPASS;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use self::files::Local;
use crate::catalog::error::StoreError;
use crate::dispatch::PROPOSE_TIMEOUT;
use crate::node_rpc::{NodeReply, NodeRequest, wait_for_members};
use crate::tasks::spawn;

/// How long a change waits for the other members to enforce it.
const SPREAD_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause after the node has failed to store its users.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often a change is computed again because another node's came first.
const ATTEMPTS_MAX: usize = 32;

/// The users as the node's files have them.
#[derive(Clone)]
pub(crate) struct OnDisk {
    local: Local,
    /// What the `user` lines or `aclfile` say. Its differences from `local.declared` are in force but not stored yet.
    declared: Definitions,
}

impl OnDisk {
    /// Reads the files and puts their users in force. Call it before the first client is accepted.
    ///
    /// # Errors
    /// If a file is unreadable, damaged or has a bad rule.
    pub(crate) fn load(view: &NodeView) -> Result<Self, SettingsError> {
        let settings = view.settings();
        let found = Self { local: Local::read(&settings.dir)?, declared: files::declared(&settings)? };
        let users = found.with_declared(found.local.users.clone());
        view.publish_users(&users, false);
        Ok(found)
    }

    fn with_declared(&self, mut users: Users) -> Users {
        users.edit(&self.edits_of_declared(&users));
        users
    }

    /// The edits for the lines that have changed since the previous start.
    ///
    /// On a member, a removed line does not delete a user that the cluster has from elsewhere. Nor does it reset `default`,
    /// which would open every node that has no `requirepass`.
    fn edits_of_declared(&self, users: &Users) -> UserEdits {
        let is_kept =
            |name: &str| self.local.is_copy && (name == DEFAULT_USER || self.local.not_added.contains(name));
        let mut edits = edits::between(users, &self.local.declared, &self.declared);
        edits.retain(|name, new| new.is_some() || !is_kept(name));
        edits
    }
}

/// Puts the users of the node's files in force, for a port that opens before the control thread starts.
///
/// # Errors
/// As `OnDisk::load`.
pub fn enforce_stored_users(view: &NodeView) -> Result<(), SettingsError> {
    OnDisk::load(view).map(drop)
}

pub(crate) struct UserStore {
    me: NodeId,
    process: u64,
    view: Arc<NodeView>,
    group: ConfigGroup,
    /// The node is a member, even while it does not know its cluster.
    was_member: bool,
    on_disk: Mutex<OnDisk>,
    /// The users in force are still those of a lone node.
    is_lone: AtomicBool,
    /// Held during a change.
    changing: tokio::sync::Mutex<()>,
}

impl UserStore {
    /// # Errors
    /// If a lone node cannot store the users of its settings.
    pub(crate) async fn open(
        mut on_disk: OnDisk,
        (me, process): (NodeId, u64),
        view: Arc<NodeView>,
        group: ConfigGroup,
        was_member: bool,
    ) -> Result<Arc<Self>, SettingsError> {
        on_disk.local.is_copy = was_member && (on_disk.local.is_copy || on_disk.local.users.revision == 0);
        // A member without the file has started with `default` alone, like a lone node.
        let is_lone = AtomicBool::new(!on_disk.local.is_copy || on_disk.local.users.revision == 0);
        let changing = Default::default();
        let on_disk = Mutex::new(on_disk);
        let store = Arc::new(Self { me, process, view, group, was_member, on_disk, is_lone, changing });
        if !store.is_member() {
            store
                .store_declared()
                .await
                .map_err(|why| SettingsError { place: "users".into(), reason: why.to_string() })?;
        }
        store.publish();
        spawn(store.clone().follow_cluster());
        Ok(store)
    }

    /// Puts the latest users in force.
    pub(crate) fn publish(&self) {
        let on_disk = self.on_disk.lock();
        let state = self.state();
        let local = &on_disk.local;
        let is_current = self.is_current(&state, &on_disk.local);
        let mut users = if is_current { state.users.clone() } else { local.users.clone() };
        if is_current && !local.is_copy && users.founders.contains(&self.me) {
            users.edit(&edits::merge(&users, &local.users));
        }
        if !is_current && !local.is_copy {
            // Other members compare it with the cluster's revision.
            users.revision = 0;
        }
        let has_joined = is_current && self.is_lone.swap(false, Ordering::Relaxed);
        self.view.publish_users(&on_disk.with_declared(users), has_joined);
    }

    /// Whether the node has users from its time as a lone node that no cluster has been offered.
    pub(crate) fn has_own(&self) -> bool {
        let local = &self.on_disk.lock().local;
        !local.is_copy && !local.users.by_name.is_empty()
    }

    /// Whether the node's files define the user `default`.
    pub(crate) fn declares_default(&self) -> bool {
        self.on_disk.lock().declared.contains_key(DEFAULT_USER)
    }

    /// See [`edits::drop_default_passwords`]. `counts` is asked once the cluster's state is current.
    pub(crate) async fn drop_default_passwords(
        &self,
        is_open: bool,
        counts: impl Fn() -> bool,
    ) -> Result<(), StoreError> {
        let _changing =
            timeout(PROPOSE_TIMEOUT, self.changing.lock()).await.map_err(|_| StoreError::UsersBusy)?;
        self.catch_up().await?;
        let edit = |users: &Users| match counts() {
            true => edits::drop_default_passwords(users, is_open).map_err(StoreError::Rule),
            false => Ok(UserEdits::new()),
        };
        self.change(None, edit).await.map(drop)
    }

    /// Answers with the number of deleted users for `DELUSER`, and otherwise with `OK`. For `requirepass`, see [`edits::SetUser`].
    pub(crate) async fn answer(
        &self,
        request: AclRequest,
        requirepass: Option<&str>,
    ) -> Result<String, StoreError> {
        let _changing =
            timeout(PROPOSE_TIMEOUT, self.changing.lock()).await.map_err(|_| StoreError::UsersBusy)?;
        let settings = self.view.settings();
        if matches!(request, AclRequest::Load | AclRequest::Save) && settings.aclfile.is_empty() {
            return Err(StoreError::NoAclFile);
        }
        self.catch_up().await?;
        match request {
            AclRequest::SetUser(name, rules) => {
                let all_channels = settings.new_users_have_all_channels();
                let command =
                    edits::SetUser { name: &name, rules: &rules, requirepass, me: self.me, all_channels };
                self.change(None, |users| edits::set_user(users, command).map_err(StoreError::Rule)).await?;
            }
            AclRequest::DeleteUsers(names) => {
                return Ok(self.change(None, |users| Ok(edits::delete(users, &names))).await?.to_string());
            }
            AclRequest::Load => {
                let declared =
                    files::declared(&settings).map_err(|error| StoreError::BadAclFile { error })?;
                let replace = |users: &Users| {
                    let mut edits = edits::between(users, &edits::definitions(users), &declared);
                    // A file without `default` must not remove the password that has replaced `requirepass`.
                    let has_changed =
                        matches!(self.view.lasting().source(REQUIREPASS), Source::Node | Source::Cluster);
                    let is_replaced = has_changed && settings.password.is_none();
                    edits.retain(|name, new| new.is_some() || name != DEFAULT_USER || !is_replaced);
                    Ok(edits)
                };
                self.change(None, replace).await?;
                self.note_declared(declared).await?;
            }
            AclRequest::Save => {
                let mut all = edits::definitions(&self.stored());
                all.entry(DEFAULT_USER.into()).or_insert_with(|| User::initial_default().describe());
                files::replace(settings.aclfile.clone().into(), file::format(&all)).await?;
                self.note_declared(all).await?;
            }
        }
        Ok("OK".into())
    }

    fn state(&self) -> Arc<ClusterState> {
        self.group.state().borrow().clone()
    }

    fn is_member(&self) -> bool {
        self.was_member || self.state().cluster_id.is_some()
    }

    /// Whether the users of `state` replace those of the file. A node that starts or joins may see old states first.
    fn is_current(&self, state: &ClusterState, local: &Local) -> bool {
        incarnation_of(state, self.me, self.process).is_some()
            || local.is_copy && state.cluster_id.is_some() && state.users.revision >= local.users.revision
    }

    /// The users that a change starts from.
    fn stored(&self) -> Users {
        if self.is_member() { self.state().users.clone() } else { self.on_disk.lock().local.users.clone() }
    }

    /// Stores the edits that `edit` computes from the latest users, and puts them in force. Returns their number.
    async fn change(
        &self,
        founder: Option<NodeId>,
        edit: impl Fn(&Users) -> Result<UserEdits, StoreError>,
    ) -> Result<usize, StoreError> {
        let change_of = |users: &Users| {
            edit(users).map(|edits| UserChange { expected_revision: users.revision, edits, founder })
        };
        if !self.is_member() {
            let mut local = self.on_disk.lock().local.clone();
            let change = change_of(&local.users)?;
            local.users.apply(&change).map_err(StoreError::Refused)?;
            return self.save(local).await.map(|()| change.edits.len());
        }
        for _ in 0..ATTEMPTS_MAX {
            // An empty entry shows that this node's state is current.
            self.commit(UserChange::default()).await?;
            let mut users = self.stored();
            let change = change_of(&users)?;
            // An entry that is too big must not reach the log.
            users.apply(&change).map_err(StoreError::Refused)?;
            let count = change.edits.len();
            match if count == 0 && founder.is_none() { Ok(()) } else { self.commit(change).await } {
                Err(StoreError::Refused(why)) if why == Users::CONFLICT => continue,
                result => result?,
            }
            self.publish();
            self.wait_for_members().await;
            return Ok(count);
        }
        Err(StoreError::Refused(Users::CONFLICT.into()))
    }

    /// Returns once this node's state includes the change.
    async fn commit(&self, change: UserChange) -> Result<(), StoreError> {
        let reply = self.group.propose(ConfigCommand::ChangeUsers(change), PROPOSE_TIMEOUT).await;
        match reply? {
            ConfigReply::Applied { version } if self.state().version >= version => Ok(()),
            ConfigReply::Applied { .. } => Err(StoreError::UsersBehind),
            ConfigReply::Refused(why) => Err(StoreError::Refused(why)),
            other => Err(StoreError::Unexpected(other)),
        }
    }

    /// Gives the reachable members time to enforce this node's users.
    async fn wait_for_members(&self) {
        let own = self.state().users.revision;
        let is_behind = |reply| matches!(reply, NodeReply::UsersRevision(theirs) if theirs < own);
        wait_for_members(&self.group, self.me, &NodeRequest::UsersRevision, SPREAD_TIME_MAX, is_behind).await;
    }

    /// Replaces the file. A node that has never had a user gets none.
    async fn save(&self, local: Local) -> Result<(), StoreError> {
        let old = self.on_disk.lock().local.clone();
        let is_empty = |local: &Local| local.users.revision == 0 && local.declared.is_empty();
        if local != old && !(is_empty(&local) && is_empty(&old)) {
            local.write(&self.view.settings().dir).await?;
        }
        self.on_disk.lock().local = local;
        self.publish();
        Ok(())
    }

    /// Records that the stored users include what the file says.
    async fn note_declared(&self, declared: Definitions) -> Result<(), StoreError> {
        let mut local = self.on_disk.lock().local.clone();
        local.not_added.retain(|name| declared.get(name) == local.declared.get(name));
        local.declared = declared.clone();
        local.write(&self.view.settings().dir).await?;
        *self.on_disk.lock() = OnDisk { local, declared };
        self.publish();
        Ok(())
    }

    /// Stores what has changed in the `user` lines or `aclfile` since the previous start.
    async fn store_declared(&self) -> Result<(), StoreError> {
        let on_disk = self.on_disk.lock().clone();
        let OnDisk { local, declared } = &on_disk;
        if *declared == local.declared {
            return Ok(());
        }
        if local.is_copy && local.declared.contains_key(DEFAULT_USER) && !declared.contains_key(DEFAULT_USER)
        {
            tracing::warn!(
                "this node no longer defines the user default. The cluster keeps it; use ACL SETUSER to change it"
            );
        }
        self.change(None, |users| Ok(on_disk.edits_of_declared(users))).await?;
        self.note_declared(declared.clone()).await
    }

    async fn follow_cluster(self: Arc<Self>) {
        let mut states = self.group.state();
        let mut logged = String::new();
        loop {
            states.mark_unchanged();
            let changing = self.changing.lock().await;
            let result = self.catch_up().await;
            drop(changing);
            if let Err(why) = result.map_err(|error| error.to_string()) {
                if why != logged {
                    tracing::warn!("cannot store this node's users yet: {why}");
                    logged = why;
                }
                sleep(RETRY_PAUSE).await;
            } else if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// On a member: gives the cluster what this node has to add, and copies the cluster's users to the file.
    async fn catch_up(&self) -> Result<(), StoreError> {
        let mut local = self.on_disk.lock().local.clone();
        if !self.is_current(&self.state(), &local) {
            return Ok(());
        }
        if self.has_own() {
            local.not_added = self.merge(&local.users).await?;
        }
        let state = self.state();
        self.save(Local { users: state.users.clone(), is_copy: true, ..local }).await?;
        self.store_declared().await
    }

    /// Adds a founder's users to the cluster's. Those that the cluster does not get are set aside in a file, and their
    /// names are returned.
    async fn merge(&self, own: &Users) -> Result<BTreeSet<String>, StoreError> {
        if self.state().users.founders.contains(&self.me) {
            self.change(Some(self.me), |users| Ok(edits::merge(users, own))).await?;
        }
        let mut left_out = edits::definitions(own);
        let all = edits::definitions(&self.state().users);
        left_out.retain(|name, rules| all.get(name) != Some(rules));
        if !left_out.is_empty() {
            let path = self.view.settings().dir.join(files::NOT_MERGED_FILE);
            files::replace(path.clone(), file::format(&left_out)).await?;
            let names: Vec<_> = left_out.keys().cloned().collect();
            tracing::warn!(
                "this node now has the cluster's users. Its own definitions of {} were not added; they are in {}",
                names.join(", "),
                path.display()
            );
        }
        Ok(left_out.into_keys().collect())
    }
}
