//! COMMAND: what the command table says, in the form of Redis 7.

use carousel_commands::glob::{Case, glob_match};
use carousel_commands::subcommand::{help, subcommand, syntax_error};
use carousel_protocol::command_table::{
    Argument, CommandId, CommandSpec, Flags, KeyDescription, Keys, SearchStep, SearchValue, SubcommandSpec,
    Times, Tip, arguments_of, complexity_of, deprecation_of, doc_flags_of, history_of,
};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_settings::Renames;

/// A renamed command is found by its new name, but shown with its original name, because the new one is a secret.
pub(super) fn command(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    renames: &Renames,
    reply: &mut ReplyWriter<'_>,
) {
    if argv.len() == 1 {
        return entries(renames, reply);
    }
    let Some(sub) = subcommand(spec, argv, reply) else { return };
    match sub.name {
        "COUNT" => reply.integer(renames.enabled().count() as i64),
        "INFO" if argv.len() == 2 => entries(renames, reply),
        "INFO" => {
            reply.array(argv.len() - 2);
            for name in argv.skip(2) {
                match Entry::find(name, renames) {
                    _ if reply.is_over() => break,
                    Some(entry) => entry.write(reply),
                    None => reply.null(),
                }
            }
        }
        "DOCS" => docs(argv, renames, reply),
        "LIST" => list(argv, renames, reply),
        "GETKEYS" => get_keys(argv.skip(2), renames, reply, Shown::Keys),
        "GETKEYSANDFLAGS" => get_keys(argv.skip(2), renames, reply, Shown::KeysAndFlags),
        "HELP" => help(reply, HELP),
        other => unreachable!("COMMAND {other} is in the table and has no handler"),
    }
}

fn entries(renames: &Renames, reply: &mut ReplyWriter<'_>) {
    reply.array(renames.enabled().count());
    renames.enabled().for_each(|spec| Entry::Command(spec).write(reply));
}

/// A command or a subcommand, which `COMMAND` describes alike.
#[derive(Clone, Copy)]
enum Entry {
    Command(&'static CommandSpec),
    Subcommand(&'static CommandSpec, &'static SubcommandSpec),
}

impl Entry {
    /// Every command, each followed by its subcommands.
    fn all(renames: &Renames) -> impl Iterator<Item = Self> {
        renames.enabled().flat_map(|spec| {
            let subcommands = spec.shown_subcommands().iter().map(move |sub| Self::Subcommand(spec, sub));
            std::iter::once(Self::Command(spec)).chain(subcommands)
        })
    }

    /// By its name: `get`, or `config|get`.
    fn find(name: &[u8], renames: &Renames) -> Option<Self> {
        let Some(bar) = name.iter().position(|&byte| byte == b'|') else {
            return renames.lookup(name).map(Self::Command);
        };
        let spec = renames.lookup(&name[..bar])?;
        let sub = spec.subcommand(&name[bar + 1..])?;
        (!spec.shown_subcommands().is_empty()).then_some(Self::Subcommand(spec, sub))
    }

    fn name(self) -> String {
        match self {
            Self::Command(spec) => spec.name.to_ascii_lowercase(),
            Self::Subcommand(spec, sub) => format!("{}|{}", spec.name, sub.name).to_ascii_lowercase(),
        }
    }

    fn flags(self) -> Flags {
        match self {
            Self::Command(spec) => spec.shown_flags(),
            Self::Subcommand(_, sub) => sub.flags,
        }
    }

    fn keys(self) -> Keys {
        match self {
            // A container's keys are those of its subcommands.
            Self::Command(spec) if spec.is_container() => Keys::NONE,
            Self::Command(spec) => spec.keys,
            Self::Subcommand(_, sub) => sub.keys,
        }
    }

    fn subcommands(self) -> &'static [SubcommandSpec] {
        match self {
            Self::Command(spec) => spec.shown_subcommands(),
            Self::Subcommand(..) => &[],
        }
    }

    fn categories(self) -> Vec<&'static str> {
        match self {
            Self::Command(spec) => spec.acl_categories().collect(),
            Self::Subcommand(spec, sub) => spec.acl_categories_of(sub).collect(),
        }
    }

    /// Ten elements: name, arity, flags, first key, last key, step, categories, tips, key specifications, subcommands.
    fn write(self, reply: &mut ReplyWriter<'_>) {
        let keys = self.keys();
        reply.array(10);
        reply.bulk(self.name().as_bytes());
        reply.integer(match self {
            Self::Command(spec) => spec.arity.signed(),
            Self::Subcommand(_, sub) => sub.arity.signed(),
        });
        // What SORT_RO looks for by patterns are keys too.
        let has_patterns = matches!(self, Self::Command(spec) if spec.id == CommandId::SortRo);
        let movable = (keys.are_movable() || has_patterns).then_some("movablekeys");
        simple_set(reply, &self.flags().names().chain(movable).collect::<Vec<_>>());
        let of_place = if keys.are_all_counted() { Keys::NONE } else { keys };
        reply.integer(of_place.first.into());
        reply.integer(of_place.last.into());
        reply.integer(of_place.step.into());
        simple_set(reply, &self.categories());
        let tips = self.tips();
        reply.set(tips.len());
        tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
        self.write_key_specs(reply);
        reply.set(self.subcommands().len());
        if let Self::Command(spec) = self {
            self.subcommands().iter().for_each(|sub| Self::Subcommand(spec, sub).write(reply));
        }
    }

    fn tips(self) -> Vec<&'static str> {
        match self {
            Self::Command(spec) => spec.all_tips().map(Tip::name).collect(),
            Self::Subcommand(_, sub) => sub.tip_names().collect(),
        }
    }

    fn write_key_specs(self, reply: &mut ReplyWriter<'_>) {
        let descriptions = match self {
            Self::Command(spec) => spec.key_descriptions(),
            Self::Subcommand(_, sub) => sub.key_descriptions(),
        };
        reply.set(descriptions.len());
        for KeyDescription { notes, flags, begin_search, find_keys, .. } in descriptions {
            begin_map(&[("notes", notes)], &[true; 3], reply);
            reply.bulk(b"flags");
            simple_set(reply, &flags);
            reply.bulk(b"begin_search");
            search_step(reply, &begin_search);
            reply.bulk(b"find_keys");
            search_step(reply, &find_keys);
        }
    }

    fn write_docs(self, reply: &mut ReplyWriter<'_>) {
        let (summary, since, group) = match self {
            Self::Command(spec) => (spec.summary, spec.since, spec.group),
            Self::Subcommand(spec, sub) => (sub.summary, sub.since, spec.group),
        };
        let name = self.name();
        let doc_flags = doc_flags_of(&name);
        let deprecation = deprecation_of(&name);
        let texts = [
            ("summary", Some(summary)),
            ("since", Some(since)),
            ("group", Some(group)),
            ("complexity", complexity_of(&name)),
            ("deprecated_since", deprecation.map(|change| change.version)),
            ("replaced_by", deprecation.map(|change| change.text)),
        ];
        let history = history_of(&name);
        let arguments = arguments_of(&name);
        let subcommands = self.subcommands();
        reply.bulk(name.as_bytes());
        let others =
            [!doc_flags.is_empty(), !history.is_empty(), !arguments.is_empty(), !subcommands.is_empty()];
        begin_map(&texts, &others, reply);
        if !doc_flags.is_empty() {
            reply.bulk(b"doc_flags");
            simple_set(reply, doc_flags);
        }
        if !history.is_empty() {
            reply.bulk(b"history");
            reply.set(history.len());
            for change in history {
                reply.array(2);
                reply.bulk(change.version.as_bytes());
                reply.bulk(change.text.as_bytes());
            }
        }
        if !arguments.is_empty() {
            reply.bulk(b"arguments");
            write_arguments(&arguments, reply);
        }
        if let (Self::Command(spec), false) = (self, subcommands.is_empty()) {
            reply.bulk(b"subcommands");
            reply.map(subcommands.len());
            subcommands.iter().for_each(|sub| Self::Subcommand(spec, sub).write_docs(reply));
        }
    }
}

/// Begins a map with those of the texts that there are. What else is in it the caller writes; `others` says of each
/// such field whether it is there.
fn begin_map(texts: &[(&str, Option<&str>)], others: &[bool], reply: &mut ReplyWriter<'_>) {
    let texts = texts.iter().filter_map(|(name, text)| Some((name, (*text)?)));
    reply.map(texts.clone().count() + others.iter().filter(|is_there| **is_there).count());
    for (name, text) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(text.as_bytes());
    }
}

fn write_arguments(arguments: &[Argument], reply: &mut ReplyWriter<'_>) {
    reply.array(arguments.len());
    for argument in arguments {
        let is_made_of_others = !argument.arguments.is_empty();
        let shown = (!is_made_of_others).then(|| argument.display.unwrap_or(&argument.name));
        let texts = [
            ("name", Some(&*argument.name)),
            ("type", Some(argument.kind)),
            ("display_text", shown),
            ("token", argument.token),
            ("since", argument.since),
            ("deprecated_since", argument.deprecated_since),
        ];
        let flags: &[&str] = match (argument.is_optional, argument.times) {
            (false, Times::Once) => &[],
            (true, Times::Once) => &["optional"],
            (false, Times::Many) => &["multiple"],
            (true, Times::Many) => &["optional", "multiple"],
            (false, Times::ManyWithToken) => &["multiple", "multiple_token"],
            (true, Times::ManyWithToken) => &["optional", "multiple", "multiple_token"],
        };
        begin_map(&texts, &[argument.key_spec.is_some(), !flags.is_empty(), is_made_of_others], reply);
        if let Some(number) = argument.key_spec {
            reply.bulk(b"key_spec_index");
            reply.integer(number.into());
        }
        if !flags.is_empty() {
            reply.bulk(b"flags");
            simple_set(reply, flags);
        }
        if is_made_of_others {
            reply.bulk(b"arguments");
            write_arguments(&argument.arguments, reply);
        }
    }
}

fn simple_set(reply: &mut ReplyWriter<'_>, words: &[&str]) {
    reply.set(words.len());
    words.iter().for_each(|word| reply.simple(word));
}

fn search_step(reply: &mut ReplyWriter<'_>, step: &SearchStep) {
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(step.kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(step.parameters.len());
    for (name, value) in &step.parameters {
        reply.bulk(name.as_bytes());
        match value {
            SearchValue::Number(number) => reply.integer(*number),
            SearchValue::Word(word) => reply.bulk(word.as_bytes()),
        }
    }
}

fn docs(argv: Argv<'_>, renames: &Renames, reply: &mut ReplyWriter<'_>) {
    let found: Vec<Entry> = match argv.len() {
        2 => renames.enabled().map(Entry::Command).collect(),
        _ => argv.skip(2).iter().filter_map(|name| Entry::find(name, renames)).collect(),
    };
    reply.map(found.len());
    for entry in found {
        if reply.is_over() {
            break;
        }
        entry.write_docs(reply);
    }
}

/// `COMMAND LIST [FILTERBY (MODULE name | ACLCAT category | PATTERN pattern)]`, with subcommands.
fn list(argv: Argv<'_>, renames: &Renames, reply: &mut ReplyWriter<'_>) {
    let is = |i: usize, word: &str| argv.get(i).eq_ignore_ascii_case(word.as_bytes());
    let mut names: Vec<String> = Vec::new();
    if argv.len() == 2 {
        names.extend(Entry::all(renames).map(Entry::name));
    } else if argv.len() == 5 && is(2, "FILTERBY") && (is(3, "MODULE") || is(3, "ACLCAT") || is(3, "PATTERN"))
    {
        let given = argv.get(4).to_ascii_lowercase();
        let category = [b"@", given.as_slice()].concat();
        let wanted = |entry: Entry| {
            if is(3, "PATTERN") {
                glob_match(argv.get(4), entry.name().as_bytes(), Case::Insensitive)
            } else {
                is(3, "ACLCAT") && entry.categories().iter().any(|name| name.as_bytes() == category)
            }
        };
        names.extend(Entry::all(renames).filter(|entry| wanted(*entry)).map(Entry::name));
    } else {
        return syntax_error(reply);
    }
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

/// What is shown of a request.
enum Shown {
    Keys,
    KeysAndFlags,
}

/// The keys of the request that follows, which must be a whole one.
fn get_keys(request: Argv<'_>, renames: &Renames, reply: &mut ReplyWriter<'_>, shown: Shown) {
    let Some(spec) = renames.lookup(request.get(0)) else {
        return reply.error("ERR Invalid command specified");
    };
    let sub = if request.len() > 1 { spec.subcommand(request.get(1)) } else { None };
    let keys = match sub {
        Some(sub) => sub.keys,
        None => Entry::Command(spec).keys(),
    };
    if keys == Keys::NONE || spec.routes_by_other_than_keys() {
        return reply.error("ERR The command has no key arguments");
    }
    // A value that lacks at the end changes nothing about the keys.
    let fits = spec.arity.fits(request.len()) && sub.is_none_or(|sub| sub.arity.fits(request.len()));
    if !fits {
        return reply.error("ERR Invalid number of arguments specified for command");
    }
    let indices = keys.indices(request.len(), |index| request.get(index));
    let needs_keys = !spec.flags.contains(Flags::NO_MANDATORY_KEYS);
    if needs_keys && !keys.are_as_told(request.len(), |index| request.get(index)) {
        return reply.error("ERR Invalid arguments specified for command");
    }
    reply.array(indices.clone().count());
    for (nth, i) in indices.enumerate() {
        match shown {
            Shown::Keys => reply.bulk(request.get(i)),
            Shown::KeysAndFlags => {
                let flags = match sub {
                    Some(sub) => sub.access_in(nth).words(),
                    None => spec.key_flags_in(request, nth),
                };
                reply.array(2);
                reply.bulk(request.get(i));
                simple_set(reply, flags);
            }
        }
    }
}

const HELP: &str = "\
COMMAND <subcommand> [<argument> ...], where <subcommand> is one of:
(no subcommand)
    Same as INFO without names.
COUNT
    Report how many commands this server supports.
LIST [FILTERBY (ACLCAT <category> | PATTERN <pattern> | MODULE <name>)]
    Name the supported commands and subcommands. MODULE matches none.
INFO [<command-name> ...]
    Show the arity, flags and key positions of the named commands, or of all.
DOCS [<command-name> ...]
    Show the summary, history and arguments of the named commands, or of all.
GETKEYS <command> [<argument> ...]
    Show which of the arguments are keys, without running the command.
GETKEYSANDFLAGS <command> [<argument> ...]
    Same as GETKEYS, and show how the command uses each key.
HELP
    Show this list.";

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::{COMMAND_COUNT, ENTRY_COUNT};
    use carousel_protocol::resp::{Reply, parse_reply};

    use crate::commands::testing::{Tester, check};

    fn reply(tester: &mut Tester, line: &str) -> Reply {
        let text = tester.run(line);
        let (reply, used) = parse_reply(text.as_bytes()).unwrap().unwrap();
        assert_eq!(used, text.len(), "one whole reply");
        reply
    }

    fn elements(reply: Reply) -> Vec<Reply> {
        match reply {
            Reply::Array(elements) | Reply::Set(elements) => elements,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn every_command_has_an_entry_of_ten_elements_in_both_protocols() {
        let mut tester = Tester::new();
        for hello in ["HELLO 2", "HELLO 3"] {
            tester.run(hello);
            for line in ["COMMAND", "COMMAND INFO"] {
                let entries = elements(reply(&mut tester, line));
                assert_eq!(entries.len(), COMMAND_COUNT);
                assert!(entries.into_iter().all(|entry| elements(entry).len() == 10));
            }
            assert!(matches!(reply(&mut tester, "COMMAND DOCS"), Reply::Array(_) | Reply::Map(_)));
        }
        check(&mut tester, &[("COMMAND COUNT", &format!(":{COMMAND_COUNT}|"))]);
    }

    #[test]
    fn an_entry_is_that_of_redis() {
        let mut tester = Tester::new();
        let get = "*10|$3|get|:2|*2|+readonly|+fast|:1|:1|:1|*3|+@read|+@string|+@fast|*0|*1|*6|$5|flags|*2|+RO|+access|\
            $12|begin_search|*4|$4|type|$5|index|$4|spec|*2|$5|index|:1|\
            $9|find_keys|*4|$4|type|$5|range|$4|spec|*6|$7|lastkey|:0|$7|keystep|:1|$5|limit|:0|*0|";
        let found = tester.run("COMMAND INFO get nope").replace("\r\n", "|");
        let sorted = |text: &str| {
            let mut parts: Vec<_> = text.split('|').map(String::from).collect();
            parts.sort();
            parts
        };
        // The order of categories is free: they are a set.
        assert_eq!(sorted(&found), sorted(&format!("*2|{get}$-1|")));
        assert!(
            tester.run("COMMAND INFO config|get").contains("$10\r\nconfig|get\r\n:-3\r\n*4\r\n+admin\r\n")
        );
        assert!(
            tester
                .run("COMMAND INFO dbsize")
                .contains("request_policy:all_shards\r\n$23\r\nresponse_policy:agg_sum")
        );
        assert!(
            tester
                .run("COMMAND INFO object")
                .starts_with("*1\r\n*10\r\n$6\r\nobject\r\n:-2\r\n*0\r\n:0\r\n:0\r\n:0\r\n")
        );
    }

    #[test]
    fn lists_are_filtered() {
        let mut tester = Tester::new();
        let all = elements(reply(&mut tester, "COMMAND LIST"));
        assert_eq!(all.len(), ENTRY_COUNT);
        assert!(all.contains(&Reply::Bulk(b"config|get".to_vec())));
        check(
            &mut tester,
            &[
                ("COMMAND LIST FILTERBY PATTERN setr*", "*1|$8|setrange|"),
                ("COMMAND LIST FILTERBY PATTERN CONFIG|GE?", "*1|$10|config|get|"),
                ("COMMAND LIST FILTERBY MODULE x", "*0|"),
                ("COMMAND LIST FILTERBY ACLCAT nope", "*0|"),
                ("COMMAND LIST FILTERBY foo bar", "-ERR syntax error|"),
                ("COMMAND LIST x", "-ERR syntax error|"),
                ("COMMAND INFO nope", "*1|$-1|"),
            ],
        );
        let strings = elements(reply(&mut tester, "COMMAND LIST FILTERBY ACLCAT string"));
        assert!(strings.contains(&Reply::Bulk(b"append".to_vec())));
    }

    #[test]
    fn keys_are_found_in_a_request() {
        check(
            &mut Tester::new(),
            &[
                ("COMMAND GETKEYS get a", "*1|$1|a|"),
                ("COMMAND GETKEYS MSET a b c d", "*2|$1|a|$1|c|"),
                ("COMMAND GETKEYS del a b", "*2|$1|a|$1|b|"),
                ("COMMAND GETKEYS object encoding k", "*1|$1|k|"),
                ("COMMAND GETKEYS ZUNION 99 a b", "-ERR Invalid arguments specified for command|"),
                ("COMMAND GETKEYS ZUNIONSTORE d x a b", "-ERR Invalid arguments specified for command|"),
                ("COMMAND GETKEYS migrate h 1 k 0 1 KEYS a", "-ERR Invalid arguments specified for command|"),
                ("COMMAND GETKEYS mset a", "-ERR Invalid number of arguments specified for command|"),
                ("COMMAND GETKEYS XREAD COUNT 1 STREAMS a b 0 0", "*2|$1|a|$1|b|"),
                ("COMMAND GETKEYS EVAL script 0 arg", "*0|"),
                ("COMMAND GETKEYS SPUBLISH channel text", "-ERR The command has no key arguments|"),
                ("COMMAND GETKEYS ping x", "-ERR The command has no key arguments|"),
                ("COMMAND GETKEYS nope x", "-ERR Invalid command specified|"),
                ("COMMAND GETKEYS", "-ERR wrong number of arguments for 'command|getkeys' command|"),
            ],
        );
    }

    #[test]
    fn docs_have_summaries_and_subcommands() {
        let mut tester = Tester::new();
        check(&mut tester, &[("COMMAND DOCS nope", "*0|")]);
        let docs = tester.run("COMMAND DOCS get config");
        assert!(docs.contains("$7\r\nsummary\r\n") && docs.contains("$11\r\nsubcommands\r\n"));
        assert!(docs.contains("$14\r\nconfig|rewrite\r\n"));
        let arguments = "$9|arguments|*1|*10|$4|name|$3|key|$4|type|$3|key|$12|display_text|$3|key|\
            $14|key_spec_index|:0|$5|flags|*1|+multiple|";
        assert!(tester.run("COMMAND DOCS exists").replace("\r\n", "|").ends_with(arguments));
    }

    #[test]
    fn docs_tell_how_long_a_command_takes_and_how_it_changed() {
        let mut tester = Tester::new();
        let dbsize = "*2|$6|dbsize|*8|$7|summary|$49|Counts this node's keys in the selected database.|\
            $5|since|$5|1.0.0|$5|group|$6|server|$10|complexity|$4|O(1)|";
        check(&mut tester, &[("COMMAND DOCS dbsize", dbsize)]);
        let exists = "$10|complexity|$35|O(N) where N is the number of keys.|$7|history|\
            *1|*2|$5|3.0.3|$19|Takes several keys.|$9|arguments|";
        assert!(tester.run("COMMAND DOCS exists").replace("\r\n", "|").contains(exists));
        let getset = "|$16|deprecated_since|$5|6.2.0|$11|replaced_by|$19|`SET key value GET`|\
            $9|doc_flags|*1|+deprecated|";
        assert!(tester.run("COMMAND DOCS getset").replace("\r\n", "|").contains(getset));
        tester.run("HELLO 3");
        let docs = tester.run("COMMAND DOCS exists").replace("\r\n", "|");
        assert!(docs.contains(&exists.replace("*1|*2|", "~1|*2|")), "{docs}");
    }
}
