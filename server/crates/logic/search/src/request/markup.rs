//! The options `HIGHLIGHT` and `SUMMARIZE`.

use std::collections::BTreeSet;

use super::attribute_of;
use crate::definition::{Definition, Kind};
use crate::error::Result;
use crate::limits::RESULTS_MAX;
use crate::words::Words;

#[derive(Default)]
pub(crate) struct Markup {
    pub(crate) highlight: Option<Highlight>,
    pub(crate) summary: Option<Summary>,
}

pub(crate) struct Highlight {
    pub(crate) attributes: BTreeSet<usize>,
    pub(crate) open: Vec<u8>,
    pub(crate) close: Vec<u8>,
}

pub(crate) struct Summary {
    pub(crate) attributes: BTreeSet<usize>,
    pub(crate) fragments: usize,
    /// The words of a fragment besides its first match.
    pub(crate) context_words: usize,
    pub(crate) separator: Vec<u8>,
}

impl Markup {
    pub(crate) fn is_wanted(&self) -> bool {
        self.highlight.is_some() || self.summary.is_some()
    }
}

impl Highlight {
    /// `[FIELDS count field ...] [TAGS open close]`
    pub(super) fn parse(definition: &Definition, words: &mut Words<'_>) -> Result<Self> {
        let attributes = fields(definition, words)?;
        let (open, close): (&[u8], &[u8]) =
            if words.take("TAGS") { (words.value("TAGS")?, words.value("TAGS")?) } else { (b"<b>", b"</b>") };
        Ok(Self { attributes, open: open.into(), close: close.into() })
    }
}

impl Summary {
    /// `[FIELDS count field ...] [FRAGS count] [LEN words] [SEPARATOR text]`
    pub(super) fn parse(definition: &Definition, words: &mut Words<'_>) -> Result<Self> {
        let attributes = fields(definition, words)?;
        let mut summary = Self { attributes, fragments: 3, context_words: 20, separator: b"... ".into() };
        loop {
            if words.take("FRAGS") {
                summary.fragments = words.integer("FRAGS", 1..=RESULTS_MAX)? as usize;
            } else if words.take("LEN") {
                summary.context_words = words.integer("LEN", 0..=RESULTS_MAX)? as usize;
            } else if words.take("SEPARATOR") {
                summary.separator = words.value("SEPARATOR")?.into();
            } else {
                return Ok(summary);
            }
        }
    }
}

/// The attributes of `FIELDS`, or else all texts.
fn fields(definition: &Definition, words: &mut Words<'_>) -> Result<BTreeSet<usize>> {
    let names = if words.take("FIELDS") { words.counted("FIELDS")?.0 } else { &[] };
    let all = &definition.attributes;
    match names {
        [] => Ok((0..all.len()).filter(|at| matches!(all[*at].kind, Kind::Text { .. })).collect()),
        _ => names.iter().map(|name| attribute_of(definition, name, "TEXT")).collect(),
    }
}
