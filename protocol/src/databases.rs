//! The field `databases` of `CAROUSEL STATUS` and of plans. `docs/reference/status.md` describes it.

use serde::{Deserialize, Serialize};

use crate::prefixes::Rule;

/// Where a database is, where it moves, its size and its load.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct DatabaseReport {
    /// What `SELECT` takes.
    pub number: u16,
    /// Its home, if it is unsharded or partly sharded.
    pub slot: Option<u16>,
    /// Which keys are spread, if it is partly sharded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<Rule>,
    /// Whether the database has keys, or has had requests lately.
    pub is_used: bool,
    /// `down`, `partly-down`, `changing-mode`, `moving`, `lacks-a-copy` or `served`. Later versions may add values.
    pub state: String,
    /// The addresses of its home's copies, the primary first.
    pub nodes: Vec<String>,
    /// The same after the running move. Empty if it stays.
    pub moves_to: Vec<String>,
    /// The fewest current copies that one of its slots has.
    pub copies: usize,
    /// How many it should have.
    pub copies_wanted: usize,
    /// `None` while a primary does not answer, as are the next two.
    pub keys: Option<u64>,
    /// The memory of one copy.
    pub bytes: Option<u64>,
    /// Commands on keys, over the last few seconds.
    pub requests_per_s: Option<f64>,
}

impl DatabaseReport {
    /// Whether some of its keys are not served.
    pub fn is_down(&self) -> bool {
        self.state.ends_with("down")
    }
}

/// Whether no database is sharded. Numbers of slots then say nothing about the keys.
pub fn are_all_unsharded(databases: &[DatabaseReport]) -> bool {
    !databases.is_empty() && databases.iter().all(|one| one.slot.is_some() && one.rule.is_none())
}

/// `0-3, 7`.
pub fn numbers<'a>(databases: impl IntoIterator<Item = &'a DatabaseReport>) -> String {
    let all: Vec<_> = databases.into_iter().map(|one| one.number).collect();
    let runs = all.chunk_by(|a, b| a.checked_add(1) == Some(*b)).map(|run| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(u16::to_string).collect::<Vec<_>>().join(", "),
    });
    runs.collect::<Vec<_>>().join(", ")
}

/// `database 0` or `databases 0-3, 7`; `None` if there is none.
pub fn named<'a>(databases: impl IntoIterator<Item = &'a DatabaseReport>) -> Option<String> {
    let all: Vec<_> = databases.into_iter().collect();
    let noun = if all.len() == 1 { "database" } else { "databases" };
    (!all.is_empty()).then(|| format!("{noun} {}", numbers(all)))
}
