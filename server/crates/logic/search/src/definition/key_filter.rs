//! The `FILTER` of `FT.CREATE`, which decides whether a key belongs to the index.

use super::Definition;
use crate::error::{Error, Result};
use crate::expression::{Expression, Names};
use crate::limits::KEY_FILTER_BYTES_MAX;

pub(crate) struct KeyFilter {
    pub(crate) text: Vec<u8>,
    pub(crate) expression: Expression,
    /// By column.
    pub(crate) operands: Vec<Operand>,
}

#[derive(PartialEq)]
pub(crate) enum Operand {
    Key,
    Attribute(usize),
    /// A field of a hash, outside the schema.
    Field(Vec<u8>),
}

struct Operands<'a> {
    definition: &'a Definition,
    all: Vec<Operand>,
}

impl Names for Operands<'_> {
    fn column(&mut self, name: &[u8]) -> Result<usize> {
        let operand = match self.definition.attribute(name) {
            Some(at) => Operand::Attribute(at),
            None if name == b"__key" => Operand::Key,
            None if name == b"__score" || self.definition.is_json => {
                return Err(Error::unsupported("property in FILTER", name));
            }
            None => Operand::Field(name.into()),
        };
        Ok(self.all.iter().position(|known| *known == operand).unwrap_or_else(|| {
            self.all.push(operand);
            self.all.len() - 1
        }))
    }
}

impl KeyFilter {
    pub(crate) fn parse(definition: &Definition, text: &[u8]) -> Result<Self> {
        if text.len() > KEY_FILTER_BYTES_MAX {
            return Err(Error::limit(format_args!(
                "the FILTER of an index may have {KEY_FILTER_BYTES_MAX} bytes"
            )));
        }
        let mut operands = Operands { definition, all: Vec::new() };
        let expression = Expression::parse(text, &mut operands)?;
        Ok(Self { text: text.into(), expression, operands: operands.all })
    }

    /// The fields outside the schema that it reads.
    pub(crate) fn other_fields(&self) -> impl Iterator<Item = &[u8]> {
        self.operands
            .iter()
            .filter_map(|operand| if let Operand::Field(name) = operand { Some(&name[..]) } else { None })
    }
}
