//! Finds the end of a value without decoding it, and names the types that Carousel lacks.

use std::io::BufRead;

use super::input::{Fault, Input};
use super::load::checked;
use super::{VALKEY_VERSION, VERSION_MAX, kind, module, template};

/// The name of the type in a DUMP payload, if the payload is intact and Carousel lacks that type.
pub fn unsupported_type(payload: &[u8]) -> Option<String> {
    let (version, bytes) = checked(payload).ok()?;
    let (&kind, value) = without_key_metadata(version, bytes)?.split_first()?;
    if kind::is_always_supported(kind, version) {
        return None;
    }
    let mut input = Input::new(value);
    match skip_value(kind, version, &mut input) {
        Ok(name) => name.filter(|_| input.stream.is_empty()),
        // In a version that is known, an unknown type is damage.
        Err(Fault::UnknownType(_)) if version > VERSION_MAX && version != VALKEY_VERSION => {
            Some(format!("number {kind} of RDB version {version}"))
        }
        Err(_) => None,
    }
}

/// Whether a payload is a stream that remembers messages of idempotent producers.
pub fn has_producers(payload: &[u8]) -> bool {
    let find = || {
        let (version, bytes) = checked(payload).ok()?;
        let [kind @ (kind::STREAM_4 | kind::STREAM_5), value @ ..] = without_key_metadata(version, bytes)?
        else {
            return None;
        };
        skip_stream(*kind, &mut Input::new(value)).ok()
    };
    matches!(payload, [kind::STREAM_4 | kind::STREAM_5 | kind::KEY_METADATA, ..]) && find() == Some(true)
}

/// A payload's type and value. Redis writes the metadata that modules attach to a key before them.
pub(super) fn without_key_metadata(version: u16, bytes: &[u8]) -> Option<&[u8]> {
    match bytes {
        [kind::KEY_METADATA, rest @ ..] if version < VALKEY_VERSION => {
            let mut input = Input::new(rest);
            skip_key_metadata(&mut input).ok()?;
            Some(input.stream)
        }
        _ => Some(bytes),
    }
}

pub(super) fn skip_key_metadata(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    let class = |input: &mut Input<_>| input.take(4).and_then(|_| skip_module_items(input));
    input.each(class).map(drop)
}

/// Passes a value of this kind, other than one that refers to a template. Returns its type's name if Carousel lacks it.
pub(super) fn skip_value(
    kind: u8,
    version: u16,
    input: &mut Input<impl BufRead>,
) -> Result<Option<String>, Fault> {
    if !kind::has_meaning(kind, version) {
        return Err(Fault::UnknownType(kind));
    }
    let pair = |input: &mut Input<_>| input.string().and_then(|_| input.string());
    match kind {
        kind::STRING
        | kind::HASH_ZIPMAP
        | kind::LIST_ZIPLIST
        | kind::SET_INTEGERS
        | kind::SORTED_SET_ZIPLIST
        | kind::HASH_ZIPLIST
        | kind::HASH_LISTPACK
        | kind::SORTED_SET_LISTPACK
        | kind::SET_LISTPACK => _ = input.string()?,
        kind::LIST | kind::SET | kind::QUICKLIST => _ = input.each(Input::string)?,
        kind::HASH => _ = input.each(pair)?,
        kind::SORTED_SET => _ = input.each(|input| input.string().and_then(|_| input.take(8)))?,
        kind::SORTED_SET_TEXT => {
            _ = input.each(|input| {
                input.string()?;
                let len = input.byte()?;
                input.take(if len >= 253 { 0 } else { len.into() })
            })?
        }
        kind::QUICKLIST_2 => _ = input.each(|input| input.count().and_then(|_| input.string()))?,
        kind::VALKEY_HASH_EXPIRING => _ = input.each(|input| pair(input).and_then(|_| input.take(8)))?,
        kind::HASH_EXPIRING => {
            input.take(8)?;
            input.each(|input| input.count().and_then(|_| pair(input)))?;
        }
        kind::HASH_EXPIRING_LISTPACK => _ = input.take(8).and_then(|_| input.string())?,
        kind::HASH_TEMPLATE_LISTPACK | kind::HASH_TEMPLATE => template::skip(kind, input)?,
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            skip_stream(kind, input)?;
        }
        kind::MODULE => return skip_module(input),
        kind::ARRAY => return skip_array(input).map(|()| Some("array".into())),
        _ => return Err(Fault::UnknownType(kind)),
    }
    Ok(None)
}

/// Passes the data that a module stores apart from any key. Returns how many search indexes it defines at least.
pub(super) fn skip_module_data(input: &mut Input<impl BufRead>) -> Result<u64, Fault> {
    let (name, _) = module::split_id(input.count()?);
    // The first item says when the module wants the others.
    if module_item(input)?.is_none() {
        return Ok(0);
    }
    let Some(first) = module_item(input)? else { return Ok(0) };
    skip_module_items(input)?;
    Ok(match (&name, first) {
        (b"ft_index0", ModuleItem::Number(count)) => count,
        (b"ft_index0" | b"Vk-Search", _) => 1,
        _ => 0,
    })
}

/// Passes a module's value. Returns the name of its type if Carousel cannot read it.
fn skip_module(input: &mut Input<impl BufRead>) -> Result<Option<String>, Fault> {
    let id = input.count()?;
    skip_module_items(input)?;
    let (name, version) = module::split_id(id);
    let is_json = name == *carousel_extensions::json::NAMES.rdb.0;
    let form = if is_json { format!(", in the binary version {version}") } else { String::new() };
    Ok(module::type_of(id).is_none().then(|| format!("{} (module{form})", name.escape_ascii())))
}

fn skip_module_items(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    while module_item(input)?.is_some() {}
    Ok(())
}

enum ModuleItem {
    Number(u64),
    Other,
}

/// `None` at the end of the module's data.
fn module_item(input: &mut Input<impl BufRead>) -> Result<Option<ModuleItem>, Fault> {
    match input.count()? {
        0 => return Ok(None),
        1 | 2 => return Ok(Some(ModuleItem::Number(input.count()?))),
        3 => input.take(4)?,
        4 => input.take(8)?,
        5 => input.string()?,
        _ => return Err(Fault::Invalid("a module's data has an item of an unknown kind")),
    };
    Ok(Some(ModuleItem::Other))
}

/// `count | has cursor | [cursor] | (index | tag | value)...`
fn skip_array(input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    let count = input.count()?;
    if input.count()? != 0 {
        input.count()?;
    }
    for _ in 0..count {
        input.count()?;
        match input.count()? {
            0 | 3 => input.string()?,
            1 | 2 => input.take(8)?,
            _ => return Err(Fault::Invalid("an array has an element of an unknown kind")),
        };
    }
    Ok(())
}

/// Returns whether the stream has producers. The layout is in [`super::stream`].
fn skip_stream(kind: u8, input: &mut Input<impl BufRead>) -> Result<bool, Fault> {
    input.each(|input| input.string().and_then(|_| input.string()))?;
    input.counts(if kind >= kind::STREAM_2 { 8 } else { 3 })?;
    input.each(|input| {
        input.string()?;
        input.counts(if kind >= kind::STREAM_2 { 3 } else { 2 })?;
        input.each(|input| input.take(24).and_then(|_| input.count()))?;
        input.each(|input| {
            input.string()?;
            input.take(if kind >= kind::STREAM_3 { 16 } else { 8 })?;
            input.each(|input| input.take(16))
        })?;
        if kind >= kind::STREAM_5 {
            input.each(|input| input.take(16))?;
        }
        Ok(())
    })?;
    if kind < kind::STREAM_4 {
        return Ok(false);
    }
    input.counts(2)?;
    let producers = input.each(|input| {
        input.string()?;
        input.each(|input| input.string().and_then(|_| input.counts(2)))
    })?;
    input.counts(2)?;
    Ok(producers > 0)
}
