//! Creates the source's search indexes in the target, and names those that it cannot create.
//!
//! Only definitions are copied. The target indexes its keys itself.

pub(super) mod definition;
mod read;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;

use anyhow::Result;
use carousel_client::Reply;
use carousel_protocol::admin::StoredIndex;

pub(super) use self::read::Listing;
use super::shared::Import;
use crate::data::loader::{Batch, Destination, IndexesRefused, Outcome, Pipeline};

const OMITTED_BY_INFO: &str = "search indexes were rebuilt from FT.INFO, which omits aliases, synonyms, PHONETIC, EPSILON \
                               and in most versions EF_RUNTIME. Add the aliases with FT.ALIASADD";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexName {
    pub(super) database: u16,
    pub(super) name: String,
}

impl IndexName {
    fn of(index: &StoredIndex) -> Self {
        Self { database: index.database, name: index.name.clone() }
    }

    fn find_in<'a>(&self, indexes: &'a [StoredIndex]) -> Option<&'a StoredIndex> {
        indexes.iter().find(|one| one.database == self.database && one.names().any(|name| name == self.name))
    }
}

impl fmt::Display for IndexName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the search index \"{}\" in database {}", self.name, self.database)
    }
}

/// What has become of the source's indexes.
#[derive(Default)]
pub(super) struct Indexes {
    /// The indexes that this import has created. It never drops others.
    copied: RefCell<BTreeSet<IndexName>>,
    /// Copied indexes that may not have all existing keys yet.
    building: RefCell<BTreeSet<IndexName>>,
    /// Indexes that could not be copied, each with the reason.
    failed: RefCell<Vec<(IndexName, String)>>,
    /// How many indexes a dump defines at least.
    in_dump: Cell<u64>,
    /// The source has named its indexes, which is more exact than `in_dump`.
    are_listed: Cell<bool>,
}

impl Indexes {
    pub(super) fn copied_count(&self) -> u64 {
        self.copied.borrow().len() as u64
    }

    /// Records that a dump has this many definitions, which cannot be read from it.
    pub(super) fn found_in_dump(&self, count: u64) {
        self.in_dump.set(self.in_dump.get().max(count));
    }

    /// Whether a query on a copied index may still miss keys.
    pub(super) fn are_building(&self) -> bool {
        !self.building.borrow().is_empty()
    }

    /// Asks the target which indexes have finished their first scan. One that the user may not ask about counts as finished.
    pub(super) async fn poll(&self, destination: &Destination) -> Result<()> {
        let names = self.building.borrow().clone();
        let mut batch = Batch::default();
        for IndexName { database, name } in &names {
            batch.push((*database).into(), b"", &[b"FT.INFO", name.as_bytes()]);
        }
        for (name, outcome) in names.iter().zip(Pipeline::new(destination).send(&batch).await?) {
            let is_building =
                |info| definition::property(info, "indexing").and_then(Reply::as_integer) == Some(1);
            if !matches!(&outcome, Outcome::Reply(info) if is_building(info)) {
                self.building.borrow_mut().remove(name);
            }
        }
        Ok(())
    }

    /// Describes the known indexes that the target lacks. One that the operator has created there does not count.
    pub(super) async fn gaps(&self, import: &Import) -> Result<Vec<String>> {
        let unlisted = if self.are_listed.get() { 0 } else { self.in_dump.get() };
        if unlisted == 0 && self.failed.borrow().is_empty() {
            return Ok(Vec::new());
        }
        let held = import.destination.indexes().await?;
        let failed = self.failed.borrow();
        let missing = failed.iter().filter(|(name, _)| name.find_in(&held).is_none());
        let mut gaps: Vec<_> = missing.map(|(name, why)| format!("{name} was not imported: {why}")).collect();
        if (held.len() as u64) < unlisted {
            gaps.push(format!(
                "the source has search indexes ({unlisted} or more), which cannot be read from a dump. Create them with \
                 FT.CREATE, or import with --from as a user who may run FT._LIST and FT.INFO"
            ));
        } else if unlisted > 0 {
            import.note(
                "search indexes cannot be read from a dump. Check that the target's are the right ones"
                    .into(),
            );
        }
        Ok(gaps)
    }
}

/// Brings the target's indexes up to date with the source's.
pub(super) async fn copy(import: &Import, listing: Listing) -> Result<()> {
    let Import { destination, indexes: state, .. } = import;
    if let Some(text) = &listing.refusal {
        import.note(format!("search indexes may be missing, because FT._LIST failed: {text}"));
        return Ok(());
    }
    if listing.indexes.is_empty() && !state.are_listed.get() {
        return Ok(());
    }
    state.are_listed.set(true);
    if listing.is_rebuilt {
        import.note(OMITTED_BY_INFO.into());
    }
    let held = destination.indexes().await?;
    let copied_before = state.copied.borrow().clone();
    let mut copied = BTreeSet::new();
    let mut failed = Vec::new();
    for (name, mut index) in listing.indexes {
        let old = name.find_in(&held);
        let is_operators = old.is_some() && !copied_before.contains(&name);
        if let (Ok(index), Some(old)) =
            (&mut index, old.filter(|old| listing.is_rebuilt && old.name == name.name))
        {
            index.aliases.clone_from(&old.aliases);
        }
        let result = match index {
            Ok(index) if old == Some(&index) => Ok(()),
            Ok(_) if is_operators && !import.options.replace => {
                Err("only --replace overwrites an index".into())
            }
            Ok(index) => create(import, index).await?,
            Err(why) => Err(why),
        };
        match result {
            Ok(()) => _ = copied.insert(name),
            Err(why) if is_operators => {
                import.note(format!("{name} keeps the target's own definition and aliases: {why}"))
            }
            Err(why) => failed.push((name, why)),
        }
    }
    // The source has dropped these, or has changed them in a way that cannot be copied.
    let outdated = &copied_before - &copied;
    if !outdated.is_empty() {
        let mut kept = destination.indexes().await?;
        kept.retain(|index| !outdated.contains(&IndexName::of(index)));
        destination.set_indexes(&kept, false).await?;
    }
    state.copied.replace(copied);
    state.failed.replace(failed);
    Ok(())
}

/// The inner error is the target's reason for a refusal.
async fn create(import: &Import, index: StoredIndex) -> Result<Result<(), String>> {
    // The target takes only whole lists, so the indexes that the user cannot see would be dropped.
    if let Some(text) = import.destination.refusal_of_indexes().await? {
        return Ok(Err(text));
    }
    let name = IndexName::of(&index);
    if let Err(error) = import.destination.set_indexes(&[index], true).await {
        return Ok(Err(error.downcast::<IndexesRefused>()?.0));
    }
    import.indexes.building.borrow_mut().insert(name);
    Ok(Ok(()))
}

/// The source's indexes that the target lacks.
pub(super) async fn missing(import: &Import, listing: Listing) -> Result<Vec<IndexName>> {
    if let Some(text) = &listing.refusal {
        import.note(format!("search indexes were not compared, because FT._LIST failed: {text}"));
    }
    if !listing.indexes.is_empty()
        && let Some(text) = import.destination.refusal_of_indexes().await?
    {
        import
            .note(format!("search indexes were not compared, because the target does not list them: {text}"));
        return Ok(Vec::new());
    }
    let held = import.destination.indexes().await?;
    Ok(listing
        .indexes
        .into_iter()
        .map(|(name, _)| name)
        .filter(|name| name.find_in(&held).is_none())
        .collect())
}
