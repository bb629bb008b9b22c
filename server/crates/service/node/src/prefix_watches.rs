//! What the control thread asks of the shards that watch the prefixes of homes. A shard that does not answer in time is left out.
//!
//! This runs on the shards' threads every second, so a profile must not count it as the control thread's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use carousel_commands::keyspace::prefixes::{PrefixWatch, Watched};
use carousel_protocol::{ShardId, SlotId};
use futures::future::join_all;
use tokio::time::timeout;

use crate::ShardSender;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The home of each database, by its number.
pub type Homes = BTreeMap<u16, SlotId>;

/// How far a shard has watched a database.
pub struct Progress {
    /// See [`PrefixWatch::revision_of`].
    pub revision: u64,
    /// For how long.
    pub watched_ms: u64,
}

/// The progress with each of these databases.
pub async fn progress(homes: Homes, shards: &[ShardSender]) -> BTreeMap<u16, Progress> {
    let progress_of = |watch: &mut PrefixWatch, number| {
        Some(Progress { revision: watch.revision_of(number)?, watched_ms: watch.of(number)?.watched_ms })
    };
    visit_homes(homes, shards, progress_of).await
}

/// All that the shards know of these databases.
pub async fn watched(homes: Homes, shards: &[ShardSender]) -> BTreeMap<u16, Watched> {
    visit_homes(homes, shards, |watch, number| watch.of(number).cloned()).await
}

/// Adds what another node knows. Returns the number of databases that have taken it.
pub async fn learn(homes: Homes, shards: &[ShardSender], all: BTreeMap<u16, Watched>) -> usize {
    let all = Arc::new(all);
    let learn_one =
        move |watch: &mut PrefixWatch, number| all.get(&number).map(|one| watch.learn(number, one));
    visit_homes(homes, shards, learn_one).await.len()
}

/// Runs `work` on the watch of each shard that has homes, once for each of those. Returns the results by database number.
async fn visit_homes<T: Send + 'static>(
    homes: Homes,
    shards: &[ShardSender],
    work: impl Fn(&mut PrefixWatch, u16) -> Option<T> + Clone + Send + 'static,
) -> BTreeMap<u16, T> {
    let mut by_shard = BTreeMap::<_, Vec<_>>::new();
    for (number, home) in homes {
        by_shard.entry(ShardId::of_slot(home, shards.len() as u16)).or_default().push(number);
    }
    let visit = |(shard, numbers): (ShardId, Vec<u16>)| {
        let work = work.clone();
        let answer = shards[shard.index()].ask(move |core| {
            let result_of = |number| Some((number, work(&mut core.tables.prefixes, number)?));
            numbers.into_iter().filter_map(result_of).collect::<Vec<_>>()
        });
        timeout(TIMEOUT, answer)
    };
    let visits: Vec<_> = by_shard.into_iter().map(visit).collect();
    join_all(visits).await.into_iter().flatten().flatten().flatten().collect()
}
