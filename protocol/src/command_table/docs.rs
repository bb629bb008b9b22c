//! What `COMMAND DOCS` says beside rows and arguments: how long commands take, how they changed, and what replaces them.
//!
//! `complexity.txt` has a line `name text` for each command and subcommand of which Redis 7.2 says it,
//! `history.txt` a line `name version text` for each version that changed one, and `deprecated.txt` such a line for each that is
//! there for old clients.

use std::collections::BTreeMap;
use std::sync::LazyLock;

/// By the name of the command, or `command|subcommand`, in lower case.
static COMPLEXITY: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    include_str!("complexity.txt").lines().filter_map(|line| line.split_once(' ')).collect()
});

/// By the same names.
static HISTORY: LazyLock<BTreeMap<&str, Vec<Change>>> = LazyLock::new(|| {
    let mut history = BTreeMap::<_, Vec<_>>::new();
    for line in include_str!("history.txt").lines() {
        let mut parts = line.splitn(3, ' ');
        if let (Some(name), Some(version), Some(text)) = (parts.next(), parts.next(), parts.next()) {
            history.entry(name).or_default().push(Change { version, text });
        }
    }
    history
});

/// By the same names.
static DEPRECATED: LazyLock<BTreeMap<&str, Change>> = LazyLock::new(|| {
    let lines = include_str!("deprecated.txt").lines().filter_map(|line| line.split_once(' '));
    let changes = lines.filter_map(|(name, rest)| Some((name, rest.split_once(' ')?)));
    changes.map(|(name, (version, text))| (name, Change { version, text })).collect()
});

/// What a version of Redis changed about a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change {
    /// The version.
    pub version: &'static str,
    /// One sentence or two.
    pub text: &'static str,
}

/// How the time grows that a command takes, or a subcommand given as `config|get`, in lower case. None for those of
/// which Redis does not say it.
pub fn complexity_of(name: &str) -> Option<&'static str> {
    COMPLEXITY.get(name).copied()
}

/// The changes of a command since it was new, the oldest first; its name is given in the same way.
pub fn history_of(name: &str) -> &'static [Change] {
    HISTORY.get(name).map(Vec::as_slice).unwrap_or_default()
}

/// Since when a command is there for old clients only, and what others use; its name is given in the same way.
pub fn deprecation_of(name: &str) -> Option<Change> {
    DEPRECATED.get(name).copied()
}

/// What documentation is to know of a command; its name is given in the same way.
pub fn doc_flags_of(name: &str) -> &'static [&'static str] {
    match name {
        // No client is meant to send them.
        "debug" | "restore-asking" => &["syscmd"],
        name if DEPRECATED.contains_key(name) => &["deprecated"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_table::all;

    /// The names of all rows, as the files write them.
    fn rows() -> Vec<String> {
        let mut rows = Vec::new();
        for spec in all() {
            rows.push(spec.name.to_ascii_lowercase());
            let subcommands = spec.shown_subcommands().iter();
            rows.extend(subcommands.map(|sub| format!("{}|{}", spec.name, sub.name).to_ascii_lowercase()));
        }
        rows
    }

    #[test]
    fn each_line_is_about_a_row() {
        let rows = rows();
        let files =
            [include_str!("complexity.txt"), include_str!("history.txt"), include_str!("deprecated.txt")];
        for line in files.iter().flat_map(|file| file.lines()) {
            let (name, _) = line.split_once(' ').expect(line);
            assert!(rows.iter().any(|row| row == name), "{line}");
        }
    }

    #[test]
    fn every_command_of_redis_has_one_complexity() {
        let lines = include_str!("complexity.txt").lines().count();
        assert_eq!(COMPLEXITY.len(), lines, "no name is there twice");
        let mut without = rows();
        without.retain(|row| complexity_of(row).is_none() && !row.starts_with("carousel"));
        assert_eq!(without, ["monitor", "lolwut"], "Redis does not say it of these");
    }

    #[test]
    fn what_is_deprecated_names_its_successor() {
        assert_eq!(DEPRECATED.len(), include_str!("deprecated.txt").lines().count());
        let quit = Change { version: "7.2.0", text: "a disconnect by the client" };
        assert_eq!((deprecation_of("quit"), doc_flags_of("quit")), (Some(quit), &["deprecated"][..]));
        assert_eq!((deprecation_of("get"), doc_flags_of("get")), (None, &[][..]));
    }

    #[test]
    fn a_history_goes_from_version_to_version() {
        for (name, changes) in HISTORY.iter() {
            let mut last = Vec::new();
            for change in changes {
                let numbers = change.version.split('.').map(|number| number.parse::<u8>().expect(name));
                let version: Vec<_> = numbers.collect();
                assert!(version.len() == 3 && version > last, "{name} {}", change.version);
                last = version;
            }
        }
        let versions = |name| history_of(name).iter().map(|change| change.version).collect::<Vec<_>>();
        assert_eq!(versions("set"), ["2.6.12", "6.0.0", "6.2.0", "7.0.0", "8.4.0"]);
        assert!(versions("get").is_empty() && versions("nosuch").is_empty());
    }
}
