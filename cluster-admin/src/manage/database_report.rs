//! The databases in a status or a plan, and how `status` and the commands that move slots show them.

use carousel_protocol::admin::DownRange;
use carousel_protocol::prefixes::Rule;
use serde::{Deserialize, Serialize};

use crate::human;
use crate::manage::top;

/// A node's reply with its field `databases`.
#[derive(Debug, Serialize, Deserialize)]
pub struct WithDatabases<T> {
    /// The other fields.
    #[serde(flatten)]
    pub reply: T,
    /// The databases.
    #[serde(default, skip_serializing_if = "DatabaseReports::is_empty")]
    pub databases: DatabaseReports,
}

/// All databases, by number. It is empty if the cluster and all its databases are sharded.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DatabaseReports(Vec<DatabaseReport>);

/// One database. `docs/operate/status.md` describes the fields.
#[derive(Debug, Serialize, Deserialize)]
struct DatabaseReport {
    number: u16,
    slot: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rule: Option<Rule>,
    is_used: bool,
    state: String,
    nodes: Vec<String>,
    moves_to: Vec<String>,
    copies: usize,
    copies_wanted: usize,
    keys: Option<u64>,
    bytes: Option<u64>,
    requests_per_s: Option<f64>,
}

impl DatabaseReport {
    fn primary(&self) -> &str {
        self.nodes.first().map_or("all nodes", String::as_str)
    }

    fn is_down(&self) -> bool {
        self.state.ends_with("down")
    }

    /// The cells from `copies` on.
    fn figures(&self) -> [String; 4] {
        let copies = if self.copies < self.copies_wanted {
            format!("{} of {}", self.copies, self.copies_wanted)
        } else {
            self.copies.to_string()
        };
        [
            Some(copies),
            self.keys.map(human::count),
            self.bytes.map(human::bytes),
            self.requests_per_s.map(top::rate),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".into()))
    }

    /// What a move changes, or `None` if the database stays.
    fn change(&self) -> Option<String> {
        let primary = self.moves_to.first()?;
        let mut parts = Vec::new();
        if primary != self.primary() {
            parts.push(format!("new primary {primary}"));
        }
        for node in self.moves_to.iter().filter(|node| !self.nodes.contains(node)) {
            parts.push(format!("new copy on {node}"));
        }
        for node in self.nodes.iter().filter(|node| !self.moves_to.contains(node)) {
            parts.push(format!("leaves {node}"));
        }
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

impl DatabaseReports {
    /// Whether the node has reported no databases.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether no database is sharded. Numbers of slots then say nothing about the keys.
    pub fn are_all_unsharded(&self) -> bool {
        !self.is_empty() && self.0.iter().all(|one| one.slot.is_some() && one.rule.is_none())
    }

    /// The unsharded database in use that has its keys in `slot`.
    pub fn in_slot(&self, slot: u16) -> Option<u16> {
        self.used().find(|one| one.slot == Some(slot)).map(|one| one.number)
    }

    fn used(&self) -> impl Iterator<Item = &DatabaseReport> {
        self.0.iter().filter(|one| one.is_used)
    }

    /// The line on the cluster's mode, with the databases that have the other one.
    pub fn mode(&self, is_standalone: bool) -> String {
        let (line, other) = if is_standalone {
            ("the cluster is standalone: every node serves all keys", "sharded")
        } else {
            ("the cluster is sharded", "unsharded")
        };
        let others =
            named(self.0.iter().filter(|one| one.slot.is_some() != is_standalone && one.rule.is_none()));
        let partly = self.0.iter().filter_map(|one| {
            Some(format!("partly sharded: database {} ({})", one.number, one.rule.as_ref()?))
        });
        [line.into()]
            .into_iter()
            .chain(others.map(|names| format!("{other}: {names}")))
            .chain(partly)
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// The numbers of the partly sharded databases.
    pub fn partly_sharded(&self) -> Vec<u16> {
        self.0.iter().filter(|one| one.rule.is_some()).map(|one| one.number).collect()
    }

    /// How many databases are down, for a headline.
    pub fn health(&self) -> String {
        match self.0.iter().filter(|one| one.is_down()).count() {
            0 => "all databases served".into(),
            down => format!("{down} of {} DOWN", human::plural(self.0.len() as u64, "database")),
        }
    }

    /// The table of the databases in use, for `status`.
    pub fn status_table(&self) -> Option<String> {
        self.table("state", |one| {
            let state = one.state.replace('-', " ");
            if one.is_down() { state.to_uppercase() } else { state }
        })
    }

    /// The table of the databases in use, with their primaries before and after a plan.
    pub fn plan_table(&self) -> Option<String> {
        self.table("then", |one| one.moves_to.first().map_or(one.primary(), String::as_str).into())
    }

    fn table(&self, column: &str, cell: impl Fn(&DatabaseReport) -> String) -> Option<String> {
        if self.is_empty() {
            return None;
        }
        let mut table =
            human::table(&["database", "primary", column, "copies", "keys", "size", "requests/s"], 3);
        for one in self.used() {
            let mut row = vec![one.number.to_string(), one.primary().into(), cell(one)];
            row.extend(one.figures());
            table.add_row(row);
        }
        Some(if table.is_empty() { "all databases are empty".into() } else { table.to_string() })
    }

    /// The databases in use that the node at `address` leads, and those that it holds.
    pub fn of_node(&self, address: &str) -> [String; 2] {
        let leads = numbers(self.used().filter(|one| one.primary() == address));
        let holds = numbers(self.used().filter(|one| one.nodes.iter().any(|node| node == address)));
        [leads, holds].map(|list| if list.is_empty() { "-".into() } else { format!("db {list}") })
    }

    /// A line for each unsharded database in use that moves, and one for all empty ones.
    pub fn moves(&self, dry_run: bool) -> Vec<String> {
        let verb = if dry_run { "would move" } else { "moves" };
        let line = |one: &DatabaseReport| Some(format!("database {} {verb}: {}", one.number, one.change()?));
        let mut lines: Vec<_> = self.used().filter_map(line).collect();
        if let Some(names) = named(self.0.iter().filter(|one| !one.is_used && one.change().is_some())) {
            lines.push(format!("empty, and {}: {names}", if dry_run { "would move" } else { "moving" }));
        }
        lines
    }

    /// A line for each reason why unsharded databases are down.
    pub fn outages(&self, slots_down: &[DownRange]) -> Vec<String> {
        let mut groups: Vec<(&str, Vec<&DatabaseReport>)> = Vec::new();
        for one in &self.0 {
            let covers =
                |range: &&DownRange| one.slot.is_some_and(|slot| (range.first..=range.last).contains(&slot));
            let Some(range) = slots_down.iter().find(covers) else { continue };
            match groups.iter_mut().find(|(reason, _)| *reason == range.reason) {
                Some((_, group)) => group.push(one),
                None => groups.push((&range.reason, vec![one])),
            }
        }
        groups
            .into_iter()
            .filter_map(|(reason, group)| Some(format!("DOWN {}: {reason}", named(group)?)))
            .collect()
    }

    /// The line on the databases that have too few current copies.
    pub fn lacking_copy(&self) -> Option<String> {
        let list = numbers(self.0.iter().filter(|one| one.copies < one.copies_wanted));
        (!list.is_empty()).then(|| format!("databases that lack a copy: {list}"))
    }
}

/// `0-3, 7`.
fn numbers<'a>(databases: impl IntoIterator<Item = &'a DatabaseReport>) -> String {
    let all: Vec<_> = databases.into_iter().map(|one| one.number).collect();
    let runs = all.chunk_by(|a, b| a.checked_add(1) == Some(*b)).map(|run| match run {
        [first, _, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(u16::to_string).collect::<Vec<_>>().join(", "),
    });
    runs.collect::<Vec<_>>().join(", ")
}

/// `database 0` or `databases 0-3, 7`; `None` if there is none.
fn named<'a>(databases: impl IntoIterator<Item = &'a DatabaseReport>) -> Option<String> {
    let all: Vec<_> = databases.into_iter().collect();
    let noun = if all.len() == 1 { "database" } else { "databases" };
    (!all.is_empty()).then(|| format!("{noun} {}", numbers(all)))
}
