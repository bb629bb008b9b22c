//! `CAROUSEL TOP COSTS`: what the requests on spread keys have cost on all nodes, by prefix.

use std::collections::BTreeMap;
use std::time::Duration;

use carousel_protocol::Database;
use carousel_protocol::prefixes::{PrefixCost, ShardingCosts};

use crate::error::Result;
use crate::node_rpc::{NodeReply, NodeRequest, ask};
use crate::run::Control;
use crate::tasks::join_all;

const TIMEOUT: Duration = Duration::from_secs(2);

impl Control {
    /// Asks the members that are up.
    pub(crate) async fn sharding_costs(&self) -> Result<ShardingCosts> {
        let state = self.cluster()?;
        let request = NodeRequest::ShardingCosts;
        let map = self.view.map();
        let members = state.members.keys().filter(|node| !map.unreachable.contains(node));
        let asked =
            members.map(|node| tokio::time::timeout(TIMEOUT, ask(&self.group, *node, &request, TIMEOUT)));
        let mut all = BTreeMap::<_, PrefixCost>::new();
        for reply in join_all(asked.collect::<Vec<_>>()).await {
            let Ok(Ok(NodeReply::ShardingCosts(costs))) = reply else { continue };
            for cost in costs {
                let key = (cost.database, cost.prefix.clone());
                all.entry(key).and_modify(|sum| sum.merge(cost.clone())).or_insert(cost);
            }
        }
        let is_spread = |cost: &PrefixCost| {
            let database = state.databases.route(Database::new(cost.database).unwrap_or_default());
            !database.keeps_at_home(cost.prefix.as_bytes())
        };
        let mut answer = ShardingCosts::default();
        answer.costs.extend(all.into_values().filter(is_spread));
        answer.costs.sort_by_key(|cost| std::cmp::Reverse(cost.weight()));
        Ok(answer)
    }
}
