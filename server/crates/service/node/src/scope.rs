//! What a node knows under `server-scope cluster`: whether that is in force, and the text of the cluster's password.
//!
//! The stored user `default` then decides which passwords are valid. `requirepass` is either the text of one of them, or empty.

use std::sync::atomic::{AtomicBool, Ordering};

use carousel_cluster::config::{ClusterState, Users};
use carousel_settings::scope::{
    APPENDFSYNC, COMPRESS_VALUES, LIST_COMPRESS_DEPTH, LOCAL_READS, REQUIREPASS, SERVER_SCOPE,
};
use carousel_settings::{ServerScope, Settings, SettingsChange};
use parking_lot::Mutex;

use crate::NodeView;
use crate::metrics::ClusterCounters;

pub struct Scope {
    is_cluster: AtomicBool,
    pub counters: Mutex<ClusterCounters>,
    /// The `requirepass` of the node's flags or file.
    own_password: Mutex<Option<Vec<u8>>>,
    /// The log has said that the cluster overrides it.
    has_warned: AtomicBool,
}

impl Scope {
    /// The scope of a node that starts with these settings.
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            is_cluster: AtomicBool::new(false),
            counters: Mutex::default(),
            own_password: Mutex::new(settings.password()),
            has_warned: AtomicBool::new(false),
        }
    }

    /// The node's file has these settings now.
    pub(crate) fn note_rewrite(&self, settings: &Settings) {
        *self.own_password.lock() = settings.password();
    }

    /// Whether the node's cluster has stored `server-scope cluster`. The node's own setting only proposes that.
    pub fn is_cluster(&self) -> bool {
        self.is_cluster.load(Ordering::Relaxed)
    }
}

pub fn has_cluster_scope(state: &ClusterState) -> bool {
    state.settings.get(SERVER_SCOPE).is_some_and(|stored| stored.value == ServerScope::Cluster.name())
}

impl NodeView {
    /// As [`Self::publish_users`]. Under the cluster's scope, it also drops a `requirepass` that `default` does not have.
    pub fn publish_users_in_scope(&self, users: &Users, has_joined: bool, is_cluster: bool) {
        let relied_on_setting = self.acl.table.load().is_open();
        self.publish_users(users, has_joined);
        self.scope.is_cluster.store(is_cluster, Ordering::Relaxed);
        let table = self.acl.table.load();
        let is_stale = |password: Vec<u8>| !table.default_user().user.has_password(&password);
        if !is_cluster || !self.settings().password().is_some_and(is_stale) {
            return;
        }
        let Ok(()) = self.settings.update(|settings| {
            settings.requirepass.clear();
            Ok::<_, std::convert::Infallible>(())
        });
        if table.is_open() {
            tracing::warn!(
                "this node drops its requirepass, because server-scope is cluster and the user default has no password. To \
                 set one, run 'cluster-admin config set requirepass PASSWORD'"
            );
        } else if relied_on_setting {
            // These clients have never given the cluster's password.
            for client in self.clients.all().into_iter().filter(|client| client.user_serial() == 0) {
                client.kill();
                client.wake();
            }
        }
    }

    /// Whether the node's flags or file have a `requirepass` that does not log in, because the cluster has stored another.
    pub fn is_own_password_overridden(&self) -> bool {
        let is_invalid =
            |password: &Vec<u8>| !self.acl.table.load().default_user().user.has_password(password);
        self.scope.is_cluster() && self.scope.own_password.lock().as_ref().is_some_and(is_invalid)
    }

    /// Logs once when that has become so. Call it only while the users are current.
    pub fn warn_of_overridden_password(&self) {
        // A cluster without any password has its own warning.
        let is_overridden = self.is_own_password_overridden() && !self.acl.table.load().is_open();
        if !self.scope.has_warned.swap(is_overridden, Ordering::Relaxed) && is_overridden {
            tracing::warn!(
                "the requirepass in this node's flags or file is ignored, because server-scope is cluster and the cluster has stored \
                 another password. To change the password, run 'cluster-admin config set requirepass PASSWORD'. If the stored one is \
                 right, correct the file"
            );
        }
    }

    /// Takes the text of a password of `default` as `requirepass`, if that is empty. Returns whether `default` has it.
    pub fn learn_password(&self, password: &[u8]) -> bool {
        let is_valid =
            self.scope.is_cluster() && self.acl.table.load().default_user().user.has_password(password);
        if is_valid && self.settings().password().is_none() {
            // It stays empty beside a `user` line that contradicts it, because a rewritten file would not start the node.
            let _ = self.settings.update(|settings| {
                settings.set_password(password);
                settings.check_password()
            });
        }
        is_valid
    }

    /// Whether a `CONFIG SET` has a part that applies to all nodes, on whichever port it arrives.
    pub fn needs_cluster_for(&self, change: &SettingsChange) -> bool {
        let map = self.map();
        let always_shared = [COMPRESS_VALUES, LIST_COMPRESS_DEPTH, LOCAL_READS, APPENDFSYNC];
        if map.joined() && always_shared.iter().any(|name| change.value_of(name).is_some()) {
            return true;
        }
        match self.scope.is_cluster() {
            true => [REQUIREPASS, SERVER_SCOPE].iter().any(|name| change.value_of(name).is_some()),
            false => change.widens_scope() && map.joined(),
        }
    }

    /// The settings that this node would have after a `CONFIG SET`.
    ///
    /// # Errors
    /// The error reply, in Redis' words.
    pub fn settings_after(&self, change: &SettingsChange) -> Result<Settings, String> {
        let before = self.settings();
        let mut after = Settings::clone(&before);
        change.apply(&mut after)?;
        let possible = self.process.clients_possible;
        if after.maxclients > possible {
            let why = "The operating system is not able to handle the specified number of clients, try with";
            return Err(SettingsChange::failed("maxclients", &format!("{why} {possible}")));
        }
        if after.password() != before.password() {
            after.check_password().map_err(|why| SettingsChange::failed(REQUIREPASS, &why))?;
        }
        Ok(after)
    }
}
