//! The reply of `CAROUSEL PREFIXES`: how large a database's prefixes are, and how their keys are used together.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// One database that has keys or requests.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixSummary {
    /// What `SELECT` takes.
    pub number: u16,
    /// For how long the home's primaries have watched the requests. `None` if no node that knows has answered.
    pub watched_s: Option<u64>,
    /// Some uses were forgotten, because there are too many prefixes.
    pub is_incomplete: bool,
    /// The number of keys that were looked at.
    pub sampled_keys: u64,
    /// Those were not all keys, so the sizes are estimates.
    pub is_estimate: bool,
    /// The largest first. The empty prefix stands for keys without one.
    pub prefixes: Vec<Prefix>,
    /// Those of the request's prefixes that no sampled key has.
    pub unmatched: Vec<String>,
    /// The memory of the keys whose prefixes are too small to be listed.
    pub unlisted_bytes: u64,
}

/// Part of a [`PrefixSummary`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Prefix {
    /// The beginning of its keys. Those that also begin with a longer prefix of the summary count there.
    pub prefix: String,
    /// Their number.
    pub keys: u64,
    /// Their memory.
    pub bytes: u64,
    /// What was seen of those that are in the home.
    pub uses: PrefixUses,
    /// The scripts that would suffer only if a rule parted it from [`PrefixUses::shares_tag_with`].
    pub tagged: TaggedScripts,
    /// Those requests were so few and so small that it does not matter if they slow down.
    pub is_cost_negligible: bool,
    /// Although the summary [is incomplete](PrefixSummary::is_incomplete), no script, lock or hash tag of this prefix was forgotten.
    pub is_tracked: bool,
}

/// Scripts whose keys have several prefixes, and share a slot by their hash tag.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TaggedScripts {
    /// The digests of scripts and the names of functions.
    pub scripts: BTreeSet<String>,
    /// The most that one run would copy between nodes if its keys were parted.
    pub copied_bytes: u64,
}

/// The requests that would suffer if a prefix were spread. Each has used one of its keys together with a key of another slot.
// Other nodes decode it by position, so it can get no further field.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PrefixUses {
    /// The digests of scripts and the names of functions.
    pub scripts: BTreeSet<String>,
    /// This and the next are not recorded. Nodes of 0.7.0 send and expect them at these positions, and its tools require them in JSON.
    #[serde(default)]
    fails_after_write: bool,
    #[serde(default)]
    fails_apart_from: BTreeSet<String>,
    /// One has used a command on all keys, which it could no longer.
    pub uses_all_keys: bool,
    /// The most that one run would copy between nodes.
    pub copied_bytes: u64,
    /// Other commands by name, and `EXEC`. False for those that can be divided by key, such as `MGET`.
    pub commands: BTreeMap<String, bool>,
    /// It has locks or tracked keys, so it cannot be spread unless all keys are.
    pub has_locks: bool,
    /// The prefixes with which it shares a hash tag in some request. A rule must not part them.
    pub shares_tag_with: BTreeSet<String>,
}

impl PrefixUses {
    /// Adds those of another prefix.
    pub fn merge(&mut self, other: &Self) {
        self.scripts.extend(other.scripts.iter().cloned());
        self.uses_all_keys |= other.uses_all_keys;
        self.copied_bytes = self.copied_bytes.max(other.copied_bytes);
        self.commands.extend(other.commands.clone());
        self.has_locks |= other.has_locks;
        self.shares_tag_with.extend(other.shares_tag_with.iter().cloned());
    }
}
