//! Sorts in steps.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::pace::Pace;
use crate::value::Value;

/// A value in the direction of a sort. Missing values come last in both.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum SortKey {
    Ascending(Value),
    Descending(Reverse<Value>),
    Missing,
}

impl SortKey {
    #[inline]
    pub(crate) fn new(value: Value, is_descending: bool) -> Self {
        match (value, is_descending) {
            (Value::Null, _) => Self::Missing,
            (value, true) => Self::Descending(Reverse(value)),
            (value, false) => Self::Ascending(value),
        }
    }

    /// As `WITHSORTKEYS` shows it: `#` and a number, or `$` and a text.
    pub(crate) fn shown(&self) -> Option<Vec<u8>> {
        let (Self::Ascending(value) | Self::Descending(Reverse(value))) = self else { return None };
        Some([if matches!(value, Value::Number(_)) { b"#" } else { b"$" }, &value.text()?[..]].concat())
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Ascending(value) | Self::Descending(Reverse(value)) => value.bytes(),
            Self::Missing => 0,
        }
    }
}

/// The least of the items that it is given.
pub(crate) struct Least<T> {
    count: usize,
    heap: BinaryHeap<T>,
}

impl<T: Ord> Least<T> {
    pub(crate) fn new(count: usize) -> Self {
        Self { count, heap: BinaryHeap::new() }
    }

    /// Returns the item that has dropped out.
    #[inline]
    pub(crate) fn push(&mut self, item: T) -> Option<T> {
        if self.heap.len() < self.count {
            self.heap.push(item);
            return None;
        }
        match self.heap.peek_mut() {
            Some(mut worst) if item < *worst => Some(std::mem::replace(&mut *worst, item)),
            _ => Some(item),
        }
    }

    /// The item that a new one must beat, once there are enough.
    #[inline]
    pub(crate) fn bar(&self) -> Option<&T> {
        self.heap.peek().filter(|_| self.heap.len() >= self.count)
    }

    /// For a few thousand items at most.
    pub(crate) fn into_sorted_now(self) -> Vec<T> {
        let mut items = self.heap.into_vec();
        items.sort_unstable();
        items
    }

    pub(crate) async fn into_sorted(mut self, pace: &Pace<'_>) -> Result<Vec<T>> {
        let mut sorted = Vec::with_capacity(self.heap.len());
        let cost = 2 * self.heap.len().max(1).ilog2().pow(2);
        while let Some(item) = self.heap.pop() {
            sorted.push(item);
            pace.spend(cost as usize).await?;
        }
        sorted.reverse();
        Ok(sorted)
    }
}
