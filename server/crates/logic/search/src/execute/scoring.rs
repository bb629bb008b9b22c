//! The relevance of a document to the words of a query. `docs/reference/search.md` has the formulas.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::matching::Matcher;
use crate::definition::Kind;
use crate::error::Result;
use crate::index::{Index, Scope};
use crate::part::Statistics;
use crate::request::Scorer;

/// BM25's saturation of frequencies, and the effect of a document's length.
const K1: f64 = 1.2;
const B: f64 = 0.75;
const SIEVE_BITS: usize = 1024;

pub(super) struct Scoring<'a> {
    index: &'a Index,
    scorer: Scorer,
    mean_length: f64,
    /// For each leaf, its weight times its inverse document frequency.
    factors: Vec<f64>,
    attributes: BTreeMap<usize, Wanted>,
}

/// The terms of one attribute that count.
struct Wanted {
    /// The leaves of each term.
    leaves: BTreeMap<u32, Vec<usize>>,
    /// Rules out most other terms quickly.
    sieve: [bool; SIEVE_BITS],
}

impl Matcher<'_> {
    pub(super) async fn statistics(&self, scope: &Scope) -> Result<Statistics> {
        let mut frequencies = Vec::new();
        for (at, leaf) in self.query.leaves.iter().enumerate() {
            let mut docs = RoaringBitmap::new();
            if leaf.weight.is_some() {
                self.add_leaf(at, &scope.docs, &mut docs).await?;
            }
            frequencies.push(docs.len());
        }
        Ok(Statistics { docs: scope.docs.len(), length: scope.length, frequencies })
    }
}

impl<'a> Scoring<'a> {
    pub(super) async fn new(matcher: &Matcher<'a>, scorer: Scorer, statistics: &Statistics) -> Result<Self> {
        let docs = statistics.docs.max(1) as f64;
        let mut factors = Vec::new();
        let mut attributes = BTreeMap::new();
        for (at, (leaf, frequency)) in matcher.query.leaves.iter().zip(&statistics.frequencies).enumerate() {
            let frequency = *frequency as f64;
            let rarity = match scorer {
                Scorer::Bm25 => (1.0 + (docs - frequency + 0.5) / (frequency + 0.5)).ln(),
                Scorer::TfIdf => (1.0 + docs / frequency.max(1.0)).log2(),
            };
            factors.push(leaf.weight.unwrap_or(0.0) * rarity);
            for (attribute, term) in matcher.terms[at].iter().filter(|_| leaf.weight.is_some()) {
                let new = || Wanted { leaves: BTreeMap::new(), sieve: [false; SIEVE_BITS] };
                let wanted = attributes.entry(*attribute).or_insert_with(new);
                wanted.leaves.entry(*term).or_default().push(at);
                wanted.sieve[*term as usize % SIEVE_BITS] = true;
                matcher.pace.spend(200).await?;
            }
        }
        let mean_length = statistics.length.max(1) as f64 / docs;
        Ok(Self { index: matcher.index, scorer, mean_length, factors, attributes })
    }

    /// The score, and the estimated time that it has taken.
    pub(super) fn of(&self, doc: u32) -> (f64, usize) {
        let mut found = Vec::new();
        let length = self.index.doc(doc).length;
        for (attribute, wanted) in &self.attributes {
            let Kind::Text { weight } = self.index.definition.attributes[*attribute].kind else { continue };
            let terms = self.index.fields[*attribute].terms.of(doc).iter();
            let mut terms: Vec<_> = terms.filter(|term| wanted.sieve[**term as usize % SIEVE_BITS]).collect();
            terms.sort_unstable();
            for same in terms.chunk_by(|a, b| a == b) {
                let leaves = wanted.leaves.get(same[0]).into_iter().flatten();
                found.extend(leaves.map(|leaf| (*leaf, weight * same.len() as f64)));
            }
        }
        // The order of the sums must not depend on the numbers of the terms, which differ between copies.
        found.sort_unstable_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        let score = found.chunk_by(|a, b| a.0 == b.0).fold(0.0, |score, same| {
            let (frequency, length) = (same.iter().map(|(_, count)| count).sum::<f64>(), f64::from(length));
            score
                + self.factors[same[0].0]
                    * match self.scorer {
                        Scorer::Bm25 => {
                            frequency * (K1 + 1.0)
                                / (frequency + K1 * (1.0 - B + B * length / self.mean_length))
                        }
                        Scorer::TfIdf => frequency / length.max(1.0),
                    }
        });
        (score * self.index.definition.score, 200 + length as usize + 50 * found.len())
    }
}
