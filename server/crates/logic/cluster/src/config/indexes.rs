//! The definitions of search indexes, which are stored once for the cluster. The proposer has parsed them.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_protocol::admin::StoredIndex;
use serde::{Deserialize, Serialize};

use crate::limits::{INDEX_BYTES_MAX, INDEXES_BYTES_MAX, INDEXES_MAX};

/// All indexes, ordered by database and name. In a database, no two names or aliases are the same.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Indexes(Arc<Vec<StoredIndex>>);

/// A change of the indexes. Stored logs name a variant by its position: add new ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IndexChange {
    /// Adds an index.
    Create(StoredIndex),
    /// Appends arguments to an index that still has this definition.
    Extend(StoredIndex, Vec<String>),
    /// Removes the index of a database that has this name.
    Drop(u16, String),
    /// Removes the indexes of a database, or all.
    Flush(Option<u16>),
    /// Points an alias at an index.
    SetAlias {
        /// The database of both.
        database: u16,
        /// The alias.
        alias: String,
        /// The name of the index.
        index: String,
        /// The alias may be taken from another index.
        may_exist: bool,
    },
    /// Removes an alias of a database.
    RemoveAlias(u16, String),
    /// Replaces all indexes.
    ReplaceAll(Vec<StoredIndex>),
    /// Adds those indexes of a new member whose names are free.
    Merge(Vec<StoredIndex>),
}

/// Client libraries compare errors with these texts.
impl IndexChange {
    /// The error for dropping an index that is missing.
    pub const UNKNOWN: &str = "Unknown Index name";
    /// The error for removing an alias that is missing.
    pub const NO_ALIAS: &str = "Alias does not exist";
    const EXISTS: &str = "Index already exists";
    const ALIAS_EXISTS: &str = "Alias already exists";
}

impl Indexes {
    /// The indexes.
    pub fn all(&self) -> &[StoredIndex] {
        &self.0
    }

    /// Makes a change, wholly or not at all.
    ///
    /// # Errors
    /// The text of the client's reply.
    pub fn apply(&mut self, change: &IndexChange) -> Result<(), String> {
        let mut all = self.0.to_vec();
        let find = |database, name: &str| {
            self.0
                .iter()
                .position(|one| one.database == database && one.name == name)
                .ok_or(IndexChange::UNKNOWN)
        };
        let remove_alias = |all: &mut [StoredIndex], database, alias: &String| {
            let mut within = all.iter_mut().filter(|one| one.database == database);
            within.any(|one| one.aliases.extract_if(.., |other| other == alias).count() > 0)
        };
        match change {
            IndexChange::Create(new) => all.push(new.clone()),
            IndexChange::Extend(old, more) => match &mut all[find(old.database, &old.name)?].arguments {
                arguments if *arguments == old.arguments => arguments.extend_from_slice(more),
                _ => return Err("TRYAGAIN The index has just been changed".into()),
            },
            IndexChange::Drop(database, name) => _ = all.remove(find(*database, name)?),
            IndexChange::Flush(database) => {
                all.retain(|one| database.is_some_and(|number| one.database != number))
            }
            IndexChange::SetAlias { database, alias, index, may_exist } => {
                if remove_alias(&mut all, *database, alias) && !may_exist {
                    return Err(IndexChange::ALIAS_EXISTS.into());
                }
                all[find(*database, index)?].aliases.push(alias.clone());
            }
            IndexChange::RemoveAlias(database, alias) => {
                remove_alias(&mut all, *database, alias).then_some(()).ok_or(IndexChange::NO_ALIAS)?;
            }
            IndexChange::ReplaceAll(new) => all.clone_from(new),
            IndexChange::Merge(new) => {
                // The member finds out which were left out.
                new.iter().for_each(|one| _ = self.apply(&IndexChange::Create(one.clone())));
                return Ok(());
            }
        }
        check(&all)?;
        all.sort_by(|a, b| (a.database, &a.name).cmp(&(b.database, &b.name)));
        self.0 = Arc::new(all);
        Ok(())
    }
}

fn check(all: &[StoredIndex]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    if !all.iter().all(|one| one.names().all(|name| names.insert((one.database, name)))) {
        return Err(IndexChange::EXISTS.into());
    }
    let bytes = |one: &StoredIndex| {
        one.names().chain(one.arguments.iter().map(String::as_str)).map(|word| 8 + word.len()).sum::<usize>()
    };
    let sizes = all.iter().map(bytes);
    if all.len() > INDEXES_MAX
        || sizes.clone().max() > Some(INDEX_BYTES_MAX)
        || sizes.sum::<usize>() > INDEXES_BYTES_MAX
    {
        return Err(format!(
            "LIMIT there may be {INDEXES_MAX} indexes. Their definitions may have {INDEX_BYTES_MAX} bytes each, and \
             {INDEXES_BYTES_MAX} together"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::IndexChange::{Create, Drop, Extend, Flush, Merge, RemoveAlias, SetAlias};
    use super::*;

    #[test]
    fn names_stay_unique_in_each_database_and_a_refused_change_changes_nothing() {
        let index =
            |database, name: &str, word: &str| StoredIndex::new(database, name.into(), vec![word.into()]);
        let alias = |alias: &str, index: &str, may_exist| SetAlias {
            database: 0,
            alias: alias.into(),
            index: index.into(),
            may_exist,
        };
        let mut all = Indexes::default();
        for (change, expected) in [
            (Create(index(0, "b", "1")), "0b"),
            (Create(index(0, "b", "2")), IndexChange::EXISTS),
            (Merge(vec![index(0, "b", "2"), index(1, "b", "2"), index(0, "a", "3")]), "0a 0b 1b"),
            (alias("x", "b", false), "0a 0b,x 1b"),
            (alias("x", "a", false), IndexChange::ALIAS_EXISTS),
            (alias("x", "a", true), "0a,x 0b 1b"),
            (alias("b", "a", true), IndexChange::EXISTS),
            (RemoveAlias(1, "x".into()), IndexChange::NO_ALIAS),
            (Extend(index(0, "b", "2"), Vec::new()), "TRYAGAIN The index has just been changed"),
            (Drop(1, "a".into()), IndexChange::UNKNOWN),
            (Flush(Some(0)), "1b"),
            (Flush(None), ""),
        ] {
            let before = all.clone();
            let result = all.apply(&change);
            assert!(result.is_ok() || all == before);
            let shown = all
                .all()
                .iter()
                .map(|one| format!("{}{}", one.database, one.names().collect::<Vec<_>>().join(",")));
            assert_eq!(result.err().unwrap_or(shown.collect::<Vec<_>>().join(" ")), expected, "{change:?}");
        }
    }
}
