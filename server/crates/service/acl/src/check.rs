//! Checks a command against a user's selectors.

use carousel_commands::{Case, glob_match, looks_up_keys};
use carousel_protocol::Database;
use carousel_protocol::command_table::coordination::Batch;
use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId, Flags};
use carousel_protocol::resp::Argv;

use super::coordination::{has_open_end, uses_prefix};
use super::denial::Denial;
use super::selector::{READ, Selector, WRITE};
use super::user::User;

impl User {
    /// Whether the user may run a command whose arity is right, while `database` is selected.
    ///
    /// # Errors
    /// What is missing in the selector that came closest. One that lacks a database is the farthest.
    pub fn check<'a>(
        &self,
        spec: &CommandSpec,
        argv: Argv<'a>,
        database: Database,
    ) -> Result<(), Denial<'a>> {
        let mut closest: Option<(usize, Denial<'a>)> = None;
        let mut lacking_database = None;
        for selector in &self.selectors {
            if let Err(denial) = selector.databases.check(spec, argv, database) {
                lacking_database = lacking_database.or(Some(denial));
                continue;
            }
            match selector.check(spec, argv) {
                Ok(()) if spec.id == CommandId::CoExec => return self.check_batch(argv, database),
                Ok(()) => return Ok(()),
                Err(failure) if closest.is_none_or(|(at, _)| failure.0 > at) => closest = Some(failure),
                Err(_) => {}
            }
        }
        Err(closest.map(|(_, denial)| denial).or(lacking_database).expect("a user has a selector"))
    }

    /// Checks the commands of a `CO.EXEC`. As in a script, each may use another selector. The handler refuses a batch that
    /// does not parse.
    fn check_batch<'a>(&self, argv: Argv<'a>, database: Database) -> Result<(), Denial<'a>> {
        Batch::parse(argv).into_iter().flat_map(|batch| batch.commands).try_for_each(|(spec, command)| {
            match spec.id {
                // Nobody may nest batches, and the recursion must be bounded.
                CommandId::CoExec => Err(Denial::Command(spec.entry())),
                _ => self.check(spec, command, database),
            }
        })
    }

    /// Whether a selector that permits a command also lets it read, or write, all keys with these prefixes.
    pub fn has_prefixes(
        &self,
        spec: &CommandSpec,
        argv: Argv<'_>,
        database: Database,
        prefixes: &[Vec<u8>],
        writes: bool,
    ) -> bool {
        let access = if writes { WRITE } else { READ };
        let mut permitting = self.selectors.iter().filter(|selector| {
            selector.databases.check(spec, argv, database).is_ok() && selector.check(spec, argv).is_ok()
        });
        permitting.any(|selector| {
            selector.all_keys || prefixes.iter().all(|prefix| selector.has_prefix(prefix, access))
        })
    }

    /// Whether some selector grants reading this key, whatever its commands.
    pub fn may_read(&self, database: Database, key: &[u8]) -> bool {
        self.selectors.iter().any(|selector| {
            selector.databases.contains(database) && (selector.all_keys || selector.has_key(key, READ))
        })
    }

    /// Whether the user may keep a subscription.
    pub fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.has_channel(name, is_pattern))
    }
}

impl Selector {
    /// Checks all but the databases. An error comes with the index of the argument at which the check failed.
    fn check<'a>(&self, spec: &CommandSpec, argv: Argv<'a>) -> Result<(), (usize, Denial<'a>)> {
        let entry = spec.entry_for(argv);
        let has_first_arg = |(command, word): &(EntryId, String)| {
            *command == spec.entry() && argv.len() > 1 && argv.get(1).eq_ignore_ascii_case(word.as_bytes())
        };
        if spec.id == CommandId::Carousel && argv.len() > 1 {
            let sets_password = argv.get(1).eq_ignore_ascii_case(b"SETTINGS")
                && argv.iter().any(|word| word.eq_ignore_ascii_case(b"requirepass"));
            let config_set = CommandId::Config.spec().entry_of(b"SET");
            if sets_password && !self.allowed[config_set.index()] {
                return Err((0, Denial::Command(config_set)));
            }
            return self.check_carousel(spec, argv.get(1));
        }
        if !self.allowed[entry.index()]
            && !spec.flags.contains(Flags::NOAUTH)
            && !self.first_args.iter().any(has_first_arg)
        {
            return Err((0, Denial::Command(entry)));
        }
        if !self.all_keys && !spec.routes_by_other_than_keys() {
            self.check_keys(spec, argv)?;
        }
        let channels = match spec.id {
            CommandId::Publish | CommandId::SPublish => 1..2,
            CommandId::Subscribe | CommandId::SSubscribe | CommandId::PSubscribe => 1..argv.len(),
            _ => return Ok(()),
        };
        let mut denied =
            channels.filter(|at| !self.has_channel(argv.get(*at), spec.id == CommandId::PSubscribe));
        denied.next().map_or(Ok(()), |at| Err((at, Denial::Channel(argv.get(at)))))
    }

    fn check_carousel<'a>(&self, spec: &CommandSpec, subcommand: &[u8]) -> Result<(), (usize, Denial<'a>)> {
        let is_any =
            |names: &[&str]| names.iter().any(|name| subcommand.eq_ignore_ascii_case(name.as_bytes()));
        let entry = spec.entry_of(subcommand);
        // Nodes send these to each other while one is added. They have no names in rules.
        let is_step_of_adding =
            is_any(&["PROBE", "RESERVE", "SETASIDE"]) && self.allowed[spec.entry_of(b"ADDNODE").index()];
        // A backup needs these too, and they show no more.
        if is_any(&["FEED", "CUT", "INDEXES"]) && self.check_carousel(spec, b"READSLOT").is_ok() {
            return Ok(());
        }
        // So does a restore or a standby.
        let may = |other: &&[u8]| self.check_carousel(spec, other).is_ok();
        if is_any(&["INDEXES", "SETINDEXES"]) && [&b"REVISION"[..], b"STANDBY"].iter().any(may) {
            return Ok(());
        }
        if !self.allowed[entry.index()] && !is_step_of_adding {
            return Err((0, Denial::Command(entry)));
        }
        let access = match () {
            () if is_any(&["READSLOT", "DIGEST", "FEED", "CUT", "INDEXES", "TOP", "PREFIXES"]) => READ,
            () if is_any(&["REVISION", "STANDBY", "SETINDEXES"]) => WRITE,
            () => return Ok(()),
        };
        if self.has_all_keys(access) || self.names(entry) {
            Ok(())
        } else {
            Err((1, Denial::WholeSlots(entry)))
        }
    }

    fn has_all_keys(&self, access: u8) -> bool {
        self.all_keys || self.keys.iter().any(|(pattern, granted)| pattern == b"*" && granted & access != 0)
    }

    fn check_keys<'a>(&self, spec: &CommandSpec, argv: Argv<'a>) -> Result<(), (usize, Denial<'a>)> {
        let sub = if spec.is_container() { spec.subcommand(argv.get(1)) } else { None };
        let keys = sub.map_or(spec.keys, |sub| sub.keys);
        let mut access = 0;
        for (nth, at) in keys.indices(argv.len(), |index| argv.get(index)).enumerate() {
            // All keys after the first are used alike.
            if nth < 2 {
                access = access_of(
                    sub.map_or_else(|| spec.key_flags_in(argv, nth), |sub| sub.access_in(nth).words()),
                );
            }
            if !self.has_key(argv.get(at), access) {
                return Err((at, Denial::Key(argv.get(at))));
            }
        }
        if spec.is_coordination() {
            if uses_prefix(spec.id, argv) && !self.has_prefix(argv.get(1), access) {
                return Err((1, Denial::Key(argv.get(1))));
            }
            if spec.id == CommandId::CoExec
                && let Ok(batch) = Batch::parse(argv)
                && let Some((key, _)) = batch.conditions.iter().find(|(key, _)| !self.has_key(key, READ))
            {
                return Err((2, Denial::Key(key)));
            }
        }
        if matches!(spec.id, CommandId::Sort | CommandId::SortRo)
            && looks_up_keys(spec, argv)
            && !self.has_all_keys(READ)
        {
            return Err((argv.len(), sort_pattern(argv)));
        }
        Ok(())
    }

    fn has_prefix(&self, prefix: &[u8], access: u8) -> bool {
        let mut granting = self.keys.iter().filter(|(_, granted)| granted & access == access);
        granting.any(|(pattern, _)| has_open_end(pattern) && matches(pattern, prefix))
    }

    fn has_key(&self, key: &[u8], access: u8) -> bool {
        self.keys.iter().any(|(pattern, granted)| granted & access == access && matches(pattern, key))
    }

    /// A pattern of `PSUBSCRIBE` must equal one of the selector's.
    fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let covers = |pattern: &Vec<u8>| if is_pattern { pattern == name } else { matches(pattern, name) };
        self.all_channels || self.channels.iter().any(covers)
    }
}

fn matches(pattern: &[u8], name: &[u8]) -> bool {
    pattern == b"*" || glob_match(pattern, name, Case::Sensitive)
}

/// The permissions that the flags of a key specification require. A command that reads only metadata needs none, but
/// the key must still match a pattern.
fn access_of(flags: &[&str]) -> u8 {
    flags.iter().fold(0, |access, flag| match *flag {
        "access" => access | READ,
        "update" | "insert" | "delete" => access | WRITE,
        _ => access,
    })
}

/// The first option of a `SORT` that looks up keys.
fn sort_pattern(argv: Argv<'_>) -> Denial<'_> {
    let option_at = |at: usize| {
        let option =
            ["BY", "GET"].into_iter().find(|name| argv.get(at).eq_ignore_ascii_case(name.as_bytes()))?;
        argv.get(at + 1).contains(&b'*').then(|| Denial::SortPattern(option, argv.get(at + 1)))
    };
    (2..argv.len() - 1).find_map(option_at).unwrap_or(Denial::Key(argv.get(1)))
}
