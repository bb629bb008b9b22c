//! Decides which value of a setting is in force: that of its last change. See decision 88.
//!
//! A change is a command, or a line that differs from the node's [`Record`] of it. The cluster orders the changes by the versions of its
//! state. A setting that has never changed has the value of the node's own line, or else its default.
//!
//! This module is pure. The node stores the record, and its control thread proposes the [edits](Lasting::edits).

mod lines;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use carousel_cluster::config::{ClusterState, LineEdit};
use serde::{Deserialize, Serialize};

pub use self::lines::Lines;
use crate::Settings;
use crate::scope::{MAXMEMORY, REQUIREPASS, is_storable};

/// The version of an own change that is newer than all that the cluster has so far.
const UNORDERED: u64 = u64::MAX;

/// What a node remembers of its settings.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Record {
    lines: BTreeMap<String, Line>,
    /// The last change of each setting that the node knows.
    changes: BTreeMap<String, Change>,
}

/// A line as the node has last read it.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Line {
    /// `None` if there was no line.
    value: Option<String>,
    /// See [`LineEdit::since`].
    since: u64,
    /// Values that `CONFIG REWRITE` may have put in its place. They are no edits.
    written: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Change {
    value: String,
    /// The version of the cluster's state at the time, or 0 on a lone node.
    version: u64,
    /// Whether the change concerns only this node.
    is_own: bool,
}

/// Where a lasting value comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    Default,
    Line,
    /// A change on this node alone.
    Node,
    Cluster,
}

/// A node's record, and the lines that it has started with.
#[derive(Default)]
pub struct Lasting {
    record: Record,
    read: Lines,
    /// The settings whose lines were removed, and stay in force.
    kept: Vec<String>,
}

impl Lasting {
    /// A node without a record only records its lines.
    pub fn start(record: Option<Record>, read: Lines) -> Self {
        let is_first = record.is_none();
        let mut this = Self { record: record.unwrap_or_default(), read, kept: Vec::new() };
        for name in this.names() {
            let line = this.record.lines.entry(name.clone()).or_default();
            let new = this.read.values.get(&name).cloned();
            let is_kept =
                new.is_none() && line.value.as_ref().is_some_and(|old| this.read.protects(&name, old));
            if is_first || new.as_ref().is_some_and(|new| line.written.contains(new)) {
                line.value = new;
            } else if is_kept || this.read.is_repeated {
                set_or_remove(&mut this.read.values, &name, line.value.clone());
            } else if name == MAXMEMORY && new != line.value {
                let own = new.clone().map(|value| Change { value, version: UNORDERED, is_own: true });
                set_or_remove(&mut this.record.changes, &name, own);
                line.value = new;
            }
            if !this.read.is_repeated {
                line.written.clear();
            }
            if is_kept && !this.record.changes.contains_key(&name) {
                this.kept.push(name);
            }
        }
        this
    }

    pub fn record(&self) -> &Record {
        &self.record
    }

    /// The settings whose lines were removed, and stay in force because they protect the data.
    pub fn kept(&self) -> &[String] {
        &self.kept
    }

    /// The settings that have a line or a change.
    pub fn names(&self) -> BTreeSet<String> {
        let recorded = self.record.lines.keys().chain(self.record.changes.keys());
        recorded.chain(self.read.values.keys()).cloned().collect()
    }

    pub fn source(&self, name: &str) -> Source {
        match self.record.changes.get(name) {
            Some(change) if change.is_own => Source::Node,
            Some(_) => Source::Cluster,
            None if self.line(name).is_some() => Source::Line,
            None => Source::Default,
        }
    }

    /// The value that lasts, in the form in which it is stored.
    pub fn value(&self, name: &str) -> String {
        match self.record.changes.get(name) {
            Some(change) => change.value.clone(),
            None => self.own_value(name),
        }
    }

    /// The value that would last without the cluster's.
    pub fn own_value(&self, name: &str) -> String {
        let own = self.record.changes.get(name).filter(|change| change.is_own).map(|change| &change.value);
        own.or(self.line(name)).cloned().unwrap_or_else(|| self.read.default_of(name))
    }

    /// Whether the value that lasts may differ from what the files and flags say.
    pub fn overrides_line(&self, name: &str) -> bool {
        let is_kept = self.read.is_repeated || self.kept.iter().any(|kept| kept == name);
        self.record.changes.contains_key(name) || self.is_edited(name) || is_kept && self.line(name).is_some()
    }

    fn line(&self, name: &str) -> Option<&String> {
        self.record.lines.get(name)?.value.as_ref()
    }

    /// Whether a line has changed, and has not counted yet.
    pub fn is_edited(&self, name: &str) -> bool {
        self.line(name) != self.read.values.get(name)
    }

    /// The lines that have changed, and have not counted yet. A removed line gives its setting the default.
    pub fn edits(&self) -> Vec<LineEdit> {
        let edited = self.record.lines.iter().filter(|(name, _)| self.is_edited(name));
        let edit = |(name, line): (&String, &Line)| LineEdit {
            name: name.clone(),
            value: self.read.values.get(name).cloned().unwrap_or_else(|| self.read.default_of(name)),
            since: line.since,
        };
        edited.map(edit).collect()
    }

    /// Lets the edits count on a lone node.
    pub fn take_edits_alone(&mut self) {
        for edit in self.edits() {
            self.record.changes.remove(&edit.name);
        }
        // The line says the same, and must yield to the cluster that this node may join.
        self.record.changes.retain(|_, change| change.version != UNORDERED);
        self.record_lines(&ClusterState::default());
    }

    /// Records the lines. `state` has their edits, or is a lone node's.
    pub fn record_lines(&mut self, state: &ClusterState) {
        for name in state.taken_lines.keys() {
            self.record.lines.entry(name.clone()).or_default();
        }
        for (name, line) in &mut self.record.lines {
            let read = self.read.values.get(name).cloned();
            let value = read.clone().unwrap_or_else(|| self.read.default_of(name));
            line.value = read;
            if let Some(taken) = state.last_taken_line(name, &value) {
                line.since = line.since.max(taken.version);
            }
        }
    }

    /// Records a command to a lone node. `None` removes its value.
    pub fn change_alone(&mut self, name: &str, value: Option<String>) {
        let change = value.map(|value| Change { value, version: 0, is_own: true });
        set_or_remove(&mut self.record.changes, name, change);
    }

    /// Learns the cluster's changes, and returns the names of those that are new. A state that is not `current` may be older than the record.
    pub fn follow(&mut self, state: &ClusterState, is_current: bool) -> Vec<String> {
        let changes = &mut self.record.changes;
        let stored: BTreeMap<_, _> = state.stored_settings().filter(|(name, _)| is_setting(name)).collect();
        if is_current {
            changes.retain(|name, change| change.is_own || stored.contains_key(name.as_str()));
            for change in changes.values_mut().filter(|change| change.is_own) {
                change.version = change.version.min(state.version);
            }
        }
        let mut new = Vec::new();
        for (name, stored) in stored {
            // A recovery of the config group may take its version back.
            let is_superseded = |known: &Change| {
                known.version < stored.version
                    || is_current && !known.is_own && known.version != stored.version
            };
            if changes.get(name).is_none_or(is_superseded) {
                changes.insert(
                    name.into(),
                    Change { value: stored.value, version: stored.version, is_own: false },
                );
                new.push(name.to_owned());
            }
        }
        new
    }

    /// Call this before `CONFIG REWRITE` writes these settings. A value that was only in force until a restart lasts from now on.
    pub fn begin_rewrite(&mut self, settings: &Settings) {
        for (name, value) in self.rewritten(settings) {
            if let Some(change) = self.record.changes.get_mut(&name)
                && change.value != value
                && name != REQUIREPASS
            {
                change.value.clone_from(&value);
                change.is_own = true;
            }
            self.record.lines.entry(name).or_default().written.insert(value);
        }
    }

    /// The main file has these settings now.
    pub fn end_rewrite(&mut self, settings: &Settings) {
        for (name, value) in self.rewritten(settings) {
            if !self.read.outside_main_file.contains(&name) {
                let line = self.record.lines.entry(name.clone()).or_default();
                line.value = Some(value.clone());
                line.written.clear();
                self.read.values.insert(name, value);
            }
        }
    }

    /// The lines that a rewritten file has.
    fn rewritten(&self, settings: &Settings) -> Vec<(String, String)> {
        let mut values = settings.live_values();
        values.retain(|(name, value)| match name.as_str() {
            REQUIREPASS => !value.is_empty(),
            name if !is_storable(name) => false,
            name => {
                self.read.values.contains_key(name)
                    || settings.foreign.contains_key(name)
                    || *value != self.read.default_of(name)
            }
        });
        for (_, text) in values.iter_mut().filter(|(name, _)| name == REQUIREPASS) {
            *text = crate::PasswordDigest::encode(crate::PasswordDigest::of_text(text).as_ref());
        }
        values
    }
}

/// The cluster also stores facts about single nodes, under names with a colon.
pub fn is_setting(stored_name: &str) -> bool {
    !stored_name.contains(':')
}

fn set_or_remove<T>(map: &mut BTreeMap<String, T>, name: &str, value: Option<T>) {
    match value {
        Some(value) => map.insert(name.into(), value),
        None => map.remove(name),
    };
}
