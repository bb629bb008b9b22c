//! The libraries of `FUNCTION LOAD`, which are stored once for the cluster.
//!
//! Cluster clients send each `FUNCTION` command to every primary in turn. So a change that has just been made through
//! one member must also succeed through the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use carousel_protocol::NodeId;
use serde::{Deserialize, Serialize};

use crate::limits::{DELETIONS_REMEMBERED, LIBRARIES_BYTES_MAX};

/// All libraries. No two have a function of the same name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Libraries {
    by_name: BTreeMap<String, Arc<StoredLibrary>>,
    /// The latest deleted libraries, each with the members through which its deletion was requested.
    deleted: VecDeque<(String, BTreeSet<NodeId>)>,
    /// Members whose libraries from before they joined have been merged.
    merged: BTreeSet<NodeId>,
}

/// A library, with what the node that checked it learned. Other nodes need not run it to list its functions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredLibrary {
    /// The name in its shebang.
    pub name: String,
    /// Its code.
    #[serde(with = "serde_bytes")]
    pub source: Vec<u8>,
    /// Its functions.
    pub functions: Vec<StoredFunction>,
}

/// A function of a [`StoredLibrary`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredFunction {
    /// Its name, whose case does not matter.
    pub name: String,
    /// Its description.
    #[serde(with = "serde_bytes")]
    pub description: Option<Vec<u8>>,
    /// The bits of its flags.
    pub flags: u8,
}

/// A change of the libraries. Stored logs name a variant by its position: add new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LibraryChange {
    /// Adds all of these, or none.
    Add(Vec<Arc<StoredLibrary>>, IfExists),
    /// Removes a library. That also succeeds once through each other member.
    Delete {
        /// The library.
        name: String,
        /// The member that was asked.
        through: NodeId,
    },
    /// Replaces all libraries.
    ReplaceAll(Vec<Arc<StoredLibrary>>),
    /// Adds those libraries of a new member that do not conflict with any. Only its first merge has an effect.
    Merge(Vec<Arc<StoredLibrary>>, NodeId),
}

/// What to do if there is a library of the same name. Add new variants at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IfExists {
    /// Refuse.
    Refuse,
    /// Refuse unless it has the same code.
    RefuseIfDifferent,
    /// Replace it.
    Replace,
}

impl Libraries {
    /// The libraries, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<StoredLibrary>> {
        self.by_name.values()
    }

    /// Whether there is no library.
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Whether this very library is there.
    pub fn contains(&self, library: &Arc<StoredLibrary>) -> bool {
        self.by_name.get(&library.name) == Some(library)
    }

    /// Makes a change, wholly or not at all.
    ///
    /// # Errors
    /// One line for the client.
    pub fn apply(&mut self, change: &LibraryChange) -> Result<(), String> {
        match change {
            LibraryChange::Add(libraries, if_exists) => self.add(self.by_name.clone(), libraries, *if_exists),
            LibraryChange::Delete { name, through } => self.delete(name, *through),
            LibraryChange::ReplaceAll(libraries) => self.add(BTreeMap::new(), libraries, IfExists::Refuse),
            LibraryChange::Merge(libraries, member) => {
                if self.merged.insert(*member) {
                    for library in libraries.chunks(1) {
                        // The member finds out which were left out.
                        let _ = self.add(self.by_name.clone(), library, IfExists::Refuse);
                    }
                }
                Ok(())
            }
        }
    }

    /// Adds `libraries` to `all`, and keeps the result if it is valid.
    fn add(
        &mut self,
        mut all: BTreeMap<String, Arc<StoredLibrary>>,
        libraries: &[Arc<StoredLibrary>],
        if_exists: IfExists,
    ) -> Result<(), String> {
        for library in libraries {
            let old = all.insert(library.name.clone(), library.clone());
            let is_refused = old.is_some_and(|old| match if_exists {
                IfExists::Refuse => true,
                IfExists::RefuseIfDifferent => old.source != library.source,
                IfExists::Replace => false,
            });
            if is_refused {
                return Err(format!("Library '{}' already exists", library.name));
            }
        }
        if all.values().map(|library| library.bytes()).sum::<usize>() > LIBRARIES_BYTES_MAX {
            return Err(format!(
                "all function libraries together may take at most {LIBRARIES_BYTES_MAX} bytes"
            ));
        }
        let mut names = BTreeSet::new();
        let mut functions = all.values().flat_map(|library| &library.functions);
        if let Some(twice) = functions.find(|function| !names.insert(function.name.to_ascii_lowercase())) {
            return Err(format!("Function {} already exists", twice.name));
        }
        self.deleted.retain(|(name, _)| !all.contains_key(name));
        self.by_name = all;
        Ok(())
    }

    fn delete(&mut self, name: &str, through: NodeId) -> Result<(), String> {
        if self.by_name.remove(name).is_some() {
            if self.deleted.len() == DELETIONS_REMEMBERED {
                self.deleted.pop_front();
            }
            self.deleted.push_back((name.to_owned(), BTreeSet::from([through])));
            return Ok(());
        }
        let deletion = self.deleted.iter_mut().find(|(deleted, _)| deleted == name);
        let is_first_here = deletion.is_some_and(|(_, members)| members.insert(through));
        if is_first_here { Ok(()) } else { Err("Library not found".into()) }
    }
}

impl StoredLibrary {
    /// An upper bound of its size in a log entry.
    fn bytes(&self) -> usize {
        const LENGTHS_BYTES: usize = 16;
        let functions = self.functions.iter().map(|function| {
            LENGTHS_BYTES + function.name.len() + function.description.as_ref().map_or(0, Vec::len)
        });
        LENGTHS_BYTES + self.name.len() + self.source.len() + functions.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::testing::node;

    fn library(name: &str, function: &str, source: &str) -> Arc<StoredLibrary> {
        let functions = vec![StoredFunction { name: function.into(), description: None, flags: 0 }];
        Arc::new(StoredLibrary { name: name.into(), source: source.into(), functions })
    }

    fn with(libraries: &[Arc<StoredLibrary>]) -> Libraries {
        let mut all = Libraries::default();
        all.apply(&LibraryChange::ReplaceAll(libraries.to_vec())).unwrap();
        all
    }

    #[test]
    fn an_existing_library_is_kept_or_replaced_as_asked() {
        let mut all = with(&[library("a", "f", "1")]);
        let mut add =
            |source, if_exists| all.apply(&LibraryChange::Add(vec![library("a", "f", source)], if_exists));
        assert_eq!(add("1", IfExists::Refuse), Err("Library 'a' already exists".into()));
        assert_eq!(add("1", IfExists::RefuseIfDifferent), Ok(()));
        assert!(add("2", IfExists::RefuseIfDifferent).is_err());
        assert_eq!(add("2", IfExists::Replace), Ok(()));
        assert!(all.contains(&library("a", "f", "2")));
    }

    #[test]
    fn a_refused_change_changes_nothing() {
        let before = with(&[library("a", "f", "1")]);
        let large = "x".repeat(LIBRARIES_BYTES_MAX);
        for (wrong, why) in
            [(library("c", "F", "3"), "Function F already"), (library("c", "h", &large), "at most")]
        {
            let mut all = before.clone();
            let change = LibraryChange::Add(vec![library("b", "g", "2"), wrong], IfExists::Replace);
            assert!(all.apply(&change).unwrap_err().contains(why));
            assert_eq!(all, before);
        }
    }

    #[test]
    fn a_deletion_succeeds_once_through_each_member() {
        let mut all = with(&[library("a", "f", "1")]);
        let mut delete =
            |name: &str, n| all.apply(&LibraryChange::Delete { name: name.into(), through: node(n) });
        assert!(delete("b", 1).is_err());
        assert!(delete("a", 1).is_ok() && delete("a", 2).is_ok());
        assert!(delete("a", 1).is_err() && delete("a", 2).is_err());
    }

    #[test]
    fn a_merge_leaves_out_conflicts_and_is_not_repeated() {
        let mut all = with(&[library("a", "f", "1")]);
        let brought = vec![library("a", "g", "2"), library("b", "f", "3"), library("c", "h", "4")];
        let merge = LibraryChange::Merge(brought.clone(), node(1));
        all.apply(&merge).unwrap();
        assert!(all.iter().eq(&[library("a", "f", "1"), brought[2].clone()]));
        all.apply(&LibraryChange::ReplaceAll(Vec::new())).unwrap();
        all.apply(&merge).unwrap();
        assert!(all.is_empty());
    }
}
