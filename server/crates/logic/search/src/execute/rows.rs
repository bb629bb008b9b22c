//! Makes the row of a document.

mod marking;

use carousel_store::Scratch;

use self::marking::Marking;
use super::Context;
use super::matching::Matcher;
use super::scoring::Scoring;
use crate::definition::{Flag, Kind};
use crate::document::{Content, Document, Effort};
use crate::error::{Error, Result};
use crate::index::Index;
use crate::order::SortKey;
use crate::part::{Row, Statistics};
use crate::request::{Output, Request, Source};
use crate::value::Value;

pub(super) struct Rows<'a> {
    context: &'a Context<'a>,
    request: &'a Request,
    pub(super) matcher: Matcher<'a>,
    statistics: Option<&'a Statistics>,
    scoring: Option<Scoring<'a>>,
    marking: Option<Marking<'a>>,
    /// What a page is sorted by, if the index does not have it.
    stored_order: Option<&'a Source>,
    /// Only the columns that stages read are loaded.
    pub(super) is_outline: bool,
}

#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    /// It belongs no later than where it was ranked.
    KeepsPlace,
    MayFallBehind,
}

/// What has been read from a key at one moment.
#[derive(Default)]
struct Loaded {
    values: Vec<Value>,
    rest: Vec<Value>,
    order: Value,
    /// Present if the key is not as the index has it. The inner `None` means that it is gone.
    newer: Option<Option<Document>>,
    cost_ns: usize,
}

impl<'a> Rows<'a> {
    pub(super) async fn new(
        context: &'a Context<'a>,
        request: &'a Request,
        matcher: Matcher<'a>,
        statistics: Option<&'a Statistics>,
    ) -> Result<Self> {
        let scoring = match statistics {
            Some(statistics) => Some(Scoring::new(&matcher, request.scorer, statistics).await?),
            None => None,
        };
        let marking = match request.markup.is_wanted() {
            true => Some(Marking::new(&matcher, request).await?),
            false => None,
        };
        let sort = if let Output::Page(page) = &request.output { Some(&page.sort.0) } else { None };
        let stored_order = sort.filter(|source| match source {
            Source::Attribute(at) => {
                let attribute = &request.definition.attributes[*at];
                match attribute.kind {
                    Kind::Numeric => false,
                    Kind::Geo => true,
                    _ => !attribute.has(Flag::Sortable),
                }
            }
            _ => false,
        });
        Ok(Self { context, request, matcher, statistics, scoring, marking, stored_order, is_outline: false })
    }

    /// A document's place in a page.
    #[inline]
    pub(super) async fn order(&self, doc: u32) -> Result<SortKey> {
        let stored = match self.stored_order {
            Some(_) => Box::pin(self.load(doc, &[], false)).await?.order,
            None => Value::Null,
        };
        let (order, cost) = self.order_with(doc, stored);
        self.context.pace.work(cost).await;
        Ok(order.unwrap_or(SortKey::Missing))
    }

    /// The row of a document that has matched. `None` if its key has changed, and does not match any more.
    pub(super) async fn of(&self, doc: u32) -> Result<Option<(Row, Verdict)>> {
        let request = self.request;
        let loads_all = self.request.loads_all && !self.is_outline;
        let wanted = request
            .sources
            .iter()
            .enumerate()
            .filter_map(|(at, source)| source.as_ref().filter(|_| self.wants(at)));
        let reads = loads_all || wanted.chain(self.stored_order).any(Source::is_stored);
        let mut loaded = match reads {
            true => self.load(doc, &request.sources, loads_all).await?,
            false => Loaded { values: vec![Value::Null; request.sources.len()], ..Loaded::default() },
        };
        match loaded.newer.take() {
            None => Ok(Some((self.row(doc, loaded).await?, Verdict::KeepsPlace))),
            Some(None) => Ok(None),
            Some(Some(document)) => Box::pin(self.of_changed(doc, document, loaded)).await,
        }
    }

    /// Sets the columns that stages read, without reading the key. Returns the cost, or `None` if the index lacks one of them.
    #[inline]
    pub(super) fn fill_from_index(&self, doc: u32, values: &mut Vec<Value>) -> Option<usize> {
        let index = self.matcher.index;
        let mut cost = 0;
        values.clear();
        for (column, source) in self.request.sources.iter().enumerate() {
            let (value, more) = match source.as_ref().filter(|_| self.request.operands.contains(&column)) {
                Some(Source::Attribute(at)) => {
                    (index.fields[*at].loaded_value(&index.definition.attributes[*at], doc)?, 0)
                }
                Some(Source::Other(..)) => return None,
                Some(source) => self.computed(doc, source),
                None => (Value::Null, 0),
            };
            cost += more + value.bytes();
            values.push(value);
        }
        Some(cost)
    }

    fn wants(&self, column: usize) -> bool {
        !self.is_outline || self.request.operands.contains(&column)
    }

    async fn of_changed(
        &self,
        doc: u32,
        document: Document,
        loaded: Loaded,
    ) -> Result<Option<(Row, Verdict)>> {
        let (Context { index, pace, .. }, query) = (self.context, &self.request.query);
        let own = Index::of_one(index.definition.clone(), index.doc(doc).place.clone(), document, pace).await;
        let rows =
            Rows::new(self.context, self.request, Matcher::new(&own, query, pace).await?, self.statistics)
                .await?;
        let found = rows.matcher.matching(&query.root, &own.scope.docs).await?;
        if found.is_empty() || query.knn.is_some_and(|(_, clause)| rows.distance(0, clause).is_none()) {
            return Ok(None);
        }
        let row = rows.row(0, loaded).await?;
        let old_order = self.order_with(doc, Value::Null).0;
        let keeps_place = match query.knn {
            Some((_, clause)) => self.distance(doc, clause).is_some_and(|old| row.distance <= old),
            None => self.stored_order.is_none() && row.order <= old_order,
        };
        Ok(Some((row, if keeps_place { Verdict::KeepsPlace } else { Verdict::MayFallBehind })))
    }

    async fn row(&self, doc: u32, Loaded { mut values, rest, order, .. }: Loaded) -> Result<Row> {
        let (order, mut cost) = self.order_with(doc, order);
        for (value, source) in values.iter_mut().zip(&self.request.sources) {
            if let Some(source) = source.as_ref().filter(|source| !source.is_stored()) {
                let more;
                (*value, more) = self.computed(doc, source);
                cost += more;
            }
        }
        let distance =
            self.request.query.knn.and_then(|(_, clause)| self.distance(doc, clause)).unwrap_or(0.0);
        let key = self.matcher.index.doc(doc).place.1.to_vec();
        let (score, more) = self.score(doc);
        let mut row = Row { key, order, distance, score, values, rest };
        if let Some(marking) = &self.marking {
            Box::pin(marking.apply(&mut row)).await?;
        }
        self.context.pace.spend(cost + more + row.bytes()).await.map(|()| row)
    }

    /// Also returns its cost.
    #[inline]
    fn order_with(&self, doc: u32, stored: Value) -> (Option<SortKey>, usize) {
        let Output::Page(page) = &self.request.output else { return (None, 0) };
        let (value, cost) = match (&page.sort.0, stored) {
            (Source::Attribute(at), stored) if self.stored_order.is_some() => {
                let text = stored.text().map(|text| self.request.definition.attributes[*at].sort_text(&text));
                (text.map_or(Value::Null, Value::Text), stored.bytes())
            }
            (source, _) => self.computed(doc, source),
        };
        (Some(SortKey::new(value, page.sort.1)), cost)
    }

    /// A value that the index has, and its cost.
    #[inline]
    fn computed(&self, doc: u32, source: &Source) -> (Value, usize) {
        let index = self.matcher.index;
        match source {
            Source::Key => (Value::Text(index.doc(doc).place.1.to_vec()), 50),
            Source::Score => {
                let (score, cost) = self.score(doc);
                (Value::Number(score), cost)
            }
            Source::Distance(clause) => {
                let cost = self.request.query.vectors[*clause].vector.len() / 4;
                (
                    self.distance(doc, *clause)
                        .map_or(Value::Null, |distance| Value::Number(distance.into())),
                    cost,
                )
            }
            Source::Attribute(at) => {
                (index.fields[*at].sort_value(&index.definition.attributes[*at], doc), 30)
            }
            Source::Other(..) => (Value::Null, 0),
        }
    }

    #[inline]
    fn score(&self, doc: u32) -> (f64, usize) {
        self.scoring.as_ref().map_or((self.request.definition.score, 0), |scoring| scoring.of(doc))
    }

    /// `None` if the document has no vector, or is beyond the clause's radius.
    fn distance(&self, doc: u32, clause: usize) -> Option<f32> {
        let (vectors, probe, clause) = self.matcher.vectors(clause);
        vectors.distance(doc, probe.vector).filter(|distance| *distance <= clause.radius)
    }

    /// Reads a key. It waits while its slot is locked.
    async fn load(&self, doc: u32, sources: &[Option<Source>], loads_all: bool) -> Result<Loaded> {
        let Context { host, pace, index, changes, collect, .. } = *self.context;
        let definition = &*index.definition;
        let place = &index.doc(doc).place;
        let mut result = Ok(Loaded { newer: Some(None), ..Loaded::default() });
        loop {
            collect();
            let may_differ = changes.borrow().has(place);
            let mut cost_ns = 0;
            let is_read = host.read(place.0, definition.database, &mut |table, hasher| {
                let scratch = &mut Scratch::new();
                let Some(found) = Content::of(definition, (table, hasher), &place.1, host.now_ms(), scratch)
                else {
                    return;
                };
                let has_expired_field = index.doc(doc).valid_until_ms.is_some_and(|at| at < host.now_ms());
                let newer = (may_differ || has_expired_field).then(|| Document::of(definition, found));
                cost_ns = newer.as_ref().map_or(0, |document| document.cost_ns);
                let newer = newer.filter(|document| !index.agrees(doc, document)).map(Some);
                result = self.read(found.0, sources, loads_all).map(|loaded| Loaded { newer, ..loaded });
            });
            // The slot may have moved away, and a newer write must be committed before it is shown.
            if is_read && may_differ && host.admit(&[place.0].into_iter().collect()).is_empty() {
                return Err(Error::Retry);
            }
            if is_read {
                let loaded: Loaded = result?;
                return pace
                    .spend(300 * (1 + sources.len()) + cost_ns + loaded.cost_ns)
                    .await
                    .map(|()| loaded);
            }
            pace.sleep().await?;
        }
    }

    fn read(&self, content: Content<'_>, sources: &[Option<Source>], loads_all: bool) -> Result<Loaded> {
        let request = self.request;
        let mut quota = self.matcher.pace.quota();
        let mut effort = Effort::new(content);
        let mut load = |source: Option<&Source>, as_array| {
            let value = match source {
                Some(Source::Attribute(at)) => {
                    let attribute = &request.definition.attributes[*at];
                    let value = content.load(
                        (attribute.identifier.as_bytes(), attribute.path.as_ref()),
                        as_array,
                        &mut effort,
                    )?;
                    // A page shows a number as it is stored. Stages compare and group it.
                    let is_typed =
                        matches!((&attribute.kind, &request.output), (Kind::Numeric, Output::Pipeline(_)));
                    value.number().filter(|_| is_typed).map_or(value, Value::Number)
                }
                Some(Source::Other(name, path)) => {
                    content.load((name, path.as_ref()), as_array, &mut effort)?
                }
                _ => Value::Null,
            };
            quota.charge(value.bytes()).map(|()| value)
        };
        Ok(Loaded {
            values: sources
                .iter()
                .enumerate()
                .map(|(at, source)| {
                    load(
                        source.as_ref().filter(|_| self.wants(at)),
                        request.loads_arrays && !request.operands.contains(&at),
                    )
                })
                .collect::<Result<_>>()?,
            order: load(self.stored_order, false)?,
            rest: if loads_all { content.load_all(request.loads_arrays)? } else { Vec::new() },
            newer: None,
            cost_ns: effort.ns() + quota.bytes / 4,
        })
    }
}
