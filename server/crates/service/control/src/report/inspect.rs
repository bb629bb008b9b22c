//! `CAROUSEL SLOTS` and `CAROUSEL DIGEST`: this node's map, and the contents of its copies.

use carousel_cluster::config::SlotRange;
use carousel_protocol::ShardId;
use carousel_protocol::admin::{Digests, ReplicaMap, ReplicaRange};
use carousel_shard::replication::digest::DigestJob;
use futures::future::try_join_all;

use crate::error::{RequestError, Result};
use crate::run::Control;

impl Control {
    pub(crate) fn replica_map(&self) -> ReplicaMap {
        // The published map, which the shards already have.
        let map = self.view.map();
        let ranges = map.state.slots.runs().iter().map(|run| ReplicaRange {
            first: run.first.get(),
            last: run.last.get(),
            epoch: run.epoch.0,
            replicas: run.replicas.iter().map(|node| map.state.address_of(*node)).collect(),
            recovering: run.recovering,
        });
        ReplicaMap { config_version: map.state.version, ranges: ranges.collect() }
    }

    pub(crate) async fn digests(&self, range: SlotRange) -> Result<Digests> {
        self.cluster()?;
        let count = self.shards.len() as u16;
        let by_shard = (0..).map(ShardId).zip(&self.shards).map(|(id, shard)| async move {
            let mut job = DigestJob::new(range.slots().filter(|slot| ShardId::of_slot(*slot, count) == id));
            // One step per message, so that the shard serves its clients in between.
            loop {
                let stepped = shard.ask(move |core| {
                    let is_done = core.stats().step_digests(&mut job);
                    (job, is_done)
                });
                let is_done;
                (job, is_done) = stepped.await.map_err(|_| RequestError::DigestStopped)?;
                if is_done {
                    return Ok::<_, RequestError>(job.digests);
                }
            }
        });
        let mut slots = try_join_all(by_shard).await?.concat();
        slots.sort_by_key(|digest| digest.slot);
        Ok(Digests { slots })
    }
}
