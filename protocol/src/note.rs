//! The notes of `CAROUSEL STATUS`: what an operator should know, with a code for programs.

use serde::{Deserialize, Serialize};

use crate::advice::{Advice, Severity, pages};

/// One note.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Note {
    /// What it is about.
    pub code: NoteCode,
    /// What is the case, in one line. Its words may change in any version.
    pub text: String,
}

/// Each row has a code, its name in JSON, and its [`Advice`]: severity, summary, page and remedy.
macro_rules! codes {
    ($($(#[$meta:meta])* $code:ident = $name:literal, $severity:ident, $summary:literal, $page:ident, $remedy:literal;)*) => {
        /// What a note is about.
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum NoteCode {
            $($(#[$meta])* #[serde(rename = $name)] $code,)*
        }

        impl NoteCode {
            /// Its name in JSON.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name,)*
                }
            }

            /// How much such a note matters, and what to do.
            pub fn advice(self) -> Advice {
                match self {
                    $(Self::$code => Advice {
                        severity: Severity::$severity,
                        summary: $summary,
                        remedy: $remedy,
                        manual: pages::$page,
                    },)*
                }
            }
        }
    };
}

codes! {
    /// The node is in no cluster.
    NoCluster = "no-cluster", Note, "Lone node", CREATE,
        "To keep its keys on several nodes, create a cluster with 'create'.";
    /// The node serves no data, for example because it was removed.
    NodeRefusesData = "node-refuses-data", Outage, "This node serves no data", ALARMS,
        "Send clients to another node, and read this node's log.";
    /// The cluster has one member.
    OneNode = "one-node", Note, "One node", RESIZE,
        "Add two more with 'add-node'.";
    /// The cluster has two members.
    TwoNodes = "two-nodes", Note, "Two nodes", RESIZE,
        "Add a third.";
    /// N is 1.
    OneCopy = "one-copy", Note, "One copy", CONSISTENCY,
        "Raise N with 'quorum --replicas 3'.";
    /// W is as large as a replica set.
    WriteNeedsEveryCopy = "write-needs-every-copy", Note, "No spare copy", CONSISTENCY,
        "Add copies, or lower W with 'quorum --write-quorum'.";
    /// W is 1, with more copies than that.
    WriteQuorumOne = "write-quorum-one", Note, "Writes can be lost", CONSISTENCY,
        "To lose none, run 'quorum --write-quorum 2'.";
    /// N is above the number of members.
    TooFewNodes = "too-few-nodes", Note, "Too few nodes", RESIZE,
        "Add nodes, or lower N with 'quorum --replicas'.";
    /// Slots have fewer copies than the members could hold.
    MissingCopies = "missing-copies", Warning, "Copies are missing", RESIZE,
        "Start or remove the nodes that are down, and run 'rebalance'.";
    /// A dead member's copies are or were rebuilt elsewhere.
    CopiesRebuilt = "copies-rebuilt", Note, "Copies rebuilt", NODE_DOWN,
        "Run 'rebalance' when it is up, or 'remove-node --force' if it is gone for good.";
    /// A member has failed or restarted, and leads no slot yet.
    NodeOnStandby = "node-on-standby", Activity, "Recovering", RESTART,
        "Nothing, if it runs: it gets its primary slots back once it is healthy.";
    /// A member has been drained.
    NodeDrained = "node-drained", Note, "Node drained", RESTART,
        "Restart it or run 'rebalance' when it should lead slots again.";
    /// A recovery may have lost acknowledged writes.
    WritesMayBeLost = "writes-may-be-lost", Warning, "Writes may be lost", NODE_DOWN,
        "Check the files that the old primary sets aside when it returns, or restore from a backup.";
    /// Half of the voters are down, or more.
    NoMajority = "no-majority", Fault, "No majority", LOST_VOTERS,
        "Start those nodes, or run 'recover-config --accept-data-loss' if they are gone for good.";
    /// A peer port is open beyond loopback, without a secret.
    OpenPeerPort = "open-peer-port", Warning, "Peer port open", SECURITY,
        "Start the voters that are down, so that the cluster can make a secret. If some nodes have cluster-secret-file, give it to all.";
    /// Some member has not proved the cluster secret.
    SecretNotEnforced = "secret-not-enforced", Warning, "Secret not enforced", SECURITY,
        "Start those nodes, with cluster-secret-file if the others have one, or remove them.";
    /// Databases are changing their mode.
    ChangingMode = "changing-mode", Activity, "Changing mode", MODES,
        "Wait, or remove what the change waits for.";
    /// The cluster is standalone, but all its databases are sharded.
    StandaloneButSharded = "standalone-but-sharded", Note, "All sharded", MODES,
        "If 'create' was interrupted, run 'mode standalone'.";
    /// The cluster still uses the peer protocol of the last release.
    UpgradeUnfinished = "upgrade-unfinished", Note, "Upgrading", UPGRADE,
        "Finish the upgrade.";
    /// A member runs a version that is too old to talk to the others.
    OutdatedNode = "outdated-node", Warning, "Outdated node", UPGRADE,
        "Bring all nodes to versions that work together.";
    /// A node that cannot evict is at its memory limit.
    MemoryFull = "memory-full", Outage, "Memory full", MEMORY,
        "Delete keys, raise maxmemory, or spread sharded databases over more nodes. For a cache, set maxmemory-policy allkeys-lru.";
    /// A member with the home of a database is near its memory limit.
    MemoryFilling = "memory-filling", Note, "Memory filling", MEMORY,
        "Delete keys, or raise maxmemory.";
    /// A node's syncs take long.
    SlowDisk = "slow-disk", Warning, "Slow disk", SIZING,
        "Move other programs off that disk, raise its limits, or replace it.";
    /// The cluster is a standby of another one.
    Standby = "standby", Activity, "Standby", STANDBY,
        "To let it take writes, run 'standby --promote'.";
    /// A script has run for longer than `busy-reply-threshold`.
    ScriptBusy = "script-busy", Outage, "A script blocks a node", SCRIPTS,
        "Wait, or send SCRIPT KILL or FUNCTION KILL to that node.";
    /// `CLIENT PAUSE` holds commands back.
    Paused = "paused", Activity, "Paused", ALARMS,
        "Wait for the end of the pause, or send CLIENT UNPAUSE.";
    /// A code of a later version.
    #[serde(other)]
    Other = "other", Note, "Note", ALARMS,
        "Look it up in the manual of the node's version.";
}

impl Note {
    /// The text and the remedy, for replies whose notes have no codes.
    pub fn with_remedy(&self) -> String {
        format!("{} {}", self.text, self.code.advice().remedy)
    }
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
