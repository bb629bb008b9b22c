//! Splits text into terms.

use rust_stemmers::{Algorithm, Stemmer};

use crate::error::{Error, Result};
use crate::words::is;

/// The words that are left out unless an index names its own.
pub(crate) const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the \
    their then there these they this to was will with";

/// A longer term is its own stem.
const STEMMED_BYTES_MAX: usize = 64;

#[derive(Clone, Copy)]
pub(crate) struct Language(pub(crate) &'static str, Algorithm);

impl Language {
    pub(crate) const ENGLISH: Self = Self("english", Algorithm::English);

    pub(crate) const ALL: [Self; 18] = [
        Self("arabic", Algorithm::Arabic),
        Self("danish", Algorithm::Danish),
        Self("dutch", Algorithm::Dutch),
        Self::ENGLISH,
        Self("finnish", Algorithm::Finnish),
        Self("french", Algorithm::French),
        Self("german", Algorithm::German),
        Self("greek", Algorithm::Greek),
        Self("hungarian", Algorithm::Hungarian),
        Self("italian", Algorithm::Italian),
        Self("norwegian", Algorithm::Norwegian),
        Self("portuguese", Algorithm::Portuguese),
        Self("romanian", Algorithm::Romanian),
        Self("russian", Algorithm::Russian),
        Self("spanish", Algorithm::Spanish),
        Self("swedish", Algorithm::Swedish),
        Self("tamil", Algorithm::Tamil),
        Self("turkish", Algorithm::Turkish),
    ];

    pub(crate) fn named(name: &[u8]) -> Result<Self> {
        Self::ALL.into_iter().find(|one| is(name, one.0)).ok_or_else(|| Error::unsupported("language", name))
    }

    pub(crate) fn stem(self, term: &[u8]) -> Vec<u8> {
        match str::from_utf8(term) {
            Ok(word) if word.len() <= STEMMED_BYTES_MAX => {
                Stemmer::create(self.1).stem(word).as_bytes().into()
            }
            _ => term.into(),
        }
    }
}

/// Whether a character is part of a word without a backslash.
pub(crate) fn is_letter(char: char) -> bool {
    match char {
        '\0'..='\u{bf}' => char.is_alphanumeric() || char == '_',
        // Punctuation.
        '\u{2000}'..='\u{206f}' | '\u{3000}'..='\u{3003}' | '\u{feff}' | '\u{fffd}' => false,
        _ => true,
    }
}

/// Appends a character in lower case. Unlike [`str::to_lowercase`], it does not depend on where a prefix ends.
fn push_folded(text: &mut String, char: char) {
    match char {
        '\0'..='\x7f' => text.push(char.to_ascii_lowercase()),
        'ς' => text.push('σ'),
        _ => text.extend(char.to_lowercase()),
    }
}

/// The text in lower case.
pub(crate) fn folded(text: &[u8]) -> Vec<u8> {
    match str::from_utf8(text) {
        Ok(text) if !text.is_ascii() => {
            let mut lower = String::with_capacity(text.len());
            text.chars().for_each(|char| push_folded(&mut lower, char));
            lower.into_bytes()
        }
        _ => text.to_ascii_lowercase(),
    }
}

/// Moves the next word of `rest` to `word`, in lower case. Returns false at the end.
pub(crate) fn next_word(rest: &mut &str, word: &mut String) -> bool {
    let mut chars = rest.chars();
    word.clear();
    while let Some(char) = chars.next() {
        match char {
            '\\' => chars.next().into_iter().for_each(|escaped| push_folded(word, escaped)),
            _ if is_letter(char) => push_folded(word, char),
            _ if word.is_empty() => {}
            _ => break,
        }
    }
    *rest = chars.as_str();
    !word.is_empty()
}
