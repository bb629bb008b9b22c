//! The commands that read documents.

use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::resp::number::Decimal;

use super::node::{Kind, Node, Number};
use super::path::{Budget, Matches, Path};
use super::print::{Printer, Style};
use super::{NO_KEY, Target, no_path, parse_argument, reply_counts, type_name};
use crate::{Call, Error};

/// The text of one reply. The largest document fits, whatever it escapes.
const REPLY_BYTES_MAX: usize = 512 << 20;
const STYLE_BYTES_MAX: usize = 64;
const TOO_LONG: Error = Error::of("LIMIT the reply would be too long");

/// Fails if values of this stored size cannot fit in the reply.
pub(super) fn check_size<'n>(
    reply: &ReplyWriter<'_>,
    nodes: impl Iterator<Item = Node<'n>>,
) -> Result<(), Error> {
    let bytes: usize = nodes.map(|node| node.end - node.at).sum();
    if bytes <= REPLY_BYTES_MAX / 4 && reply.has_room_for(bytes) { Ok(()) } else { Err(TOO_LONG) }
}

/// Writes a bulk string of the text that `write` prints. `size` is about its length.
pub(super) fn reply_text(
    reply: &mut ReplyWriter<'_>,
    (style, size): (Style<'_>, usize),
    write: impl FnOnce(&mut Printer<'_>) -> Option<()>,
) -> Result<(), Error> {
    let start = reply.out.len();
    let room = Decimal::new((size + size / 4) as i64).len();
    let end_max = (start + REPLY_BYTES_MAX).min(*reply.limit_mut());
    reply.out.push(b'$');
    reply.out.resize(start + 1 + room, 0);
    reply.out.extend_from_slice(b"\r\n");
    write(&mut Printer { style, out: reply.out, end_max, depth: 0 }).ok_or(TOO_LONG)?;
    let len = Decimal::new((reply.out.len() - start - room - 3) as i64);
    match len.len() == room {
        true => reply.out[start + 1..][..room].copy_from_slice(&len),
        false => _ = reply.out.splice(start + 1..start + 1 + room, len.iter().copied()),
    }
    reply.out.extend_from_slice(b"\r\n");
    Ok(())
}

/// Prints the first match for a legacy path, and otherwise an array of all.
fn print_matches(printer: &mut Printer<'_>, is_legacy: bool, found: &Matches<'_>) -> Option<()> {
    match is_legacy {
        true => printer.value(found.iter().next()?),
        false => printer.container(Kind::Array, found.iter().map(|node| (None, node)), Printer::value),
    }
}

fn size_of_first(found: &Matches<'_>) -> usize {
    found.iter().next().map_or(0, |node| node.end - node.at)
}

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path ...]`
pub(super) fn get(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut style = Style::default();
    let mut paths = Vec::new();
    let mut at = 2;
    while let Some(text) = call.argument(at) {
        let mut options =
            [("INDENT", &mut style.indent), ("NEWLINE", &mut style.newline), ("SPACE", &mut style.space)];
        match options.iter_mut().find(|(word, _)| call.is(at, word)) {
            Some((_, option)) => (**option, at) = (call.argument(at + 1).ok_or(Error::ARITY)?, at + 1),
            // Old clients send it.
            None if call.is(at, "NOESCAPE") => {}
            None => paths.push(text),
        }
        at += 1;
    }
    if [style.indent, style.newline, style.space].iter().any(|text| text.len() > STYLE_BYTES_MAX) {
        return Err(Error::of("ERR INDENT, NEWLINE and SPACE may have at most 64 bytes"));
    }
    let Some(document) = call.value(1)? else {
        paths.iter().try_for_each(|text| Path::parse(text).map(drop))?;
        call.reply.null();
        return Ok(());
    };
    if paths.is_empty() {
        return reply_text(call.reply, (style, document.len()), |printer| {
            printer.value(Node::root(document))
        });
    }
    let is_legacy = paths.iter().all(|text| Path::is_legacy_text(text));
    let mut budget = Budget::default();
    let mut results = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    budget.allow_for(document);
    // One path at a time, because its patterns take memory.
    for text in paths.iter().filter(|text| paths.len() == 1 || seen.insert(**text)) {
        let found = Path::parse(text)?.find(document, &mut budget)?;
        if is_legacy && found.iter().len() == 0 {
            return Err(no_path(text));
        }
        results.push((Some(*text), found));
    }
    check_size(
        call.reply,
        results.iter().flat_map(|(_, found)| found.iter().take(if is_legacy { 1 } else { usize::MAX })),
    )?;
    reply_text(call.reply, (style, size_of_first(&results[0].1)), |printer| match paths.len() {
        1 => print_matches(printer, is_legacy, &results[0].1),
        _ => printer.container(Kind::Object, results.into_iter(), |printer, found| {
            print_matches(printer, is_legacy, &found)
        }),
    })
}

/// `JSON.MGET key ... path`
pub(super) fn get_many(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let count = call.argv.len() - 2;
    let mut budget = Budget::default();
    let path = Path::parse(call.argv.get(count + 1))?;
    call.reply.array(count);
    for key in call.arguments_from(1).take(count) {
        let document = (call.keys)(key).into_value();
        let document = document.as_deref();
        budget.allow_for(document.unwrap_or_default());
        match document.map(|document| path.find(document, &mut budget)).transpose()? {
            Some(found) if !path.is_legacy || found.iter().len() > 0 => {
                check_size(call.reply, found.iter())?;
                let print = |printer: &mut Printer<'_>| print_matches(printer, path.is_legacy, &found);
                reply_text(call.reply, (Style::default(), size_of_first(&found)), print)?;
            }
            _ => call.reply.null(),
        }
    }
    Ok(())
}

/// Replies with a number for each match of the type `wanted`, for which `count` gives one.
fn reply_each<'a>(
    call: &mut Call<'a, '_>,
    mut target: Target<'a>,
    wanted: &str,
    mut count: impl FnMut(Node<'a>, &mut Budget) -> Result<Option<i64>, Error>,
) -> Result<(), Error> {
    let found = target.find()?;
    let is_legacy = target.path.is_legacy;
    let nodes = found.iter().take(if is_legacy { 1 } else { usize::MAX });
    let counts: Vec<_> = nodes.map(|node| count(node, &mut target.budget)).collect::<Result<_, _>>()?;
    if is_legacy && !matches!(counts[..], [Some(_)]) {
        return Err(target.mismatch(found.iter().next(), wanted));
    }
    reply_counts(call, is_legacy, &counts);
    Ok(())
}

/// `JSON.STRLEN`, `JSON.ARRLEN` and `JSON.OBJLEN`
pub(super) fn length(command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut target = Target::of(call, 1, 3)?;
    let wanted = match command {
        CommandId::JsonStrLen => "string",
        CommandId::JsonArrLen => "array",
        _ => "object",
    };
    if target.path.is_legacy
        && (target.document.is_none() || wanted == "object" && target.find()?.iter().len() == 0)
    {
        call.reply.null();
        return Ok(());
    }
    let length = |node: Node<'_>| node.string().map_or(node.count(), <[u8]>::len) as i64;
    reply_each(call, target, wanted, |node, _| Ok((type_name(node) == wanted).then(|| length(node))))
}

/// `JSON.ARRINDEX key path value [start [stop]]`. A stop of 0 is the end.
pub(super) fn index_of(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let target = Target::of(call, 1, 6)?;
    let value = parse_argument(call.argv.get(3))?;
    let [start, stop] = [4, 5].map(|at| if at < call.argv.len() { call.integer(at) } else { Ok(0) });
    let (start, stop) = (start?, stop?);
    reply_each(call, target, "array", |node, budget| {
        if node.kind() != Kind::Array {
            return Ok(None);
        }
        budget.spend(node.end - node.at)?;
        let place =
            |index: i64| if index < 0 { (index + node.count() as i64).max(0) } else { index } as usize;
        let mut within =
            (0..).zip(node.items()).take(if stop == 0 { usize::MAX } else { place(stop) }).skip(place(start));
        Ok(Some(
            within.find(|(_, item)| item.equals(Node::root(&value), true)).map_or(-1, |(index, _)| index),
        ))
    })
}

/// `JSON.DEBUG MEMORY key [path]`
pub(super) fn memory(call: &mut Call<'_, '_>) -> Result<(), Error> {
    if !call.is(1, "MEMORY") || call.argv.len() < 3 {
        return Err(Error::of("ERR unknown subcommand or wrong number of arguments. Try JSON.DEBUG HELP."));
    }
    let target = Target::of(call, 2, 4)?;
    if target.document.is_none() {
        reply_counts(call, target.path.is_legacy, &[Some(0)][..usize::from(target.path.is_legacy)]);
        return Ok(());
    }
    reply_each(call, target, "", |node, _| Ok(Some((node.end - node.at) as i64)))
}

/// Writes the matches with `write`: the first or null for a legacy path, and otherwise an array.
fn reply_nodes(
    call: &mut Call<'_, '_>,
    is_legacy: bool,
    found: &Matches<'_>,
    write: fn(&mut ReplyWriter<'_>, Node<'_>),
) {
    match (is_legacy, found.iter().next()) {
        (true, Some(node)) => write(call.reply, node),
        (true, None) => call.reply.null(),
        (false, _) => {
            call.reply.array(found.iter().len());
            found.iter().for_each(|node| write(call.reply, node));
        }
    }
}

/// `JSON.TYPE key [path]`. RESP3 has one more array around the reply.
pub(super) fn type_of(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut target = Target::of(call, 1, 3)?;
    if call.reply.version.number() == 3 {
        call.reply.array(1);
    }
    match target.document {
        Some(_) => reply_nodes(call, target.path.is_legacy, &target.find()?, |reply, node| {
            reply.bulk(type_name(node).as_bytes())
        }),
        None => call.reply.null(),
    }
    Ok(())
}

/// `JSON.OBJKEYS key [path]`
pub(super) fn names(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut target = Target::of(call, 1, 3)?;
    if target.document.is_none() {
        return target.path.is_legacy.then(|| call.reply.null()).ok_or(NO_KEY);
    }
    let found = target.find()?;
    if let Some(other) =
        found.iter().next().filter(|node| target.path.is_legacy && node.kind() != Kind::Object)
    {
        return Err(target.mismatch(Some(other), "object"));
    }
    check_size(
        call.reply,
        found
            .iter()
            .flat_map(|node| node.children().filter_map(|(name, _)| name))
            .take(REPLY_BYTES_MAX / 4 + 1),
    )?;
    reply_nodes(call, target.path.is_legacy, &found, |reply, node| match node.kind() {
        Kind::Object => {
            reply.array(node.count());
            node.items().step_by(2).for_each(|name| reply.bulk(name.body()));
        }
        _ => reply.null(),
    });
    Ok(())
}

/// `JSON.RESP key [path]`
pub(super) fn as_resp(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut target = Target::of(call, 1, 3)?;
    if target.document.is_none() {
        call.reply.null();
        return Ok(());
    }
    let found = target.find()?;
    if target.path.is_legacy && found.iter().len() == 0 {
        return Err(no_path(target.text));
    }
    check_size(call.reply, found.iter())?;
    reply_nodes(call, target.path.is_legacy, &found, reply_value);
    Ok(())
}

/// Writes a value with RESP's own types.
pub(super) fn reply_value(reply: &mut ReplyWriter<'_>, node: Node<'_>) {
    match (node.kind(), node.number()) {
        (_, Some(Number::Integer(value))) if i64::try_from(value).is_ok() => reply.integer(value as i64),
        (_, Some(_)) => reply.double_as(&String::from_utf8_lossy(node.body())),
        (Kind::Boolean, _) => reply.simple(if node.body() == b"t" { "true" } else { "false" }),
        (Kind::Plain | Kind::Escaped, _) => reply.bulk(node.body()),
        (kind @ (Kind::Array | Kind::Object), _) => {
            reply.array(1 + (node.count() << u8::from(kind == Kind::Object)));
            reply.simple(if kind == Kind::Object { "{" } else { "[" });
            node.items().for_each(|item| reply_value(reply, item));
        }
        _ => reply.null(),
    }
}
