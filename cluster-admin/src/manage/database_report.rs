//! The databases in a status or a plan, and how `status` and the commands that move slots show them.

use carousel_protocol::databases::{DatabaseReport, are_all_unsharded, named, numbers};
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

fn primary(database: &DatabaseReport) -> &str {
    database.nodes.first().map_or("all nodes", String::as_str)
}

/// The cells from `copies` on.
fn figures(database: &DatabaseReport) -> [String; 4] {
    let copies = if database.copies < database.copies_wanted {
        format!("{} of {}", database.copies, database.copies_wanted)
    } else {
        database.copies.to_string()
    };
    [
        Some(copies),
        database.keys.map(human::count),
        database.bytes.map(human::bytes),
        database.requests_per_s.map(top::rate),
    ]
    .map(|cell| cell.unwrap_or_else(|| "-".into()))
}

/// What a move changes, or `None` if the database stays.
fn change(database: &DatabaseReport) -> Option<String> {
    let DatabaseReport { nodes, moves_to, .. } = database;
    let successor = moves_to.first()?;
    let mut parts = Vec::new();
    if successor != primary(database) {
        parts.push(format!("new primary {successor}"));
    }
    for node in moves_to.iter().filter(|node| !nodes.contains(node)) {
        parts.push(format!("new copy on {node}"));
    }
    for node in nodes.iter().filter(|node| !moves_to.contains(node)) {
        parts.push(format!("leaves {node}"));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}

impl DatabaseReports {
    /// All of them, by number.
    pub fn all(&self) -> &[DatabaseReport] {
        &self.0
    }

    /// The line on the primary of database 0, which clients use by default, while the table leaves that database out.
    pub fn primary_of_unused_default(&self) -> Option<String> {
        let first = self.0.first().filter(|one| !one.is_used)?;
        Some(format!("the primary of database 0 is {}; `database list` has the others", first.nodes.first()?))
    }

    /// Whether the node has reported no databases.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether no database is sharded. Numbers of slots then say nothing about the keys.
    pub fn are_all_unsharded(&self) -> bool {
        are_all_unsharded(&self.0)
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
        self.table("then", |one| one.moves_to.first().map_or(primary(one), String::as_str).into())
    }

    fn table(&self, column: &str, cell: impl Fn(&DatabaseReport) -> String) -> Option<String> {
        if self.is_empty() {
            return None;
        }
        let mut table =
            human::table(&["database", "primary", column, "copies", "keys", "size", "requests/s"], 3);
        for one in self.used() {
            let mut row = vec![one.number.to_string(), primary(one).into(), cell(one)];
            row.extend(figures(one));
            table.add_row(row);
        }
        Some(if table.is_empty() { "all databases are empty".into() } else { table.to_string() })
    }

    /// The databases in use that the node at `address` leads, and those that it holds.
    pub fn of_node(&self, address: &str) -> [String; 2] {
        let leads = numbers(self.used().filter(|one| primary(one) == address));
        let holds = numbers(self.used().filter(|one| one.nodes.iter().any(|node| node == address)));
        [leads, holds].map(|list| if list.is_empty() { "-".into() } else { format!("db {list}") })
    }

    /// A line for each unsharded database in use that moves, and one for all empty ones.
    pub fn moves(&self, dry_run: bool) -> Vec<String> {
        let verb = if dry_run { "would move" } else { "moves" };
        let line = |one: &DatabaseReport| Some(format!("database {} {verb}: {}", one.number, change(one)?));
        let mut lines: Vec<_> = self.used().filter_map(line).collect();
        if let Some(names) = named(self.0.iter().filter(|one| !one.is_used && change(one).is_some())) {
            lines.push(format!("empty, and {}: {names}", if dry_run { "would move" } else { "moving" }));
        }
        lines
    }
}
