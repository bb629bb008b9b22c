//! The words or tags of one attribute.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::column::Column;
use crate::pace::Pace;
use crate::text::Language;

/// Stands between the values of a document, so that no phrase spans two.
pub(crate) const GAP: u32 = u32::MAX;
/// The estimated memory of a term without its text, and of a place in a document with its posting.
const TERM_BYTES: usize = 112;
const PLACE_BYTES: usize = 8;

#[derive(Default)]
pub(crate) struct Terms {
    /// Present if the terms are stemmed.
    language: Option<Language>,
    ids: BTreeMap<Arc<[u8]>, u32>,
    terms: Column<Option<(Arc<[u8]>, Postings)>>,
    free: Vec<u32>,
    /// The terms that differ from their stems.
    by_stem: BTreeSet<(Vec<u8>, u32)>,
    /// Each document's terms in their order. Phrases and frequencies are read from here.
    of_doc: Column<Box<[u32]>>,
    places: usize,
    term_bytes: usize,
}

/// The documents that have a term. Most terms are in one.
pub(crate) enum Postings {
    One(u32),
    Many(Box<RoaringBitmap>),
}

impl Terms {
    pub(crate) fn new(language: Option<Language>) -> Self {
        Self { language, ..Self::default() }
    }

    /// Whether an entry of [`Self::of`] stands between two values.
    pub(crate) fn is_gap(&self, term: u32) -> bool {
        term == GAP
    }

    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(crate) fn places(&self) -> usize {
        self.places
    }

    pub(crate) fn bytes(&self) -> usize {
        self.term_bytes + PLACE_BYTES * self.places
    }

    pub(crate) fn id(&self, term: &[u8]) -> Option<u32> {
        self.ids.get(term).copied()
    }

    /// The terms from this one on, in order.
    pub(crate) fn starting_at(&self, first: &[u8]) -> impl Iterator<Item = (&[u8], u32)> + use<'_> {
        /// The texts lie anywhere in memory, so they are loaded so many steps ahead.
        const PREFETCHED: usize = 8;
        let terms = self.ids.range::<[u8], _>((Bound::Included(first), Bound::Unbounded));
        let mut ahead = terms.clone().map(|(term, _)| carousel_store::prefetch(term.as_ptr()));
        ahead.by_ref().take(PREFETCHED).for_each(drop);
        terms.map(move |(term, id)| {
            ahead.next();
            (&**term, *id)
        })
    }

    /// The terms that have this stem.
    pub(crate) fn with_stem(&self, stem: &[u8]) -> Vec<u32> {
        let Some(language) = self.language else { return Vec::new() };
        let others = self.by_stem.range((stem.to_vec(), 0)..(stem.to_vec(), GAP)).map(|(_, id)| *id);
        others.chain(self.id(stem).filter(|_| language.stem(stem) == stem)).collect()
    }

    pub(crate) fn postings(&self, id: u32) -> &Postings {
        &self.terms[id].as_ref().expect("the term is in use").1
    }

    #[inline]
    pub(crate) fn of(&self, doc: u32) -> &[u32] {
        self.of_doc.get(doc).map_or(&[], |terms| terms)
    }

    /// Notes that a document has a term, and returns its number for [`Self::set`].
    pub(crate) fn add(&mut self, doc: u32, term: &[u8]) -> u32 {
        if let Some(id) = self.id(term) {
            let (_, postings) = self.terms[id].as_mut().expect("the term is in use");
            match postings {
                Postings::One(only) if *only == doc => {}
                Postings::One(other) => *postings = Postings::Many(Box::new([*other, doc].into())),
                Postings::Many(docs) => _ = docs.insert(doc),
            }
            return id;
        }
        let id = self.free.pop().unwrap_or(self.terms.len());
        let text = Arc::<[u8]>::from(term);
        self.by_stem.extend(self.other_stem(term).map(|stem| (stem, id)));
        self.ids.insert(text.clone(), id);
        self.terms[id] = Some((text, Postings::One(doc)));
        self.term_bytes += TERM_BYTES + term.len();
        id
    }

    /// Stores the order of a document's terms.
    pub(crate) fn set(&mut self, doc: u32, terms: Vec<u32>) {
        self.places += terms.len();
        self.of_doc[doc] = terms.into();
    }

    pub(crate) async fn remove(&mut self, doc: u32, pace: &Pace<'_>) {
        let terms = std::mem::take(&mut self.of_doc[doc]);
        self.places -= terms.len();
        for id in terms.into_iter().filter(|id| *id != GAP) {
            let is_unused = match &mut self.terms[id] {
                Some((_, Postings::One(only))) => *only == doc,
                Some((_, Postings::Many(docs))) => docs.remove(doc) && docs.is_empty(),
                None => false,
            };
            if let Some((term, _)) = self.terms[id].take_if(|_| is_unused) {
                self.other_stem(&term).into_iter().for_each(|stem| _ = self.by_stem.remove(&(stem, id)));
                self.ids.remove(&term);
                self.free.push(id);
                self.term_bytes -= TERM_BYTES + term.len();
            }
            pace.work(200).await;
        }
    }

    fn other_stem(&self, term: &[u8]) -> Option<Vec<u8>> {
        self.language.map(|language| language.stem(term)).filter(|stem| stem != term)
    }
}
