//! Replacements for those functions of Lua's `string` library that can run for long without the hook.

use std::ops::Range;

use super::pattern::{Capture, Matcher, until_zero};
use crate::lua::{Error, Index, Lua, Result, Return, Value};

pub(super) fn install(lua: &mut Lua<'_>, string: Index) -> Result<()> {
    lua.set_natives(
        string,
        &[
            ("find", find),
            ("match", first_match),
            ("gmatch", all_matches),
            ("gfind", all_matches),
            ("gsub", substitute),
            ("rep", repeat),
        ],
    )
}

fn repeat(lua: &mut Lua<'_>) -> Result<Return> {
    let text = lua.bytes_argument(1)?;
    let count = lua.number_argument(2)? as usize;
    let bytes = text.len().saturating_mul(count);
    lua.check_memory(bytes)?;
    lua.work(bytes)?;
    lua.result(Value::String(&text.repeat(count)))
}

/// The subject, pattern and zero-based start of `find` and `match`.
fn search_arguments<'a>(lua: &Lua<'a>) -> Result<(&'a [u8], &'a [u8], usize)> {
    let subject = lua.bytes_argument(1)?;
    let pattern = lua.bytes_argument(2)?;
    let length = subject.len() as i64;
    let from = match lua.integer_argument_or(3, 1)? {
        from @ ..0 => length + from,
        from => from - 1,
    };
    lua.work(pattern.len())?;
    Ok((subject, pattern, from.clamp(0, length) as usize))
}

fn search<'a>(
    lua: &Lua<'_>,
    subject: &'a [u8],
    pattern: &'a [u8],
    from: usize,
) -> Result<Option<(Matcher<'a>, Range<usize>)>> {
    let anchored = pattern.strip_prefix(b"^");
    let mut matcher = Matcher::new(subject, anchored.unwrap_or(pattern));
    let found = match anchored {
        Some(_) => matcher.match_at(lua, from)?.map(|end| from..end),
        None => matcher.search(lua, from)?,
    };
    Ok(found.map(|found| (matcher, found)))
}

fn find(lua: &mut Lua<'_>) -> Result<Return> {
    let (subject, pattern, from) = search_arguments(lua)?;
    let is_plain =
        lua.argument(4).is_true() || !until_zero(pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte));
    let found = if is_plain {
        let offset = memchr::memmem::find(&subject[from..], pattern);
        lua.work(offset.unwrap_or(subject.len() - from))?;
        offset.map(|offset| (Matcher::new(subject, b""), from + offset..from + offset + pattern.len()))
    } else {
        search(lua, subject, pattern, from)?
    };
    let Some((matcher, whole)) = found else { return lua.result(Value::Nil) };
    lua.push(Value::Number((whole.start + 1) as f64))?;
    lua.push(Value::Number(whole.end as f64))?;
    let captures = if matcher.captures.is_empty() { 0 } else { push_captures(lua, &matcher, &whole)? };
    Ok(Return::Values(2 + captures))
}

fn first_match(lua: &mut Lua<'_>) -> Result<Return> {
    let (subject, pattern, from) = search_arguments(lua)?;
    match search(lua, subject, pattern, from)? {
        Some((matcher, whole)) => push_captures(lua, &matcher, &whole).map(Return::Values),
        None => lua.result(Value::Nil),
    }
}

fn all_matches(lua: &mut Lua<'_>) -> Result<Return> {
    lua.bytes_argument(1)?;
    lua.bytes_argument(2)?;
    lua.push_copy(1)?;
    lua.push_copy(2)?;
    // Its only item is the position of the next search.
    lua.push_table(1)?;
    lua.push_native(next_match, 3)?;
    Ok(Return::Values(1))
}

fn next_match(lua: &mut Lua<'_>) -> Result<Return> {
    let subject = lua.push_captured(1)?;
    let pattern = lua.push_captured(2)?;
    let progress = lua.push_captured(3)?;
    let from = lua.to_number(lua.push_item(progress, 1)?).unwrap_or(0.0) as usize;
    let text = |index| lua.to_bytes(index).expect("a string was captured");
    lua.work(text(pattern).len())?;
    let mut matcher = Matcher::new(text(subject), text(pattern));
    let Some(whole) = matcher.search(lua, from)? else { return Ok(Return::Values(0)) };
    let count = push_captures(lua, &matcher, &whole)?;
    lua.push(Value::Number((whole.end + usize::from(whole.is_empty())) as f64))?;
    lua.set_item(progress, 1)?;
    Ok(Return::Values(count))
}

/// Capture `index`, from 0. A pattern without captures captures the whole match.
fn capture<'a>(matcher: &Matcher<'a>, whole: &Range<usize>, index: usize) -> Result<Value<'a>> {
    match matcher.captures.get(index) {
        Some(&Capture::Text { start, end }) => Ok(Value::String(&matcher.subject[start..end])),
        Some(&Capture::Position(at)) => Ok(Value::Number((at + 1) as f64)),
        Some(Capture::Open { .. }) => Err(Error::message("unfinished capture")),
        None if index == 0 => Ok(Value::String(&matcher.subject[whole.clone()])),
        None => Err(Error::message("invalid capture index")),
    }
}

fn push_captures(lua: &Lua<'_>, matcher: &Matcher<'_>, whole: &Range<usize>) -> Result<Index> {
    let count = matcher.captures.len().max(1);
    for index in 0..count {
        lua.push(capture(matcher, whole, index)?)?;
    }
    Ok(count as Index)
}

fn substitute(lua: &mut Lua<'_>) -> Result<Return> {
    let subject = lua.bytes_argument(1)?;
    let pattern = lua.bytes_argument(2)?;
    let count_max = lua.integer_argument_or(4, i64::MAX)?;
    let template = lua.optional_bytes(3);
    if template.is_none() && !matches!(lua.argument(3), Value::Table | Value::Function) {
        return Err(Error::argument(3, "string/function/table expected"));
    }
    lua.work(subject.len() + pattern.len())?;
    let anchored = pattern.strip_prefix(b"^");
    let mut matcher = Matcher::new(subject, anchored.unwrap_or(pattern));
    let mut out = Vec::new();
    let mut at = 0;
    let mut count = 0;
    while count < count_max {
        let end = matcher.match_at(lua, at)?;
        if let Some(end) = end {
            count += 1;
            match template {
                Some(template) => expand(lua, template, &matcher, &(at..end), &mut out)?,
                None => replace(lua, &matcher, &(at..end), &mut out)?,
            }
        }
        match (end, subject.get(at)) {
            (Some(end), _) if end > at => at = end,
            (_, Some(&byte)) => {
                out.push(byte);
                at += 1;
            }
            (_, None) => break,
        }
        if anchored.is_some() {
            break;
        }
    }
    out.extend_from_slice(&subject[at..]);
    lua.push(Value::String(&out))?;
    lua.push(Value::Number(count as f64))?;
    Ok(Return::Values(2))
}

/// Appends `template` with its `%0` to `%9` filled in.
fn expand(
    lua: &Lua<'_>,
    template: &[u8],
    matcher: &Matcher<'_>,
    whole: &Range<usize>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let before = out.len();
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        match bytes.next().unwrap_or(0) {
            b'0' => out.extend_from_slice(&matcher.subject[whole.clone()]),
            digit @ b'1'..=b'9' => match capture(matcher, whole, usize::from(digit - b'1'))? {
                Value::String(text) => out.extend_from_slice(text),
                Value::Number(position) => out.extend_from_slice(position.to_string().as_bytes()),
                other => unreachable!("{other:?} is no capture"),
            },
            literal => out.push(literal),
        }
        lua.check_memory(out.len())?;
    }
    lua.check_memory(out.len())?;
    lua.work(template.len() + out.len() - before)
}

/// Appends what the function or table in the third argument gives for a match.
fn replace(lua: &mut Lua<'_>, matcher: &Matcher<'_>, whole: &Range<usize>, out: &mut Vec<u8>) -> Result<()> {
    let arguments = if lua.argument(3) == Value::Function {
        lua.push_copy(3)?;
        push_captures(lua, matcher, whole)?
    } else {
        lua.push_indexer()?;
        lua.push_copy(3)?;
        lua.push(capture(matcher, whole, 0)?)?;
        2
    };
    let replacement = lua.call_holding(arguments, out.len())?;
    let text = match lua.to_bytes(replacement) {
        Some(text) => text,
        None if !lua.get(replacement).is_true() => &matcher.subject[whole.clone()],
        None => {
            let kind = lua.get(replacement).type_name();
            return Err(Error::message(format!("invalid replacement value (a {kind})")));
        }
    };
    lua.check_memory(out.len() + text.len())?;
    lua.work(text.len())?;
    out.extend_from_slice(text);
    lua.pop();
    Ok(())
}
