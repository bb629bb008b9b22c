//! The databases that a selector grants, and those that a command needs.

use std::num::IntErrorKind;

use carousel_commands::data::exec::database_of;
use carousel_protocol::Database;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, Group, Place};
use carousel_protocol::resp::Argv;

use super::denial::Denial;

/// Why the list of a `db=` rule is refused.
#[derive(Clone, Copy, Debug)]
pub(super) enum ListError {
    Syntax,
    OutOfRange,
}

/// What `alldbs`, `resetdbs` or `db=` grants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Databases {
    All,
    /// Sorted and distinct. As in Valkey, a number need not be that of an existing database.
    Only(Vec<i32>),
}

impl Databases {
    /// Reads the list after `db=`.
    pub(super) fn parse(list: &[u8]) -> Result<Self, ListError> {
        let list = std::str::from_utf8(list).map_err(|_| ListError::Syntax)?;
        let mut numbers = list.split(',').map(parse_number).collect::<Result<Vec<_>, _>>()?;
        numbers.sort_unstable();
        numbers.dedup();
        Ok(Self::Only(numbers))
    }

    /// `alldbs`, a rule such as `db=1,3`, or nothing if no database is granted.
    pub(super) fn describe(&self) -> Vec<u8> {
        match self {
            Self::All => b"alldbs".into(),
            Self::Only(numbers) if numbers.is_empty() => Vec::new(),
            Self::Only(numbers) => {
                let numbers: Vec<_> = numbers.iter().map(i32::to_string).collect();
                format!("db={}", numbers.join(",")).into_bytes()
            }
        }
    }

    /// The rule that gives a new selector these databases. There is none for all, so such users are stored as in earlier
    /// versions.
    pub(super) fn rule(&self) -> Vec<u8> {
        match self {
            Self::All => Vec::new(),
            Self::Only(numbers) if numbers.is_empty() => b"resetdbs".into(),
            Self::Only(_) => self.describe(),
        }
    }

    pub(super) fn contains(&self, database: Database) -> bool {
        match self {
            Self::All => true,
            Self::Only(numbers) => numbers.binary_search(&i32::from(database.get())).is_ok(),
        }
    }

    /// Checks every database that a command would use, for a client in the database `selected`.
    pub(super) fn check<'a>(
        &self,
        spec: &CommandSpec,
        argv: Argv<'a>,
        selected: Database,
    ) -> Result<(), Denial<'a>> {
        if *self == Self::All {
            return Ok(());
        }
        let lacks = |database: Database| !self.contains(database);
        // The handlers use the same parser, so they refuse what it cannot read.
        let is_denied = |word: &&[u8]| database_of(word, Database::COUNT_MAX).is_ok_and(lacks);
        if let Some(word) = named_databases(spec.id, argv).find(is_denied) {
            return Err(Denial::NamedDatabase(word));
        }
        if uses_all(spec.id, argv) || lacks(selected) && uses_selected(spec, argv) {
            return Err(Denial::Database(spec.entry_for(argv), argv.get(0)));
        }
        Ok(())
    }
}

fn parse_number(text: &str) -> Result<i32, ListError> {
    match text.parse::<i32>() {
        Ok(number) if number >= 0 => Ok(number),
        Err(error) if matches!(error.kind(), IntErrorKind::Empty | IntErrorKind::InvalidDigit) => {
            Err(ListError::Syntax)
        }
        Ok(_) | Err(_) => Err(ListError::OutOfRange),
    }
}

/// The arguments that may be numbers of this server's databases. That of `MIGRATE` is for its target to check.
fn named_databases(id: CommandId, argv: Argv<'_>) -> impl Iterator<Item = &[u8]> {
    let places = match id {
        CommandId::Select | CommandId::SwapDb => 1..argv.len(),
        CommandId::Move => 2..argv.len(),
        // `DB` may be repeated, and no other option has a number.
        CommandId::Copy => 4..argv.len(),
        _ => 0..0,
    };
    places.map(move |at| argv.get(at))
}

/// Whether a command shows or changes keys, whichever database they are in.
fn uses_all(id: CommandId, argv: Argv<'_>) -> bool {
    let is = |name: &str| argv.len() > 1 && argv.get(1).eq_ignore_ascii_case(name.as_bytes());
    match id {
        CommandId::FlushAll | CommandId::Monitor | CommandId::Debug => true,
        CommandId::SlowLog => is("GET"),
        CommandId::Cluster => is("MIGRATESLOTS") || is("CANCELSLOTMIGRATIONS"),
        // Only the exceptions are listed, so that a new subcommand starts closed.
        CommandId::Carousel => {
            !(is("STATUS") || is("SLOTS") || is("LOCKS") || is("DATABASE") && argv.len() == 2)
        }
        _ => false,
    }
}

/// Whether a command needs the client's selected database. A client starts in database 0, and must be able to leave it.
fn uses_selected(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    if spec.id == CommandId::SwapDb || spec.group_id() == Group::PubSub {
        return false;
    }
    match spec.place_for(argv) {
        Place::Key | Place::Slot | Place::AllShards | Place::Blocking | Place::Remote => true,
        Place::Transaction => spec.id == CommandId::Watch,
        // The commands on search indexes are among these.
        Place::Connection | Place::Control => {
            let flags = spec.flags_for(argv);
            flags.contains(Flags::READONLY) || flags.contains(Flags::WRITE)
        }
    }
}
