//! The metrics of what requests cost because their keys are spread.

use carousel_node::{NodeView, clock};
use carousel_protocol::prefixes::PrefixCost;

use super::text::Exposition;

/// A counter with one sample for each prefix.
struct ByPrefix {
    name: &'static str,
    help: &'static str,
    value: fn(&PrefixCost) -> u64,
}

const COUNTERS: [ByPrefix; 5] = [
    ByPrefix {
        name: "carousel_cross_slot_requests_total",
        help: "Requests of this node's clients that have run as transactions across slots.",
        value: |cost| cost.requests,
    },
    ByPrefix {
        name: "carousel_cross_slot_scripts_total",
        help: "Requests across slots with a script, which has run on copies of its keys.",
        value: |cost| cost.scripts,
    },
    ByPrefix {
        name: "carousel_cross_slot_copied_bytes_total",
        help: "The values that requests across slots have copied.",
        value: |cost| cost.copied_bytes,
    },
    ByPrefix {
        name: "carousel_cross_slot_limit_errors_total",
        help: "Requests across slots that have got the error LIMIT.",
        value: |cost| cost.limit_errors,
    },
    ByPrefix {
        name: "carousel_script_partial_runs_total",
        help: "Scripts at this node's primaries that have written, and have then been refused another slot.",
        value: |cost| cost.partial_runs,
    },
];

pub(super) fn write(out: &mut Exposition, view: &NodeView) {
    let costs = view.sharding_costs.read(clock::now());
    for ByPrefix { name, help, value } in COUNTERS {
        let mut family = out.counters(name, help);
        for cost in &costs {
            family.sample(&[("db", &format!("db{}", cost.database)), ("prefix", &cost.prefix)], value(cost));
        }
    }
    out.gauge(
        "carousel_wide_scripts",
        "Scripts and functions that the cluster remembers, because they have left their slot after a write.",
        view.map().state.wide_scripts.ids().len(),
    );
}
