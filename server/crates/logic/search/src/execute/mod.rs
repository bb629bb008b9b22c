//! Executes a request on one shard's index.
//!
//! The index stays as it is meanwhile, but the keys go on changing. So a row whose key has changed is computed again, from an
//! index of that document alone. Every row is then true of one version of its key.

mod aggregation;
mod matching;
mod rows;
mod scoring;

use std::borrow::Cow;
use std::cell::RefCell;

use carousel_protocol::key_slot;
use roaring::RoaringBitmap;

use self::matching::Matcher;
use self::rows::{Rows, Verdict};
use crate::error::Result;
use crate::host::Host;
use crate::index::{Backlog, Index, Scope};
use crate::order::Least;
use crate::pace::Pace;
use crate::part::{Part, Selection, Statistics};
use crate::query::Node;
use crate::request::{Output, Request};

/// Beyond the rows that are wanted, at least so many are ranked, to stand in for keys that change.
const SPARE_MIN: usize = 16;
/// If those are too few, the next ranking has so many times as many.
const SPARE_GROWTH: usize = 16;

/// What a request runs on.
pub(crate) struct Context<'a> {
    pub(crate) host: &'a dyn Host,
    pub(crate) pace: &'a Pace<'a>,
    pub(crate) index: &'a Index,
    pub(crate) scope: &'a Scope,
    /// The changes that the index lacks, once `collect` has been called.
    pub(crate) changes: &'a RefCell<Backlog>,
    pub(crate) collect: &'a dyn Fn(),
}

pub(crate) async fn count(context: &Context<'_>, request: &Request) -> Result<Part> {
    let matcher = Matcher::new(context.index, &request.query, context.pace).await?;
    Ok(Part { statistics: matcher.statistics(context.scope).await?, ..Part::default() })
}

pub(crate) async fn find(
    context: &Context<'_>,
    request: &Request,
    statistics: Option<Statistics>,
    selection: Option<&Selection>,
) -> Result<Part> {
    let matcher = Matcher::new(context.index, &request.query, context.pace).await?;
    let statistics = match statistics {
        None if request.needs_statistics() => Some(matcher.statistics(context.scope).await?),
        statistics => statistics,
    };
    let keys = if let Some(Selection::Keys(keys)) = selection { Some(keys) } else { request.keys.as_ref() };
    let within = within_keys(context, keys).await?;
    let mut found = match request.query.root {
        Node::Everything => within,
        _ => Cow::Owned(matcher.matching(&request.query.root, &within).await?),
    };
    let rows = Rows::new(context, request, matcher, statistics.as_ref()).await?;
    let mut part = Part { total: found.len(), ..Part::default() };
    let wanted = match (request.query.knn, &request.output) {
        (Some((wanted, _)), _) => wanted,
        (None, Output::Page(page)) if page.count == 0 => return Ok(part),
        (None, Output::Page(page)) => page.offset + page.count,
        (None, Output::Pipeline(pipeline)) => {
            return Box::pin(aggregation::run(rows, pipeline, &found, selection)).await;
        }
    };
    let mut kept = 0;
    let mut spare = wanted.max(SPARE_MIN);
    let mut quota = context.pace.quota();
    loop {
        let missing = wanted - kept;
        let kept_before = kept;
        let ranked = match request.query.knn {
            Some((_, clause)) => {
                let (vectors, probe, _) = rows.matcher.vectors(clause);
                vectors
                    .nearest(probe, (missing, spare), &found, context.pace)
                    .await?
                    .into_iter()
                    .map(|near| near.id())
                    .collect()
            }
            None => rank(&rows, &found, missing + spare).await?,
        };
        for doc in &ranked {
            match rows.of(*doc).await? {
                Some((row, verdict)) => {
                    kept += usize::from(verdict == Verdict::KeepsPlace);
                    quota.charge(row.bytes())?;
                    part.rows.push(row);
                }
                None => part.total -= 1,
            }
            if kept >= wanted {
                return Ok(part);
            }
        }
        if kept - kept_before == ranked.len() || ranked.len() < missing {
            return Ok(part);
        }
        // So many have changed that later documents belong in the result. None is ranked twice, so this ends.
        ranked.iter().for_each(|doc| _ = found.to_mut().remove(*doc));
        spare = spare.saturating_mul(SPARE_GROWTH).min(found.len() as usize);
    }
}

/// The scope, or its documents of these keys.
async fn within_keys<'a>(
    context: &Context<'a>,
    keys: Option<&Vec<Vec<u8>>>,
) -> Result<Cow<'a, RoaringBitmap>> {
    let Some(keys) = keys else { return Ok(Cow::Borrowed(&context.scope.docs)) };
    let mut named = RoaringBitmap::new();
    let home = context.scope.only_slot();
    let layout = context.host.strays(context.index.definition.database).map(|(layout, _)| layout);
    for key in keys {
        let slot = home.unwrap_or_else(|| layout.map_or_else(|| key_slot(key), |layout| layout.slot_of(key)));
        named.extend(context.index.id(&(slot, key[..].into())));
        context.pace.spend(500 + key.len()).await?;
    }
    Ok(Cow::Owned(named & &context.scope.docs))
}

/// The first documents in the order of a page.
async fn rank(rows: &Rows<'_>, found: &RoaringBitmap, wanted: usize) -> Result<Vec<u32>> {
    let Matcher { index, pace, .. } = rows.matcher;
    let mut least = Least::new(wanted);
    let mut quota = pace.quota();
    for doc in found {
        let order = rows.order(doc).await?;
        quota.charge(order.bytes())?;
        quota.bytes -=
            least.push((order, &index.doc(doc).place.1, doc)).map_or(0, |(order, ..)| order.bytes());
        pace.spend(60).await?;
    }
    Ok(least.into_sorted(pace).await?.into_iter().map(|(.., doc)| doc).collect())
}
