//! Partly sharded databases, in which a rule of key prefixes says which keys are spread over the slots.

mod costs;
mod division;
mod summary;

pub use self::costs::{PrefixCost, ShardingCosts};
pub use self::division::{DatabaseRules, Division, Divisions};
pub use self::summary::{Prefix, PrefixSummary, PrefixUses, TaggedScripts};
pub use crate::ids::rule::{PREFIXES_MAX, Rule, RuleError};
pub use crate::ids::rules::Rules;
