//! The JSON replies about load and size. See [`crate::admin`] for the other `CAROUSEL` requests.
//!
//! | request | reply |
//! |---|---|
//! | `CAROUSEL TOP [count]` | [`Top`] |
//! | `CAROUSEL REBALANCE BY MEMORY \| LOAD [DRYRUN]` | [`MeasuredPlan`] |

use serde::{Deserialize, Serialize};

use crate::text::printable;

use crate::admin::Plan;

/// The most entries of each list in [`Top`].
pub const TOP_COUNT_MAX: usize = 100;
/// Bytes that are shown of a key's name.
pub const KEY_BYTES_SHOWN: usize = 256;

/// The busiest and largest keys and slots of a cluster. Each list begins with its highest entry.
///
/// A request is a command on keys. A script or transaction counts once for each of its commands. Rates are averages of the last
/// few seconds. All sizes are without compression: how well one value compresses would say something about other values.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Top {
    /// Requests on all nodes.
    pub requests_per_s: f64,
    /// The size of all keys, counting one copy of each.
    pub bytes: u64,
    /// Estimated from a sample of the requests.
    pub busiest_keys: Vec<BusyKey>,
    /// Counted exactly.
    pub busiest_slots: Vec<SlotFigures>,
    /// By size.
    pub largest_keys: Vec<LargeKey>,
    /// By size.
    pub largest_slots: Vec<SlotFigures>,
    /// A node is still searching for its largest keys, so that list may be incomplete.
    pub is_searching: bool,
    /// Addresses of the members that did not answer. The figures leave them out.
    pub missing: Vec<String>,
}

/// A key, and where it is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KeyPlace {
    /// Its name, as [`key_text`] writes it.
    pub key: String,
    /// Its database.
    pub database: u16,
    /// Its slot.
    pub slot: u16,
    /// The address of the slot's primary.
    pub node: String,
}

/// A key that gets many requests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BusyKey {
    /// The key.
    #[serde(flatten)]
    pub place: KeyPlace,
    /// Requests that name it.
    pub requests_per_s: f64,
}

/// A key that takes much memory.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LargeKey {
    /// The key.
    #[serde(flatten)]
    pub place: KeyPlace,
    /// As `TYPE` answers.
    #[serde(rename = "type")]
    pub value_type: String,
    /// The size of one copy.
    pub bytes: u64,
}

/// The load and size of a slot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct SlotFigures {
    /// The slot.
    pub slot: u16,
    /// The address of its primary.
    pub node: String,
    /// Requests on all of its copies.
    pub requests_per_s: f64,
    /// Keys in all databases.
    pub keys: u64,
    /// The size of one copy.
    pub bytes: u64,
}

/// What a rebalance evens out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Measure {
    /// Bytes of all copies on a node.
    Memory,
    /// Requests per second to a node's primary slots.
    Load,
}

/// What a rebalance by a [`Measure`] does, or would do. Amounts are in the unit of that measure.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MeasuredPlan {
    /// The moves.
    #[serde(flatten)]
    pub plan: Plan,
    /// What it evens out.
    pub by: Measure,
    /// Per node, by address.
    pub amounts: Vec<NodeAmount>,
    /// Slots that dominate whichever node has them, largest first.
    pub indivisible: Vec<IndivisibleSlot>,
    /// Remarks for the operator.
    pub notes: Vec<String>,
}

/// A node's amount before and after a [`MeasuredPlan`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeAmount {
    /// Client address, `host:port`.
    pub address: String,
    /// Now.
    pub before: f64,
    /// When the plan is done.
    pub after: f64,
}

/// A slot that is too big or too busy for any move to help.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct IndivisibleSlot {
    /// The slot.
    pub slot: u16,
    /// Its amount.
    pub amount: f64,
    /// Its part of the amounts of all slots, from 0 to 1.
    pub share: f64,
    /// The key that causes most of it. A node leaves this empty, because it needs the permission for `CAROUSEL TOP`.
    pub key: Option<String>,
}

/// A key's name as [`printable`] writes it. Of a name longer than [`KEY_BYTES_SHOWN`], `...` replaces the middle.
pub fn key_text(key: &[u8]) -> String {
    match ends_of_long(key) {
        Some([start, end]) => format!("{}...{}", printable(start), printable(end)),
        None => printable(key),
    }
}

/// Appends a name of bounded length that stands for the key: it has the same [`key_text`], and differs from that of other keys.
pub fn push_bounded_name(names: &mut Vec<u8>, key: &[u8]) {
    let Some([start, end]) = ends_of_long(key) else { return names.extend_from_slice(key) };
    names.extend_from_slice(start);
    names.extend_from_slice(&xxhash_rust::xxh3::xxh3_64(key).to_le_bytes());
    names.extend_from_slice(end);
}

/// The two parts that are shown of a long name.
fn ends_of_long(key: &[u8]) -> Option<[&[u8]; 2]> {
    let half = KEY_BYTES_SHOWN / 2;
    (key.len() > KEY_BYTES_SHOWN).then(|| [&key[..half], &key[key.len() - half..]])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_becomes_one_printable_line() {
        for name in ["user:{1} \"a\" 'b' <i>", "größe", "किताब", ""] {
            assert_eq!(key_text(name.as_bytes()), name);
        }
        assert_eq!(key_text(b"a\x1b[2J\r\n\0\xff\\x41"), r"a\x1b[2J\x0d\x0a\x00\xff\\x41");
        assert_eq!(key_text("\u{202e}\u{9b}".as_bytes()), r"\xe2\x80\xae\xc2\x9b");
    }

    #[test]
    fn long_names_keep_both_ends_and_stay_apart() {
        let key = |middle: &str| format!("{}{middle}{}z", "a".repeat(200), "b".repeat(200));
        let bounded = |key: String| {
            let mut name = Vec::new();
            push_bounded_name(&mut name, key.as_bytes());
            name
        };
        assert_eq!(key_text(key("1").as_bytes()), format!("{}...{}z", "a".repeat(128), "b".repeat(127)));
        assert_eq!(key_text(&bounded(key("1"))), key_text(key("1").as_bytes()));
        assert_ne!(bounded(key("1")), bounded(key("2")));
        assert!(bounded(key("1")).len() < 300);
    }
}
