//! The arguments of `FT.CREATE`, parsed.

mod key_filter;

use std::collections::BTreeSet;

use carousel_extensions::json::Path;
use carousel_protocol::Database;
use carousel_protocol::admin::StoredIndex;
use xxhash_rust::xxh3::Xxh3Default;

pub(crate) use self::key_filter::{KeyFilter, Operand};
use crate::error::{Error, Result, shown};
use crate::limits::{ATTRIBUTES_MAX, PREFIXES_MAX};
use crate::text::{Language, STOP_WORDS, folded};
use crate::vector::VectorOptions;
use crate::words::{Words, factor, is, upper};

/// Which keys an index has, and what it knows of them.
pub struct Definition {
    /// The database of the keys.
    pub database: Database,
    /// The name of the index.
    pub name: String,
    /// A hash of the database, the name and the arguments.
    pub fingerprint: u64,
    /// Every key begins with one of these.
    pub prefixes: Vec<Vec<u8>>,
    /// It has `SKIPINITIALSCAN`.
    pub skips_scan: bool,
    pub(crate) is_json: bool,
    pub(crate) language: Language,
    /// A factor of all scores.
    pub(crate) score: f64,
    pub(crate) stop_words: BTreeSet<Vec<u8>>,
    pub(crate) has_own_stop_words: bool,
    pub(crate) attributes: Vec<Attribute>,
    pub(crate) filter: Option<KeyFilter>,
}

/// A field of a hash, or the values at a path of a document.
pub(crate) struct Attribute {
    /// The field or the path.
    pub(crate) identifier: String,
    /// What queries call it.
    pub(crate) name: String,
    pub(crate) path: Option<Path>,
    pub(crate) kind: Kind,
    pub(crate) flags: BTreeSet<Flag>,
}

pub(crate) enum Kind {
    Text { weight: f64 },
    Tag { separator: Option<u8> },
    Numeric,
    Geo,
    Vector(VectorOptions),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flag {
    CaseSensitive,
    Sortable,
    /// It sorts with regard to case.
    Unnormalized,
    NoStem,
    NoIndex,
    /// Suffixes can always be searched, so it changes nothing.
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// Each flag, and the kinds that may have it.
pub(crate) const FLAGS: [(Flag, &str, &[&str]); 8] = [
    (Flag::CaseSensitive, "CASESENSITIVE", &["TAG"]),
    (Flag::Sortable, "SORTABLE", &["TEXT", "TAG", "NUMERIC", "GEO"]),
    (Flag::Unnormalized, "UNF", &["TEXT", "TAG", "NUMERIC", "GEO"]),
    (Flag::NoStem, "NOSTEM", &["TEXT"]),
    (Flag::NoIndex, "NOINDEX", &["TEXT", "TAG", "NUMERIC", "GEO"]),
    (Flag::SuffixTrie, "WITHSUFFIXTRIE", &["TEXT", "TAG"]),
    (Flag::IndexEmpty, "INDEXEMPTY", &["TEXT", "TAG"]),
    (Flag::IndexMissing, "INDEXMISSING", &KINDS),
];
const KINDS: [&str; 5] = ["TEXT", "TAG", "NUMERIC", "GEO", "VECTOR"];

impl Definition {
    /// Parses a stored definition.
    ///
    /// # Errors
    /// It is not valid.
    pub fn parse(stored: &StoredIndex) -> Result<Self> {
        let arguments: Vec<_> = stored.arguments.iter().map(String::as_bytes).collect();
        let mut words = Words(&arguments);
        let mut hash = Xxh3Default::new();
        for word in [&stored.database.to_le_bytes()[..], stored.name.as_bytes()].iter().chain(&arguments) {
            hash.update(word);
            // No text has this byte.
            hash.update(&[0xff]);
        }
        let mut definition = Self {
            database: Database::new(stored.database).ok_or(Error::invalid("DB index is out of range"))?,
            name: stored.name.clone(),
            fingerprint: hash.digest(),
            prefixes: Vec::new(),
            skips_scan: false,
            is_json: false,
            language: Language::ENGLISH,
            score: 1.0,
            stop_words: STOP_WORDS.split(' ').map(Vec::from).collect(),
            has_own_stop_words: false,
            attributes: Vec::new(),
            filter: None,
        };
        let mut filter = None;
        while !words.take("SCHEMA") {
            match words.take("FILTER") {
                true => filter = Some(words.value("FILTER")?),
                false => definition.take_option(&mut words)?,
            }
        }
        let fold = |word: &Vec<u8>| definition.language.fold(&String::from_utf8_lossy(word)).into_bytes();
        definition.stop_words = definition.stop_words.iter().map(fold).collect();
        let mut patterns = 0;
        while let Some(identifier) = words.next() {
            let attribute = Attribute::parse(identifier, &mut words, definition.is_json)?;
            if definition.attributes.iter().any(|other| other.name == attribute.name) {
                let name = shown(attribute.name.as_bytes());
                return Err(Error::Refused(format!("Duplicate field in schema - {name}")));
            }
            patterns += attribute.path.as_ref().map_or(0, Path::patterns);
            definition.attributes.push(attribute);
            if definition.attributes.len() > ATTRIBUTES_MAX || patterns > Path::PATTERNS_MAX {
                break;
            }
        }
        if !(1..=ATTRIBUTES_MAX).contains(&definition.attributes.len()) {
            return Err(Error::invalid(format_args!("a SCHEMA must have 1 to {ATTRIBUTES_MAX} attributes")));
        }
        if patterns > Path::PATTERNS_MAX {
            return Err(Error::limit("the paths of the SCHEMA have too many patterns"));
        }
        match definition.prefixes.len() {
            0 => definition.prefixes.push(Vec::new()),
            1..=PREFIXES_MAX => {}
            _ => return Err(Error::limit(format_args!("an index may have {PREFIXES_MAX} prefixes"))),
        }
        definition.filter = filter.map(|text| KeyFilter::parse(&definition, text)).transpose()?;
        Ok(definition)
    }

    fn take_option(&mut self, words: &mut Words<'_>) -> Result<()> {
        let option = words.next().ok_or(Error::invalid("the index has no SCHEMA"))?;
        match &*upper(option) {
            "ON" => match words.value("ON")? {
                kind if is(kind, "HASH") || is(kind, "JSON") => self.is_json = is(kind, "JSON"),
                other => return Err(Error::unsupported("type of key", other)),
            },
            "PREFIX" => self.prefixes.extend(words.counted("PREFIX")?.0.iter().map(|prefix| prefix.to_vec())),
            "LANGUAGE" => self.language = Language::named(words.value("LANGUAGE")?)?,
            "SCORE" => self.score = factor("SCORE", words.value("SCORE")?)?,
            "STOPWORDS" => {
                self.stop_words = words.counted("STOPWORDS")?.0.iter().map(|word| word.to_vec()).collect();
                self.has_own_stop_words = true;
            }
            "SKIPINITIALSCAN" => self.skips_scan = true,
            // These only change how Redis stores an index.
            "NOHL" | "MAXTEXTFIELDS" => {}
            _ => return Err(Error::unsupported("option of FT.CREATE", option)),
        }
        Ok(())
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The number of the attribute that has this name, or else this identifier.
    pub(crate) fn attribute(&self, name: &[u8]) -> Option<usize> {
        let named = self.attributes.iter().position(|one| one.name.as_bytes() == name);
        named.or_else(|| self.attributes.iter().position(|one| one.identifier.as_bytes() == name))
    }
}

impl Attribute {
    fn parse(identifier: &[u8], words: &mut Words<'_>, is_json: bool) -> Result<Self> {
        let name = if words.take("AS") { words.value("AS")? } else { identifier };
        // A word in the place of an attribute is often an option of the one before.
        let unknown = || Error::unsupported("attribute option, or attribute without a type", identifier);
        let kind = words.next().ok_or_else(unknown)?;
        let mut kind = match &*upper(kind) {
            "TEXT" => Kind::Text { weight: 1.0 },
            "TAG" => Kind::Tag { separator: (!is_json).then_some(b',') },
            "NUMERIC" => Kind::Numeric,
            "GEO" => Kind::Geo,
            "VECTOR" => Kind::Vector(VectorOptions::parse(words)?),
            _ => {
                return Err(Error::unsupported(&format!("option '{}' or its type", shown(identifier)), kind));
            }
        };
        let mut flags = BTreeSet::new();
        loop {
            let flag = FLAGS.iter().find(|(_, name, kinds)| kinds.contains(&kind.name()) && words.take(name));
            match (&mut kind, flag) {
                (_, Some((flag, ..))) => _ = flags.insert(*flag),
                // The next attribute may be called `weight`.
                _ if words
                    .0
                    .get(1)
                    .is_some_and(|next| KINDS.iter().chain(&["AS"]).any(|word| is(next, word))) =>
                {
                    break;
                }
                (Kind::Text { weight }, _) if words.take("WEIGHT") => {
                    *weight = factor("WEIGHT", words.value("WEIGHT")?)?
                }
                (Kind::Tag { separator }, _) if words.take("SEPARATOR") => match words.value("SEPARATOR")? {
                    [byte] => *separator = Some(*byte),
                    // As `FT.INFO` shows it.
                    [] => *separator = None,
                    _ => return Err(Error::invalid("SEPARATOR must be one ASCII character")),
                },
                _ => break,
            }
        }
        let path = is_json.then(|| Path::parse(identifier)).transpose();
        let [identifier, name] = [identifier, name].map(|text| String::from_utf8_lossy(text).into_owned());
        Ok(Self {
            identifier,
            name,
            path: path.map_err(|error| Error::Refused(error.0.into()))?,
            kind,
            flags,
        })
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// A tag as it is indexed and searched.
    pub(crate) fn tag(&self, text: &[u8]) -> Vec<u8> {
        if self.has(Flag::CaseSensitive) { text.into() } else { folded(text) }
    }

    /// A text as it is sorted.
    pub(crate) fn sort_text(&self, text: &[u8]) -> Vec<u8> {
        if self.has(Flag::Unnormalized) { text.into() } else { self.tag(text) }
    }
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Text { .. } => "TEXT",
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Vector(_) => "VECTOR",
        }
    }
}
