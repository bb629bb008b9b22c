//! A shard's part of `FT.AGGREGATE`: the early stages, and the choice of the rows that can reach the result.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::rows::Rows;
use crate::error::Result;
use crate::order::SortKey;
use crate::part::{Part, Row, Selection};
use crate::request::{Cut, Grouping, Pipeline};

/// Documents and their rows, by their sort keys and then their keys.
type Ranked = BTreeMap<(Vec<SortKey>, Vec<u8>), (u32, Row)>;

/// The part's total is the number of rows that pass the early stages.
pub(super) async fn run(
    mut rows: Rows<'_>,
    pipeline: &Pipeline,
    found: &RoaringBitmap,
    selection: Option<&Selection>,
) -> Result<Part> {
    rows.is_outline = matches!(selection, Some(Selection::Outlines));
    if let Some(grouping) = pipeline.early().1 {
        return groups(&rows, pipeline, grouping, found).await;
    }
    let Some(cut) =
        pipeline.cut().filter(|_| matches!(selection, Some(Selection::Needed | Selection::Outlines)))
    else {
        return all(&rows, pipeline, found).await;
    };
    let is_whole = !std::mem::replace(&mut rows.is_outline, true);
    let (mut ranked, mut total) = first(&rows, (pipeline, cut), found).await?;
    if is_whole {
        rows.is_outline = false;
        let chosen = ranked.values().map(|(doc, _)| *doc).collect();
        let outlines = std::mem::replace(&mut ranked, first(&rows, (pipeline, cut), &chosen).await?.0);
        if !ranked.keys().eq(outlines.keys()) {
            // A key has changed meanwhile. This pass reads each key once, so it cannot happen again.
            (ranked, total) = first(&rows, (pipeline, cut), found).await?;
        }
    }
    Ok(Part { total, rows: ranked.into_values().map(|(_, row)| row).collect(), ..Part::default() })
}

async fn all(rows: &Rows<'_>, pipeline: &Pipeline, found: &RoaringBitmap) -> Result<Part> {
    let mut part = Part::default();
    let mut quota = rows.matcher.pace.quota();
    for doc in found {
        let Some(row) = staged(rows, pipeline, doc).await? else { continue };
        part.total += 1;
        quota.charge(row.bytes())?;
        part.rows.push(row);
    }
    Ok(part)
}

/// Reads a document's key only if the index lacks a value that the stages need.
async fn groups(
    rows: &Rows<'_>,
    pipeline: &Pipeline,
    grouping: &Grouping,
    found: &RoaringBitmap,
) -> Result<Part> {
    let pace = rows.matcher.pace;
    let stages: Vec<_> = pipeline.early().0.collect();
    let mut part = Part::default();
    let mut quota = pace.quota();
    let mut row = Row::default();
    for doc in found {
        if let Some(cost) = rows.fill_from_index(doc, &mut row.values) {
            pace.spend(cost).await?;
        } else if let Some((loaded, _)) = rows.of(doc).await? {
            row = Row { values: loaded.values, ..Row::default() };
        } else {
            continue;
        }
        if row.passes(stages.iter().copied(), pace).await? {
            part.total += 1;
            part.groups.add(grouping, &row.values, &mut quota, pace).await?;
        }
    }
    Ok(part)
}

/// The rows within the cut, and the number of all.
async fn first(
    rows: &Rows<'_>,
    (pipeline, cut): (&Pipeline, Cut<'_>),
    found: &RoaringBitmap,
) -> Result<(Ranked, u64)> {
    let mut ranked = Ranked::new();
    let mut total = 0;
    let mut quota = rows.matcher.pace.quota();
    for doc in found {
        let Some(row) = staged(rows, pipeline, doc).await? else { continue };
        total += 1;
        quota.charge(row.bytes())?;
        ranked.insert((row.sort_keys(cut.order), row.key.clone()), (doc, row));
        if ranked.len() > cut.count {
            quota.bytes -= ranked.pop_last().map_or(0, |(_, (_, row))| row.bytes());
        }
        rows.matcher.pace.spend(200).await?;
    }
    Ok((ranked, total))
}

/// A document's row after the early stages, if it passes them.
async fn staged(rows: &Rows<'_>, pipeline: &Pipeline, doc: u32) -> Result<Option<Row>> {
    let Some((mut row, _)) = rows.of(doc).await? else { return Ok(None) };
    Ok(row.passes(pipeline.early().0, rows.matcher.pace).await?.then_some(row))
}
