//! The reducers of `GROUPBY`. The states of several shards can be merged.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::columns::{Columns, bare};
use crate::error::{Error, Result};
use crate::order::SortKey;
use crate::value::Value;
use crate::words::{Words, factor, upper};

pub(crate) struct Reducer {
    kind: Kind,
    /// Unused by `COUNT`.
    column: usize,
}

#[derive(Clone, Copy)]
enum Kind {
    Count,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    Quantile(f64),
    Distinct,
    List,
    /// By this column, and whether it descends.
    First(Option<(usize, bool)>),
}

/// What a reducer knows of a group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum State {
    /// `squares` is the sum of the squared differences from the mean.
    Moments {
        count: f64,
        sum: f64,
        squares: f64,
        min: f64,
        max: f64,
    },
    Numbers(Vec<f64>),
    Values(BTreeSet<Value>),
    /// Of equals, the least value wins. So the result does not depend on the order of the rows.
    First((SortKey, Value)),
}

impl Reducer {
    /// Reads what follows `REDUCE`. Also returns the name of the result.
    pub(super) fn parse(words: &mut Words<'_>, columns: &mut Columns<'_>) -> Result<(Self, Vec<u8>)> {
        let word = words.value("REDUCE")?;
        let mut arguments = words.counted("REDUCE")?;
        let generated = arguments.0.iter().map(|argument| bare(argument)).collect::<Vec<_>>().join(&b',');
        let generated = [b"__generated_alias", word, &generated].concat().to_ascii_lowercase();
        let name = upper(word);
        let alias = if words.take("AS") { words.value("AS")?.into() } else { generated };
        let mut kind = match &*name {
            "COUNT" => Kind::Count,
            "SUM" => Kind::Sum,
            "MIN" => Kind::Min,
            "MAX" => Kind::Max,
            "AVG" => Kind::Average,
            "STDDEV" => Kind::Deviation,
            "QUANTILE" => Kind::Quantile(0.0),
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Kind::Distinct,
            "TOLIST" => Kind::List,
            "FIRST_VALUE" => Kind::First(None),
            _ => return Err(Error::unsupported("reducer", word)),
        };
        let column = if matches!(kind, Kind::Count) { 0 } else { columns.find(arguments.value(&name)?)? };
        match &mut kind {
            Kind::Quantile(share) => *share = factor(&name, arguments.value(&name)?)?,
            Kind::First(by) if arguments.take("BY") => {
                *by = Some((
                    columns.find(arguments.value("BY")?)?,
                    !arguments.take("ASC") && arguments.take("DESC"),
                ));
            }
            _ => {}
        }
        match (kind, arguments.next()) {
            (_, Some(other)) => Err(Error::unsupported(&format!("argument of {name}"), other)),
            (Kind::Quantile(share), _) if share > 1.0 => {
                Err(Error::invalid("a QUANTILE must be from 0 to 1"))
            }
            _ => Ok((Self { kind, column }, alias)),
        }
    }

    /// The state of a group of one row.
    pub(crate) fn state_of(&self, row: &[Value]) -> State {
        let value = if matches!(self.kind, Kind::Count) { &Value::Number(1.0) } else { &row[self.column] };
        match self.kind {
            Kind::Quantile(_) => State::Numbers(value.number().into_iter().collect()),
            Kind::Distinct | Kind::List => {
                State::Values(value.items().iter().filter(|one| !one.is_null()).cloned().collect())
            }
            Kind::First(by) => {
                let key =
                    by.map_or(SortKey::Missing, |(by, descends)| SortKey::new(row[by].clone(), descends));
                State::First((key, value.clone()))
            }
            _ => {
                let (count, sum, min, max) = value
                    .number()
                    .map_or((0.0, 0.0, f64::INFINITY, f64::NEG_INFINITY), |one| (1.0, one, one, one));
                State::Moments { count, sum, squares: 0.0, min, max }
            }
        }
    }

    pub(crate) fn finish(&self, state: State) -> Value {
        match state {
            State::Moments { count, sum, squares, min, max } => Value::Number(match self.kind {
                Kind::Count | Kind::Sum => sum,
                _ if count == 0.0 => return Value::Null,
                Kind::Min => min,
                Kind::Max => max,
                Kind::Average => sum / count,
                _ => (squares / (count - 1.0).max(1.0)).sqrt(),
            }),
            State::Numbers(mut numbers) => match self.kind {
                Kind::Quantile(share) if !numbers.is_empty() => {
                    let rank = ((share * numbers.len() as f64).ceil() as usize).max(1) - 1;
                    Value::Number(*numbers.select_nth_unstable_by(rank, f64::total_cmp).1)
                }
                _ => Value::Null,
            },
            State::Values(values) if matches!(self.kind, Kind::List) => {
                Value::List(values.into_iter().collect())
            }
            State::Values(values) => Value::Number(values.len() as f64),
            State::First((_, value)) => value,
        }
    }
}

impl State {
    /// About its memory.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Moments { .. } => 0,
                Self::Numbers(numbers) => size_of_val(&numbers[..]),
                Self::Values(values) => values.iter().map(Value::bytes).sum(),
                Self::First((key, value)) => key.bytes() + value.bytes(),
            }
    }

    /// Adds the state of other rows. Returns by about how many bytes it has grown.
    pub(crate) fn merge(&mut self, other: Self) -> usize {
        let before = if matches!(self, Self::First(_)) { self.bytes() } else { 0 };
        let other_bytes = other.bytes();
        match (self, other) {
            (
                Self::Moments { count, sum, squares, min, max },
                Self::Moments {
                    count: more,
                    sum: their_sum,
                    squares: theirs,
                    min: their_min,
                    max: their_max,
                },
            ) => {
                // Chan's formula, which stays exact where the mean is large.
                if *count > 0.0 && more > 0.0 {
                    *squares += (their_sum / more - *sum / *count).powi(2) * *count * more / (*count + more);
                }
                (*count, *sum, *squares) = (*count + more, *sum + their_sum, *squares + theirs);
                (*min, *max) = (min.min(their_min), max.max(their_max));
                0
            }
            (Self::Numbers(own), Self::Numbers(more)) => {
                own.extend(more);
                other_bytes - size_of::<Self>()
            }
            (Self::Values(own), Self::Values(more)) => {
                more.into_iter().filter_map(|value| Some(value.bytes()).filter(|_| own.insert(value))).sum()
            }
            (Self::First(own), Self::First(other)) if other < *own => {
                *own = other;
                other_bytes.saturating_sub(before)
            }
            _ => 0,
        }
    }
}
