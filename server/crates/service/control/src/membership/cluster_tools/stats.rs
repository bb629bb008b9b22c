//! `CLUSTER SLOT-STATS`.

use std::cmp::Reverse;

use carousel_admin::cluster::request::{STATS_METRICS, StatsFilter, UNKNOWN_METRIC};
use carousel_commands::SlotMeter;
use carousel_protocol::SlotId;
use carousel_protocol::resp::ReplyWriter;

use crate::error::{RequestError, Result};
use crate::run::Control;
use crate::tasks::join_all;

impl Control {
    /// The slots that this node leads, each with its keys in all databases.
    pub(super) async fn keys_by_slot(&self) -> Result<Vec<(SlotId, usize)>> {
        let counts = self.shards.iter().map(|shard| {
            shard.ask(|core| {
                let led = core.tables.slots().filter(|slot| core.slots.is_primary_of(*slot));
                led.map(|slot| (slot, core.tables.keys_of(slot))).collect::<Vec<_>>()
            })
        });
        let counts: Result<Vec<_>, _> = join_all(counts).await.into_iter().collect();
        Ok(counts.map_err(|_| RequestError::Stopping)?.concat())
    }
}

/// `meter` is `None` unless `cluster-slot-stats-enabled` is on.
pub(super) fn write(
    reply: &mut ReplyWriter<'_>,
    counts: Vec<(SlotId, usize)>,
    meter: Option<&SlotMeter>,
    filter: StatsFilter,
) -> Result<()> {
    let names = if meter.is_some() { &STATS_METRICS[..] } else { &STATS_METRICS[..1] };
    let row = |(slot, keys): (SlotId, usize)| {
        let [ns, bytes_in, bytes_out] = meter.map(|meter| meter.costs(slot)).unwrap_or_default();
        (slot, [keys as u64, ns / 1000, bytes_in, bytes_out])
    };
    let mut rows: Vec<_> = counts.into_iter().map(row).collect();
    // The later sorts are stable, so equal values stay in the order of their slots.
    rows.sort_unstable();
    match filter {
        StatsFilter::Range(range) => rows.retain(|(slot, _)| (range.first..=range.last).contains(slot)),
        StatsFilter::OrderBy { metric, .. } if metric >= names.len() => {
            return Err(RequestError::Reply(UNKNOWN_METRIC.into()));
        }
        StatsFilter::OrderBy { metric, limit, is_ascending } => {
            match is_ascending {
                true => rows.sort_by_key(|(_, values)| values[metric]),
                false => rows.sort_by_key(|(_, values)| Reverse(values[metric])),
            }
            rows.truncate(limit);
        }
    }
    reply.array(rows.len());
    for (slot, values) in rows {
        reply.array(2);
        reply.integer(slot.get().into());
        reply.map(names.len());
        for (name, value) in names.iter().zip(values) {
            reply.bulk(name.as_bytes());
            reply.integer(value as i64);
        }
    }
    Ok(())
}
