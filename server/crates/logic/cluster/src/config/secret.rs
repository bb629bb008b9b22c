//! The secret that a cluster makes for its peer port.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Random bytes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretKey(pub [u8; 32]);

/// The keys that members accept from each other. There are two while the secret is rotated, and none before it is made.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ClusterSecret {
    /// In the order in which a member offers them.
    pub keys: Vec<SecretKey>,
    /// The version of the state that stored them. It is 0 while only the founders know them.
    pub version: u64,
}

impl ClusterSecret {
    /// Replaces the keys, unless they have changed since the `expected` version.
    pub(super) fn replace(&mut self, expected: u64, new: Self) -> Result<(), String> {
        if self.version != expected {
            return Err("another command has changed the cluster secret meanwhile. Try again".into());
        }
        *self = new;
        Ok(())
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("SecretKey(..)")
    }
}
