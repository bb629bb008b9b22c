//! Asks what the spread prefixes have cost, and shows that.

use std::time::Duration;

use carousel_protocol::prefixes::{PrefixCost, ShardingCosts};

use super::advice::shown;
use crate::connect::ask::Target;
use crate::human;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The table has so many of the costliest prefixes.
const TABLE_PREFIXES: usize = 10;

/// The costs, the highest first. There are none if the user may not see the names of keys.
pub async fn ask(target: &Target) -> Vec<PrefixCost> {
    let reply = target.read_json::<ShardingCosts>(&["TOP", "COSTS"], TIMEOUT).await;
    reply.unwrap_or_default().costs
}

/// The table for `database list`.
pub fn table(costs: &[PrefixCost]) -> Option<String> {
    let header = ["database", "spread prefix", "requests across slots", "with scripts", "copied", "LIMIT"];
    let mut table = human::table(&header, 2);
    for cost in costs.iter().take(TABLE_PREFIXES) {
        table.add_row([
            cost.database.to_string(),
            shown(&cost.prefix),
            human::count(cost.requests),
            human::count(cost.scripts),
            human::bytes(cost.copied_bytes),
            human::count(cost.limit_errors),
        ]);
    }
    (!costs.is_empty()).then(|| table.to_string())
}
