//! The definitions that a node knows, and the commands that change them.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_cluster::config::IndexChange;
use carousel_cluster::limits::INDEX_BYTES_MAX;
use carousel_protocol::Database;
use carousel_protocol::admin::StoredIndex;
use carousel_protocol::command_table::CommandId;

use crate::definition::Definition;
use crate::error::{Error, Result, shown};
use crate::words::Words;

/// All indexes of a cluster or a lone node.
#[derive(Default)]
pub struct Catalog {
    stored: Vec<StoredIndex>,
    definitions: Vec<Arc<Definition>>,
    /// Positions in `definitions`, by database and then by name or alias.
    names: BTreeMap<u16, BTreeMap<Vec<u8>, usize>>,
}

impl Catalog {
    /// Parses the definitions. One that this version does not understand is left out.
    pub fn new(stored: &[StoredIndex]) -> Self {
        let mut catalog = Self::default();
        for (index, definition) in stored.iter().filter_map(|one| Some((one, Definition::parse(one).ok()?))) {
            let names = index.names().map(|name| (name.into(), catalog.definitions.len()));
            catalog.names.entry(index.database).or_default().extend(names);
            catalog.stored.push(index.clone());
            catalog.definitions.push(Arc::new(definition));
        }
        catalog
    }

    /// The indexes as they are stored.
    pub fn stored(&self) -> &[StoredIndex] {
        &self.stored
    }

    /// The indexes.
    pub fn definitions(&self) -> &[Arc<Definition>] {
        &self.definitions
    }

    /// The index with this name or alias.
    ///
    /// # Errors
    /// There is none.
    pub fn find(&self, database: Database, name: &[u8]) -> Result<&Arc<Definition>> {
        // Client libraries look for one of these three phrases.
        let unknown = || format!("Unknown index name '{}': no such index, and alias not found", shown(name));
        self.position(database, name).map(|at| &self.definitions[at]).ok_or_else(|| Error::Refused(unknown()))
    }

    fn position(&self, database: Database, name: &[u8]) -> Option<usize> {
        self.names.get(&database.get())?.get(name).copied()
    }
}

/// What `FT.CREATE`, `FT.ALTER`, `FT.DROPINDEX` or a command on an alias asks for. Also returns the index that it is about.
///
/// # Errors
/// The arguments, which are those after the command's name, are not valid.
pub fn change_of(
    catalog: &Catalog,
    (command, database): (CommandId, Database),
    arguments: &[&[u8]],
) -> Result<(IndexChange, Arc<Definition>)> {
    if arguments.iter().map(|word| 8 + word.len()).sum::<usize>() > INDEX_BYTES_MAX {
        return Err(Error::limit(format_args!(
            "the definition of an index may have {INDEX_BYTES_MAX} bytes"
        )));
    }
    let texts: Result<Vec<_>, _> = arguments.iter().map(|word| String::from_utf8(word.to_vec())).collect();
    let texts = texts.map_err(|_| Error::invalid("the names and options of an index must be UTF-8"))?;
    let name = texts[0].clone();
    let mut words = Words(&arguments[1..]);
    let found = catalog.find(database, arguments[0]).cloned();
    let number = database.get();
    Ok(match command {
        CommandId::FtCreate => {
            let new = StoredIndex::new(number, name, texts[1..].to_vec());
            let definition = Definition::parse(&new)?;
            (IndexChange::Create(new), Arc::new(definition))
        }
        CommandId::FtAlter => {
            if !(words.take("SCHEMA") && words.take("ADD")) {
                return Err(Error::unsupported("option of FT.ALTER", words.next().unwrap_or_default()));
            }
            let at = found.map(|_| catalog.position(database, arguments[0]).expect("it was found"))?;
            let old = catalog.stored[at].clone();
            let more = texts[3..].to_vec();
            let new = StoredIndex::new(number, old.name.clone(), [&old.arguments[..], &more].concat());
            (IndexChange::Extend(old, more), Arc::new(Definition::parse(&new)?))
        }
        CommandId::FtDropIndex => {
            words.take("DD");
            // Some clients send an empty word for no option.
            if let Some(other) = words.0.iter().find(|word| !word.is_empty()) {
                return Err(Error::unsupported("option of FT.DROPINDEX", other));
            }
            let definition = found.map_err(|_| Error::Refused(IndexChange::UNKNOWN.into()))?;
            (IndexChange::Drop(number, definition.name.clone()), definition)
        }
        CommandId::FtAliasDel => {
            let definition = found.map_err(|_| Error::Refused(IndexChange::NO_ALIAS.into()))?;
            (IndexChange::RemoveAlias(number, name), definition)
        }
        _ => {
            let definition = catalog.find(database, arguments[1])?.clone();
            let index = definition.name.clone();
            let may_exist = command == CommandId::FtAliasUpdate;
            (IndexChange::SetAlias { database: number, alias: name, index, may_exist }, definition)
        }
    })
}
