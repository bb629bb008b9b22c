//! What an index has of one attribute.

use roaring::RoaringBitmap;

use super::numbers::Numbers;
use super::terms::{GAP, Terms};
use crate::column::Column;
use crate::definition::{Attribute, Definition, Flag, Kind};
use crate::document::{Field, Loads};
use crate::pace::Pace;
use crate::text::Splitter;
use crate::value::Value;
use crate::vector::Vectors;

/// The estimated memory of a document in the columns of one attribute.
const DOC_BYTES: usize = 16;

/// Only the part for the attribute's kind is used.
#[derive(Default)]
pub(crate) struct FieldIndex {
    pub(crate) present: RoaringBitmap,
    pub(crate) terms: Terms,
    pub(crate) numbers: Numbers,
    pub(crate) vectors: Option<Box<Vectors>>,
    /// The first text of each document, if the attribute is `SORTABLE`.
    first_texts: Texts,
    /// The sort keys of those that are not ASCII. The others take no longer to fold than to copy.
    sort_keys: Texts,
    /// The documents with [`Loads::Other`].
    loading_otherwise: RoaringBitmap,
}

/// At most one text per document.
#[derive(Default)]
struct Texts {
    column: Column<Option<Box<[u8]>>>,
    bytes: usize,
}

impl Texts {
    #[inline]
    fn get(&self, doc: u32) -> Option<&[u8]> {
        // Queries go through the documents in ascending order, but the texts lie anywhere in memory.
        if let Some(Some(ahead)) = self.column.get(doc.wrapping_add(8)) {
            carousel_store::prefetch(ahead.as_ptr());
        }
        self.column.get(doc)?.as_deref()
    }

    fn set(&mut self, doc: u32, new: Option<Box<[u8]>>) {
        let bytes = |text: &Option<Box<[u8]>>| text.as_ref().map_or(0, |text| 24 + text.len());
        if new.is_some() || doc < self.column.len() {
            self.bytes += bytes(&new);
            self.bytes -= bytes(&std::mem::replace(&mut self.column[doc], new));
        }
    }
}

impl FieldIndex {
    pub(super) fn new(definition: &Definition, attribute: &Attribute) -> Self {
        let is_stemmed = matches!(attribute.kind, Kind::Text { .. }) && !attribute.has(Flag::NoStem);
        let vectors = if let Kind::Vector(options) = attribute.kind {
            Some(Vectors::new(options).into())
        } else {
            None
        };
        Self { terms: Terms::new(is_stemmed.then_some(definition.language)), vectors, ..Self::default() }
    }

    pub(super) fn bytes(&self, docs: usize) -> usize {
        let texts = self.first_texts.bytes + self.sort_keys.bytes;
        let others = || self.terms.bytes() + self.numbers.bytes() + texts + DOC_BYTES * docs;
        self.vectors.as_ref().map_or_else(others, |vectors| vectors.bytes())
    }

    /// What a document is sorted by, for a number or a `SORTABLE` text.
    #[inline]
    pub(crate) fn sort_value(&self, attribute: &Attribute, doc: u32) -> Value {
        if let Some(number) = self.numbers.of(doc).first() {
            return Value::Number(*number);
        }
        match (self.sort_keys.get(doc), self.first_texts.get(doc)) {
            (Some(key), _) => Value::Text(key.to_vec()),
            (_, Some(text)) => Value::Text(attribute.sort_text(text)),
            _ => Value::Null,
        }
    }

    /// What an aggregation would load from the document's key, if the index has it.
    #[inline]
    pub(crate) fn loaded_value(&self, attribute: &Attribute, doc: u32) -> Option<Value> {
        match attribute.kind {
            _ if self.loading_otherwise.contains(doc) => None,
            // A missing number may be an empty text in the key.
            Kind::Numeric => self.numbers.of(doc).first().copied().map(Value::Number),
            Kind::Text { .. } | Kind::Tag { .. } if attribute.has(Flag::Sortable) => {
                Some(self.first_texts.get(doc).map_or(Value::Null, |text| Value::Text(text.into())))
            }
            _ => None,
        }
    }

    /// Replaces what it has of a document. Returns the number of words.
    pub(super) async fn set(
        &mut self,
        (definition, attribute): (&Definition, &Attribute),
        doc: u32,
        field: Field,
        pace: &Pace<'_>,
    ) -> usize {
        match field {
            Field::Missing => self.present.remove(doc),
            _ => self.present.insert(doc),
        };
        match field {
            Field::Texts(_, Loads::Other) | Field::Numbers(_, Loads::Other) => {
                self.loading_otherwise.insert(doc)
            }
            _ => self.loading_otherwise.remove(doc),
        };
        match (&mut self.vectors, field) {
            (Some(vectors), Field::Vector(vector)) => vectors.set(doc, Some(vector)),
            (Some(vectors), _) => vectors.set(doc, None),
            (None, Field::Numbers(numbers, _)) => self.numbers.set(doc, numbers, pace).await,
            (None, _) if matches!(attribute.kind, Kind::Numeric | Kind::Geo) => {
                self.numbers.set(doc, Vec::new(), pace).await
            }
            (None, Field::Texts(texts, _)) => {
                return self.set_texts((definition, attribute), doc, &texts, pace).await;
            }
            (None, _) => return self.set_texts((definition, attribute), doc, &[], pace).await,
        }
        0
    }

    async fn set_texts(
        &mut self,
        (definition, attribute): (&Definition, &Attribute),
        doc: u32,
        texts: &[Vec<u8>],
        pace: &Pace<'_>,
    ) -> usize {
        if attribute.has(Flag::Sortable) {
            let is_slow_to_fold = |text: &&Vec<u8>| !text.is_ascii() && !attribute.has(Flag::Unnormalized);
            self.first_texts.set(doc, texts.first().map(|text| text[..].into()));
            self.sort_keys
                .set(doc, texts.first().filter(is_slow_to_fold).map(|text| attribute.sort_text(text).into()));
        }
        self.terms.remove(doc, pace).await;
        let mut terms = Vec::new();
        let mut words = 0;
        let keeps_empty = attribute.has(Flag::IndexEmpty);
        for text in texts.iter().take_while(|_| !attribute.has(Flag::NoIndex)) {
            if let Kind::Tag { separator } = attribute.kind {
                for tag in text.split(|byte| Some(*byte) == separator).map(<[u8]>::trim_ascii) {
                    terms.extend(
                        (keeps_empty || !tag.is_empty()).then(|| self.terms.add(doc, &attribute.tag(tag))),
                    );
                    pace.work(400 + tag.len()).await;
                }
                continue;
            }
            terms.extend((!terms.is_empty()).then_some(GAP));
            terms.extend((keeps_empty && text.is_empty()).then(|| self.terms.add(doc, b"")));
            let text = String::from_utf8_lossy(text);
            let mut splitter = Splitter::new(&text, definition.language);
            while let Some((word, _)) = splitter.next() {
                if !definition.stop_words.contains(word) {
                    terms.push(self.terms.add(doc, word));
                    words += 1;
                }
                pace.work(300 + word.len() * if word.is_ascii() { 1 } else { 50 }).await;
            }
        }
        self.terms.set(doc, terms);
        words
    }
}
