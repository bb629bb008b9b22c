//! Parses words, phrases and tags, and the patterns that stand for several.

use std::rc::Rc;

use super::cursor::Cursor;
use super::parser::{Parsed, Parser, joined};
use super::{Glob, Leaf, Node, Pattern, Proximity};
use crate::definition::Flag;
use crate::error::{Error, Result};
use crate::limits::{PATTERN_BYTES_MAX, QUERY_BYTES_MAX};
use crate::text::{Splitter, is_in_word, is_letter};

impl Parser<'_> {
    /// `:{tag | ...}`
    pub(super) fn tags(&mut self, attribute: usize) -> Result<Node> {
        self.cursor.expect(":")?;
        self.cursor.expect("{")?;
        let attributes = Rc::<[usize]>::from([attribute]);
        let mut nodes = Vec::new();
        while nodes.is_empty() || self.cursor.take("|") {
            for (pattern, text) in self.tag(attribute)? {
                nodes.push(Node::Term(self.query.leaves.len()));
                self.query.leaves.push(Leaf { attributes: attributes.clone(), pattern, text, weight: None });
            }
        }
        self.cursor.expect("}").map(|()| Node::Any(nodes))
    }

    /// The readings of one tag. A parameter with backslashes has two, since clients send both escaped and literal values.
    fn tag(&mut self, at: usize) -> Result<Vec<(Pattern, Vec<u8>)>> {
        let attribute = &self.definition.attributes[at];
        let is_suffix = self.cursor.take("*");
        let mut texts = match self.cursor.peek() {
            Some('$') => {
                let value = self.cursor.value()?;
                vec![Self::unescaped(&value), value]
            }
            Some('"' | '\'') => {
                let inside = self.cursor.quoted()?;
                vec![self.without_backslashes(inside).into()]
            }
            None | Some('|' | '}') => return Err(self.cursor.error("expected a tag")),
            _ if self.cursor.rest.starts_with("w'") => {
                if is_suffix {
                    return Err(self.cursor.error("expected a tag"));
                }
                return Ok(vec![self.wildcard(|text| attribute.tag(text.as_bytes()))?]);
            }
            _ => vec![self.cursor.take_while(|char| !"|{}*".contains(char)).into()],
        };
        texts.dedup();
        let pattern = affix(is_suffix, self.cursor.take_here("*"));
        let reading = |text: &Vec<u8>| {
            let text = if pattern == Pattern::Exact { text.trim_ascii() } else { text };
            if text.is_empty() {
                self.require(at, Flag::IndexEmpty, "an empty tag needs INDEXEMPTY")?;
            }
            Ok((pattern.clone(), attribute.tag(text)))
        };
        texts.iter().map(reading).collect()
    }

    /// A word, a prefix, a suffix, a parameter, or `*` alone.
    pub(super) fn word(&mut self) -> Parsed {
        let is_suffix = self.cursor.take("*");
        let (text, is_parameter) = match self.cursor.take_here("$") {
            true => (String::from_utf8_lossy(self.cursor.parameter()?), true),
            false => (self.cursor.word().into(), false),
        };
        let mut spellings = match is_parameter {
            true => vec![text.to_string(), String::from_utf8_lossy(&Self::unescaped(text.as_bytes())).into()],
            false => vec![self.without_backslashes(&text)],
        };
        if spellings[0].is_empty() {
            return if is_suffix {
                Ok(Some(Node::Everything))
            } else {
                Err(self.cursor.error("expected a word"))
            };
        }
        let is_prefix = self.cursor.take_here("*");
        let language = self.definition.language;
        // Punctuation in a parameter counts as escaped.
        if !text.is_ascii()
            && (!is_parameter || text.chars().all(|one| is_in_word(one) || is_letter(one)))
            && Splitter::new(&text, language).next().is_some_and(|(_, first)| first.end < text.len())
        {
            return self.adjacent(&text, (is_suffix, is_prefix));
        }
        spellings.dedup();
        spellings.extend(language.other_case(&spellings[0]));
        let mut nodes = Vec::new();
        for term in spellings.iter().map(|word| language.fold(word).into_bytes()) {
            let pattern = match (affix(is_suffix, is_prefix), self.options.language) {
                (Pattern::Exact, _) if self.is_stop_word(&term) => return Ok(None),
                (Pattern::Exact, Some(language)) => Pattern::Stem(language.stem(&term)),
                (pattern, _) => pattern,
            };
            nodes.push(Node::Term(self.leaf(pattern, term)));
        }
        Ok(joined(nodes, Node::Any))
    }

    pub(super) fn phrase(&mut self, text: &str) -> Parsed {
        if !text.is_empty() {
            return self.adjacent(text, (false, false));
        }
        if !self.texts.iter().any(|at| self.definition.attributes[*at].has(Flag::IndexEmpty)) {
            return Err(self.cursor.error("an empty text needs INDEXEMPTY"));
        }
        Ok(Some(Node::Term(self.leaf(Pattern::Exact, Vec::new()))))
    }

    /// The words of a text next to each other. The first may be a suffix, and the last a prefix.
    fn adjacent(&mut self, text: &str, (is_suffix, is_prefix): (bool, bool)) -> Parsed {
        let mut leaves = Vec::new();
        let mut splitter = Splitter::new(text, self.definition.language);
        while let Some((word, place)) = splitter.next() {
            let pattern = affix(is_suffix && place.start == 0, is_prefix && place.end == text.len());
            if pattern != Pattern::Exact || !self.is_stop_word(word) {
                leaves.push(self.leaf(pattern, word.into()));
            }
            // Only parameters can have so many.
            if self.query.leaves.len() > QUERY_BYTES_MAX {
                return Err(Error::limit(format_args!("a query may have {QUERY_BYTES_MAX} words")));
            }
        }
        Ok(match leaves[..] {
            [] => None,
            [leaf] => Some(Node::Term(leaf)),
            _ if is_suffix || is_prefix => {
                let mut node = Node::All(leaves.into_iter().map(Node::Term).collect());
                self.constrain(&mut node, Proximity { slop: Some(0), is_ordered: true })?;
                Some(node)
            }
            _ => Some(Node::Phrase(leaves)),
        })
    }

    /// `%word%`, with one to three `%` on each side.
    pub(super) fn fuzzy(&mut self) -> Parsed {
        let edits = (0..3).take_while(|_| self.cursor.take("%")).count();
        let word = match self.cursor.take_here("$") {
            true => String::from_utf8_lossy(self.cursor.parameter()?).into(),
            false => self.cursor.take_while(is_in_word),
        };
        if word.is_empty() {
            return Err(self.cursor.error("expected a word after one to three '%'"));
        }
        (0..edits).try_for_each(|_| self.cursor.expect("%"))?;
        let term = self.definition.language.fold(&word).into_bytes();
        self.admit_pattern(&term)?;
        Ok(Some(Node::Term(self.leaf(Pattern::Fuzzy(edits), term))))
    }

    /// `w'pattern'` or `w'$parameter'`. Also returns the text before the first wildcard.
    pub(super) fn wildcard(&mut self, fold: impl Fn(&str) -> Vec<u8>) -> Result<(Pattern, Vec<u8>)> {
        self.cursor.expect("w")?;
        let text = if self.cursor.take_here("'$") {
            let value = self.cursor.parameter()?;
            self.cursor.expect("'")?;
            fold(&String::from_utf8_lossy(value))
        } else {
            fold(self.cursor.quoted()?)
        };
        self.admit_pattern(&text)?;
        let text = String::from_utf8_lossy(&text);
        let mut chars = text.chars();
        let mut globs = Vec::new();
        while let Some(char) = chars.next() {
            globs.push(match char {
                '*' => Glob::Many,
                '?' => Glob::One,
                '\\' => Glob::Char(chars.next().unwrap_or(char)),
                _ => Glob::Char(char),
            });
        }
        let prefix: String = globs
            .iter()
            .map_while(|glob| if let Glob::Char(char) = glob { Some(char) } else { None })
            .collect();
        Ok((Pattern::Wildcard(globs), prefix.into()))
    }

    fn admit_pattern(&mut self, text: &[u8]) -> Result<()> {
        if text.len() > PATTERN_BYTES_MAX {
            return Err(Error::limit(format_args!(
                "a fuzzy or wildcard term may have {PATTERN_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }

    fn without_backslashes(&self, text: &str) -> String {
        Cursor::new(text, &self.options.parameters).take_while(|_| true)
    }

    /// A parameter's value without the backslashes before punctuation and spaces.
    fn unescaped(value: &[u8]) -> Vec<u8> {
        let mut bytes = value.iter().copied().peekable();
        let mut text = Vec::with_capacity(value.len());
        while let Some(byte) = bytes.next() {
            let escaped =
                bytes.next_if(|next| byte == b'\\' && (next.is_ascii_punctuation() || *next == b' '));
            text.push(escaped.unwrap_or(byte));
        }

        text
    }

    fn is_stop_word(&self, word: &[u8]) -> bool {
        !self.options.keeps_stop_words && self.definition.stop_words.contains(word)
    }

    pub(super) fn leaf(&mut self, pattern: Pattern, text: Vec<u8>) -> usize {
        self.query.leaves.push(Leaf { attributes: self.texts.clone(), pattern, text, weight: Some(1.0) });
        self.query.leaves.len() - 1
    }
}

/// The pattern of a word that may have a `*` before it or after it.
fn affix(has_before: bool, has_after: bool) -> Pattern {
    match (has_before, has_after) {
        (true, true) => Pattern::Infix,
        (true, false) => Pattern::Suffix,
        (false, true) => Pattern::Prefix,
        (false, false) => Pattern::Exact,
    }
}
