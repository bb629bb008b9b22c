//! The commands that change the values that a path matches. Each changes all of them or none.

use carousel_protocol::command_table::CommandId;

use super::node::{Kind, Node, Number, put_value};
use super::print::{Style, print};
use super::read::{check_size, reply_text, reply_value};
use super::rewrite::{Change, rewrite};
use super::{Target, parse_argument, reply_counts};
use crate::{Call, Error, Write};

/// What a command makes of one match: its part of the reply, and perhaps a change. `None` if the match is of another type.
type Outcome<'c, T> = Result<Option<(T, Option<Change<'c>>)>, Error>;

/// Applies `change` to each match. Returns the results, or for a legacy path that of the last match of the type `wanted`.
fn each<'a, 'c, T>(
    call: &mut Call<'a, '_>,
    target: &mut Target<'a>,
    wanted: &str,
    mut change: impl FnMut(Node<'a>) -> Outcome<'c, T>,
) -> Result<Vec<Option<T>>, Error> {
    let found = target.find()?;
    let mut results = Vec::new();
    let mut changes = Vec::new();
    for node in found.iter() {
        // A change may pass all children.
        target.budget.spend(node.count() / 4)?;
        let (result, change) = change(node)?.unzip();
        results.push(result);
        changes.extend(change.flatten().map(|change| (node.at, change)));
    }
    if target.path.is_legacy {
        let last = results.into_iter().flatten().next_back();
        results = vec![Some(last.ok_or_else(|| target.mismatch(found.iter().next(), wanted))?)];
    }
    write(call, target, changes).map(|()| results)
}

fn write(
    call: &mut Call<'_, '_>,
    target: &Target<'_>,
    changes: Vec<(usize, Change<'_>)>,
) -> Result<(), Error> {
    call.write(rewrite(target.document.unwrap_or_default(), changes)?.map(Write::Edit));
    Ok(())
}

/// As [`each`], and replies with the numbers.
fn count_each<'a, 'c>(
    call: &mut Call<'a, '_>,
    mut target: Target<'a>,
    wanted: &str,
    change: impl FnMut(Node<'a>) -> Outcome<'c, usize>,
) -> Result<(), Error> {
    let counts: Vec<_> =
        each(call, &mut target, wanted, change)?.into_iter().map(|count| Some(count? as i64)).collect();
    reply_counts(call, target.path.is_legacy, &counts);
    Ok(())
}

/// Changes the matches for which `change` says so, except those within another, and replies with their number.
fn change_outermost<'a>(
    call: &mut Call<'a, '_>,
    mut target: Target<'a>,
    change: impl Fn(Node<'_>) -> Option<Change<'static>>,
) -> Result<(), Error> {
    let mut nodes = target.find()?.iter().collect::<Vec<_>>();
    let mut changes = Vec::new();
    let mut end = 0;
    nodes.sort_by_key(|node| node.at);
    for node in nodes {
        if let Some(change) = change(node).filter(|_| node.at >= end) {
            changes.push((node.at, change));
            end = node.end;
        }
    }
    call.reply.integer(changes.len() as i64);
    write(call, &target, changes)
}

/// `JSON.DEL key [path]`
pub(super) fn delete(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let target = Target::of(call, 1, 3)?;
    if target.document.is_some() && !target.path.is_root() {
        return change_outermost(call, target, |_| Some(Change::Remove));
    }
    call.write(target.document.map(|_| Write::Delete));
    call.reply.integer(target.document.is_some().into());
    Ok(())
}

/// `JSON.CLEAR key [path]`
pub(super) fn clear(call: &mut Call<'_, '_>) -> Result<(), Error> {
    change_outermost(call, Target::of(call, 1, 3)?, |node| match node.number() {
        Some(number) if number.as_f64() != 0.0 => {
            Some(Change::Replace(scalar(Kind::Integer, b"0").into(), 0))
        }
        _ => (node.count() > 0).then_some(Change::Keep(node.end..node.end, 0)),
    })
}

fn scalar(kind: Kind, body: &[u8]) -> Vec<u8> {
    let mut value = Vec::new();
    put_value(&mut value, kind, body);
    value
}

/// `JSON.TOGGLE key [path]`
pub(super) fn toggle(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut target = Target::of(call, 1, 3)?;
    let values = [b"f", b"t"].map(|body| scalar(Kind::Boolean, body));
    let change = |new: usize| (new as i64, Some(Change::Replace(values[new][..].into(), 0)));
    let results =
        each(call, &mut target, "boolean", |node| Ok(node.boolean().map(|old| change(usize::from(!old)))))?;
    match target.path.is_legacy {
        true => call.reply.bulk(if results == [Some(1)] { b"true" } else { b"false" }),
        false => reply_counts(call, false, &results),
    }
    Ok(())
}

/// `JSON.NUMINCRBY`, `JSON.NUMMULTBY` and `JSON.NUMPOWBY`. Integers stay integers while they fit 64 bits.
pub(super) fn calculate(command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut target = Target::of(call, 1, 4)?;
    let operand = parse_argument(call.argv.get(3))?;
    let operand = Node::root(&operand).number().ok_or(Error::of("ERR the operand is not a number"))?;
    type Operation<T, R> = fn(T, T) -> R;
    let (exact, rounded): (Operation<i128, Option<i128>>, Operation<f64, f64>) = match command {
        CommandId::JsonNumIncrBy => (i128::checked_add, |a, b| a + b),
        CommandId::JsonNumMultBy => (i128::checked_mul, |a, b| a * b),
        _ => (|a, b| a.checked_pow(b.try_into().ok()?), f64::powf),
    };
    let results = each(call, &mut target, "a number", |node| {
        let (Some(old), mut value) = (node.number(), Vec::new()) else { return Ok(None) };
        let integer =
            if let (Number::Integer(a), Number::Integer(b)) = (old, operand) { exact(a, b) } else { None };
        let new =
            integer.map_or_else(|| Number::Float(rounded(old.as_f64(), operand.as_f64())), Number::Integer);
        new.put(&mut value).ok_or(Error::of("ERR result is not a number"))?;
        Ok(Some((value.clone(), Some(Change::Replace(value.into(), 0)))))
    })?;
    let numbers = results.iter().map(|value| Node::root(value.as_deref().unwrap_or(&[Kind::Null as u8])));
    if call.reply.version.number() == 3 {
        call.reply.array(results.len());
        numbers.for_each(|number| reply_value(call.reply, number));
        return Ok(());
    }
    let mut text = vec![b'['];
    for number in numbers {
        print(number, &mut text);
        text.push(b',');
    }
    text.truncate(text.len() - usize::from(!results.is_empty()));
    text.push(b']');
    call.reply.bulk(if target.path.is_legacy { &text[1..text.len() - 1] } else { &text });
    Ok(())
}

/// `JSON.STRAPPEND key [path] value`
pub(super) fn append_text(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let target =
        if call.argv.len() == 3 { Target::with_path(call, 1, b".")? } else { Target::of(call, 1, 4)? };
    let value = parse_argument(call.argv.get(call.argv.len() - 1))?;
    let added =
        Node::root(&value).string().ok_or(Error::of("WRONGTYPE the value to append is not a JSON string"))?;
    count_each(call, target, "string", |node| {
        Ok(node.string().map(|text| (text.len() + added.len(), Some(Change::append(node, added, 0, 0)))))
    })
}

/// The offset of an array's element, or of its end.
fn offset_of(array: Node<'_>, index: usize) -> usize {
    if index >= array.count() {
        array.end
    } else {
        array.items().nth(index).map_or(array.end, |item| item.at)
    }
}

/// `JSON.ARRAPPEND key path value ...` and `JSON.ARRINSERT key path index value ...`
pub(super) fn insert(call: &mut Call<'_, '_>, has_index: bool) -> Result<(), Error> {
    let has_path = call.argv.len() > 3;
    let target = if has_path { Target::of(call, 1, usize::MAX)? } else { Target::with_path(call, 1, b".")? };
    let index = has_index.then(|| call.integer(3)).transpose()?;
    let first = 2 + usize::from(has_path) + usize::from(has_index);
    let values: Vec<_> = call.arguments_from(first).map(parse_argument).collect::<Result<_, _>>()?;
    let bytes = values.concat();
    let added = values.len();
    let depth = values.iter().map(|value| Node::root(value).depth()).max().unwrap_or(0);
    count_each(call, target, "array", |node| {
        if node.kind() != Kind::Array {
            return Ok(None);
        }
        let count = node.count() as i64;
        let index = Some(index.map_or(count, |index| if index < 0 { index + count } else { index }));
        let at = offset_of(
            node,
            index.filter(|index| (0..=count).contains(index)).ok_or(Error::of("ERR index out of bounds"))?
                as usize,
        );
        Ok(Some((
            node.count() + added,
            Some(Change::Splice { range: at..at, removed: 0, bytes: bytes[..].into(), added, depth }),
        )))
    })
}

/// An index within an array that has elements. A negative one counts from the end.
fn clamped(array: Node<'_>, index: i64) -> usize {
    let count = array.count() as i64;
    (if index < 0 { index + count } else { index }).min(count - 1).max(0) as usize
}

/// `JSON.ARRPOP key [path [index]]`
pub(super) fn pop(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut target = Target::of(call, 1, 4)?;
    let index = if call.argv.len() == 4 { call.integer(3)? } else { -1 };
    let popped = each(call, &mut target, "array", |node| {
        let removal = |item: Node<'_>| Change::Splice {
            range: item.at..item.end,
            removed: 1,
            bytes: (&[]).into(),
            added: 0,
            depth: 0,
        };
        Ok((node.kind() == Kind::Array)
            .then(|| node.items().nth(clamped(node, index)))
            .map(|item| (item, item.map(removal))))
    })?;
    check_size(call.reply, popped.iter().flatten().flatten().copied())?;
    if !target.path.is_legacy {
        call.reply.array(popped.len());
    }
    for item in popped {
        match item.flatten() {
            Some(item) => {
                reply_text(call.reply, (Style::default(), item.end - item.at), |printer| printer.value(item))?
            }
            None => call.reply.null(),
        }
    }
    Ok(())
}

/// `JSON.ARRTRIM key path start stop`. Both are kept.
pub(super) fn trim(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let target = Target::of(call, 1, 5)?;
    let start = call.integer(3)?;
    let stop = call.integer(4)?;
    count_each(call, target, "array", |node| {
        let first = if start < 0 { clamped(node, start) } else { node.count().min(start as usize) };
        let end = (clamped(node, stop) + 1).clamp(first, node.count());
        let change = || Change::Keep(offset_of(node, first)..offset_of(node, end), end - first);
        Ok((node.kind() == Kind::Array).then(|| (end - first, (end - first < node.count()).then(change))))
    })
}
