//! `CONFIG REWRITE`: the values in force, back into the file that they came from.

use std::collections::BTreeSet;

use carousel_protocol::text::{self, lines};
use carousel_wal::DiskStorage;
use carousel_wal::storage::{Storage, replace_file_keeping_mode};

use super::scope::REQUIREPASS;
use super::words::quote_password;
use super::{Kind, SettingSpec, Settings, TABLE, foreign, line, quote_word, renames, split_words, table};

/// Why the file was not rewritten. It has the old or the new content.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// The node runs without one.
    #[error("The server is running without a config file")]
    NoFile,
    /// The file could not be read, or its successor not written.
    #[error("Rewriting config file: {0}")]
    Io(#[from] std::io::Error),
}

/// Writes the values in force into the file that they came from. Blocks on the disk.
///
/// Comments, order, unknown lines, the kind of line end and the mode stay. The new file is in UTF-8, and replaces the old one durably.
pub fn rewrite_file(settings: &Settings) -> Result<(), RewriteError> {
    rewrite_on(&DiskStorage, settings)
}

fn rewrite_on(storage: &impl Storage, settings: &Settings) -> Result<(), RewriteError> {
    // Two rewrites at once would share the temporary file.
    static WRITING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _writing = WRITING.lock();
    let path = settings.config_file.as_deref().ok_or(RewriteError::NoFile)?;
    // Not through `storage`, which would map a file that an editor may shorten meanwhile.
    let text = text::decode(&std::fs::read(path)?);
    replace_file_keeping_mode(storage, path, &rewrite_with_line_ends(&text, settings))?;
    Ok(())
}

/// As [`rewrite`], with the line end of the text's first line.
fn rewrite_with_line_ends(text: &[u8], settings: &Settings) -> Vec<u8> {
    let line_end: &[u8] = match &text[lines(text).next().map_or(0, <[u8]>::len)..] {
        [b'\r', b'\n', ..] => b"\r\n",
        [b'\r', ..] => b"\r",
        _ => b"\n",
    };
    let rewritten = rewrite(text, settings);
    let ended: Vec<_> = lines(&rewritten).flat_map(|line| [line, line_end]).collect();
    ended.concat()
}

/// The text of the file with the values in force: the first line of a setting gets its value, later ones of the same
/// go, and what is neither in the file nor the default is appended.
fn rewrite(text: &[u8], settings: &Settings) -> Vec<u8> {
    let defaults = Settings { save: table::default_save(settings.appendonly), ..Settings::default() };
    // A setting of Redis may have many lines, and we do not know which of them add up: they stay as they are unless
    // the setting was changed since.
    let changed: BTreeSet<&str> = settings
        .foreign
        .iter()
        .filter(|(name, value)| {
            last_value(text, name).is_some_and(|last| as_remembered(name, &last) != **value)
        })
        .map(|(name, _)| *name)
        .collect();
    let mut written = BTreeSet::new();
    let mut out = Vec::new();
    for line in lines(text) {
        let name = words_of(line).and_then(|words| words.into_iter().next());
        let replacement = match name.as_deref() {
            Some(name) => match (table::find(name), foreign::find(name)) {
                // The node may merely lack the text of its cluster's password.
                (Some(spec), _) if spec.name == REQUIREPASS && settings.requirepass.is_empty() => {
                    Some(line.into())
                }
                (Some(spec), _) => written.insert(spec.name).then(|| directive(spec, settings).into()),
                (None, None) if is_dropped_user(line, settings) => None,
                (None, Some(setting)) => {
                    let is_first = written.insert(setting.name);
                    if changed.contains(setting.name) {
                        is_first
                            .then(|| foreign_directive(setting.name, &settings.foreign[setting.name]).into())
                    } else {
                        Some(line.into())
                    }
                }
                (None, None) => Some(line.into()),
            },
            None => Some(line.into()),
        };
        if let Some(line) = replacement {
            out.extend::<Vec<u8>>(line);
            out.push(b'\n');
        }
    }
    for spec in TABLE.iter().filter(|spec| spec.get(settings) != spec.get(&defaults)) {
        if written.insert(spec.name) {
            out.extend(directive(spec, settings).bytes());
            out.push(b'\n');
        }
    }
    for (name, value) in settings.foreign.iter().filter(|(name, _)| !written.contains(*name)) {
        out.extend(foreign_directive(name, value).bytes());
        out.push(b'\n');
    }
    let is_rename = |words: &Vec<String>| words[0].eq_ignore_ascii_case(renames::DIRECTIVE);
    let in_file: Vec<_> =
        lines(text).filter_map(words_of).filter(is_rename).map(|words| words[1..].to_vec()).collect();
    for line in settings.renames.missing_lines(&in_file) {
        out.extend(line.bytes());
        out.push(b'\n');
    }
    out
}

/// Whether it is a `user default` line that only repeated `requirepass`, which may have changed since.
fn is_dropped_user(line: &[u8], settings: &Settings) -> bool {
    let words = words_of(line).unwrap_or_default();
    matches!(&words[..], [user, name, ..] if user.eq_ignore_ascii_case("user") && name == "default")
        && !settings.users.iter().any(|words| words[0] == "default")
}

/// The words of a directive; `None` for whatever is none, such as a comment in an old encoding.
fn words_of(bytes: &[u8]) -> Option<Vec<String>> {
    line::words(bytes).ok().filter(|words| !words.is_empty())
}

/// What the last line about a setting of Redis says.
fn last_value(text: &[u8], name: &str) -> Option<String> {
    // Also by its old name.
    let is_named = |words: &Vec<String>| foreign::find(&words[0]).is_some_and(|setting| setting.name == name);
    lines(text).filter_map(words_of).filter(is_named).last().map(|words| words[1..].join(" "))
}

/// A setting's value in the form in which it is remembered: the file may say `2mb` for it.
fn as_remembered(name: &str, value: &str) -> String {
    foreign::find(name).and_then(|setting| setting.read(value).ok()).unwrap_or_else(|| value.into())
}

fn foreign_directive(name: &str, value: &str) -> String {
    // Some are several words, which Redis wants as such.
    let is_words = value.is_ascii()
        && split_words(value).is_some_and(|words| !words.is_empty() && words.join(" ") == value);
    if is_words { format!("{name} {value}") } else { format!("{name} {}", quote_word(value)) }
}

fn directive(spec: &SettingSpec, settings: &Settings) -> String {
    let value = spec.get(settings);
    match spec.kind {
        _ if foreign::is_secret(spec.name.as_bytes()) => format!("{} {}", spec.name, quote_password(&value)),
        Kind::Words { .. } | Kind::Composite { .. } if value.is_empty() => format!("{} \"\"", spec.name),
        Kind::Words { .. } | Kind::Composite { .. } => format!("{} {value}", spec.name),
        Kind::Integer { .. }
        | Kind::Signed { .. }
        | Kind::Memory { .. }
        | Kind::YesNo { .. }
        | Kind::Choice { .. }
        | Kind::Text { .. } => {
            format!("{} {}", spec.name, quote_word(&value))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::{Path, PathBuf};

    use carousel_wal::storage::memory::MemoryStorage;
    use carousel_wal::storage::replace_file;

    use super::*;
    use crate::{Invocation, invoke};

    fn rewrite(text: &str, settings: &Settings) -> String {
        String::from_utf8(super::rewrite(text.as_bytes(), settings)).unwrap()
    }

    #[test]
    fn a_comment_in_an_old_encoding_stays() {
        let text = b"# caf\xe9\ntimeout 5\n";
        assert_eq!(super::rewrite(text, &Settings::default()), b"# caf\xe9\ntimeout 0\n");
    }

    #[test]
    fn a_password_is_not_erased() {
        assert_eq!(rewrite("requirepass old\n", &Settings::default()), "requirepass old\n");
    }

    #[test]
    fn values_in_force_replace_their_lines_and_new_ones_are_appended() {
        let mut settings = Settings { port: 7009, requirepass: "a b".into(), ..Settings::default() };
        settings.foreign.insert("hz", "20".into());
        settings.save = ["900", "1", "300", "10"].map(String::from).to_vec();
        let text = "# keep me\nport 1\n\nsave 900 1\nhz 5\nsave 300 10\nport 2\ntimeout 5\n";
        let expected = "# keep me\nport 7009\n\nsave 900 1 300 10\nhz 20\ntimeout 0\nrequirepass \"a b\"\n";
        assert_eq!(rewrite(text, &settings), expected);
    }

    #[test]
    fn a_setting_of_redis_that_was_changed_has_one_line_with_its_value() {
        let mut settings = Settings::default();
        settings.foreign.insert("dbfilename", "other.rdb".into());
        settings.foreign.insert("hz", "10".into());
        let text = "dbfilename first.rdb\n# why\nhz 10\nDBFILENAME second.rdb\nsave 60 1\n";
        assert_eq!(rewrite(text, &settings), "dbfilename other.rdb\n# why\nhz 10\nsave \"\"\n");
        settings.foreign.insert("dbfilename", String::new());
        assert_eq!(rewrite(text, &settings), "dbfilename \"\"\n# why\nhz 10\nsave \"\"\n");
        settings.foreign.clear();
        settings.foreign.insert("replica-ignore-maxmemory", "no".into());
        assert_eq!(rewrite("slave-ignore-maxmemory no\n", &settings), "slave-ignore-maxmemory no\n");
        assert_eq!(rewrite("slave-ignore-maxmemory yes\n", &settings), "replica-ignore-maxmemory no\n");
    }

    #[test]
    fn the_user_of_a_file_of_redis_goes_as_its_password_may_be_another() {
        let settings = Settings { requirepass: "new".into(), ..Settings::default() };
        let text = "requirepass old\nuser default on #00 ~* &* +@all\n";
        assert_eq!(rewrite(text, &settings), "requirepass new\n");
    }

    /// A file with this content, and settings that came from it and have changed since.
    fn changed_file(dir: &Path, content: &[u8]) -> (PathBuf, Settings) {
        let path = dir.join("c.conf");
        std::fs::write(&path, content).unwrap();
        (path.clone(), Settings { config_file: Some(path), maxclients: 77, ..Settings::default() })
    }

    #[test]
    fn a_rewritten_file_outlasts_a_power_loss() {
        let dir = tempfile::tempdir().unwrap();
        let (path, settings) = changed_file(dir.path(), b"maxclients 5\n");
        for seed in 0..50 {
            let storage = MemoryStorage::new(seed);
            storage.create_dir(dir.path()).unwrap();
            dir.path().ancestors().for_each(|dir| storage.sync_dir(dir).unwrap());
            replace_file(&storage, &path, b"maxclients 5\n").unwrap();
            rewrite_on(&storage, &settings).unwrap();
            storage.lose_power();
            assert_eq!(&*storage.map(&path).unwrap(), b"maxclients 77\n", "seed {seed}");
        }
    }

    #[test]
    fn a_rewritten_file_is_in_utf8_and_keeps_its_mode_and_line_ends() {
        let dir = tempfile::tempdir().unwrap();
        let utf16: Vec<_> = "\u{FEFF}# \u{E9}\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let (path, settings) = changed_file(dir.path(), &utf16);
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        rewrite_file(&settings).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("# \u{E9}\r\n") && text.ends_with("maxclients 77\r\n"), "{text:?}");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn a_rewritten_file_reads_back_to_the_same_settings() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.conf");
        std::fs::write(&path, "bind * -::*\nlogfile \"with space.log\"\n").unwrap();
        let load = || match invoke([path.display().to_string()]).unwrap() {
            Invocation::Run(loaded) => loaded.settings,
            other => panic!("{other:?}"),
        };
        let mut settings = load();
        settings.maxclients = 77;
        settings.foreign.insert("syslog-ident", "a\"b c\nport 1".into());
        settings.foreign.insert("oom-score-adj-values", "1 2 3".into());
        rewrite_file(&settings).unwrap();
        assert_eq!(load(), settings);
        // Where this is the default, to have no points has to be written down.
        std::fs::write(&path, "appendonly no\n").unwrap();
        let mut settings = load();
        rewrite_file(&settings).unwrap();
        assert_eq!(load(), settings);
        settings.save.clear();
        rewrite_file(&settings).unwrap();
        assert_eq!(load(), settings);
        assert!(matches!(rewrite_file(&Settings::default()), Err(RewriteError::NoFile)));
    }
}
