//! The users of `ACL SETUSER`, which are stored once for the cluster.
//!
//! The node that receives a command interprets its rules and proposes the result. So applying an entry does not depend
//! on the command table, which differs between versions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use carousel_protocol::NodeId;
use serde::{Deserialize, Serialize};

use crate::limits::USERS_BYTES_MAX;

/// All stored users. The user `default` is stored only once it has been changed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Users {
    /// The users.
    pub by_name: Arc<BTreeMap<String, StoredUser>>,
    /// The number of changes so far.
    pub revision: u64,
    /// The cluster's first members that have not yet added the users which they had as lone nodes.
    pub founders: BTreeSet<NodeId>,
}

/// One user. Its `Debug` form leaves out the rules, which contain password hashes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredUser {
    /// Random. It tells this user from a deleted one of the same name.
    pub id: u64,
    /// Its rules as `ACL LIST` shows them.
    #[serde(with = "serde_bytes")]
    pub rules: Vec<u8>,
    /// A digest of the `ACL SETUSER` that changed it last, and the node that received the command.
    pub last_request: Option<(u64, NodeId)>,
}

impl fmt::Debug for StoredUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredUser").field("id", &self.id).finish_non_exhaustive()
    }
}

/// New definitions by user name. `None` deletes a user.
pub type UserEdits = BTreeMap<String, Option<StoredUser>>;

/// A change of the users. One without edits and without a founder always succeeds and changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UserChange {
    /// The revision that the edits were computed from.
    pub expected_revision: u64,
    /// The edits.
    pub edits: UserEdits,
    /// The founder whose users these are.
    pub founder: Option<NodeId>,
}

impl Users {
    /// Why a change that was computed from an older revision is refused.
    pub const CONFLICT: &str = "another command has changed the users meanwhile. Try again";

    /// Makes a change, wholly or not at all.
    ///
    /// # Errors
    /// One line for the client.
    pub fn apply(&mut self, change: &UserChange) -> Result<(), String> {
        if !change.edits.is_empty() {
            if change.expected_revision != self.revision {
                return Err(Self::CONFLICT.into());
            }
            let mut next = self.clone();
            next.edit(&change.edits);
            // The id, the last request and the lengths.
            const OVERHEAD_BYTES: usize = 64;
            let sizes =
                next.by_name.iter().map(|(name, user)| name.len() + user.rules.len() + OVERHEAD_BYTES);
            if sizes.sum::<usize>() > USERS_BYTES_MAX {
                return Err(format!("all users together may take at most {USERS_BYTES_MAX} bytes"));
            }
            *self = Self { revision: self.revision + 1, ..next };
        }
        if let Some(founder) = change.founder {
            self.founders.remove(&founder);
        }
        Ok(())
    }

    /// Makes edits without any check, and keeps the revision.
    pub fn edit(&mut self, edits: &UserEdits) {
        for (name, user) in edits {
            let by_name = Arc::make_mut(&mut self.by_name);
            match user {
                Some(user) => by_name.insert(name.clone(), user.clone()),
                None => by_name.remove(name),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(expected_revision: u64, name: &str, rules: &str) -> UserChange {
        let user = StoredUser { id: 1, rules: rules.into(), last_request: None };
        UserChange { expected_revision, edits: [(name.into(), Some(user))].into(), founder: None }
    }

    #[test]
    fn a_stale_or_oversized_change_changes_nothing() {
        let mut users = Users::default();
        users.apply(&put(0, "a", "on")).unwrap();
        let before = users.clone();
        assert_eq!(users.apply(&put(0, "a", "off")), Err(Users::CONFLICT.into()));
        assert!(users.apply(&put(1, "b", &"x".repeat(USERS_BYTES_MAX))).unwrap_err().contains("at most"));
        assert_eq!(users.apply(&UserChange::default()), Ok(()));
        assert_eq!(users, before);
    }
}
