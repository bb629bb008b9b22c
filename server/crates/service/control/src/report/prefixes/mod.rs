//! `CAROUSEL PREFIXES`: the sizes of the prefixes of databases with a home, and how their keys are used together.

pub(crate) mod sharing;
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use carousel_commands::keyspace::prefixes::{PrefixSample, Watched};
use carousel_node::{NodeView, ShardSender};
use carousel_protocol::Database;
use carousel_protocol::prefixes::{PrefixSummary, PrefixUses};
use carousel_shard::Shard;
use serde::{Deserialize, Serialize};

use self::sharing::AllWatched;
use self::summary::summary_of;
use crate::error::Result;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_secs(2);

/// What the primaries know of one database.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    sample: PrefixSample,
    /// From the primary of the home.
    uses: Option<BareUses>,
}

/// The part of a [`Watched`] that the primary of a home sends with its findings.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
struct BareUses {
    watched_ms: u64,
    uses: BTreeMap<String, PrefixUses>,
    is_incomplete: bool,
}

impl BareUses {
    fn of(watched: &Watched) -> Self {
        let uses = watched.prefixes().iter().map(|(prefix, known)| (prefix.clone(), known.uses.clone()));
        Self { watched_ms: watched.watched_ms, uses: uses.collect(), is_incomplete: watched.is_incomplete() }
    }

    fn into_watched(self) -> Watched {
        Watched::of_uses(self.watched_ms, self.uses, self.is_incomplete)
    }
}

/// By database number.
pub(crate) type AllFindings = BTreeMap<u16, Findings>;

fn merge(all: &mut AllFindings, more: AllFindings) {
    for (number, Findings { sample, uses }) in more {
        let own = all.entry(number).or_default();
        own.sample.merge(sample);
        own.uses = own.uses.take().or(uses);
    }
}

/// What this node has found. `wanted` are prefixes to look for, also in sharded databases.
pub(crate) async fn findings_here(view: &NodeView, shards: &[ShardSender], wanted: &[String]) -> AllFindings {
    let mut all = AllFindings::new();
    let map = view.map();
    let mut databases = BTreeSet::from_iter(map.state.databases.not_sharded());
    for shard in shards.iter().filter(|_| !wanted.is_empty()) {
        let in_use = tokio::time::timeout(TIMEOUT, shard.ask(databases_in_use)).await.into_iter().flatten();
        databases.extend(in_use.flatten().map(|database| map.state.databases.route(database)));
    }
    // One at a time, because each takes its shard for a millisecond.
    for database in databases {
        let of_shard = |shard: &ShardSender| {
            let wanted = wanted.to_vec();
            tokio::time::timeout(TIMEOUT, shard.ask(move |core| findings_of(core, database, &wanted)))
        };
        for findings in join_all(shards.iter().map(of_shard)).await.into_iter().flatten().flatten().flatten()
        {
            merge(&mut all, [(database.get(), findings)].into());
        }
    }
    all
}

fn databases_in_use(core: &mut Shard) -> BTreeSet<Database> {
    let tables = core.tables.slots().flat_map(|slot| core.tables.tables_of(slot));
    tables.map(|(database, _)| database).collect()
}

fn findings_of(core: &mut Shard, database: Database, wanted: &[String]) -> Option<Findings> {
    let mut led: Vec<_> = database.home().map_or_else(|| core.tables.slots().collect(), |home| vec![home]);
    led.retain(|slot| core.tables.local_slots().has(*slot) && core.slots.is_primary_of(*slot));
    let uses = database
        .layout()
        .filter(|(home, ..)| led.contains(home))
        .map(|_| core.tables.prefixes.of(database.get()).map(BareUses::of).unwrap_or_default());
    (!led.is_empty())
        .then(|| Findings { sample: PrefixSample::take(&mut core.tables, database, &led, wanted), uses })
}

impl Control {
    /// The summaries of the databases in use. Those without a home are left out unless some prefix is `wanted`.
    pub(crate) async fn prefixes(&self, wanted: Vec<String>) -> Result<Vec<PrefixSummary>> {
        let mut all = AllFindings::new();
        for reply in self.ask_reachable(&NodeRequest::Prefixes(wanted.clone())).await {
            if let NodeReply::Prefixes(findings) = reply {
                merge(&mut all, findings);
            }
        }
        let mut shared = AllWatched::new();
        for reply in self.ask_reachable(&NodeRequest::PrefixUses).await {
            let NodeReply::PrefixUses(more) = reply else { continue };
            for (number, watched) in more {
                shared.entry(number).or_default().merge(&watched);
                all.entry(number).or_default();
            }
        }
        let summaries = all.into_iter().map(|(number, Findings { sample, uses })| {
            let watched = shared.remove(&number).or_else(|| uses.map(BareUses::into_watched));
            summary_of(number, &sample, watched, &wanted)
        });
        Ok(summaries.filter(|summary| !summary.prefixes.is_empty()).collect())
    }

    async fn ask_reachable(&self, request: &NodeRequest) -> Vec<NodeReply> {
        let map = self.view.map();
        let members = map.state.members.keys().filter(|node| !map.unreachable.contains(node));
        let asked = members
            .map(|node| tokio::time::timeout(2 * TIMEOUT, ask(&self.group, *node, request, 2 * TIMEOUT)));
        join_all(asked.collect::<Vec<_>>()).await.into_iter().flatten().flatten().collect()
    }
}
