//! Commands and subcommands in one numbering: what statistics count apart, as `config|get`.

use super::{COMMAND_COUNT, CommandId, CommandSpec, SubcommandSpec, TABLE, lookup, table};
use crate::resp::Argv;

/// Names a command or one of its subcommands: commands have their positions in [`all`](super::all), subcommands the numbers behind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct EntryId(u16);

/// How many commands and subcommands there are.
pub const ENTRY_COUNT: usize = FIRST_SUBCOMMANDS[COMMAND_COUNT] as usize;

/// The number of each command's first subcommand; at the end what would be the next.
const FIRST_SUBCOMMANDS: [u16; COMMAND_COUNT + 1] = {
    let table = table();
    let mut first = [COMMAND_COUNT as u16; COMMAND_COUNT + 1];
    let mut row = 0;
    while row < COMMAND_COUNT {
        first[row + 1] = first[row] + table[row].shown_subcommands().len() as u16;
        row += 1;
    }
    first
};

impl EntryId {
    /// All of them.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..ENTRY_COUNT as u16).map(Self)
    }

    /// Its position among all.
    #[inline]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The entry of that position.
    pub fn new(index: usize) -> Option<Self> {
        (index < ENTRY_COUNT).then_some(Self(index as u16))
    }

    /// The command, or that of the subcommand.
    #[inline]
    pub fn spec(self) -> &'static CommandSpec {
        match TABLE.get(self.index()) {
            Some(spec) => spec,
            None => &TABLE[FIRST_SUBCOMMANDS.partition_point(|first| *first <= self.0) - 1],
        }
    }

    /// As statistics and lists of clients show it: `get`, `config|get`.
    pub fn name(self) -> String {
        let spec = self.spec();
        match self.index().checked_sub(FIRST_SUBCOMMANDS[spec.entry().index()].into()) {
            Some(sub) => format!("{}|{}", spec.name, spec.shown_subcommands()[sub].name),
            None => spec.name.to_string(),
        }
        .to_ascii_lowercase()
    }

    /// The entries of that name: one, and with a command its subcommands.
    pub fn named(name: &[u8]) -> impl Iterator<Item = Self> {
        let mut parts = name.splitn(2, |byte| *byte == b'|');
        let spec = parts.next().and_then(lookup);
        let subcommand = parts.next();
        spec.into_iter().flat_map(move |spec| {
            let own = subcommand.is_none().then(|| spec.entry());
            let wanted = subcommand.map(|name| spec.entry_of(name));
            let row = spec.entry().index();
            let subcommands = (FIRST_SUBCOMMANDS[row]..FIRST_SUBCOMMANDS[row + 1]).map(Self);
            own.into_iter().chain(subcommands.filter(move |entry| wanted.is_none_or(|one| one == *entry)))
        })
    }
}

impl From<CommandId> for EntryId {
    #[inline]
    fn from(id: CommandId) -> Self {
        Self(id as u16)
    }
}

impl CommandSpec {
    /// The command's own entry.
    #[inline]
    pub const fn entry(&self) -> EntryId {
        EntryId(self.id as u16)
    }

    /// What a request is counted as: its subcommand, if it has a known one.
    #[inline]
    pub fn entry_for(&self, argv: Argv<'_>) -> EntryId {
        if self.subcommands.is_empty() || argv.len() < 2 {
            return self.entry();
        }
        self.entry_of(argv.get(1))
    }

    /// The entry of a subcommand, or the command's own if it has no such subcommand.
    pub fn entry_of(&self, subcommand: &[u8]) -> EntryId {
        let is_named = |sub: &SubcommandSpec| sub.name.as_bytes().eq_ignore_ascii_case(subcommand);
        match self.shown_subcommands().iter().position(is_named) {
            Some(sub) => EntryId(FIRST_SUBCOMMANDS[self.entry().index()] + sub as u16),
            None => self.entry(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_table::all;

    #[test]
    fn every_entry_is_found_by_its_name() {
        assert_eq!(EntryId::all().count(), ENTRY_COUNT);
        for (index, entry) in EntryId::all().enumerate() {
            assert_eq!((entry.index(), EntryId::new(index)), (index, Some(entry)));
            let name = entry.name();
            let found = match name.split_once('|') {
                Some((_, subcommand)) => entry.spec().entry_of(subcommand.to_ascii_uppercase().as_bytes()),
                None => entry.spec().entry(),
            };
            assert_eq!(found, entry, "{name}");
            assert_eq!(EntryId::named(name.as_bytes()).next(), Some(entry), "{name}");
        }
        assert_eq!(EntryId::new(ENTRY_COUNT), None);
        let subcommands: usize = all().iter().map(|spec| spec.shown_subcommands().len()).sum();
        assert_eq!(ENTRY_COUNT, COMMAND_COUNT + subcommands);
    }

    #[test]
    fn a_name_stands_for_its_subcommands_too() {
        let names = |name: &str| EntryId::named(name.as_bytes()).map(EntryId::name).collect::<Vec<_>>();
        assert_eq!(names("GET"), ["get"]);
        assert_eq!(names("config|GET"), ["config|get"]);
        let config =
            ["config", "config|get", "config|resetstat", "config|rewrite", "config|set", "config|help"];
        assert_eq!(names("Config"), config);
        assert_eq!((names("config|nosuch"), names("nosuch")), (vec![], vec![]));
        assert_eq!(names("debug"), ["debug"], "its subcommands are its own business");
    }
}
