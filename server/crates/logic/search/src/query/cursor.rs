//! Reads the text of a query: punctuation, words, numbers and parameters.

use std::collections::BTreeMap;

use crate::error::{Error, Result, shown};
use crate::limits::PARAMETER_BYTES_MAX;
use crate::text::{is_in_word, is_letter};
use crate::words::number;

pub(super) struct Cursor<'a> {
    text: &'a str,
    pub(super) rest: &'a str,
    parameters: &'a BTreeMap<&'a [u8], &'a [u8]>,
    parameter_bytes: usize,
}

impl<'a> Cursor<'a> {
    pub(super) fn new(text: &'a str, parameters: &'a BTreeMap<&'a [u8], &'a [u8]>) -> Self {
        Self { text, rest: text, parameters, parameter_bytes: 0 }
    }

    /// A syntax error at the current position.
    pub(super) fn error(&self, what: impl std::fmt::Display) -> Error {
        Error::invalid(format_args!("Syntax error at offset {}: {what}", self.text.len() - self.rest.len()))
    }

    /// Whether the character before the position ends a word.
    pub(super) fn follows_letter(&self) -> bool {
        self.text[..self.text.len() - self.rest.len()].ends_with(is_in_word)
    }

    /// The next character after spaces.
    pub(super) fn peek(&mut self) -> Option<char> {
        self.rest = self.rest.trim_start();
        self.rest.chars().next()
    }

    pub(super) fn next_char(&mut self) -> Option<char> {
        let char = self.rest.chars().next()?;
        self.rest = &self.rest[char.len_utf8()..];
        Some(char)
    }

    /// Takes a token that stands right here.
    pub(super) fn take_here(&mut self, token: &str) -> bool {
        let is_there = self.rest.get(..token.len()).is_some_and(|next| next.eq_ignore_ascii_case(token));
        self.rest = &self.rest[if is_there { token.len() } else { 0 }..];
        is_there
    }

    /// Takes a token after spaces.
    pub(super) fn take(&mut self, token: &str) -> bool {
        let before = self.rest;
        self.peek();
        let is_there = self.take_here(token);
        self.rest = if is_there { self.rest } else { before };
        is_there
    }

    /// Takes both tokens or none.
    pub(super) fn take_both(&mut self, first: &str, second: &str) -> bool {
        let before = self.rest;
        let are_there = self.take(first) && self.take(second);
        self.rest = if are_there { self.rest } else { before };
        are_there
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        self.peek();
        if self.take(token) { Ok(()) } else { Err(self.error(format_args!("expected '{token}'"))) }
    }

    /// The wanted characters and those after a backslash, without the backslashes.
    pub(super) fn take_while(&mut self, is_wanted: impl Fn(char) -> bool) -> String {
        let mut text = String::new();
        while self.rest.starts_with(|char| char == '\\' || is_wanted(char)) {
            let char = self.next_char();
            text.extend(if char == Some('\\') { self.next_char() } else { char });
        }
        text
    }

    /// The characters of a word, with their backslashes.
    pub(super) fn word(&mut self) -> &'a str {
        let before = self.rest;
        self.take_while(is_in_word);
        &before[..before.len() - self.rest.len()]
    }

    /// What stands between two quotes, with its backslashes.
    pub(super) fn quoted(&mut self) -> Result<&'a str> {
        let quote = self.next_char();
        let inside = self.rest;
        self.take_while(|char| Some(char) != quote);
        let inside = &inside[..inside.len() - self.rest.len()];
        self.next_char().map(|_| inside).ok_or_else(|| self.error("expected the closing quote"))
    }

    /// The value of the parameter whose name follows. The `$` has been taken.
    pub(super) fn parameter(&mut self) -> Result<&'a [u8]> {
        let before = self.rest;
        let name = self.take_while(is_letter);
        let Some(value) = self.parameters.get(name.as_bytes()) else {
            self.rest = before;
            return Err(self.error(format_args!("No such parameter '{}'", shown(name.as_bytes()))));
        };
        self.parameter_bytes += value.len();
        if self.parameter_bytes > PARAMETER_BYTES_MAX {
            return Err(Error::limit(format_args!(
                "a query may use {PARAMETER_BYTES_MAX} bytes of parameters"
            )));
        }
        Ok(value)
    }

    /// A parameter's value, or the text up to a space or a closing mark.
    pub(super) fn value(&mut self) -> Result<Vec<u8>> {
        if self.take("$") {
            return self.parameter().map(Vec::from);
        }
        self.peek();
        let text = self.take_while(|char| !char.is_whitespace() && !"()[]{};,|".contains(char));
        if text.is_empty() { Err(self.error("expected a value")) } else { Ok(text.into()) }
    }

    pub(super) fn number(&mut self) -> Result<f64> {
        self.peek();
        let before = self.rest;
        let sign = if self.take_here("-") { -1.0 } else { 1.0 };
        self.take_here("+");
        number(&self.value()?).map(|number| sign * number).ok_or_else(|| {
            self.rest = before;
            self.error("expected a number")
        })
    }
}
