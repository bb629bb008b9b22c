//! Splits text into terms.

use std::ops::Range;

use caseless::Caseless as _;
use rust_stemmers::{Algorithm, Stemmer};
use unicode_normalization::UnicodeNormalization as _;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};
use unicode_segmentation::UnicodeSegmentation as _;

use crate::error::{Error, Result};
use crate::words::is;

/// The words that are left out unless an index names its own.
pub(crate) const STOP_WORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the \
    their then there these they this to was will with";

/// A longer term is its own stem.
const STEMMED_BYTES_MAX: usize = 64;

#[derive(Clone, Copy)]
pub(crate) struct Language(pub(crate) &'static str, Option<Algorithm>);

impl Language {
    pub(crate) const ENGLISH: Self = Self("english", Some(Algorithm::English));

    pub(crate) const ALL: [Self; 19] = [
        Self("arabic", Some(Algorithm::Arabic)),
        Self("chinese", None),
        Self("danish", Some(Algorithm::Danish)),
        Self("dutch", Some(Algorithm::Dutch)),
        Self::ENGLISH,
        Self("finnish", Some(Algorithm::Finnish)),
        Self("french", Some(Algorithm::French)),
        Self("german", Some(Algorithm::German)),
        Self("greek", Some(Algorithm::Greek)),
        Self("hungarian", Some(Algorithm::Hungarian)),
        Self("italian", Some(Algorithm::Italian)),
        Self("norwegian", Some(Algorithm::Norwegian)),
        Self("portuguese", Some(Algorithm::Portuguese)),
        Self("romanian", Some(Algorithm::Romanian)),
        Self("russian", Some(Algorithm::Russian)),
        Self("spanish", Some(Algorithm::Spanish)),
        Self("swedish", Some(Algorithm::Swedish)),
        Self("tamil", Some(Algorithm::Tamil)),
        Self("turkish", Some(Algorithm::Turkish)),
    ];

    pub(crate) fn named(name: &[u8]) -> Result<Self> {
        Self::ALL.into_iter().find(|one| is(name, one.0)).ok_or_else(|| Error::unsupported("language", name))
    }

    pub(crate) fn stem(self, term: &[u8]) -> Vec<u8> {
        match (str::from_utf8(term), self.1) {
            (Ok(word), Some(algorithm)) if word.len() <= STEMMED_BYTES_MAX => {
                Stemmer::create(algorithm).stem(word).as_bytes().into()
            }
            _ => term.into(),
        }
    }

    /// A word as it is indexed: with full case folding, in the normal form NFKC.
    pub(crate) fn fold(self, word: &str) -> String {
        if word.is_ascii() {
            return word.to_ascii_lowercase();
        }
        // Without `stream_safe`, a run of combining marks of any length would be buffered and sorted.
        let tailored = word.stream_safe().nfkc().map(|char| match char {
            'I' if self.1 == Some(Algorithm::Turkish) => 'ı',
            'İ' => 'i',
            _ => char,
        });
        tailored.nfd().default_case_fold().nfkc().collect()
    }

    /// The term of a Turkish word in its other case, if that differs. ASCII words fold alike in all languages, so `KIR` is
    /// indexed as `kir`, although it is the upper case of `kır`.
    pub(crate) fn other_case(self, word: &str) -> Option<String> {
        match self.1 {
            Some(Algorithm::Turkish) if word.is_ascii() => Some(self.fold(&word.replace('I', "ı"))),
            Some(Algorithm::Turkish) if !word.contains('i') => Some(self.fold(&word.to_uppercase())),
            _ => None,
        }
        .filter(|other| *other != self.fold(word))
    }
}

/// Reads the words of a text.
///
/// Spaces and punctuation separate runs of characters. Unicode's word boundaries (UAX #29) divide a run further, which makes
/// a word of each character in scripts without spaces. A character after a backslash joins the words around it.
pub(crate) struct Splitter<'a> {
    text: &'a str,
    language: Language,
    at: usize,
    /// The end of the last run that was found, so that a long one is scanned once.
    run_end: usize,
    word: String,
}

impl<'a> Splitter<'a> {
    pub(crate) fn new(text: &'a str, language: Language) -> Self {
        Self { text, language, at: 0, run_end: 0, word: String::new() }
    }

    /// The next word, folded, and its place in the text.
    pub(crate) fn next(&mut self) -> Option<(&[u8], Range<usize>)> {
        self.at += self.text[self.at..].find(|char| char == '\\' || is_in_word(char))?;
        let start = self.at;
        self.word.clear();
        self.take_segment();
        while let Some(rest) = self.text[self.at..].strip_prefix('\\') {
            let escaped = rest.chars().next();
            self.word.extend(escaped);
            self.at += 1 + escaped.map_or(0, char::len_utf8);
            self.take_segment();
        }
        match self.word.is_ascii() {
            true => self.word.make_ascii_lowercase(),
            false => self.word = self.language.fold(&self.word),
        }
        (!self.word.is_empty()).then_some((self.word.as_bytes(), start..self.at))
    }

    fn take_segment(&mut self) {
        let rest = &self.text[self.at..];
        let is_new_run = self.at >= self.run_end;
        if is_new_run {
            self.run_end = self.at + rest.find(|char| !is_in_word(char)).unwrap_or(rest.len());
        }
        let run = &self.text[self.at..self.run_end];
        let segment =
            if is_new_run && run.is_ascii() { run } else { run.split_word_bounds().next().unwrap_or(run) };
        self.word.push_str(segment);
        self.at += segment.len();
    }
}

/// Whether a character is part of a word without a backslash.
pub(crate) fn is_in_word(char: char) -> bool {
    use GeneralCategoryGroup::{Punctuation, Separator};
    is_letter(char) && (char.is_ascii() || !matches!(char.general_category_group(), Punctuation | Separator))
}

/// Whether a character is part of a name without a backslash.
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

/// A tag or a sort key in lower case. Unlike words, these keep all other differences.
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
