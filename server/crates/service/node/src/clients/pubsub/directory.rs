//! What nodes know of each other's subscriptions. A script cannot wait for other nodes, so it counts their subscribers here.
//!
//! A node sends each other node numbered [`Update`]s, one at a time. A receiver that lacks an earlier update refuses, and the
//! sender then starts over with all its names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use carousel_commands::{Case, glob_match};
use carousel_protocol::NodeId;
use carousel_shard::distributed::Blob;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::{Kind, Message, PubSub, State};

/// An update takes no further name once it has so many bytes. A longer name is never sent.
const UPDATE_BYTES: usize = 128 * 1024;
const ENTRY_BYTES: usize = 16;
/// The sender starts over if a node has so many more changes to learn than there are names.
const SURPLUS_CHANGES_MAX: usize = 10_000;

/// The present numbers of subscribers of some names on the sending node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Update {
    /// The random number of the sender's process.
    process: u64,
    number: u64,
    /// The receiver first forgets what it knows of the sender.
    starts_over: bool,
    counts: Vec<(Kind, Blob, usize)>,
}

/// Connects the subscribers with the task that updates one other node.
pub struct Progress {
    /// Notified when an update may be due.
    pub wake: Notify,
    /// The version of the subscriptions that the node has. `None` while nobody should wait for the node.
    pub confirmed: watch::Sender<Option<u64>>,
}

#[derive(Default)]
pub(super) struct Directory {
    /// Counts the changes of this node's subscriptions.
    version: u64,
    exports: BTreeMap<NodeId, Export>,
    imports: BTreeMap<NodeId, Import>,
}

/// What another node has yet to be told.
struct Export {
    /// `None` if the next update starts over.
    changed: Option<BTreeSet<(Kind, Box<[u8]>)>>,
    progress: Arc<Progress>,
}

/// The subscriptions of another node.
#[derive(Default)]
struct Import {
    process: u64,
    number: u64,
    /// By kind and name.
    counts: [BTreeMap<Box<[u8]>, usize>; 3],
}

impl State {
    /// The number of subscribers of a name changes.
    pub(super) fn note_change(&mut self, kind: Kind, name: &[u8]) {
        let changes_max = self.names.iter().map(|names| names.len()).sum::<usize>() + SURPLUS_CHANGES_MAX;
        self.directory.version += 1;
        for export in self.directory.exports.values_mut() {
            if let Some(changed) = &mut export.changed {
                changed.insert((kind, name.into()));
                export.progress.wake.notify_one();
            }
            export.changed.take_if(|changed| changed.len() > changes_max);
        }
    }
}

/// The sending side.
impl PubSub {
    /// Follows a new map with these other members. Returns the new ones, which need a task.
    pub fn set_directory_peers(&self, nodes: &BTreeSet<NodeId>) -> Vec<(NodeId, Arc<Progress>)> {
        let Directory { exports, imports, .. } = &mut self.state.write().directory;
        for (_, export) in exports.extract_if(.., |node, _| !nodes.contains(node)) {
            export.progress.wake.notify_one();
        }
        imports.retain(|node, _| nodes.contains(node));
        let mut new = Vec::new();
        for &node in nodes {
            exports.entry(node).or_insert_with(|| {
                let progress =
                    Arc::new(Progress { wake: Notify::new(), confirmed: watch::Sender::new(None) });
                new.push((node, progress.clone()));
                Export { changed: None, progress }
            });
        }
        new
    }

    /// Has the tasks of some members check that those still know this node's subscriptions.
    pub fn check_exports(&self, is_due: impl Fn(NodeId) -> bool) {
        for (node, export) in &self.state.read().directory.exports {
            if is_due(*node) {
                export.progress.wake.notify_one();
            }
        }
    }

    /// Whether the task with this progress is still needed.
    pub fn is_exported_by(&self, node: NodeId, progress: &Arc<Progress>) -> bool {
        self.state
            .read()
            .directory
            .exports
            .get(&node)
            .is_some_and(|export| Arc::ptr_eq(&export.progress, progress))
    }

    /// The next update for a node. Unless more must follow, it comes with the version that the node then has.
    pub fn next_update(&self, node: NodeId, process: u64, number: u64) -> Option<(Update, Option<u64>)> {
        let State { names, directory, .. } = &mut *self.state.write();
        let export = directory.exports.get_mut(&node)?;
        let mut update =
            Update { process, number, starts_over: export.changed.is_none(), counts: Vec::new() };
        let changed = export.changed.get_or_insert_with(|| {
            let of_kind = |kind: Kind| names[kind as usize].keys().map(move |name| (kind, name.clone()));
            [Kind::Channel, Kind::Pattern, Kind::ShardChannel].into_iter().flat_map(of_kind).collect()
        });
        let mut bytes = 0;
        while bytes < UPDATE_BYTES
            && let Some((kind, name)) = changed.pop_first()
        {
            if name.len() <= UPDATE_BYTES {
                bytes += name.len() + ENTRY_BYTES;
                let count = names[kind as usize].get(&name).map_or(0, Vec::len);
                update.counts.push((kind, Blob(name.into()), count));
            }
        }
        Some((update, changed.is_empty().then_some(directory.version)))
    }

    /// The node has refused an update.
    pub fn start_over(&self, node: NodeId) {
        if let Some(export) = self.state.write().directory.exports.get_mut(&node) {
            export.changed = None;
        }
    }

    /// Completes when the other nodes that answer know the present subscriptions.
    pub fn until_shared(&self, unreachable: &BTreeSet<NodeId>) -> impl Future<Output = ()> + use<> {
        let directory = &self.state.read().directory;
        let version = directory.version;
        let reachable = directory.exports.iter().filter(|(node, _)| !unreachable.contains(node));
        let nodes: Vec<_> = reachable.map(|(_, export)| export.progress.confirmed.subscribe()).collect();
        async move {
            for mut node in nodes {
                // An error means that the node has left.
                let _ = node.wait_for(|confirmed| confirmed.is_none_or(|own| own >= version)).await;
            }
        }
    }
}

/// The receiving side. The counts leave out this node, and those that are `unreachable`.
impl PubSub {
    /// Takes another node's update. Returns false if an earlier one is missing.
    pub fn apply_update(&self, from: NodeId, update: Update) -> bool {
        let mut state = self.state.write();
        let import = state.directory.imports.entry(from).or_default();
        let is_same_process = import.process == update.process;
        if is_same_process && update.number <= import.number {
            return true;
        }
        if update.starts_over {
            *import = Import { process: update.process, ..Import::default() };
        } else if !is_same_process || update.number != import.number + 1 {
            return false;
        }
        import.number = update.number;
        for (kind, name, count) in update.counts {
            match count {
                0 => import.counts[kind as usize].remove(&name[..]),
                _ => import.counts[kind as usize].insert(name.0.into(), count),
            };
        }
        true
    }

    /// As [`Self::names`], on other nodes.
    pub fn remote_names(
        &self,
        kind: Kind,
        pattern: Option<&[u8]>,
        unreachable: &BTreeSet<NodeId>,
    ) -> BTreeSet<Box<[u8]>> {
        let state = self.state.read();
        let names = state.directory.counts(kind, unreachable).flat_map(BTreeMap::keys);
        names
            .filter(|name| pattern.is_none_or(|pattern| glob_match(pattern, name, Case::Sensitive)))
            .cloned()
            .collect()
    }

    /// As [`Self::subscriber_count`], on other nodes.
    pub fn remote_subscriber_count(&self, kind: Kind, name: &[u8], unreachable: &BTreeSet<NodeId>) -> usize {
        self.state.read().directory.counts(kind, unreachable).filter_map(|counts| counts.get(name)).sum()
    }

    /// The subscriptions on this node that a message would match.
    pub fn receivers(&self, message: Message<'_>) -> usize {
        let by_name = self.subscriber_count(kind_of(message), message.channel, None);
        let state = self.state.read();
        let patterns = state.names[Kind::Pattern as usize].iter();
        let matching = patterns.filter(|(pattern, _)| matches(pattern, message));
        by_name + matching.map(|(_, clients)| clients.len()).sum::<usize>()
    }

    /// The same for all nodes.
    pub fn receivers_in_cluster(&self, message: Message<'_>, unreachable: &BTreeSet<NodeId>) -> usize {
        let own = self.receivers(message);
        let by_name = self.remote_subscriber_count(kind_of(message), message.channel, unreachable);
        let state = self.state.read();
        let patterns = state.directory.counts(Kind::Pattern, unreachable).flatten();
        let matching = patterns.filter(|(pattern, _)| matches(pattern, message));
        own + by_name + matching.map(|(_, count)| count).sum::<usize>()
    }
}

fn kind_of(message: Message<'_>) -> Kind {
    if message.is_sharded { Kind::ShardChannel } else { Kind::Channel }
}

fn matches(pattern: &[u8], message: Message<'_>) -> bool {
    !message.is_sharded && glob_match(pattern, message.channel, Case::Sensitive)
}

impl Directory {
    fn counts(
        &self,
        kind: Kind,
        unreachable: &BTreeSet<NodeId>,
    ) -> impl Iterator<Item = &BTreeMap<Box<[u8]>, usize>> {
        let reachable = self.imports.iter().filter(|(node, _)| !unreachable.contains(node));
        reachable.map(move |(_, import)| &import.counts[kind as usize])
    }
}
