//! The notes of `CAROUSEL STATUS`: what an operator should know, with a code for programs.

use serde::{Deserialize, Serialize};

/// One note.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note {
    /// What it is about.
    pub code: NoteCode,
    /// One line for the operator. Its words may change in any version.
    pub text: String,
}

/// What a note is about. In JSON it is in lower case, with hyphens.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NoteCode {
    /// The node is in no cluster.
    NoCluster,
    /// The node serves no data, for example because it was removed.
    NodeRefusesData,
    /// The cluster has one member.
    OneNode,
    /// The cluster has two members.
    TwoNodes,
    /// N is 1.
    OneCopy,
    /// W is as large as a replica set.
    WriteNeedsEveryCopy,
    /// W is 1, with more copies than that.
    WriteQuorumOne,
    /// N is above the number of members.
    TooFewNodes,
    /// Slots have fewer copies than the members could hold.
    MissingCopies,
    /// A dead member's copies are or were rebuilt elsewhere.
    CopiesRebuilt,
    /// A member has failed or restarted, and leads no slot yet.
    NodeOnStandby,
    /// A member has been drained.
    NodeDrained,
    /// A recovery may have lost acknowledged writes.
    WritesMayBeLost,
    /// Half of the voters are down, or more.
    NoMajority,
    /// A peer port is open beyond loopback, without a secret.
    OpenPeerPort,
    /// Some member has not proved the cluster secret.
    SecretNotEnforced,
    /// Databases are changing their mode.
    ChangingMode,
    /// The cluster is standalone, but all its databases are sharded.
    StandaloneButSharded,
    /// The cluster still uses the peer protocol of the last release.
    UpgradeUnfinished,
    /// A member runs a version that is too old to talk to the others.
    OutdatedNode,
    /// A member that cannot evict is at its memory limit.
    MemoryFull,
    /// A member with the home of a database is near its memory limit.
    MemoryFilling,
    /// A node's syncs take long.
    SlowDisk,
    /// A code of a later version.
    #[serde(other)]
    Other,
}

impl NoteCode {
    /// A note with this code.
    pub fn saying(self, text: impl Into<String>) -> Note {
        Note { code: self, text: text.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_have_hyphens_and_a_later_one_is_read_too() {
        let codes: Vec<NoteCode> =
            serde_json::from_str(r#"["open-peer-port", "of-a-later-version"]"#).unwrap();
        assert_eq!(codes, [NoteCode::OpenPeerPort, NoteCode::Other]);
    }
}
