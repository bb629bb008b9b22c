//! Highlights and summarizes the texts of a row.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use super::Matcher;
use crate::definition::Kind;
use crate::error::Result;
use crate::index::Index;
use crate::order::Least;
use crate::pace::Pace;
use crate::part::Row;
use crate::quota::Quota;
use crate::request::{Request, Source, Summary};
use crate::text::Splitter;
use crate::value::Value;

pub(super) struct Marking<'a> {
    request: &'a Request,
    index: &'a Index,
    pace: &'a Pace<'a>,
    /// The attributes and terms of the query's words that are not negated.
    terms: BTreeSet<(usize, u32)>,
}

struct Word {
    place: Range<usize>,
    is_match: bool,
}

impl<'a> Marking<'a> {
    pub(super) async fn new(matcher: &Matcher<'a>, request: &'a Request) -> Result<Self> {
        let mut terms = BTreeSet::new();
        let leaves = matcher.query.leaves.iter().zip(&matcher.terms);
        for term in leaves.filter(|(leaf, _)| leaf.weight.is_some()).flat_map(|(_, terms)| terms) {
            terms.insert(*term);
            matcher.pace.spend(100).await?;
        }
        Ok(Self { request, index: matcher.index, pace: matcher.pace, terms })
    }

    pub(super) async fn apply(&self, row: &mut Row) -> Result<()> {
        let attributes = &self.index.definition.attributes;
        let mut quota = self.pace.quota();
        for (value, source) in row.values.iter_mut().zip(&self.request.sources) {
            if let (Value::Text(text), Some(Source::Attribute(at))) = (value, source) {
                self.rewrite(*at, text, &mut quota).await?;
            }
        }
        for pair in row.rest.chunks_mut(2) {
            let [Value::Text(name), Value::Text(text)] = pair else { continue };
            let found = attributes
                .iter()
                .position(|one| one.identifier.as_bytes() == *name && matches!(one.kind, Kind::Text { .. }));
            if let Some(at) = found {
                self.rewrite(at, text, &mut quota).await?;
            }
            self.pace.spend(10 * attributes.len()).await?;
        }
        Ok(())
    }

    async fn rewrite(&self, attribute: usize, value: &mut Vec<u8>, quota: &mut Quota) -> Result<()> {
        let markup = &self.request.markup;
        let highlight = markup.highlight.as_ref().filter(|one| one.attributes.contains(&attribute));
        let summary = markup.summary.as_ref().filter(|one| one.attributes.contains(&attribute));
        if highlight.is_none() && summary.is_none() {
            return Ok(());
        }
        let mut text = String::from_utf8_lossy(value).into_owned();
        let words = self.words(attribute, &text).await?;
        if words.is_empty() {
            return Ok(());
        }
        let fragments = match summary {
            Some(summary) => {
                text = text.replace(['\r', '\n'], " ");
                self.fragments(&words, summary).await?
            }
            None => vec![&words[..]],
        };
        value.clear();
        let (text, mut push) = (text.as_bytes(), |bytes: &[u8]| {
            quota.charge(bytes.len()).map(|()| value.extend_from_slice(bytes))
        });
        for fragment in fragments {
            let mut at = if summary.is_some() { fragment[0].place.start } else { 0 };
            for Word { place, is_match } in fragment {
                let tags = highlight.filter(|_| *is_match).map(|tags| (&tags.open[..], &tags.close[..]));
                let (open, close) = tags.unwrap_or_default();
                for piece in [&text[at..place.start], open, &text[place.clone()], close] {
                    push(piece)?;
                    self.pace.spend(10 + piece.len() / 4).await?;
                }
                at = place.end;
            }
            let end = summary.map_or(&text[at..], |summary| &summary.separator);
            push(end)?;
            self.pace.spend(end.len() / 4).await?;
        }
        Ok(())
    }

    async fn words(&self, attribute: usize, text: &str) -> Result<Vec<Word>> {
        let mut splitter = Splitter::new(text, self.index.definition.language);
        let mut words = Vec::new();
        let mut quota = self.pace.quota();
        while let Some((word, place)) = splitter.next() {
            let term = self.index.fields[attribute].terms.id(word);
            quota.charge(size_of::<Word>())?;
            words.push(Word {
                place,
                is_match: term.is_some_and(|term| self.terms.contains(&(attribute, term))),
            });
            self.pace.spend(300 + word.len()).await?;
        }
        Ok(words)
    }

    /// The fragments with the most matches, the best first. Without a match, the start of the text.
    async fn fragments<'w>(&self, words: &'w [Word], summary: &Summary) -> Result<Vec<&'w [Word]>> {
        let end_of = |start: usize| words.len().min(start + 1 + summary.context_words);
        let mut best = Least::new(summary.fragments);
        let mut end = 0;
        while let Some(skipped) = words[end..].iter().position(|word| word.is_match) {
            let start = end + skipped.saturating_sub(summary.context_words / 2);
            end = end_of(start);
            best.push((Reverse(words[start..end].iter().filter(|word| word.is_match).count()), start));
            self.pace.spend(100 + skipped + end - start).await?;
        }
        if end == 0 {
            best.push((Reverse(0), 0));
        }
        Ok(best
            .into_sorted(self.pace)
            .await?
            .into_iter()
            .map(|(_, start)| &words[start..end_of(start)])
            .collect())
    }
}
