//! Joins the shards' parts into a result, and writes it.

use std::collections::VecDeque;

use carousel_protocol::resp::{ReplyWriter, Version};

use crate::error::{Error, Result};
use crate::order::{Least, SortKey};
use crate::pace::{Pace, Paced};
use crate::part::{Groups, Part, Row, Task};
use crate::quota::Quota;
use crate::request::{Grouping, Output, Pipeline, Request, RowStage, Stage};
use crate::value::Value;

/// The result of a request.
pub struct Table {
    pub(crate) total: u64,
    pub(crate) names: Vec<Vec<u8>>,
    pub(crate) rows: VecDeque<Row>,
    shape: Shape,
    pub(crate) bytes: usize,
}

/// What the reply has for each row.
#[derive(Clone, Copy)]
struct Shape {
    has_key: bool,
    has_score: bool,
    has_sort_key: bool,
    has_fields: bool,
    /// A missing value is written as null, and not left out.
    has_nulls: bool,
}

impl Table {
    /// Joins the answers to [`Task::Find`] or [`Task::Select`].
    ///
    /// # Errors
    /// It reaches a limit.
    pub fn of<'a>(
        request: &'a Request,
        task: &'a Task,
        parts: Vec<Part>,
        pace: &'a Pace<'_>,
    ) -> Paced<'a, Result<Self>> {
        Box::pin(async move {
            let mut total = 0;
            let mut rows = Vec::new();
            let mut groups = Groups::default();
            let mut quota = pace.quota();
            for part in parts {
                total += part.total;
                for row in part.rows {
                    quota.charge(row.bytes())?;
                    rows.push(row);
                    pace.spend(50).await?;
                }
                for group in part.groups.0 {
                    groups.merge(group, &mut quota, pace).await?;
                }
            }
            if let Some((count, _)) = request.query.knn {
                rows = sorted(rows, |row| Value::Number(row.distance.into()), count, pace).await?;
                total = rows.len() as u64;
            }
            let shape = match &request.output {
                Output::Page(page) => {
                    rows = sorted(rows, |row| row.order.clone(), page.offset + page.count, pace).await?;
                    rows.drain(..page.offset.min(rows.len()));
                    if page.has_sort_keys && !page.is_sorted {
                        rows.iter_mut().for_each(|row| row.order = None);
                    }
                    Shape {
                        has_key: true,
                        has_score: page.has_scores,
                        has_sort_key: page.has_sort_keys,
                        has_fields: page.has_content,
                        has_nulls: false,
                    }
                }
                Output::Pipeline(pipeline) => {
                    let done = request.query.knn.is_none().then_some(groups);
                    let left_out = if matches!(task, Task::Select(..)) && pipeline.cut().is_some() {
                        total.saturating_sub(rows.len() as u64)
                    } else {
                        0
                    };
                    return Self::of_pipeline((request, pipeline), (rows, left_out), done, quota, pace).await;
                }
            };
            Ok(Self { total, names: request.names.clone(), rows: rows.into(), shape, bytes: quota.bytes })
        })
    }

    /// For the arguments, see [`run`].
    pub(crate) async fn of_pipeline(
        (request, pipeline): (&Request, &Pipeline),
        rows: (Vec<Row>, u64),
        done: Option<Groups>,
        mut quota: Quota,
        pace: &Pace<'_>,
    ) -> Result<Self> {
        let (mut rows, total) = run(pipeline, rows, done, &mut quota, pace).await?;
        for row in &mut rows {
            request.computed.iter().for_each(|at| row.values[*at].round());
            pace.spend(200 * request.computed.len()).await?;
        }
        let shape = Shape {
            has_key: false,
            has_score: false,
            has_sort_key: false,
            has_fields: true,
            has_nulls: pipeline.has_groups(),
        };
        Ok(Self { total, names: request.names.clone(), rows: rows.into(), shape, bytes: quota.bytes })
    }

    /// Writes the next `count` rows, and forgets them.
    ///
    /// # Errors
    /// The time is over, or the reply is too long.
    pub fn write<'a>(
        &'a mut self,
        count: usize,
        out: &'a mut ReplyWriter<'_>,
        pace: &'a Pace<'_>,
    ) -> Paced<'a, Result<()>> {
        Box::pin(async move {
            let (count, is_map) = (count.min(self.rows.len()), out.version == Version::Resp3);
            let Shape { has_key, has_score, has_sort_key, has_fields, .. } = self.shape;
            if is_map {
                out.map(5);
                out.simple("attributes");
                out.array(0);
                ["format", "STRING", "warning"].into_iter().for_each(|text| out.simple(text));
                out.array(0);
                out.simple("total_results");
            } else {
                out.array(
                    1 + count
                        * [has_key, has_score, has_sort_key, has_fields]
                            .map(usize::from)
                            .iter()
                            .sum::<usize>(),
                );
            }
            out.integer(self.total as i64);
            if is_map {
                out.simple("results");
                out.array(count);
            }
            self.write_each(count, out, pace, |table, row, out| table.write_row(row, is_map, out)).await
        })
    }

    pub(crate) async fn write_each(
        &mut self,
        count: usize,
        out: &mut ReplyWriter<'_>,
        pace: &Pace<'_>,
        write: impl Fn(&Self, &Row, &mut ReplyWriter<'_>),
    ) -> Result<()> {
        for _ in 0..count {
            let row = self.rows.pop_front().expect("there are so many");
            let start = out.out.len();
            write(self, &row, out);
            if out.is_over() {
                return Err(Error::limit("the reply would be too long"));
            }
            pace.spend(200 + (out.out.len() - start) / 4).await?;
        }
        Ok(())
    }

    pub(crate) fn write_fields(&self, row: &Row, out: &mut ReplyWriter<'_>) {
        let named = self.names.iter().map(|name| &name[..]).zip(&row.values);
        let rest = row.rest.as_chunks().0.iter().filter_map(|[name, value]| match name {
            Value::Text(name) if !self.names.contains(name) => Some((&name[..], value)),
            _ => None,
        });
        let fields = named.filter(|(_, value)| self.shape.has_nulls || !value.is_null()).chain(rest);
        out.map(fields.clone().count());
        for (name, value) in fields {
            out.bulk(name);
            value.write(out);
        }
    }

    fn write_row(&self, row: &Row, is_map: bool, out: &mut ReplyWriter<'_>) {
        let Shape { has_key, has_score, has_sort_key, has_fields, .. } = self.shape;
        let begin = |out: &mut ReplyWriter<'_>, name| {
            if is_map {
                out.simple(name);
            }
        };
        if is_map {
            out.map(
                1 + [has_key, has_score, has_sort_key, has_fields].map(usize::from).iter().sum::<usize>(),
            );
        }
        if has_key {
            begin(out, "id");
            out.bulk(&row.key);
        }
        if has_score {
            begin(out, "score");
            out.double(row.score);
        }
        if has_sort_key {
            begin(out, "sortkey");
            row.order.as_ref().and_then(SortKey::shown).map_or(Value::Null, Value::Text).write(out);
        }
        if has_fields {
            begin(out, "extra_attributes");
            self.write_fields(row, out);
        }
        if is_map {
            out.simple("values");
            out.array(0);
        }
    }
}

/// The first `count` rows by `order`. Of equals, the one with the lesser key comes first, and then the earlier one.
pub(crate) async fn sorted<T: Ord>(
    mut rows: Vec<Row>,
    order: impl Fn(&Row) -> T,
    count: usize,
    pace: &Pace<'_>,
) -> Result<Vec<Row>> {
    let mut least = Least::new(count);
    for (at, row) in rows.iter().enumerate() {
        least.push((order(row), &row.key, at));
        pace.spend(200).await?;
    }
    let places: Vec<_> = least.into_sorted(pace).await?.into_iter().map(|(.., at)| at).collect();
    let mut result = Vec::with_capacity(places.len());
    for at in places {
        result.push(std::mem::take(&mut rows[at]));
        pace.spend(100).await?;
    }
    Ok(result)
}

/// Runs the stages. `done` has the groups, if the shards have run the [early](Pipeline::early) ones. Also returns the
/// number of rows before the last stages that only cut or sort, with those that the shards have `left_out`.
async fn run(
    pipeline: &Pipeline,
    (mut rows, left_out): (Vec<Row>, u64),
    done: Option<Groups>,
    quota: &mut Quota,
    pace: &Pace<'_>,
) -> Result<(Vec<Row>, u64)> {
    let mut stages = pipeline.stages.iter();
    if let (Some(groups), (early, grouping)) = (done, pipeline.early()) {
        stages.by_ref().take(early.count() + usize::from(grouping.is_some())).for_each(drop);
        rows = match grouping {
            Some(grouping) => rows_of(grouping, groups, pace).await?,
            // So the order does not depend on where the slots are.
            None if matches!(stages.as_slice(), [Stage::Sort(..), ..]) => rows,
            None => sorted(rows, |_| (), usize::MAX, pace).await?,
        };
    }
    let mut total = rows.len() + left_out as usize;
    for stage in stages {
        match stage {
            Stage::Row(stage) => {
                for mut row in std::mem::take(&mut rows) {
                    let before = row.bytes();
                    let (stays, bytes) = stage.run(&mut row.values)?;
                    quota.charge(row.bytes().saturating_sub(before))?;
                    rows.extend(stays.then_some(row));
                    pace.spend(100 + bytes).await?;
                }
                total = if matches!(stage, RowStage::Filter(_)) { rows.len() } else { total };
            }
            Stage::Group(grouping) => {
                let mut groups = Groups::default();
                *quota = pace.quota();
                for row in rows {
                    groups.add(grouping, &row.values, quota, pace).await?;
                }
                rows = rows_of(grouping, groups, pace).await?;
                total = rows.len();
            }
            Stage::Sort(order, count) => {
                rows = sorted(rows, |row| row.sort_keys(order), *count, pace).await?
            }
            Stage::Limit(offset, count) => rows = rows.into_iter().skip(*offset).take(*count).collect(),
        }
    }
    Ok((rows, total as u64))
}

async fn rows_of(grouping: &Grouping, groups: Groups, pace: &Pace<'_>) -> Result<Vec<Row>> {
    let mut rows = Vec::with_capacity(groups.0.len());
    for (mut values, states) in groups.0 {
        let cost = 200 + states.iter().map(|state| state.bytes()).sum::<usize>();
        values.extend(grouping.reducers.iter().zip(states).map(|(reducer, state)| reducer.finish(state)));
        rows.push(Row { values, ..Row::default() });
        pace.spend(cost).await?;
    }
    Ok(rows)
}
