//! What a command of a replication stream means for the target. Pure.

use std::ops::Range;

use carousel_protocol::command_table::{CommandId as Id, CommandSpec, Flags, Group, lookup};
use carousel_protocol::resp::number::parse_i64;

use super::filter::Expiry;
use super::streams::Newer;

#[derive(Debug, PartialEq)]
pub(super) enum Step<'a> {
    /// It changes no data.
    Nothing,
    Select(u64),
    /// It changes the function libraries.
    Functions,
    /// It creates, changes or drops a search index.
    Indexes,
    /// A command on the stream in its first argument, which must be translated.
    Stream(Newer<'a>),
    FlushAll,
    FlushDatabase,
    Swap(u64, u64),
    /// It deletes whole slots.
    DropsSlots,
    /// A script, which may write any key. Redis has sent their effects instead since 5.0.
    Script,
    /// Carousel does not have it.
    Unknown,
    /// `DEL` of each argument.
    DeleteEach,
    /// `SET` of each pair of arguments.
    SetEach,
    Write(Write<'a>),
}

#[derive(Debug, PartialEq)]
pub(super) struct Write<'a> {
    /// Every key that it reads or writes, with its database.
    pub(super) keys: Vec<(u64, &'a [u8])>,
    /// Which of `keys` it may change.
    pub(super) written: Range<usize>,
    pub(super) how: How,
    /// What it gives an expiry.
    pub(super) expiry: Option<Expiry>,
    pub(super) fields: FieldUse<'a>,
    /// Whether it removes something, and replies 0 if that was gone already.
    pub(super) is_removal: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum How {
    /// The result does not depend on what the key held.
    Overwrite,
    /// The result is the source's if the keys are as they were there.
    Replay,
    /// The result depends on the clock, on chance, on the implementation or on keys that it does not name.
    Recopy,
}

/// The hash fields whose early expiry would change the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldUse<'a> {
    None,
    One(&'a [u8]),
    /// The reply has -2 for a field that is missing.
    Reported,
    Several,
}

impl<'a> Write<'a> {
    pub(super) fn of_key(database: u64, key: &'a [u8], how: How) -> Self {
        Self {
            keys: vec![(database, key)],
            written: 0..1,
            how,
            expiry: None,
            fields: FieldUse::None,
            is_removal: false,
        }
    }
}

/// `args` is not empty.
pub(super) fn classify<'a>(database: u64, args: &[&'a [u8]]) -> Step<'a> {
    let number = |index: usize| args.get(index).and_then(|text| u64::try_from(parse_i64(text)?).ok());
    if let Some(command) = Newer::parse(args) {
        return Step::Stream(command);
    }
    if changes_index(args) {
        return Step::Indexes;
    }
    let Some(spec) = lookup(args[0]).filter(|spec| spec.arity_ok(args.len())) else {
        return match &args[0].to_ascii_uppercase()[..] {
            b"REPLCONF" => Step::Nothing,
            b"TRIMSLOTS" | b"SFLUSH" => Step::DropsSlots,
            _ => Step::Unknown,
        };
    };
    match spec.id {
        Id::Ping | Id::Multi | Id::Exec | Id::Publish | Id::SPublish | Id::Script => Step::Nothing,
        Id::Cluster if has(&args[1..2], &["FLUSHSLOT"]) => Step::DropsSlots,
        // Steps of a slot migration. The follower watches the node's slots instead.
        Id::Cluster => Step::Nothing,
        Id::Select => number(1).map_or(Step::Unknown, Step::Select),
        Id::SwapDb => number(1).zip(number(2)).map_or(Step::Unknown, |(one, other)| Step::Swap(one, other)),
        Id::Function => Step::Functions,
        Id::FlushAll => Step::FlushAll,
        Id::FlushDb => Step::FlushDatabase,
        Id::Eval | Id::EvalSha | Id::FCall => Step::Script,
        // The source's filters are not imported, and a part of one would give wrong answers.
        _ if carousel_extensions::type_of_group(spec.group_id()).is_some_and(|one| !one.is_portable()) => {
            Step::Unknown
        }
        Id::Del | Id::Unlink => Step::DeleteEach,
        // MSETNX is sent only if it has written.
        Id::MSet | Id::MSetNx => Step::SetEach,
        _ => write(spec, database, args).map_or(Step::Unknown, Step::Write),
    }
}

/// Redis replicates these commands under internal names, such as `_FT.CREATE` or `FT._DROPINDEXIFX`.
fn changes_index(args: &[&[u8]]) -> bool {
    let name = args[0].strip_prefix(b"_").unwrap_or(args[0]);
    let Some((_, verb)) = name.split_at_checked(3).filter(|(group, _)| group.eq_ignore_ascii_case(b"FT."))
    else {
        return false;
    };
    let options = args.get(2..).unwrap_or_default();
    match &verb.strip_prefix(b"_").unwrap_or(verb).to_ascii_uppercase()[..] {
        b"CREATE" | b"CREATEIFNX" | b"ALTER" | b"ALTERIFNX" => true,
        // The other forms leave it to the replica to delete the indexed keys.
        b"DROPINDEX" | b"DROPINDEXIFX" => !has(options, &["DD"]),
        b"DROP" | b"DROPIFX" => has(options, &["KEEPDOCS", "_FORCEKEEPDOCS"]),
        _ => false,
    }
}

fn write<'a>(spec: &CommandSpec, database: u64, args: &[&'a [u8]]) -> Option<Write<'a>> {
    let indices = spec.keys.indices(args.len(), |index| args[index]);
    let mut keys: Vec<_> = indices.map(|index| (database, args[index])).collect();
    let first = keys.first()?.1;
    let number = |index: usize| u64::try_from(parse_i64(args.get(index)?)?).ok();
    if spec.id == Id::Move {
        keys.push((number(2)?, first));
    }
    if spec.id == Id::Copy
        && let Some(index) = args[3..].iter().rposition(|arg| arg.eq_ignore_ascii_case(b"DB"))
    {
        keys[1].0 = number(index + 4)?;
    }
    let written = match spec.id {
        Id::SInterStore
        | Id::SUnionStore
        | Id::SDiffStore
        | Id::ZUnionStore
        | Id::ZInterStore
        | Id::ZDiffStore => 0..1,
        Id::ZRangeStore | Id::GeoSearchStore | Id::BitOp | Id::PfMerge => 0..1,
        Id::Copy | Id::Sort | Id::GeoRadius | Id::GeoRadiusByMember => keys.len() - 1..keys.len(),
        _ => 0..keys.len(),
    };
    let options = match spec.id {
        Id::Set => &args[3..],
        Id::MSetEx => args.get(2 + 2 * keys.len()..)?,
        Id::HSetEx => &args[2..2 + args[2..].iter().position(|arg| arg.eq_ignore_ascii_case(b"FIELDS"))?],
        _ => &[],
    };
    let how = match spec.id {
        _ if has(options, &["EX", "PX"]) || spec.flags.contains(Flags::BLOCKING) => How::Recopy,
        Id::Set if options.is_empty() || (options.len() == 2 && has(&options[..1], &["PXAT"])) => {
            How::Overwrite
        }
        Id::SetEx
        | Id::PSetEx
        | Id::GetEx
        | Id::Expire
        | Id::PExpire
        | Id::HExpire
        | Id::HPExpire
        | Id::HGetEx => How::Recopy,
        Id::SPop | Id::XAutoClaim | Id::IncrEx | Id::IncrByFloat | Id::HIncrByFloat | Id::Migrate => {
            How::Recopy
        }
        Id::Sort | Id::GeoSearchStore | Id::GeoRadius | Id::GeoRadiusByMember => How::Recopy,
        // The payload may be too long, or have expiring fields.
        Id::Restore | Id::RestoreAsking => How::Recopy,
        _ if spec.group_id() == Group::Json && !is_plain_json(spec, args) => How::Recopy,
        _ => How::Replay,
    };
    let is_timed = has(options, &["PXAT", "EXAT"]);
    let (expiry, fields) = match spec.id {
        Id::ExpireAt | Id::PExpireAt => (Some(Expiry::Key), FieldUse::None),
        Id::HExpireAt | Id::HPExpireAt => (Some(Expiry::Fields), FieldUse::Reported),
        Id::HPersist => (None, FieldUse::Reported),
        Id::HIncrBy => (None, FieldUse::One(args[2])),
        Id::HSetEx if has(options, &["KEEPTTL", "FXX"]) => {
            (is_timed.then_some(Expiry::Fields), FieldUse::Several)
        }
        Id::HSetEx => (is_timed.then_some(Expiry::Fields), FieldUse::None),
        _ => (is_timed.then_some(Expiry::Key), FieldUse::None),
    };
    Some(Write { keys, written, how, expiry, fields, is_removal: spec.id == Id::HDel })
}

/// Whether a JSON command has only a path of names and indices, which all implementations read alike.
fn is_plain_json(spec: &CommandSpec, args: &[&[u8]]) -> bool {
    let is_plain =
        |path: &&[u8]| carousel_extensions::json::Path::parse(path).is_ok_and(|path| path.is_singular());
    !matches!(spec.id, Id::JsonMSet | Id::JsonMerge | Id::JsonDel | Id::JsonForget)
        && args.get(2).is_none_or(is_plain)
}

fn has(args: &[&[u8]], words: &[&str]) -> bool {
    args.iter().any(|arg| words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes())))
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::{Arity, all};

    use super::*;

    fn step(line: &str) -> Step<'_> {
        classify(3, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    fn written(line: &str) -> Write<'_> {
        let Step::Write(write) = step(line) else { panic!("{line}") };
        write
    }

    #[test]
    fn a_command_is_replayed_only_if_its_arguments_and_keys_decide_the_result() {
        for (line, how) in [
            ("set k v", How::Overwrite),
            ("SET k EX PXAT 5", How::Overwrite),
            ("SET k v KEEPTTL", How::Replay),
            ("SET k v XX", How::Replay),
            ("SET k v EX 5", How::Recopy),
            ("EXPIRE k 5", How::Recopy),
            ("HSETEX k PXAT 5 FIELDS 1 EX v", How::Replay),
            ("MSETEX 1 k v PX 5", How::Recopy),
            ("SORT k BY w_* STORE d", How::Recopy),
            ("BLPOP k 0", How::Recopy),
            ("JSON.NUMINCRBY k $.a[0] 1", How::Replay),
            ("JSON.SET k $..a 1", How::Recopy),
        ] {
            assert_eq!(written(line).how, how, "{line}");
        }
    }

    /// A request with these names and the fewest arguments, each of which is `1`.
    fn shortest_request(names: &[&'static str], arity: Arity) -> Vec<&'static [u8]> {
        let mut args: Vec<_> = names.iter().map(|name| name.as_bytes()).collect();
        args.resize(arity.signed().unsigned_abs() as usize, b"1");
        args
    }

    #[test]
    fn every_command_that_writes_is_classified() {
        // Their keys or options cannot be found without these words.
        let mut requests: Vec<Vec<&[u8]>> = ["HSETEX k FIELDS 1 f v", "XREADGROUP GROUP g c STREAMS k >"]
            .map(|line| line.split(' ').map(str::as_bytes).collect())
            .into();
        for spec in all() {
            // `changes_index` knows the search commands by their internal names, and filters are not imported.
            let is_left_out = spec.group_id() == Group::Search
                || carousel_extensions::type_of_group(spec.group_id()).is_some_and(|one| !one.is_portable());
            if is_left_out || requests.iter().any(|args| args[0] == spec.name.as_bytes()) {
                continue;
            }
            if spec.flags.contains(Flags::WRITE) && !spec.is_container() {
                requests.push(shortest_request(&[spec.name], spec.arity));
            }
            for subcommand in spec.subcommands.iter().filter(|one| one.flags.contains(Flags::WRITE)) {
                requests.push(shortest_request(&[spec.name, subcommand.name], subcommand.arity));
            }
        }
        assert!(requests.len() > 100, "{}", requests.len());
        let unknown: Vec<_> = requests
            .iter()
            .filter(|args| classify(0, args) == Step::Unknown)
            .map(|args| args.join(&b' ').escape_ascii().to_string())
            .collect();
        assert!(unknown.is_empty(), "say in `write` how these are imported: {unknown:?}");
    }

    #[test]
    fn keys_in_other_databases_are_found() {
        assert_eq!(written("MOVE k 5").keys, [(3, &b"k"[..]), (5, b"k")]);
        let copy = written("COPY DB b REPLACE DB 7");
        assert_eq!((copy.keys, copy.written), (vec![(3, &b"DB"[..]), (7, b"b")], 1..2));
    }

    #[test]
    fn commands_without_keys_are_never_taken_for_writes() {
        assert_eq!(step("REPLCONF GETACK *"), Step::Nothing);
        assert_eq!(step("TRIMSLOTS RANGES 1 0 5"), Step::DropsSlots);
        assert_eq!(step("EVAL x 1 k"), Step::Script);
        for line in [
            "FT._CREATEIFNX i SCHEMA a TAG",
            "_FT.ALTER i SCHEMA ADD b TAG",
            "FT._DROPINDEXIFX i _FORCEKEEPDOCS",
        ] {
            assert_eq!(step(line), Step::Indexes, "{line}");
        }
        for line in [
            "FT.DROPINDEX i DD",
            "FT._ALIASADDIFNX a i",
            "BF.ADD k 1",
            "TS.ADD k 1 1",
            "SHUTDOWN",
            "SET k",
            "MOVE k x",
        ] {
            assert_eq!(step(line), Step::Unknown, "{line}");
        }
    }
}
