//! `CLUSTER SLOT-STATS`. The tables know their sizes, so requests pay nothing for it.

use std::cmp::Reverse;

use carousel_node::control_request::cluster::StatsFilter;
use carousel_protocol::SlotId;
use carousel_protocol::resp::ReplyWriter;
use futures::future::join_all;

use crate::run::Control;

impl Control {
    /// The slots that this node leads, each with its keys in all databases.
    pub(super) async fn keys_by_slot(&self) -> Result<Vec<(SlotId, usize)>, String> {
        let counts = self.shards.iter().map(|shard| {
            shard.ask(|core| {
                let led =
                    core.tables.slots().filter(|slot| core.leads(*slot) || core.slot(*slot).lead().is_some());
                led.map(|slot| (slot, core.tables.keys_of(slot))).collect::<Vec<_>>()
            })
        });
        let counts: Result<Vec<_>, _> = join_all(counts).await.into_iter().collect();
        Ok(counts.map_err(|_| "ERR this node is stopping")?.concat())
    }
}

pub(super) fn write(reply: &mut ReplyWriter<'_>, mut counts: Vec<(SlotId, usize)>, filter: StatsFilter) {
    // The later sorts are stable, so equal counts stay in the order of their slots.
    counts.sort_unstable();
    match filter {
        StatsFilter::Range(range) => counts.retain(|(slot, _)| (range.first..=range.last).contains(slot)),
        StatsFilter::ByKeyCount { limit, is_ascending } => {
            match is_ascending {
                true => counts.sort_by_key(|(_, keys)| *keys),
                false => counts.sort_by_key(|(_, keys)| Reverse(*keys)),
            }
            counts.truncate(limit);
        }
    }
    reply.array(counts.len());
    for (slot, keys) in counts {
        reply.array(2);
        reply.integer(slot.get().into());
        reply.map(1);
        reply.bulk(b"key-count");
        reply.integer(keys as i64);
    }
}
