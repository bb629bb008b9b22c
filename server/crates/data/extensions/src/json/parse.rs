//! From JSON text to the stored form.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use jiter::{Jiter, JiterError, Peek};
use xxhash_rust::xxh3::xxh3_64;

use super::node::{
    BYTES_MAX, DEPTH_MAX, Kind, Node, Number, container_heads, put_head, put_value, string_kind,
};
use crate::Error;

pub(super) const TOO_BIG: Error = Error::of("ERR a JSON document may have at most 64 MiB");
pub(super) const TOO_DEEP: Error = Error::of("ERR a JSON document may have at most 128 levels");
/// The names of an object with more members are sorted to find repeats.
const COMPARED_NAMES_MAX: usize = 24;

enum Fault {
    Syntax(JiterError),
    Limit(Error),
}

impl From<JiterError> for Fault {
    fn from(error: JiterError) -> Self {
        Self::Syntax(error)
    }
}

/// The stored form of a text.
///
/// # Errors
/// It is not JSON, or beyond the limits.
pub fn parse(text: &[u8]) -> Result<Vec<u8>, Error> {
    let mut jiter = Jiter::new(text);
    let mut parser =
        Parser { text, out: Vec::with_capacity(text.len().min(BYTES_MAX) + 16), names: Vec::new() };
    let parsed =
        jiter.peek().map_err(Fault::from).and_then(|first| parser.value(&mut jiter, first, DEPTH_MAX));
    match parsed.and_then(|()| Ok(jiter.finish()?)) {
        Ok(()) => Ok(parser.out),
        Err(Fault::Limit(error)) => Err(error),
        Err(Fault::Syntax(error)) => {
            Err(format!("ERR invalid JSON: {} at {}", error.error_type, jiter.error_position(error.index))
                .into())
        }
    }
}

struct Parser<'a> {
    text: &'a [u8],
    out: Vec<u8>,
    /// The hashes of the names in the open objects.
    names: Vec<u64>,
}

impl Parser<'_> {
    fn value(&mut self, jiter: &mut Jiter<'_>, first: Peek, depth: usize) -> Result<(), Fault> {
        match first {
            Peek::String => self.string(jiter.known_str()?.as_bytes())?,
            Peek::Array | Peek::Object => {
                self.container(jiter, first, depth.checked_sub(1).ok_or(Fault::Limit(TOO_DEEP))?)?;
            }
            Peek::True | Peek::False => {
                put_value(&mut self.out, Kind::Boolean, if jiter.known_bool(first)? { b"t" } else { b"f" })
            }
            Peek::Null => jiter.known_null().map(|()| put_head(&mut self.out, Kind::Null, 0))?,
            _ => {
                let at = jiter.current_index();
                jiter.known_skip(first)?;
                let fault =
                    || format!("ERR invalid JSON: number out of range at {}", jiter.error_position(at));
                self.number(&self.text[at..jiter.current_index()])
                    .ok_or_else(|| Fault::Limit(fault().into()))?;
            }
        }
        if self.out.len() > BYTES_MAX { Err(Fault::Limit(TOO_BIG)) } else { Ok(()) }
    }

    #[inline]
    fn string(&mut self, text: &[u8]) -> Result<(), Fault> {
        if text.len() > BYTES_MAX {
            return Err(Fault::Limit(TOO_BIG));
        }
        // Only a string without escapes is borrowed from the input.
        let kind =
            if self.text.as_ptr_range().contains(&text.as_ptr()) { Kind::Plain } else { string_kind(text) };
        put_value(&mut self.out, kind, text);
        Ok(())
    }

    fn number(&mut self, text: &[u8]) -> Option<()> {
        let digits = text.strip_prefix(b"-").unwrap_or(text);
        let mut marks = digits.iter().filter(|byte| !byte.is_ascii_digit());
        // Up to 15 digits survive a double, so most numbers are already in their shortest form.
        let kind = match (marks.next(), marks.next()) {
            (None, _) if digits.len() <= 18 && text != b"-0" => Kind::Integer,
            (Some(b'.'), None)
                if digits.len() <= 16 && !digits.starts_with(b"0.0000") && !digits.ends_with(b"0") =>
            {
                Kind::Float
            }
            _ => {
                let text = str::from_utf8(text).ok()?;
                let integer = text.parse().ok().filter(|_| text != "-0").map(Number::Integer);
                return integer.or_else(|| text.parse().ok().map(Number::Float))?.put(&mut self.out);
            }
        };
        put_value(&mut self.out, kind, text);
        Some(())
    }

    fn container(&mut self, jiter: &mut Jiter<'_>, first: Peek, depth: usize) -> Result<(), Fault> {
        /// Room for the heads of a container of up to 28 children and 255 bytes.
        const ROOM: usize = 3;
        let at = self.out.len();
        let names_before = self.names.len();
        let mut count = 0;
        self.out.extend_from_slice(&[0; ROOM]);
        let kind = if first == Peek::Array { Kind::Array } else { Kind::Object };
        if kind == Kind::Array {
            let mut next = jiter.known_array()?;
            while let Some(first) = next {
                self.value(jiter, first, depth)?;
                (next, count) = (jiter.array_step()?, count + 1);
            }
        } else {
            while let Some(name) = if count == 0 { jiter.known_object()? } else { jiter.next_key()? } {
                self.names.push(xxh3_64(name.as_bytes()));
                self.string(name.as_bytes())?;
                let first = jiter.peek()?;
                self.value(jiter, first, depth)?;
                count += 1;
            }
        }
        let end = self.out.len();
        let bytes = end - at - ROOM;
        if count <= 28 && (28..255).contains(&bytes) {
            self.out[at..at + ROOM].copy_from_slice(&[(kind as u8) << 5 | 29, bytes as u8 + 1, count as u8]);
        } else {
            let heads = container_heads(kind, count, bytes);
            self.out.resize(end.max(at + heads.len() + bytes), 0);
            self.out.copy_within(at + ROOM..end, at + heads.len());
            self.out[at..at + heads.len()].copy_from_slice(&heads);
            self.out.truncate(at + heads.len() + bytes);
        }
        if has_repeats(&mut self.names[names_before..]) {
            self.join_repeats(at);
        }
        self.names.truncate(names_before);
        Ok(())
    }

    /// A repeated name of the object at `at` keeps its first place and its last value.
    #[cold]
    fn join_repeats(&mut self, at: usize) {
        let object = self.out.split_off(at);
        let mut places = BTreeMap::new();
        let mut members = Vec::<[&[u8]; 2]>::new();
        for (name, value) in Node::root(&object).children().filter_map(|(name, value)| Some((name?, value))) {
            match places.entry(name.body()) {
                Entry::Occupied(place) => members[*place.get() as usize][1] = value.bytes(),
                Entry::Vacant(place) => {
                    place.insert(members.len() as u32);
                    members.push([name.bytes(), value.bytes()]);
                }
            }
        }
        let body = members.as_flattened().concat();
        self.out.extend(container_heads(Kind::Object, members.len(), body.len()).into_iter().chain(body));
    }
}

fn has_repeats(hashes: &mut [u64]) -> bool {
    if hashes.len() <= COMPARED_NAMES_MAX {
        return (1..hashes.len()).any(|at| hashes[..at].contains(&hashes[at]));
    }
    hashes.sort_unstable();
    hashes.windows(2).any(|pair| pair[0] == pair[1])
}
