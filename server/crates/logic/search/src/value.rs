//! The values in the rows of a result.

use std::borrow::Cow;
use std::cmp::Ordering;

use carousel_protocol::resp::{ReplyWriter, double_text};
use serde::{Deserialize, Serialize};

use crate::words::number;

/// Values of different kinds are ordered as the variants are.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Value {
    Number(f64),
    Text(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Lists do not nest.
    List(Vec<Value>),
    #[default]
    Null,
}

impl Value {
    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => number(text),
            Self::List(_) | Self::Null => None,
        }
    }

    pub(crate) fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(number) => Some(double_text(*number).into_bytes().into()),
            Self::Text(text) => Some(text.into()),
            Self::List(_) | Self::Null => None,
        }
    }

    /// The elements of a list, or the value itself.
    pub(crate) fn items(&self) -> &[Self] {
        if let Self::List(items) = self { items } else { std::slice::from_ref(self) }
    }

    /// About its memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Text(text) => text.len(),
                Self::List(items) => items.iter().map(Self::bytes).sum(),
                Self::Number(_) | Self::Null => 0,
            }
    }

    /// Gives a computed number the form of a reply: all digits of a 64-bit integer, and otherwise 12 significant ones.
    pub(crate) fn round(&mut self) {
        let Self::Number(number) = *self else { return };
        *self = match number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
            true => Self::Text((number as i64).to_string().into()),
            false => Self::Number(format!("{number:.11e}").parse().unwrap_or(number)),
        };
    }

    pub(crate) fn write(&self, out: &mut ReplyWriter<'_>) {
        match (self, self.text()) {
            (Self::List(items), _) => {
                out.array(items.len());
                items.iter().for_each(|item| item.write(out));
            }
            (_, Some(text)) => out.bulk(&text),
            (_, None) => out.null(),
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Number(_) => 0,
            Self::Text(_) => 1,
            Self::List(_) => 2,
            Self::Null => 3,
        }
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Number(u8::from(value).into())
    }
}

impl Ord for Value {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            // Adding zero makes -0 equal to 0.
            (Self::Number(a), Self::Number(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::List(a), Self::List(b)) => a.cmp(b),
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}
