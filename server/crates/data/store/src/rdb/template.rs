//! Hashes whose field names are kept apart from their values (version 15).
//!
//! ```text
//! value:  names | values
//! names:  0 | string (listpack)   or   1 | count | strings
//! values: string (listpack: template id, then values)   or   strings
//! ```
//!
//! A file has each list of names once, and its keys refer to them by id. The file reader joins the two into this form.

use std::io::BufRead;

use super::input::{Fault, Input};
use super::kind;
use super::listpack::{self, Listpack};
use super::load::{LoadError, Part, Put};
use super::read::{Reader, Text};

const NAMES_LISTPACK: u8 = 0;
pub(super) const NAMES_PLAIN: u8 = 1;

pub(super) fn load(kind: u8, from: &mut Reader<'_>, put: &mut Put<'_>) -> Result<(), LoadError> {
    let mut field = |name: Text<'_>, value: Text<'_>| put(Part::Field(name.as_bytes(), value.as_bytes()));
    let packed_names;
    let mut names = match from.byte()? {
        NAMES_LISTPACK => {
            packed_names = from.string()?;
            Names::Packed(Listpack::new(packed_names.as_bytes())?)
        }
        NAMES_PLAIN => {
            let left = from.count()?;
            let names = from.clone();
            (0..left).try_for_each(|_| from.string().map(drop))?;
            Names::Plain(names, left)
        }
        _ => return Err(LoadError::Format),
    };
    if kind == kind::HASH_TEMPLATE {
        while let Some(name) = names.next()? {
            field(name, from.string()?)?;
        }
        return Ok(());
    }
    let packed = from.string()?;
    let mut values = Listpack::new(packed.as_bytes())?;
    values.required()?;
    while let Some(name) = names.next()? {
        field(name, values.required()?)?;
    }
    values.next()?.map_or(Ok(()), |_| Err(LoadError::Format))
}

enum Names<'a> {
    Packed(Listpack<'a>),
    /// With the number of names that are left.
    Plain(Reader<'a>, u64),
}

impl<'a> Names<'a> {
    fn next(&mut self) -> Result<Option<Text<'a>>, LoadError> {
        match self {
            Self::Packed(names) => names.next(),
            Self::Plain(_, 0) => Ok(None),
            Self::Plain(names, left) => {
                *left -= 1;
                names.string().map(Some)
            }
        }
    }
}

pub(super) fn skip(kind: u8, input: &mut Input<impl BufRead>) -> Result<(), Fault> {
    let invalid = || Fault::Invalid("the field names of a hash cannot be decoded");
    let names = match input.byte()? {
        NAMES_LISTPACK => {
            let at = input.string()?;
            let packed = Reader::new(&input.bytes[at]).string().map_err(|_| invalid())?;
            listpack::each(packed.as_bytes(), &mut |_| Ok(())).map_err(|_| invalid())? as u64
        }
        NAMES_PLAIN => input.each(Input::string)?,
        _ => return Err(invalid()),
    };
    let values = if kind == kind::HASH_TEMPLATE { names } else { 1 };
    (0..values).try_for_each(|_| input.string().map(drop))
}

/// The template id in an encoded string that holds a listpack of values.
pub(super) fn id_in(values: &[u8]) -> Option<u64> {
    let packed = Reader::new(values).string().ok()?;
    let id = Listpack::new(packed.as_bytes()).ok()?.required().ok()?;
    str::from_utf8(id.as_bytes()).ok()?.parse().ok()
}
