//! Checks the distance and the order of words, for `SLOP` and `INORDER`.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::Matcher;
use crate::definition::Kind;
use crate::error::Result;
use crate::query::Proximity;

/// The words that count as standing between two values of one attribute.
const GAP_WORDS: usize = 100;

impl Matcher<'_> {
    /// The documents of `within` that have a leaf of each group close together. A document's texts count as one, in the
    /// order of the schema.
    pub(super) async fn close(
        &self,
        groups: &[Vec<usize>],
        proximity: Proximity,
        within: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        // The groups descend, so that one word cannot advance a sequence twice.
        let mut groups_of = BTreeMap::<_, Vec<usize>>::new();
        for (group, leaves) in groups.iter().enumerate().rev() {
            for term in leaves.iter().flat_map(|leaf| &self.terms[*leaf]) {
                groups_of.entry(*term).or_default().push(group);
                self.pace.spend(200).await?;
            }
        }
        let attributes = self.index.definition.attributes.iter().enumerate();
        let texts: Vec<_> =
            attributes.filter(|(_, one)| matches!(one.kind, Kind::Text { .. })).map(|(at, _)| at).collect();
        let span_max = proximity.slop.map_or(usize::MAX, |slop| slop + groups.len());
        // For each group, its last position. In order, the latest start of a sequence that ends with it.
        let mut starts = vec![None; groups.len()];
        let mut found = RoaringBitmap::new();
        'docs: for doc in within {
            let mut position = 0;
            starts.fill(None);
            self.pace.spend(50 + 5 * texts.len() + groups.len()).await?;
            for attribute in &texts {
                let terms = &self.index.fields[*attribute].terms;
                for term in terms.of(doc) {
                    position += if terms.is_gap(*term) { GAP_WORDS } else { 1 };
                    self.pace.spend(20 + groups.len()).await?;
                    let Some(own) = groups_of.get(&(*attribute, *term)) else { continue };
                    for &group in own {
                        starts[group] = if proximity.is_ordered && group > 0 {
                            starts[group - 1]
                        } else {
                            Some(position)
                        };
                    }
                    let start = if proximity.is_ordered { starts.last() } else { starts.iter().min() };
                    if start.copied().flatten().is_some_and(|start| position - start < span_max) {
                        found.insert(doc);
                        continue 'docs;
                    }
                }
            }
        }
        Ok(found)
    }
}
