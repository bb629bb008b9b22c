//! The metrics of what requests cost because their keys are spread.
//!
//! No label has a prefix. A prefix is a part of a key's name, and metrics go to people and systems that may not read keys.

use carousel_node::NodeView;
use carousel_node::metrics::Cost;

use super::text::Exposition;

/// A counter with one sample for each database.
struct ByDatabase {
    name: &'static str,
    help: &'static str,
    value: fn(&Cost) -> u64,
}

const COUNTERS: [ByDatabase; 4] = [
    ByDatabase {
        name: "carousel_cross_slot_requests_total",
        help: "Requests of this node's clients that have run as transactions across slots.",
        value: |cost| cost.requests,
    },
    ByDatabase {
        name: "carousel_cross_slot_scripts_total",
        help: "Requests across slots with a script, which has run on copies of its keys.",
        value: |cost| cost.scripts,
    },
    ByDatabase {
        name: "carousel_cross_slot_copied_bytes_total",
        help: "The values that requests across slots have copied.",
        value: |cost| cost.copied_bytes,
    },
    ByDatabase {
        name: "carousel_cross_slot_limit_errors_total",
        help: "Requests across slots that have got the error LIMIT.",
        value: |cost| cost.limit_errors,
    },
];

pub(super) fn write(out: &mut Exposition, view: &NodeView) {
    let costs = view.sharding_costs.totals();
    for ByDatabase { name, help, value } in COUNTERS {
        let mut family = out.counters(name, help);
        for (database, cost) in &costs {
            family.sample(&[("db", &format!("db{database}"))], value(cost));
        }
    }
}
