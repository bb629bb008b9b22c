//! Keeps the [`LoneHistory`] over restarts.

use std::sync::Arc;

use carousel_node::{ShardSender, ToShard};
use carousel_shard::feed::LoneHistory;
use carousel_wal::run::RunState;
use carousel_wal::starts;

use crate::startup::activate::FoundOnDisk;
use crate::tasks::join_all;

/// Gives the shards the history, before they change any slot. A lone node first adds this start.
pub(crate) async fn load(found: &FoundOnDisk, shards: &[ShardSender], is_lone: bool) {
    let path = found.dir().path().to_owned();
    let mut history: LoneHistory =
        starts::read(&path).and_then(|list| postcard::from_bytes(&list).ok()).unwrap_or_default();
    if is_lone {
        let asked = join_all(
            shards.iter().map(|shard| shard.ask(|core| (core.slots.last_seqs(), core.tables.keys_total()))),
        )
        .await;
        // Earlier versions did not note whether they had saved everything at their stop.
        let trusts_stop = history.is_empty() && asked.iter().flatten().any(|(_, keys)| *keys > 0);
        let is_saved = found.dir().previous_run().is_none_or(|run| {
            run.is_logged || run.is_synced || trusts_stop && run.state == RunState::Stopped
        });
        let seqs = asked.iter().flatten().flat_map(|(seqs, _)| seqs.iter()).collect();
        history.begin(carousel_node::clock::now().unix_us(), &seqs, !is_saved);
        if let Err(error) =
            starts::write(&path, &postcard::to_stdvec(&history).expect("numbers always encode"))
        {
            tracing::warn!(%error, "cannot note this start: standbys and archives will take the next one for a loss of data");
        }
    }
    let history = Arc::new(history);
    for shard in shards {
        let history = history.clone();
        shard.send(ToShard::Run(Box::new(move |core| core.log().set_lone_history(history))));
    }
}
