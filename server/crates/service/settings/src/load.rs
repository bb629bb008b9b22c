//! Reading settings from arguments and files.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use carousel_commands::{Case, glob_match};
use carousel_protocol::text::{self, Quotes, find_odd_space};

use super::lasting::Lines;
use super::users::{is_public, shown_line};
use super::values::{NOT_AN_INTEGER, NOT_MEMORY};
use super::{Inputs, Kind, Settings, TABLE, foreign, line, modules, password, renames, split_words, table};
use crate::INCLUDE_DEPTH_MAX;

/// What the arguments ask for.
#[derive(Debug)]
pub enum Invocation {
    /// Run a node.
    Run(Box<Loaded>),
    /// Print [`help`] and end.
    Help,
    /// Print [`version`] and end.
    Version,
}

/// Settings as read.
#[derive(Debug)]
pub struct Loaded {
    /// The values.
    pub settings: Settings,
    /// What the files and arguments say of the settings that can be stored.
    pub lines: Lines,
    /// What the operator should know, one line each, to be logged once.
    pub warnings: Vec<String>,
    /// Whether the arguments and their files name no `dir`, and ask for neither a log nor save points.
    pub asks_for_no_storage: bool,
}

/// Settings that cannot be used. Its text is one line for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {reason}")]
pub struct SettingsError {
    /// File and line, or the argument.
    pub place: String,
    /// What is wrong.
    pub reason: String,
}

/// One line of version, as `--version` prints it.
pub fn version() -> String {
    format!("carousel-server {}", env!("CARGO_PKG_VERSION"))
}

/// What `--help` prints: usage and all settings.
pub fn help() -> String {
    let mut out = String::from(
        "Usage: carousel-server [FILE | -] [--setting value]...\n\n\
         A sharded, replicated key-value store that speaks the Redis protocol.\n\
         FILE uses redis.conf syntax, and - reads it from standard input. Arguments override the file.\n\n\
         Examples:\n  \
         carousel-server                                         local clients on port 6379, data in ./carousel-data\n  \
         carousel-server --port 7000 --dir /var/lib/carousel\n  \
         carousel-server /etc/carousel/carousel.conf --port 7000\n\n\
         Connect with any Redis client, or with: cluster-admin --node 127.0.0.1:7000 cli\n\nOptions:\n  \
         -h, --help             Print this help\n  \
         -v, --version          Print the version\n  \
         --include <file>       Read more settings from a file; later arguments override them\n  \
         --completions <shell>  Print a completion script for bash, zsh, fish, elvish or powershell\n  \
         --man-pages <dir>      Write the manual page to a directory\n\nSettings:\n",
    );
    for spec in TABLE {
        // Some defaults have their unit with them, or are no number.
        let is_number = spec.default.parse::<i64>().is_ok() && !spec.unit.is_empty();
        let unit = if is_number { format!(" {}", spec.unit) } else { String::new() };
        let default = if spec.default.is_empty() { "none" } else { spec.default };
        out.push_str(&format!(
            "  --{} <{}>\n      {} [default: {default}{unit}]\n",
            spec.name,
            spec.values(),
            spec.doc
        ));
    }
    out
}

/// Reads the arguments (without the program's name) and the files that they name.
///
/// Makes `dir` and the file's path absolute. Fails on the first thing that is unknown, refused or does not parse.
pub fn invoke(args: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Invocation, SettingsError> {
    invoke_with(args, &mut Inputs::default())
}

/// As [`invoke`]. It takes the files that `inputs` has from there, and adds the others to it.
pub fn invoke_with(
    args: impl IntoIterator<Item = impl Into<OsString>>,
    inputs: &mut Inputs,
) -> Result<Invocation, SettingsError> {
    read(args, &mut std::io::stdin(), inputs)
}

/// As [`invoke_with`], with what the argument `-` stands for.
fn read(
    args: impl IntoIterator<Item = impl Into<OsString>>,
    input: &mut dyn std::io::Read,
    inputs: &mut Inputs,
) -> Result<Invocation, SettingsError> {
    let mut has_password = false;
    let mut text = |arg: OsString| {
        let bytes = arg.as_encoded_bytes();
        let option = bytes.strip_prefix(b"--");
        let was_password = has_password;
        // An option may have its value in the same argument.
        let name = option.and_then(|option| option.split(u8::is_ascii_whitespace).next());
        has_password = name.map_or(was_password, password::is_in);
        if has_password || was_password && arg.to_str().is_none() {
            return Ok(password::to_text(bytes));
        }
        arg.into_string().map_err(|arg| SettingsError {
            place: format!("argument '{}'", arg.display()),
            reason: NOT_UTF_8.into(),
        })
    };
    let args = args.into_iter().map(|arg| text(arg.into())).collect::<Result<Vec<_>, _>>()?;
    match args.first().map(String::as_str) {
        Some("-h" | "--help") => return Ok(Invocation::Help),
        Some("-v" | "--version") => return Ok(Invocation::Version),
        _ => {}
    }
    let mut loader = Loader {
        settings: Settings::default(),
        warnings: Vec::new(),
        named: BTreeMap::new(),
        is_in_main_file: false,
        inputs,
    };
    let mut rest = &args[..];
    if let Some(file) = rest.first().filter(|arg| !arg.starts_with('-')) {
        let path = absolute(Path::new(file))?;
        loader.is_in_main_file = true;
        loader.file(&path, 0)?;
        loader.is_in_main_file = false;
        loader.settings.config_file = Some(path);
        loader.settings.renames.end_file();
        rest = &rest[1..];
    }
    // As in Redis: in the place of a file, or behind everything.
    let others = match rest {
        [first, others @ ..] if first == "-" => Some(others),
        [others @ .., last] if last == "-" => Some(others),
        _ => None,
    };
    if let Some(others) = others {
        let read = || {
            let mut text = Vec::new();
            input.read_to_end(&mut text).map(|_| text)
        };
        let text = loader
            .inputs
            .content(Path::new("-"), read)
            .map_err(|error| SettingsError { place: STANDARD_INPUT.into(), reason: error.to_string() })?;
        loader.text(STANDARD_INPUT, &text, 0)?;
        rest = others;
    }
    loader.arguments(rest)?;
    loader.warnings.extend(foreign::warnings(&loader.settings));
    if !loader.named.contains_key("save") {
        loader.settings.save = table::default_save(loader.settings.appendonly);
    }
    let fail = |reason| SettingsError { place: "settings".into(), reason };
    loader.settings.check().map_err(fail)?;
    loader.settings.check_users().map_err(fail)?;
    let dir = absolute(&loader.settings.dir)?;
    // As in Redis, whose working directory `dir` is.
    for path in [&mut loader.settings.aclfile, &mut loader.settings.unixsocket, &mut loader.settings.logfile]
    {
        if !path.is_empty() {
            *path = dir.join(&*path).display().to_string();
        }
    }
    loader.settings.dir = dir;
    let Loader { mut settings, warnings, named, .. } = loader;
    settings.line_password.clone_from(&settings.password);
    let lines = Lines::new(&settings, &named);
    let asks_for_no_storage = !named.contains_key("dir") && !settings.appendonly && settings.save.is_empty();
    Ok(Invocation::Run(Box::new(Loaded { settings, lines, warnings, asks_for_no_storage })))
}

fn absolute(path: &Path) -> Result<PathBuf, SettingsError> {
    std::path::absolute(path)
        .map_err(|error| SettingsError { place: path.display().to_string(), reason: error.to_string() })
}

const STANDARD_INPUT: &str = "standard input";
const NOT_UTF_8: &str = "is not in UTF-8";

struct Loader<'a> {
    inputs: &'a mut Inputs,
    settings: Settings,
    warnings: Vec<String>,
    /// The settings that were given, even if with their default values, each with whether its last line is in the main file.
    named: BTreeMap<&'static str, bool>,
    is_in_main_file: bool,
}

impl Loader<'_> {
    fn file(&mut self, path: &Path, depth: u8) -> Result<(), SettingsError> {
        let fail = |place: String, reason: String| SettingsError { place, reason };
        let shown = path.display();
        if depth > INCLUDE_DEPTH_MAX {
            return Err(fail(shown.to_string(), "files include each other too deep".into()));
        }
        let text = self
            .inputs
            .content(path, || std::fs::read(path))
            .map_err(|error| fail(shown.to_string(), format!("cannot read the file: {error}")))?;
        self.text(&shown.to_string(), &text, depth)
    }

    /// Takes the content of a file, which errors call `shown`.
    fn text(&mut self, shown: &str, file: &[u8], depth: u8) -> Result<(), SettingsError> {
        let text = text::decode(file);
        for (bytes, number) in text::lines(&text).zip(1..) {
            let place = format!("{shown} line {number}");
            let fail = |reason| SettingsError { place: place.clone(), reason: line::explain(bytes, reason) };
            let mut take = |words: Result<Vec<String>, String>| {
                let words = words.map_err(fail)?;
                let Some((name, values)) = words.split_first() else { return Ok(false) };
                let fail = |reason| fail(format!("'{}': {reason}", line::shown(bytes)));
                self.directive_or_include(name, values, depth + 1, fail).map(|()| true)
            };
            let warning = match (take(line::words(bytes)), find_odd_space(bytes, Quotes::Respect)) {
                (Ok(true), _) if line::has_curly_quote(bytes) => {
                    "a curly quote is taken as a part of the value. To quote a value, use \" or '".into()
                }
                (Ok(true), _) if std::str::from_utf8(bytes).is_err() => {
                    "the line is not in UTF-8, so its bytes are taken as they are".into()
                }
                (Ok(_), _) => continue,
                // A password or a path may contain one.
                (Err(_), Some(space)) if take(line::literal_words(bytes)).is_ok() => {
                    format!("{space} is taken as a part of the value. If that is intended, quote the value")
                }
                (Err(error), _) => return Err(error),
            };
            self.warnings.push(format!("{place}: {warning}"));
        }
        Ok(())
    }

    fn arguments(&mut self, args: &[String]) -> Result<(), SettingsError> {
        let mut rest = args;
        while let Some((first, after)) = rest.split_first() {
            let fail = |reason| SettingsError { place: format!("argument '{}'", shown_line(first)), reason };
            let Some(name) = first.strip_prefix("--").filter(|name| !name.is_empty()) else {
                return Err(fail("expected a setting such as '--port 6379' (see --help)".into()));
            };
            if let Some((name, value)) = name.split_once('=') {
                let value = if is_public(name) { value } else { "..." };
                return Err(fail(format!("write '--{name} {value}'")));
            }
            // A whole line may be one argument: "--port 6379".
            let mut words = split_words(name).ok_or_else(|| fail("unbalanced quotes".into()))?;
            let own = words.split_off(words.len().min(1));
            let name = words.first().map_or(name, String::as_str);
            // As in Redis, what follows a mere name is its value, however it begins. (`--save` alone is one: no points.)
            let takes_any = own.is_empty() && !name.eq_ignore_ascii_case("save");
            let is_value = |(i, arg): &(usize, &String)| takes_any && *i == 0 || !arg.starts_with("--");
            let count = after.iter().enumerate().take_while(is_value).count();
            let values = [&own[..], &after[..count]].concat();
            // Nothing else tells a value from the file that was meant.
            let file = values.iter().skip(1).find(|value| Path::new(value).is_file());
            let hint = file
                .map(|file| format!("; a file of settings comes first: carousel-server {file} {first} ..."));
            self.directive_or_include(name, &values, 0, |why| {
                fail(why + hint.as_deref().unwrap_or_default())
            })?;
            rest = &after[count..];
        }
        Ok(())
    }

    /// `fail` says where this is; what is wrong in a file that it includes names its own place.
    fn directive_or_include(
        &mut self,
        name: &str,
        values: &[String],
        depth: u8,
        fail: impl Fn(String) -> SettingsError,
    ) -> Result<(), SettingsError> {
        if !name.eq_ignore_ascii_case("include") {
            return self.directive(name, values).map_err(fail);
        }
        let [target] = values else { return Err(fail("include takes one file".into())) };
        let path = absolute(Path::new(target))?;
        let was_in_main_file = std::mem::take(&mut self.is_in_main_file);
        for path in self.inputs.matches(&path, || included(&path, &mut self.warnings)).map_err(fail)? {
            self.file(Path::new(&path), depth)?;
        }
        self.is_in_main_file = was_in_main_file;
        Ok(())
    }

    fn directive(&mut self, name: &str, values: &[String]) -> Result<(), String> {
        if let Some(spec) = table::find(name) {
            self.named.insert(spec.name, self.is_in_main_file);
            let value = match (&spec.kind, values) {
                // As in Redis, several lines are several points, and an empty one takes them all away.
                (Kind::Words { .. }, values)
                    if spec.name == "save" && values.iter().any(|v| !v.is_empty()) =>
                {
                    [&self.settings.save[..], values].concat().join(" ")
                }
                (Kind::Words { .. } | Kind::Composite { .. }, values) => values.join(" "),
                (_, [value]) => value.clone(),
                (_, []) => return Err(format!("a value is missing: {}", spec.values())),
                (_, [_, _, ..]) => return Err("wrong number of arguments".into()),
            };
            return spec.set(&mut self.settings, &value).map_err(|why| match why.as_str() {
                // Other faults name what is allowed themselves.
                NOT_AN_INTEGER | NOT_MEMORY => format!("{why}: {}", spec.values()),
                _ => why,
            });
        }
        if name.eq_ignore_ascii_case("user") {
            return self.settings.add_user(values);
        }
        if name.eq_ignore_ascii_case(renames::DIRECTIVE) {
            self.warnings.extend(self.settings.renames.add(values)?);
            return Ok(());
        }
        if let Some(warning) = modules::skipped(name, values) {
            self.warnings.push(warning);
            return Ok(());
        }
        let setting = foreign::find(name).ok_or("unknown setting (see --help)")?;
        if values.is_empty() {
            return Err("wrong number of arguments".into());
        }
        let value = values.join(" ");
        let value = setting.read(&value)?;
        self.settings.foreign.insert(setting.name, value);
        self.named.insert(setting.name, self.is_in_main_file);
        Ok(())
    }
}

/// The files that an `include` names: its last part may be a pattern, which may match none.
fn included(target: &Path, warnings: &mut Vec<String>) -> Result<Vec<PathBuf>, String> {
    let (Some(folder), Some(pattern)) = (target.parent(), target.file_name()) else {
        return Err(format!("include: '{}' is no file", target.display()));
    };
    let pattern = pattern.as_encoded_bytes();
    if !pattern.iter().any(|byte| b"*?[".contains(byte)) {
        return Ok(vec![target.into()]);
    }
    if matches!(folder.try_exists(), Ok(false)) {
        warnings.push(format!("include {}: has no effect, the directory does not exist", target.display()));
        return Ok(Vec::new());
    }
    let unreadable = |error: std::io::Error| format!("include: cannot read {}: {error}", folder.display());
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(unreadable)? {
        let entry = entry.map_err(unreadable)?;
        if glob_match(pattern, entry.file_name().as_encoded_bytes(), Case::Sensitive) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AppendFsync, Pinning, RuntimeChoice};

    fn run(args: &[&str]) -> Result<Loaded, String> {
        match invoke(args.iter().map(|arg| arg.to_string())) {
            Ok(Invocation::Run(loaded)) => Ok(*loaded),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn arguments_set_values_as_redis_takes_them() {
        let args =
            "--port 7001 --dir /d --shards 2 --pin no --runtime epoll --appendfsync always --PEER-PORT 7101";
        let settings = run(&args.split(' ').collect::<Vec<_>>()).unwrap().settings;
        assert_eq!(
            (settings.port, settings.peer_port(), settings.shards, settings.pin),
            (7001, 7101, 2, Pinning::No)
        );
        assert_eq!((settings.runtime, settings.appendfsync), (RuntimeChoice::Epoll, AppendFsync::Always));
        assert_eq!(settings.dir, Path::new("/d"));
    }

    #[test]
    fn a_value_may_begin_as_a_setting_does() {
        let settings = run(&["--requirepass", "--secret", "--save", "--port", "7001"]).unwrap().settings;
        assert_eq!((settings.requirepass.as_str(), settings.port), ("--secret", 7001));
    }

    #[test]
    fn relative_paths_are_those_of_the_data_directory() {
        let args = ["--unixsocket", "r.sock", "--dir", "/d", "--logfile", "logs/x"];
        let settings = run(&args).unwrap().settings;
        assert_eq!((settings.unixsocket.as_str(), settings.logfile.as_str()), ("/d/r.sock", "/d/logs/x"));
        assert_eq!(run(&["--logfile", "/var/log/x"]).unwrap().settings.logfile, "/var/log/x");
    }

    #[test]
    fn text_in_another_encoding_is_refused_with_its_place_unless_it_is_a_comment() {
        use std::os::unix::ffi::OsStringExt as _;
        let error = invoke([OsString::from("--dir"), OsString::from_vec(b"\xff".to_vec())]).unwrap_err();
        assert_eq!(error.to_string(), "argument '\u{fffd}': is not in UTF-8");
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        std::fs::write(path, b"# caf\xe9\ntimeout 5\n").unwrap();
        assert_eq!(run(&[path]).unwrap().settings.timeout_s, 5);
        std::fs::write(path, b"timeout 5\nrequirepass caf\xe9\n").unwrap();
        assert_eq!(run(&[path]).unwrap().settings.password_text().unwrap(), b"caf\xe9");
        std::fs::write(path, b"timeout 5\ndir caf\xe9\n").unwrap();
        assert_eq!(run(&[path]).unwrap_err(), format!("{path} line 2: 'dir caf\\xe9' is not in UTF-8"));
    }

    #[test]
    fn without_arguments_the_defaults_hold_and_the_directory_is_absolute() {
        let loaded = run(&[]).unwrap();
        assert_eq!(loaded.settings.dir, std::env::current_dir().unwrap().join("carousel-data"));
        assert_eq!(loaded.warnings, [""; 0]);
        assert_eq!((loaded.settings.port, loaded.settings.appendonly), (6379, true));
    }

    #[test]
    fn a_file_is_read_with_quotes_comments_and_includes_and_arguments_win() {
        let dir = tempfile::tempdir().unwrap();
        let (main, more) = (dir.path().join("main.conf"), dir.path().join("more file.conf"));
        std::fs::write(&more, "timeout 9\nloglevel \"warning\"\n").unwrap();
        let text = format!(
            "# c\n\nport 7002\n  requirepass \"a b\\x21\"\ninclude \"{}\"\ntimeout 10\n",
            more.display()
        );
        std::fs::write(&main, text).unwrap();
        let settings = run(&[main.to_str().unwrap(), "--port", "7003"]).unwrap().settings;
        assert_eq!((settings.port, settings.timeout_s), (7003, 10));
        assert_eq!((settings.requirepass.as_str(), settings.loglevel.name()), ("a b!", "warning"));
        assert_eq!(settings.config_file.as_deref(), Some(&*main));
    }

    #[test]
    fn an_argument_includes_a_file_at_its_place_among_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("more.conf");
        std::fs::write(&file, "port 7002\ntimeout 9\n").unwrap();
        let path = file.to_str().unwrap();
        let settings = run(&["--port", "7001", "--include", path, "--timeout", "10"]).unwrap().settings;
        assert_eq!((settings.port, settings.timeout_s, settings.config_file), (7002, 10, None));
        assert_eq!(run(&["--include"]).unwrap_err(), "argument '--include': include takes one file");
        std::fs::write(&file, "port abc\n").unwrap();
        assert!(run(&["--include", path]).unwrap_err().starts_with(&format!("{path} line 1: 'port abc': ")));
    }

    #[test]
    fn a_pattern_includes_all_files_that_match_in_order() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in
            [("b.conf", "timeout 2\n"), ("a.conf", "timeout 1\nport 7009\n"), ("c.txt", "nonsense\n")]
        {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let main = dir.path().join("main");
        let text = format!("include {0}/*.conf\ninclude {0}/none*.conf\n", dir.path().display());
        std::fs::write(&main, text).unwrap();
        let settings = run(&[main.to_str().unwrap()]).unwrap().settings;
        assert_eq!((settings.port, settings.timeout_s), (7009, 2));
    }

    #[test]
    fn the_command_lines_of_redis_are_taken() {
        let read = |args: &[&str]| {
            let mut input = &b"timeout 5\nport 7002\n"[..];
            match super::read(args.iter().map(|arg| arg.to_string()), &mut input, &mut Inputs::default()) {
                Ok(Invocation::Run(loaded)) => (loaded.settings.port, loaded.settings.timeout_s),
                other => panic!("{args:?}: {other:?}"),
            }
        };
        assert_eq!(read(&["-"]), (7002, 5));
        assert_eq!(read(&["-", "--port", "7003"]), (7003, 5));
        assert_eq!(read(&["--port", "7003", "-"]), (7003, 5));
        assert_eq!(read(&["--port 7004", "--replicaof", "no", "one"]), (7004, 0));
        assert_eq!(read(&["--port 7004", "--replicaof no one"]), (7004, 0));
    }

    #[test]
    fn a_file_that_includes_itself_ends_with_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("loop.conf");
        std::fs::write(&path, format!("include {}\n", path.display())).unwrap();
        assert!(run(&[path.to_str().unwrap()]).unwrap_err().contains("too deep"));
    }

    #[test]
    fn without_a_log_the_points_of_redis_hold_unless_others_are_given() {
        for (args, points) in [
            (&["--appendonly", "no"][..], "3600 1 300 100 60 10000"),
            (&["--appendonly", "no", "--save", ""], ""),
            (&["--appendonly", "no", "--save", "900", "1"], "900 1"),
            (&["--appendonly", "yes"], ""),
            (&[], ""),
        ] {
            assert_eq!(run(args).unwrap().settings.save.join(" "), points, "{args:?}");
        }
    }

    #[test]
    fn any_size_of_packed_collections_is_accepted_and_as_much_of_it_used_as_can_be() {
        let args =
            "--hash-max-ziplist-entries 65536 --zset-max-listpack-value 1gb --list-max-listpack-size -6";
        let settings = run(&args.split(' ').collect::<Vec<_>>()).unwrap().settings;
        let shown = |name: &str| table::find(name).unwrap().get(&settings);
        assert_eq!(shown("hash-max-listpack-entries"), "65536");
        assert_eq!(
            (shown("zset-max-listpack-value"), shown("list-max-listpack-size")),
            ("1073741824".into(), "-6".into())
        );
        let packing = settings.packing();
        assert_eq!(
            (packing.hash_fields, packing.sorted_set_item_bytes, packing.list_bytes),
            (32_767, 32 << 10, 64 << 10)
        );
    }

    #[test]
    fn settings_of_redis_are_accepted_with_one_warning_each() {
        let loaded =
            run(&["--save", "", "--daemonize", "yes", "--databases", "32", "--daemonize", "yes"]).unwrap();
        assert_eq!(loaded.warnings, ["daemonize yes: has no effect, the process stays in the foreground"]);
        assert_eq!(loaded.settings.foreign["daemonize"], "yes");
        assert_eq!(loaded.settings.databases, 32);
    }

    #[test]
    fn the_last_value_of_a_setting_of_redis_decides_about_its_warning() {
        let warnings =
            |first, last| run(&["--replica-priority", first, "--slave-priority", last]).unwrap().warnings;
        assert!(warnings("100", "1")[0].starts_with("replica-priority 1: has no effect"));
        assert_eq!(warnings("1", "100"), [""; 0]);
    }

    #[test]
    fn a_file_that_redis_has_rewritten_is_taken_with_its_user() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("redis.conf");
        std::fs::write(
            &path,
            "timeout 5\n# Generated by CONFIG REWRITE\nuser default on nopass ~* &* +@all\n",
        )
        .unwrap();
        let path = path.to_str().unwrap();
        assert_eq!(run(&[path]).unwrap().settings.timeout_s, 5);
        let error = run(&[path, "--requirepass", "x"]).unwrap_err();
        assert!(error.starts_with("settings: `user default` has nopass, and requirepass is set"), "{error}");
        assert!(run(&["--user", "default", "on", "nopass", "~*", "&*", "+@all"]).is_ok());
    }

    #[test]
    fn what_cannot_be_used_is_one_line_that_names_its_place() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bad.conf");
        for (args, error) in [
            (&["--prot", "1"][..], "argument '--prot': unknown setting (see --help)"),
            (&["--port"], "argument '--port': a value is missing: 0-65535"),
            (&["--port", "1", "2"], "argument '--port': wrong number of arguments"),
            (&["--port", "abc"], "argument '--port': argument couldn't be parsed into an integer: 0-65535"),
            (
                &["--proto-max-bulk-len", "lots"],
                "argument '--proto-max-bulk-len': argument must be a memory value: 1mb-1gb",
            ),
            (&["--port=1"], "argument '--port=1': write '--port 1'"),
            (&["-x"], "argument '-x': expected a setting such as '--port 6379' (see --help)"),
            (&["--loadmodule", "m.so"], "argument '--loadmodule': modules are not supported"),
            (&["--databases", "0"], "argument '--databases': argument must be between 1 and 16384 inclusive"),
        ] {
            assert_eq!(run(args).unwrap_err(), error);
        }
        for (line, error) in
            [("port abc", "'port abc': argument couldn't"), ("dir \"", "'dir \"': unbalanced quotes")]
        {
            std::fs::write(&path, format!("\n{line}\n")).unwrap();
            let message = run(&[path.to_str().unwrap()]).unwrap_err();
            assert!(message.starts_with(&format!("{} line 2: {error}", path.display())), "{message}");
        }
        assert!(run(&["/nonexistent/x.conf"]).unwrap_err().contains("cannot read the file"));
    }

    #[test]
    fn a_mistyped_line_does_not_show_its_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for line in [
            "requirepas hunter2",
            "requirepass=hunter2",
            "masterauth: hunter2",
            r#"[["masterauth","hunter2"]]"#,
        ] {
            std::fs::write(&file, line).unwrap();
            for argument in [file.path().to_str().unwrap(), &format!("--{line}")] {
                let error = run(&[argument]).unwrap_err();
                assert!(!error.contains("hunter2"), "{error}");
            }
        }
    }

    #[test]
    fn remembered_inputs_give_the_same_settings_whatever_has_become_of_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let pattern = dir.path().join("*.conf");
        let mut inputs = Inputs::default();
        let mut start = |mut input: &[u8]| match read(
            ["-", "--include", pattern.to_str().unwrap()],
            &mut input,
            &mut inputs,
        ) {
            Ok(Invocation::Run(loaded)) => (loaded.settings.port, loaded.settings.timeout_s),
            other => panic!("{other:?}"),
        };
        std::fs::write(dir.path().join("a.conf"), "timeout 5").unwrap();
        assert_eq!(start(b"port 7002"), (7002, 5));
        for name in ["a.conf", "b.conf"] {
            std::fs::write(dir.path().join(name), "setting-of-a-later-version yes").unwrap();
        }
        assert_eq!(start(b""), (7002, 5));
    }

    #[test]
    fn a_file_behind_the_arguments_is_told_its_place() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        for (setting, value, why) in [
            ("--port", "7000", "wrong number of arguments"),
            ("--bind", "127.0.0.1", &format!("'{path}' is not an IP address")),
        ] {
            let expected = format!(
                "argument '{setting}': {why}; a file of settings comes first: carousel-server {path} {setting} ..."
            );
            assert_eq!(run(&[setting, value, path]).unwrap_err(), expected);
        }
    }

    #[test]
    fn help_shows_defaults_as_they_are_read() {
        let help = help();
        for default in ["6379", "300 s", "64mb", "0", "none", "10000 clients", "0 bytes"] {
            assert!(help.contains(&format!("[default: {default}]")), "{default}");
        }
        assert!(
            !help.contains("0 threads")
                && !help.contains("mb bytes")
                && help.contains("cluster-admin --node")
        );
    }

    #[test]
    fn help_and_version_are_asked_for_first() {
        assert!(matches!(invoke(["--help".to_string()]), Ok(Invocation::Help)));
        assert!(matches!(invoke(["-v".to_string()]), Ok(Invocation::Version)));
        assert!(help().contains("--handover-timeout") && version().starts_with("carousel-server "));
    }
}
