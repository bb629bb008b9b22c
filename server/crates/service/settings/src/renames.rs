//! `rename-command`: commands that have another name, or none.
//!
//! A request is translated to the commands' original names where it enters the node. Everything behind that point, such as
//! handlers, ACL rules, `MONITOR` and the slow log, sees only the original names.

use std::cell::RefCell;

use carousel_protocol::Database;
use carousel_protocol::command_table::coordination::Batch;
use carousel_protocol::command_table::{self, CommandId, CommandSpec, EntryId};
use carousel_protocol::resp::Argv;
use carousel_protocol::text::odd_space_name;
use carousel_shard::command::OwnedCommand;

use super::line::CURLY_QUOTES;
use super::quote_word;

pub(super) const DIRECTIVE: &str = "rename-command";

/// The effect of all `rename-command` lines. It does not change while the node runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Renames {
    /// The commands that have lost their names, each with its new name. An empty name disables the command.
    changed: Vec<(EntryId, String)>,
    /// The two values of each line, in order.
    lines: Vec<[String; 2]>,
    /// How many of the lines came from the settings file and its includes.
    lines_in_file: usize,
}

/// What a request means on a node with renamed commands.
pub enum Resolved {
    /// The same as without them.
    Unchanged,
    /// It uses the name of a command that is disabled or renamed.
    Unknown,
    /// This request, with the original names. Its database is not set.
    Translated(OwnedCommand),
}

impl Renames {
    /// Takes the values of one line, and returns a warning if there is one. A line that is repeated has no further effect.
    pub(super) fn add(&mut self, values: &[String]) -> Result<Option<String>, String> {
        let (old, new) = match values {
            // What `CONFIG GET` shows.
            [only] if only.is_empty() => return Ok(None),
            [old, new] => (old, new),
            _ => return Err("give a command and its new name, or \"\" to disable it".into()),
        };
        if values.concat().contains(|c| odd_space_name(c).is_some() || CURLY_QUOTES.contains(&c)) {
            return Err("a name contains a special character".into());
        }
        if self.lines.iter().any(|line| is_same(line, values)) {
            return Ok(None);
        }
        let found = self.lookup(old.as_bytes());
        if found.is_none() && command_table::lookup(old.as_bytes()).is_some() {
            return Err("an earlier line has renamed or disabled this command".into());
        }
        if self.lookup(new.as_bytes()).is_some() && !new.eq_ignore_ascii_case(old) {
            return Err("another command has the new name".into());
        }
        self.lines.push([old.clone(), new.clone()]);
        let Some(spec) = found else {
            return Ok(Some(format!(
                "{DIRECTIVE} {old}: has no effect, Carousel has no such command. Check the spelling"
            )));
        };
        self.changed.retain(|(id, _)| *id != spec.entry());
        if !new.eq_ignore_ascii_case(spec.name) {
            self.changed.push((spec.entry(), new.clone()));
        }
        Ok(matches!(spec.id, CommandId::Carousel | CommandId::Auth).then(|| {
            format!(
                "{DIRECTIVE} {}: cluster-admin and joining nodes use this command, and will fail at this node",
                spec.name
            )
        }))
    }

    /// Notes that the lines so far are those of the settings file.
    pub(super) fn end_file(&mut self) {
        self.lines_in_file = self.lines.len();
    }

    /// The lines that `CONFIG REWRITE` adds to a file with these `rename-command` values: those given as arguments.
    pub(super) fn missing_lines(&self, in_file: &[Vec<String>]) -> Vec<String> {
        self.lines[self.lines_in_file..]
            .iter()
            .filter(|line| !in_file.iter().any(|values| is_same(line, values)))
            .map(|[old, new]| format!("{DIRECTIVE} {} {}", quote_word(old), quote_word(new)))
            .collect()
    }

    /// Whether every command has its original name.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// Whether clients cannot call this command by its original name.
    pub fn is_changed(&self, spec: &CommandSpec) -> bool {
        self.changed.iter().any(|(id, _)| *id == spec.entry())
    }

    /// The commands that are not disabled.
    pub fn enabled(&self) -> impl Iterator<Item = &'static CommandSpec> {
        let is_disabled = |of| self.changed.iter().any(|(id, name)| *id == of && name.is_empty());
        command_table::all().iter().filter(move |spec| !is_disabled(spec.entry()))
    }

    /// The command that a client reaches by this name, in any case.
    pub fn lookup(&self, name: &[u8]) -> Option<&'static CommandSpec> {
        command_table::lookup(name).filter(|spec| !self.is_changed(spec)).or_else(|| {
            let is_named = |new: &str| !new.is_empty() && name.eq_ignore_ascii_case(new.as_bytes());
            let (id, _) = self.changed.iter().find(|(_, new)| is_named(new))?;
            Some(id.spec())
        })
    }

    /// Translates a request, which is not empty.
    #[inline]
    pub fn resolve(&self, argv: Argv<'_>) -> Resolved {
        if self.is_empty() {
            return Resolved::Unchanged;
        }
        let Some(spec) = self.lookup(argv.get(0)) else { return Resolved::Unknown };
        let inner = if spec.id == CommandId::CoExec { self.names_in_batch(argv) } else { Vec::new() };
        if inner.is_empty() && !self.is_changed(spec) {
            return Resolved::Unchanged;
        }
        let mut args: Vec<&[u8]> = argv.iter().collect();
        args[0] = spec.name.as_bytes();
        let mut replacements = inner.iter().peekable();
        for arg in &mut args {
            if let Some((_, name)) = replacements.next_if(|(given, _)| std::ptr::eq(*given, *arg)) {
                *arg = name;
            }
        }
        Resolved::Translated(OwnedCommand::new(spec, Database::MAIN, &args))
    }

    /// The command names in a `CO.EXEC` that must be replaced, in order: the argument's address and its replacement.
    ///
    /// A name that is no longer valid gets a suffix, so that the handler refuses the whole batch and says why.
    fn names_in_batch(&self, argv: Argv<'_>) -> Vec<(*const [u8], Vec<u8>)> {
        let names = RefCell::new(Vec::new());
        // If this fails, the handler fails at the same argument of the translated request.
        let _ = Batch::parse_with(argv, |name| {
            let found = self.lookup(name);
            let replacement = match found {
                Some(spec) => self.is_changed(spec).then(|| spec.name.as_bytes().to_vec()),
                None => command_table::lookup(name).map(|_| [name, b" (disabled)"].concat()),
            };
            names.borrow_mut().extend(replacement.map(|new| (std::ptr::from_ref(name), new)));
            found
        });
        names.into_inner()
    }
}

fn is_same(line: &[String; 2], values: &[String]) -> bool {
    values.len() == 2 && line.iter().zip(values).all(|(one, other)| one.eq_ignore_ascii_case(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renames(lines: &[[&str; 2]]) -> Result<Renames, String> {
        let mut renames = Renames::default();
        lines.iter().try_for_each(|line| renames.add(&line.map(String::from)).map(drop))?;
        Ok(renames)
    }

    fn resolved(renames: &Renames, line: &str) -> String {
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let request = OwnedCommand::new(&command_table::all()[0], Database::MAIN, &args);
        match renames.resolve(request.argv()) {
            Resolved::Unchanged => "unchanged".into(),
            Resolved::Unknown => "unknown".into(),
            Resolved::Translated(command) => {
                String::from_utf8(command.argv().iter().collect::<Vec<_>>().join(&b' ')).unwrap()
            }
        }
    }

    #[test]
    fn requests_are_translated_to_the_original_names() {
        let renames = renames(&[["flushall", ""], ["SET", "put"], ["DEL", ""]]).unwrap();
        for (line, expected) in [
            ("GET put", "unchanged"),
            ("FlushAll", "unknown"),
            ("", "unknown"),
            ("SET k v", "unknown"),
            ("PUT put put", "SET put put"),
            ("CO.EXEC k DO 2 GET put", "unchanged"),
            ("CO.EXEC put IF put VALUE put DO 3 put put DO", "CO.EXEC put IF put VALUE put DO 3 SET put DO"),
            ("CO.EXEC k DO 3 put k v DO 2 del k", "CO.EXEC k DO 3 SET k v DO 2 del (disabled) k"),
        ] {
            assert_eq!(resolved(&renames, line), expected, "{line}");
        }
    }

    #[test]
    fn each_line_uses_the_names_that_earlier_lines_left() {
        let swap = [["GET", "spare"], ["DEL", "GET"], ["spare", "DEL"]];
        let swapped = renames(&swap).unwrap();
        assert_eq!([resolved(&swapped, "GET k"), resolved(&swapped, "DEL k")], ["DEL k", "GET k"]);
        assert_eq!(renames(&[swap, swap].concat()).unwrap(), swapped);
        assert!(renames(&[["GET", "spare"], ["spare", "get"]]).unwrap().is_empty());
        assert!(renames(&[["GET", "SET"]]).unwrap_err().contains("another command"));
        assert!(renames(&[["GET", "spare"], ["GET", ""]]).unwrap_err().contains("earlier line"));
    }

    #[test]
    fn a_command_that_carousel_lacks_gets_a_warning() {
        let warning = Renames::default().add(&["FLUSHAL", ""].map(String::from)).unwrap().unwrap();
        assert!(warning.starts_with("rename-command FLUSHAL: has no effect"), "{warning}");
    }
}
