//! Finds the documents that a query matches.

mod fuzzy;
mod proximity;

use std::ops::RangeInclusive;
use std::pin::Pin;

use roaring::RoaringBitmap;

use crate::error::{Error, Result};
use crate::index::{Index, Postings};
use crate::limits::EXPANSIONS_MAX;
use crate::pace::Pace;
use crate::query::{Glob, Leaf, Node, Pattern, Query, VectorClause};
use crate::vector::{Probe, Vectors};

/// A query whose words have been looked up in an index.
pub(super) struct Matcher<'a> {
    pub(super) index: &'a Index,
    pub(super) query: &'a Query,
    pub(super) pace: &'a Pace<'a>,
    /// For each leaf, its attributes and terms.
    pub(super) terms: Vec<Vec<(usize, u32)>>,
}

/// The estimated time of an operation on two sets of at most this size.
fn cost(docs: &RoaringBitmap) -> usize {
    200 + docs.len() as usize / 16
}

impl<'a> Matcher<'a> {
    pub(super) async fn new(index: &'a Index, query: &'a Query, pace: &'a Pace<'a>) -> Result<Self> {
        let mut matcher = Self { index, query, pace, terms: Vec::new() };
        let mut count = 0;
        for leaf in &query.leaves {
            let mut terms = Vec::new();
            for attribute in leaf.attributes.iter() {
                terms.extend(
                    matcher.expand(leaf, *attribute).await?.into_iter().map(|term| (*attribute, term)),
                );
                if count + terms.len() > EXPANSIONS_MAX {
                    return Err(Error::limit(format_args!("a query may stand for {EXPANSIONS_MAX} terms")));
                }
            }
            count += terms.len();
            matcher.terms.push(terms);
        }
        Ok(matcher)
    }

    async fn expand(&self, Leaf { pattern, text, .. }: &Leaf, attribute: usize) -> Result<Vec<u32>> {
        let terms = &self.index.fields[attribute].terms;
        let mut found = Vec::new();
        self.pace.spend(500).await?;
        if let Pattern::Exact | Pattern::Stem(_) = pattern {
            found = if let Pattern::Stem(stem) = pattern { terms.with_stem(stem) } else { found };
            found.extend(terms.id(text).filter(|id| !found.contains(id)));
            return Ok(found);
        }
        if let Pattern::Fuzzy(edits) = pattern {
            return fuzzy::similar_terms(terms, text, *edits, self.pace).await;
        }
        let infix = memchr::memmem::Finder::new(text);
        let has_prefix = matches!(pattern, Pattern::Prefix | Pattern::Wildcard(_));
        for (term, id) in terms.starting_at(if has_prefix { text } else { b"" }) {
            let is_match = match pattern {
                Pattern::Prefix if !term.starts_with(text) => break,
                Pattern::Suffix => term.ends_with(text),
                Pattern::Infix => infix.find(term).is_some(),
                Pattern::Wildcard(_) if !term.starts_with(text) => break,
                Pattern::Wildcard(globs) => self.fits(globs, &String::from_utf8_lossy(term)).await?,
                Pattern::Prefix | Pattern::Exact | Pattern::Stem(_) | Pattern::Fuzzy(_) => true,
            };
            found.extend(is_match.then_some(id));
            if found.len() > EXPANSIONS_MAX {
                break;
            }
            self.pace.spend(50 + term.len() / 4).await?;
        }
        Ok(found)
    }

    /// Whether a term fits a wildcard pattern. After a mismatch, only the last `*` needs to take more.
    async fn fits(&self, globs: &[Glob], term: &str) -> Result<bool> {
        let mut at = 0;
        let mut rest = term.chars();
        let mut star = None;
        loop {
            while globs.get(at) == Some(&Glob::Many) {
                at += 1;
                star = Some((at, rest.clone()));
            }
            match (globs.get(at), rest.next(), &mut star) {
                (glob, None, _) => return Ok(glob.is_none()),
                (Some(glob), Some(char), _) if [Glob::One, Glob::Char(char)].contains(glob) => at += 1,
                (.., None) => return Ok(false),
                (.., Some((after, taken))) => {
                    self.pace.spend(5 * (1 + at - *after)).await?;
                    taken.next();
                    at = *after;
                    rest = taken.clone();
                }
            }
        }
    }

    pub(super) fn vectors(&self, clause: usize) -> (&'a Vectors, Probe<'a>, &'a VectorClause) {
        let clause = &self.query.vectors[clause];
        let vectors =
            self.index.fields[clause.attribute].vectors.as_ref().expect("the parser has checked the kind");
        (vectors, Probe { vector: &clause.vector, ef: clause.ef }, clause)
    }

    /// The documents of `within` that meet a condition.
    pub(super) async fn matching(&self, node: &Node, within: &RoaringBitmap) -> Result<RoaringBitmap> {
        self.pace.spend(200).await?;
        let mut found = RoaringBitmap::new();
        match node {
            _ if within.is_empty() => {}
            Node::Everything => found.clone_from(within),
            Node::Term(leaf) => self.add_leaf(*leaf, within, &mut found).await?,
            Node::Phrase(leaves) => found = self.phrase(leaves, within).await?,
            Node::Range(attribute, range) => found = self.range(*attribute, range, within).await?,
            Node::Within(attribute, circle) => {
                for doc in self.range(*attribute, &circle.band(), within).await? {
                    for cell in self.index.fields[*attribute].numbers.of(doc) {
                        found.extend(circle.contains(*cell).then_some(doc));
                        self.pace.spend(100).await?;
                    }
                }
            }
            Node::Close(node, groups, proximity) => {
                let candidates = self.nested(node, within).await?;
                found = Box::pin(self.close(groups, *proximity, &candidates)).await?;
            }
            Node::Missing(attribute) => found = within - &self.index.fields[*attribute].present,
            Node::Near(clause) => {
                let (vectors, probe, clause) = self.vectors(*clause);
                found = vectors.in_range(probe, (clause.radius, clause.epsilon), within, self.pace).await?;
            }
            Node::Not(node) => found = within - self.nested(node, within).await?,
            Node::All(nodes) => {
                for (at, node) in nodes.iter().enumerate() {
                    found = self.nested(node, if at == 0 { within } else { &found }).await?;
                }
            }
            Node::Any(nodes) => {
                for node in nodes {
                    match node {
                        Node::Term(leaf) => self.add_leaf(*leaf, within, &mut found).await?,
                        _ => found |= self.nested(node, within).await?,
                    }
                }
            }
        }
        self.pace.spend(cost(within)).await.map(|()| found)
    }

    fn nested<'f>(
        &'f self,
        node: &'f Node,
        within: &'f RoaringBitmap,
    ) -> Pin<Box<dyn Future<Output = Result<RoaringBitmap>> + 'f>> {
        Box::pin(self.matching(node, within))
    }

    /// Adds the documents of `within` that have a term of a leaf.
    pub(super) async fn add_leaf(
        &self,
        leaf: usize,
        within: &RoaringBitmap,
        found: &mut RoaringBitmap,
    ) -> Result<()> {
        for (attribute, term) in &self.terms[leaf] {
            match self.index.fields[*attribute].terms.postings(*term) {
                Postings::One(doc) => found.extend(within.contains(*doc).then_some(*doc)),
                Postings::Many(docs) => {
                    *found |= &**docs & within;
                    self.pace.work(8 * cost(docs)).await;
                }
            }
            self.pace.spend(100).await?;
        }
        Ok(())
    }

    async fn phrase(&self, leaves: &[usize], within: &RoaringBitmap) -> Result<RoaringBitmap> {
        let mut candidates = within.clone();
        let mut found = RoaringBitmap::new();
        for leaf in leaves {
            let before = std::mem::take(&mut candidates);
            self.add_leaf(*leaf, &before, &mut candidates).await?;
        }
        for (attribute, _) in &self.terms[leaves[0]] {
            let term = |leaf: &usize| {
                self.terms[*leaf].iter().find(|(of, _)| of == attribute).map(|(_, term)| *term)
            };
            let Some(phrase) = leaves.iter().map(term).collect::<Option<Vec<_>>>() else { continue };
            for doc in &candidates {
                let terms = self.index.fields[*attribute].terms.of(doc);
                for (at, _) in terms.iter().enumerate().filter(|(_, term)| **term == phrase[0]) {
                    self.pace.spend(5 + phrase.len() / 8).await?;
                    if terms[at..].starts_with(&phrase) {
                        found.insert(doc);
                        break;
                    }
                }
                self.pace.spend(100 + terms.len()).await?;
            }
        }
        Ok(found)
    }

    /// Goes through the range, or through `within` if that turns out to be shorter.
    async fn range(
        &self,
        attribute: usize,
        range: &RangeInclusive<f64>,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        let numbers = &self.index.fields[attribute].numbers;
        let mut found = RoaringBitmap::new();
        let mut in_range = numbers.within(range);
        for doc in in_range.by_ref().take(within.len() as usize / 8) {
            if within.contains(doc) {
                found.insert(doc);
            }
            self.pace.spend(80).await?;
        }
        if in_range.next().is_none() {
            return Ok(found);
        }
        found.clear();
        for doc in within {
            if numbers.of(doc).iter().any(|number| range.contains(number)) {
                found.try_push(doc).expect("the documents ascend");
            }
            self.pace.spend(20 + numbers.of(doc).len()).await?;
        }
        Ok(found)
    }
}
