//! What a shard is asked, and what it answers. Both are part of the peer protocol.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::order::SortKey;
use crate::pace::Pace;
use crate::quota::Quota;
use crate::request::{Grouping, Output, Request, RowStage, State};
use crate::value::Value;

/// What a shard does for some slots of an index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// It counts what the scores of a request depend on.
    Count,
    /// It executes a request. Without statistics, it uses its own.
    Find(Option<Statistics>),
    /// It gathers the figures of `FT.INFO`.
    Describe,
    /// The shard lists some keys, in no order.
    ListKeys,
    /// The shard lists the tags of this attribute.
    ListTags(usize),
    /// As [`Task::Find`], for an aggregation without `KNN`.
    Select(Option<Statistics>, Selection),
    /// The shard leaves out a new index's first scan. Sent before `FT.CREATE` replies, so no later write is missed.
    SkipScan,
}

/// Which rows of an aggregation a shard returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Selection {
    /// Those that can reach the result.
    Needed,
    /// The same, with only the columns that stages read.
    Outlines,
    /// Those of these keys.
    Keys(Vec<Vec<u8>>),
}

impl Task {
    /// The task that loads least for a request.
    pub fn least_for(request: &Request, statistics: Option<Statistics>) -> Self {
        let (Output::Pipeline(pipeline), None) = (&request.output, request.query.knn) else {
            return Self::Find(statistics);
        };
        let loads_later = request.has_cursor() && request.has_payload() && !pipeline.has_groups();
        Self::Select(statistics, if loads_later { Selection::Outlines } else { Selection::Needed })
    }

    /// Whether a shard needs the request for it.
    pub fn has_request(&self) -> bool {
        matches!(self, Self::Count | Self::Find(_) | Self::Select(..))
    }

    /// The task for a shard that has only some keys.
    #[must_use]
    pub fn narrowed(&self, has_key: impl Fn(&[u8]) -> bool) -> Self {
        let Self::Select(statistics, Selection::Keys(keys)) = self else { return self.clone() };
        Self::Select(
            statistics.clone(),
            Selection::Keys(keys.iter().filter(|key| has_key(key)).cloned().collect()),
        )
    }
}

/// A shard's answer. A [`Task`] fills only the fields that it is about.
#[derive(Default, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The number of matches.
    pub(crate) total: u64,
    pub(crate) rows: Vec<Row>,
    pub(crate) groups: Groups,
    pub(crate) statistics: Statistics,
    pub(crate) figures: Figures,
}

/// A document or a group.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    #[serde(with = "serde_bytes")]
    pub(crate) key: Vec<u8>,
    /// Its place in the result of `FT.SEARCH`.
    pub(crate) order: Option<SortKey>,
    /// That of `KNN`.
    pub(crate) distance: f32,
    pub(crate) score: f64,
    /// By column.
    pub(crate) values: Vec<Value>,
    /// Further names and values, in turn.
    pub(crate) rest: Vec<Value>,
}

/// What scores depend on.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Statistics {
    pub(crate) docs: u64,
    /// The sum of their lengths.
    pub(crate) length: u64,
    /// For each leaf of the query, the documents that have it.
    pub(crate) frequencies: Vec<u64>,
}

/// Sizes are those of the shard's whole index, with the slots that it does not lead.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub(crate) failures: u64,
    /// The key and the reason of one of them.
    pub(crate) failure: Option<(Vec<u8>, String)>,
    /// The slots that were asked for, and how much of them is not indexed yet.
    pub(crate) slots: u64,
    pub(crate) slots_left: f64,
    pub(crate) keys_left: u64,
    pub(crate) vectors_unlinked: u64,
    pub(crate) terms: u64,
    pub(crate) records: u64,
    pub(crate) term_bytes: u64,
    pub(crate) vector_bytes: u64,
    pub(crate) bytes: u64,
}

/// The states of the reducers, by the values that the rows are grouped by.
#[derive(Default, Debug, Serialize, Deserialize)]
pub(crate) struct Groups(pub(crate) BTreeMap<Vec<Value>, Vec<State>>);

impl Part {
    /// The keys of [`Task::ListKeys`].
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().map(|row| &row.key[..])
    }

    /// Whether [`Task::ListKeys`] has left some out.
    pub fn has_more_keys(&self) -> bool {
        self.total > self.rows.len() as u64
    }
}

impl Row {
    /// The values of these columns, each in its direction.
    pub(crate) fn sort_keys(&self, order: &[(usize, bool)]) -> Vec<SortKey> {
        order.iter().map(|(at, descends)| SortKey::new(self.values[*at].clone(), *descends)).collect()
    }

    /// Runs stages on it. Returns whether it stays.
    pub(crate) async fn passes(
        &mut self,
        stages: impl Iterator<Item = &RowStage>,
        pace: &Pace<'_>,
    ) -> Result<bool> {
        for stage in stages {
            let (stays, bytes) = stage.run(&mut self.values)?;
            pace.quota().charge(self.bytes())?;
            pace.spend(100 + bytes).await?;
            if !stays {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// About its memory.
    pub(crate) fn bytes(&self) -> usize {
        let values: usize = self.values.iter().chain(&self.rest).map(Value::bytes).sum();
        size_of::<Self>() + self.key.len() + self.order.as_ref().map_or(0, SortKey::bytes) + values
    }
}

impl Statistics {
    /// The sum of the answers to [`Task::Count`].
    pub fn of(parts: &[Part]) -> Self {
        parts.iter().fold(Self::default(), |mut sum, Part { statistics, .. }| {
            sum.frequencies.resize(statistics.frequencies.len(), 0);
            sum.frequencies.iter_mut().zip(&statistics.frequencies).for_each(|(sum, more)| *sum += more);
            Self { docs: sum.docs + statistics.docs, length: sum.length + statistics.length, ..sum }
        })
    }
}

impl Groups {
    /// Adds a row to its group. A list stands for each of its elements, so a row can be in several.
    pub(crate) async fn add(
        &mut self,
        grouping: &Grouping,
        row: &[Value],
        quota: &mut Quota,
        pace: &Pace<'_>,
    ) -> Result<()> {
        // Most rows belong to one group that exists. No group has a list in its key.
        let key: Cow<'_, [Value]> = match grouping.keys[..] {
            [column] => row[column..=column].into(),
            _ => grouping.keys.iter().map(|column| row[*column].clone()).collect(),
        };
        if let Some(states) = self.0.get_mut(&key[..]) {
            for (own, reducer) in states.iter_mut().zip(&grouping.reducers) {
                let state = reducer.state_of(row);
                pace.spend(state.bytes()).await?;
                quota.charge(own.merge(state))?;
            }
            return pace.spend(32 + key.iter().map(Value::bytes).sum::<usize>()).await;
        }
        let lists: Vec<_> = grouping.keys.iter().map(|column| row[*column].items()).collect();
        let combinations = lists.iter().fold(1_usize, |count, list| count.saturating_mul(list.len().max(1)));
        for mut rest in 0..combinations {
            let element = |list: &&[Value]| {
                let at = rest % list.len().max(1);
                rest /= list.len().max(1);
                list.get(at).cloned().unwrap_or_default()
            };
            let mut states = Vec::with_capacity(grouping.reducers.len());
            let mut own = quota.clone();
            for state in grouping.reducers.iter().map(|reducer| reducer.state_of(row)) {
                own.charge(state.bytes())?;
                pace.spend(state.bytes()).await?;
                states.push(state);
            }
            self.merge((lists.iter().map(element).collect(), states), quota, pace).await?;
        }
        Ok(())
    }

    pub(crate) async fn merge(
        &mut self,
        (key, states): (Vec<Value>, Vec<State>),
        quota: &mut Quota,
        pace: &Pace<'_>,
    ) -> Result<()> {
        let bytes = 64 + key.iter().map(Value::bytes).chain(states.iter().map(State::bytes)).sum::<usize>();
        quota.charge(match self.0.get_mut(&key) {
            Some(own) => own.iter_mut().zip(states).map(|(own, other)| own.merge(other)).sum(),
            None => self.0.insert(key, states).map_or(bytes, |_| 0),
        })?;
        pace.spend(bytes).await
    }
}
