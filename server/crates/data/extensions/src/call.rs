//! What a command of a value type sees, and what it asks for.

use std::borrow::Cow;

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};

use crate::EditsBuf;

/// The text of an error reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Error(pub Cow<'static, str>);

impl Error {
    pub(crate) const SYNTAX: Self = Self::of("ERR syntax error");
    pub(crate) const ARITY: Self = Self::of("ERR wrong number of arguments");
    const WRONG_TYPE: Self = Self::of("WRONGTYPE Operation against a key holding the wrong kind of value");

    pub(crate) const fn of(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self(text.into())
    }
}

/// What a key holds.
pub enum Held<'a> {
    /// The key is missing.
    Nothing,
    /// A value of the command's type.
    Value(&'a [u8]),
    /// The copy of such a value that is stored compressed. Only JSON documents are, and a command's first key is never held so.
    Expanded(Vec<u8>),
    /// A value of another type.
    Other,
}

impl<'a> Held<'a> {
    /// The same without owning anything.
    pub fn borrowed(&self) -> Held<'_> {
        match self {
            Self::Nothing => Held::Nothing,
            Self::Value(value) => Held::Value(value),
            Self::Expanded(value) => Held::Value(value),
            Self::Other => Held::Other,
        }
    }

    /// The value, if it is of the command's type.
    pub fn into_value(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Value(value) => Some(Cow::Borrowed(value)),
            Self::Expanded(value) => Some(Cow::Owned(value)),
            Self::Nothing | Self::Other => None,
        }
    }
}

/// A change of a key. The expiry stays.
pub enum Write {
    /// A whole value.
    Store(Vec<u8>),
    /// Parts of the value. Only these are logged and replicated.
    Edit(EditsBuf),
    /// The key is deleted.
    Delete,
}

/// One command.
pub struct Call<'a, 'r> {
    /// The command's row.
    pub spec: &'a CommandSpec,
    /// The arguments, with the name.
    pub argv: Argv<'a>,
    /// Takes the reply.
    pub reply: &'a mut ReplyWriter<'r>,
    /// Looks up a key that the command names. It does not show [`Self::writes`].
    pub keys: &'a dyn Fn(&[u8]) -> Held<'a>,
    /// The size of the largest value that may be made.
    pub bytes_max: usize,
    /// The changes by the index of their key, which are applied in this order if the command succeeds.
    pub writes: Vec<(usize, Write)>,
}

impl<'a> Call<'a, '_> {
    /// The value of the key that is this argument. JSON commands may use it only for their first key.
    pub(crate) fn value(&self, index: usize) -> Result<Option<&'a [u8]>, Error> {
        match self.value_or_copy(index)? {
            Some(Cow::Borrowed(value)) => Ok(Some(value)),
            Some(Cow::Owned(_)) => unreachable!("only further keys of JSON commands are copies"),
            None => Ok(None),
        }
    }

    /// The value of the key that is this argument, which may be a copy.
    pub(crate) fn value_or_copy(&self, index: usize) -> Result<Option<Cow<'a, [u8]>>, Error> {
        match (self.keys)(self.argv.get(index)) {
            Held::Other => Err(Error::WRONG_TYPE),
            held => Ok(held.into_value()),
        }
    }

    /// Changes the first key.
    pub(crate) fn write(&mut self, write: impl Into<Option<Write>>) {
        self.writes.extend(write.into().map(|write| (1, write)));
    }

    /// Whether the argument is this word, in any case.
    pub(crate) fn is(&self, index: usize, word: &str) -> bool {
        index < self.argv.len() && self.argv.get(index).eq_ignore_ascii_case(word.as_bytes())
    }

    pub(crate) fn argument(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.argv.len()).then(|| self.argv.get(index))
    }

    pub(crate) fn arguments_from(&self, index: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let argv = self.argv;
        (index.min(argv.len())..argv.len()).map(move |index| argv.get(index))
    }

    pub(crate) fn integer(&self, index: usize) -> Result<i64, Error> {
        self.argument(index)
            .and_then(parse_i64)
            .ok_or(Error::of("ERR value is not an integer or out of range"))
    }

    /// An integer argument within a range. `name` is for the error.
    pub(crate) fn bounded(&self, index: usize, name: &str, min: u64, max: u64) -> Result<u64, Error> {
        let value = self.integer(index).ok().and_then(|value| u64::try_from(value).ok());
        value.filter(|value| (min..=max).contains(value)).ok_or_else(|| match max {
            u64::MAX => format!("ERR {name} must be an integer of at least {min}").into(),
            _ => format!("ERR {name} must be an integer from {min} to {max}").into(),
        })
    }

    /// A number that is not NaN.
    pub(crate) fn float(&self, index: usize) -> Result<f64, Error> {
        let value = self.argument(index).and_then(|text| str::from_utf8(text).ok()?.parse::<f64>().ok());
        value.filter(|value| !value.is_nan()).ok_or(Error::of("ERR value is not a valid float"))
    }

    /// A number above 0 and below 1.
    pub(crate) fn fraction(&self, index: usize, name: &str) -> Result<f64, Error> {
        let value = self.float(index).ok().filter(|value| *value > 0.0 && *value < 1.0);
        value.ok_or_else(|| format!("ERR {name} must be above 0 and below 1").into())
    }

    /// Checks the size of a value before it is allocated. `None` is a size that overflows.
    ///
    /// # Errors
    /// It exceeds [`Self::bytes_max`].
    pub fn fitting(&self, bytes: Option<u64>) -> Result<usize, Error> {
        bytes.filter(|bytes| *bytes <= self.bytes_max as u64).map(|bytes| bytes as usize).ok_or_else(|| {
            format!(
                "ERR the value would exceed {} bytes, the limit by proto-max-bulk-len and maxmemory",
                self.bytes_max
            )
            .into()
        })
    }

    /// Replies with a map of names and integers.
    pub(crate) fn reply_counts(&mut self, counts: &[(&str, u64)]) {
        self.reply.map(counts.len());
        for (name, count) in counts {
            self.reply.simple(name);
            self.reply.integer(*count as i64);
        }
    }
}
