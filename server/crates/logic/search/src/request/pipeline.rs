//! The stages of `FT.AGGREGATE`.

use super::columns::{Columns, Source, bare};
use super::reducer::Reducer;
use super::{limit, load};
use crate::error::{Error, Result};
use crate::expression::{Expression, is_true};
use crate::limits::{RESULTS_MAX, STAGES_MAX, TIMEOUT_MS_MAX};
use crate::value::Value;
use crate::words::{Words, upper};

pub(crate) struct Pipeline {
    pub(crate) stages: Vec<Stage>,
    /// The rows of a read and the idle time in milliseconds, with `WITHCURSOR`.
    pub(crate) cursor: Option<(usize, u64)>,
}

pub(crate) enum Stage {
    Row(RowStage),
    Group(Grouping),
    /// By these columns, each with whether it descends. So many rows are kept.
    Sort(Vec<(usize, bool)>, usize),
    /// An offset and a count.
    Limit(usize, usize),
}

/// A stage that needs only one row at a time.
pub(crate) enum RowStage {
    Apply(Expression, usize),
    Filter(Expression),
}

/// Its rows have the values of `keys`, and then those of the reducers.
pub(crate) struct Grouping {
    pub(crate) keys: Vec<usize>,
    pub(crate) reducers: Vec<Reducer>,
}

/// Only the first `count` rows in this order, and then by key, can reach the result.
#[derive(Clone, Copy)]
pub(crate) struct Cut<'a> {
    pub(crate) order: &'a [(usize, bool)],
    pub(crate) count: usize,
}

type Named = Vec<(Vec<u8>, Option<Source>)>;

impl Pipeline {
    /// Leaves the columns of the result in `columns`. If it groups, it also returns those from before.
    pub(super) fn parse(columns: &mut Columns<'_>, mut words: Words<'_>) -> Result<(Self, Option<Named>)> {
        let mut pipeline = Self { stages: Vec::new(), cursor: None };
        let mut loaded = None;
        columns.add_distances()?;
        while let Some(option) = words.next() {
            match &*upper(option) {
                name @ ("LOAD" | "ADDSCORES") if !columns.may_load => {
                    return Err(Error::invalid(format_args!("{name} must come before GROUPBY")));
                }
                "LOAD" if words.take("*") => columns.loads_all = true,
                "LOAD" => load(columns, words.counted("LOAD")?)?,
                "ADDSCORES" => _ = columns.add(b"__score", Some(Source::Score))?,
                "WITHCURSOR" => pipeline.cursor = Some(cursor(&mut words)?),
                "GROUPBY" => {
                    let (grouping, before) = Grouping::parse(columns, &mut words)?;
                    pipeline.stages.push(Stage::Group(grouping));
                    loaded.get_or_insert(before);
                }
                _ => pipeline.stages.push(Stage::parse(option, columns, &mut words)?),
            }
            if pipeline.stages.len() > STAGES_MAX {
                return Err(Error::limit(format_args!("an aggregation may have {STAGES_MAX} steps")));
            }
        }
        pipeline.limit_last_sort();
        Ok((pipeline, loaded))
    }

    /// A sorted result has ten rows unless the request says how many. A cursor, or a later stage that needs all rows, gets all.
    fn limit_last_sort(&mut self) {
        if self.cursor.is_some() || self.stages.iter().any(|stage| matches!(stage, Stage::Limit(..))) {
            return;
        }
        let last = self.stages.iter_mut().rfind(|stage| !matches!(stage, Stage::Row(RowStage::Apply(..))));
        if let Some(Stage::Sort(_, count @ usize::MAX)) = last {
            *count = 10;
        }
    }

    /// The cut that follows the [early](Self::early) stages.
    pub(crate) fn cut(&self) -> Option<Cut<'_>> {
        let (order, mut count, rest) = match &self.stages[self.early().0.count()..] {
            [Stage::Sort(order, count), rest @ ..] => (&order[..], *count, rest),
            rest => (&[][..], usize::MAX, rest),
        };
        if let Some(Stage::Limit(offset, kept)) =
            rest.iter().find(|stage| !matches!(stage, Stage::Row(RowStage::Apply(..))))
        {
            count = count.min(offset + kept);
        }
        (count < usize::MAX).then_some(Cut { order, count })
    }

    /// How many of the result's first columns are the keys of groups.
    pub(super) fn group_keys(&self) -> usize {
        self.stages
            .iter()
            .rev()
            .find_map(
                |stage| if let Stage::Group(grouping) = stage { Some(grouping.keys.len()) } else { None },
            )
            .unwrap_or(0)
    }

    pub(crate) fn has_groups(&self) -> bool {
        self.stages.iter().any(|stage| matches!(stage, Stage::Group(_)))
    }

    /// The first stages, which need only one row at a time, and the grouping after them. Shards run these.
    pub(crate) fn early(&self) -> (impl Iterator<Item = &RowStage> + Clone, Option<&Grouping>) {
        let rows = self
            .stages
            .iter()
            .map_while(|stage| if let Stage::Row(stage) = stage { Some(stage) } else { None });
        let next = self.stages.get(rows.clone().count());
        (rows, if let Some(Stage::Group(grouping)) = next { Some(grouping) } else { None })
    }
}

/// `[COUNT rows] [MAXIDLE milliseconds]`
fn cursor(words: &mut Words<'_>) -> Result<(usize, u64)> {
    let mut count = 1000;
    let mut idle_ms = TIMEOUT_MS_MAX;
    loop {
        if words.take("COUNT") {
            count = words.integer("COUNT", 1..=RESULTS_MAX)? as usize;
        } else if words.take("MAXIDLE") {
            idle_ms = words.integer("MAXIDLE", 1..=u32::MAX.into())?.min(TIMEOUT_MS_MAX);
        } else {
            return Ok((count, idle_ms));
        }
    }
}

impl Stage {
    fn parse(option: &[u8], columns: &mut Columns<'_>, words: &mut Words<'_>) -> Result<Self> {
        Ok(match &*upper(option) {
            "FILTER" => Self::Row(RowStage::Filter(Expression::parse(words.value("FILTER")?, columns)?)),
            "APPLY" => {
                let text = words.value("APPLY")?;
                let expression = Expression::parse(text, columns)?;
                let name = words.take("AS").then(|| words.value("AS"));
                Self::Row(RowStage::Apply(expression, columns.add(name.unwrap_or(Ok(text))?, None)?))
            }
            "LIMIT" => limit(words).map(|(offset, count)| Self::Limit(offset, count))?,
            "SORTBY" => {
                let mut names = words.counted("SORTBY")?;
                let mut keys = Vec::<(usize, bool)>::new();
                while let Some(name) = names.next() {
                    let column = columns.find(name)?;
                    let descends = !names.take("ASC") && names.take("DESC");
                    keys.extend(keys.iter().all(|key| key.0 != column).then_some((column, descends)));
                }
                let count = words.take("MAX").then(|| words.integer("MAX", 0..=RESULTS_MAX)).transpose()?;
                // The total is always exact.
                words.take("WITHCOUNT");
                Self::Sort(keys, count.filter(|count| *count > 0).map_or(usize::MAX, |count| count as usize))
            }
            _ => return Err(Error::unsupported("option of FT.AGGREGATE", option)),
        })
    }
}

impl RowStage {
    /// Returns whether the row stays, and the bytes that it has used. A row lacks the columns that are not computed yet.
    pub(crate) fn run(&self, row: &mut Vec<Value>) -> Result<(bool, usize)> {
        let mut bytes = 0;
        let stays = match self {
            Self::Filter(expression) => is_true(&expression.evaluate(row, &mut bytes)?),
            Self::Apply(expression, column) => {
                let value = expression.evaluate(row, &mut bytes)?;
                row.resize(row.len().max(column + 1), Value::Null);
                row[*column] = value;
                true
            }
        };
        Ok((stays, bytes))
    }
}

impl Grouping {
    /// Replaces the columns by its own, and returns the old ones.
    fn parse(columns: &mut Columns<'_>, words: &mut Words<'_>) -> Result<(Self, Named)> {
        let mut names: Vec<_> = words.counted("GROUPBY")?.0.iter().map(|name| bare(name).to_vec()).collect();
        let keys = names.iter().map(|name| columns.find(name)).collect::<Result<_>>()?;
        let mut reducers = Vec::new();
        while words.take("REDUCE") {
            let (reducer, name) = Reducer::parse(words, columns)?;
            reducers.push(reducer);
            names.push(name);
        }
        let before = std::mem::take(&mut columns.all);
        columns.may_load = false;
        columns.loads_all = false;
        for (at, name) in names.iter().enumerate() {
            if columns.add(name, None)? != at {
                return Err(Error::invalid("GROUPBY has two results of the same name"));
            }
        }
        Ok((Self { keys, reducers }, before))
    }
}
