//! The commands that give a follower the source's function libraries and search indexes.

use carousel_protocol::admin::StoredIndex;

use crate::data::capture::Definitions;
use crate::data::flavour::Abilities;

/// One change of the definitions.
pub enum Command {
    /// The payload of all libraries.
    SetLibraries(Vec<u8>),
    DropIndex(String),
    CreateIndex(StoredIndex),
    AddAlias {
        alias: String,
        index: String,
    },
}

impl Command {
    pub fn args(&self) -> Vec<&[u8]> {
        match self {
            Self::SetLibraries(payload) => vec![b"FUNCTION", b"RESTORE", payload, b"FLUSH"],
            Self::DropIndex(name) => vec![b"FT.DROPINDEX", name.as_bytes()],
            Self::CreateIndex(index) => {
                let mut args = vec![b"FT.CREATE", index.name.as_bytes()];
                args.extend(super::fitness::arguments_with_scan(index));
                args
            }
            Self::AddAlias { alias, index } => vec![b"FT.ALIASADD", alias.as_bytes(), index.as_bytes()],
        }
    }
}

/// The commands that lead from `old` to `new`, in database 0.
pub fn changes(old: &Definitions, new: &Definitions, abilities: Abilities) -> Vec<Command> {
    let mut commands = Vec::new();
    if old.libraries != new.libraries {
        commands.push(Command::SetLibraries(new.libraries.clone()));
    }
    commands.extend(index_changes(&old.indexes, &new.indexes, abilities));
    commands
}

/// As [`changes`], for the indexes. One that has changed is built again.
pub fn index_changes(old: &[StoredIndex], new: &[StoredIndex], abilities: Abilities) -> Vec<Command> {
    let is_copied = |index: &&StoredIndex| obstacle(index, abilities).is_none();
    let mut commands = Vec::new();
    for index in old.iter().filter(is_copied).filter(|index| !new.contains(index)) {
        commands.push(Command::DropIndex(index.name.clone()));
    }
    for index in new.iter().filter(is_copied).filter(|index| !old.contains(index)) {
        commands.push(Command::CreateIndex(index.clone()));
        for alias in &index.aliases {
            commands.push(Command::AddAlias { alias: alias.clone(), index: index.name.clone() });
        }
    }
    commands
}

/// Says that the followers do not get this index, and why.
pub fn obstacle(index: &StoredIndex, abilities: Abilities) -> Option<String> {
    let StoredIndex { database, name, .. } = index;
    let why = match database {
        0 if abilities.has_search => return None,
        0 => "it needs a server with that module, and --with search",
        _ => "Redis has indexes only in database 0",
    };
    Some(format!("the search index \"{name}\" in database {database} is not copied: {why}"))
}
