//! `CAROUSEL TOP`: each node reports its highest entries, and the node that was asked merges them.

use std::collections::BTreeMap;
use std::sync::Arc;

use carousel_commands::Tables;
use carousel_protocol::SlotId;
use carousel_protocol::balance::{BusyKey, KeyPlace, LargeKey, SlotFigures, TOP_COUNT_MAX, Top, key_text};
use serde::{Deserialize, Serialize};

use super::largest::Found;
use super::rates::Key;
use super::{Answer, Question, SlotUsage, Usage};
use crate::error::Result;
use crate::run::Control;

/// One node's part of a [`Top`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeTop {
    requests_per_s: f64,
    bytes: u64,
    busiest_keys: Vec<(Key, f32)>,
    largest_keys: Vec<Found>,
    /// The busiest and the largest.
    slots: Vec<SlotUsage>,
    is_searching: bool,
    /// All shards have answered.
    is_whole: bool,
}

/// The `count` items with the highest values above zero, highest first.
fn highest<T>(items: impl IntoIterator<Item = T>, count: usize, value: impl Fn(&T) -> f64) -> Vec<T> {
    let mut items: Vec<_> = items.into_iter().filter(|item| value(item) > 0.0).collect();
    let order = |a: &T, b: &T| value(b).total_cmp(&value(a));
    if items.len() > count {
        items.select_nth_unstable_by(count, order);
        items.truncate(count);
    }
    items.sort_by(order);
    items
}

impl Usage {
    pub(super) async fn top(self: &Arc<Self>, count: usize) -> NodeTop {
        let count = count.min(TOP_COUNT_MAX);
        let ((all, is_whole), (largest_keys, is_searching)) =
            tokio::join!(self.slots(Tables::full_bytes_of), self.largest_keys());
        let mut slots = highest(all.iter().copied(), count, |slot| slot.recent.into());
        slots.extend(highest(all.iter().copied(), count, |slot| slot.bytes as f64));
        slots.sort_by_key(|usage| usage.slot);
        slots.dedup();
        NodeTop {
            requests_per_s: all.iter().map(|slot| f64::from(slot.recent)).sum(),
            bytes: all.iter().map(|slot| slot.bytes).sum(),
            busiest_keys: highest(self.rates.lock().await.keys(), count, |(_, rate)| (*rate).into()),
            largest_keys: highest(largest_keys, count, |found| found.bytes as f64),
            slots,
            is_searching,
            is_whole,
        }
    }
}

impl Control {
    pub(crate) async fn top(&self, count: usize) -> Result<Top> {
        let state = self.view.map().state.clone();
        let address = |node| self.address_of(node);
        let primary = |slot: SlotId| address(state.primary_of(slot).unwrap_or(self.me));
        let place = |(slot, database, name): Key| KeyPlace {
            key: key_text(&name),
            database,
            slot: slot.get(),
            node: primary(slot),
        };
        // Replicas serve reads too, and a slot that has just moved has had requests on two nodes.
        let mut top = Top::default();
        let mut key_rates = BTreeMap::<Key, f64>::new();
        let mut slots = BTreeMap::new();
        let mut largest = BTreeMap::new();
        for (node, answer) in self.ask_members(Question::Top(count)).await {
            let Some(Answer::Top(part)) = answer else {
                top.missing.push(address(node));
                continue;
            };
            if !part.is_whole {
                top.missing.push(address(node));
            }
            top.requests_per_s += part.requests_per_s;
            top.bytes += part.bytes;
            top.is_searching |= part.is_searching;
            part.busiest_keys
                .into_iter()
                .for_each(|(key, rate)| *key_rates.entry(key).or_default() += f64::from(rate));
            largest.extend(part.largest_keys.into_iter().map(|found| (found.key.clone(), found)));
            for SlotUsage { slot, keys, bytes, recent, .. } in part.slots {
                let new = || SlotFigures {
                    slot: slot.get(),
                    node: primary(slot),
                    requests_per_s: 0.0,
                    keys: 0,
                    bytes: 0,
                };
                let sum = slots.entry(slot).or_insert_with(new);
                sum.requests_per_s += f64::from(recent);
                (sum.keys, sum.bytes) = (sum.keys.max(keys), sum.bytes.max(bytes));
            }
        }
        let busy = |(key, requests_per_s)| BusyKey { place: place(key), requests_per_s };
        let large = |Found { key, value_type, bytes }| LargeKey { place: place(key), value_type, bytes };
        Ok(Top {
            busiest_keys: highest(key_rates.into_iter().map(busy), count, |key| key.requests_per_s),
            largest_keys: highest(largest.into_values().map(large), count, |key| key.bytes as f64),
            busiest_slots: highest(slots.values().cloned(), count, |slot| slot.requests_per_s),
            largest_slots: highest(slots.into_values(), count, |slot| slot.bytes as f64),
            ..top
        })
    }
}
