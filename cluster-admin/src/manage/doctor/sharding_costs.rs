//! Which spread prefixes cost much, and the command that brings them back to their home.

use std::collections::BTreeSet;

use carousel_protocol::admin::Databases;
use carousel_protocol::prefixes::{PrefixCost, Rule};

use super::report::Report;
use crate::human;
use crate::manage::database::prefixes::rule_of;
use crate::manage::database::{arguments_for, command_line};

/// So many scripts on copies are costly, if that is also one a second.
const SCRIPTS_MIN: u64 = 1000;
/// So many copied bytes are costly, if that is also [`COPIED_BYTES_PER_S_MIN`].
const COPIED_BYTES_MIN: u64 = 16 << 20;
const COPIED_BYTES_PER_S_MIN: u64 = 64 << 10;
/// A note names so many prefixes.
const NAMED_MAX: usize = 3;

/// Adds a note for each database that has costly prefixes. `costs` has the highest first.
pub fn check(costs: &[PrefixCost], listed: &Databases, report: &mut Report) {
    if listed.mode_change.is_some() {
        return;
    }
    for database in &listed.databases {
        let number = database.number;
        let own: Vec<_> = costs.iter().filter(|cost| cost.database == number).collect();
        let costly: Vec<_> = own.iter().copied().filter(|cost| is_costly(cost)).collect();
        if costly.is_empty() {
            continue;
        }
        let mut findings: Vec<_> = costly.iter().take(NAMED_MAX).map(|cost| finding(cost)).collect();
        if costly.len() > NAMED_MAX {
            findings.push(format!("and {} more", costly.len() - NAMED_MAX));
        }
        let rule = rule_without(&rule_of(database), &with_partners(&costly, &own));
        let needs_port = !listed.is_standalone && database.slot.is_none();
        report.notes.push(format!(
            "Spread keys of database {number} are costly: {}. To bring them back to one node, run '{}'.{}",
            findings.join("; "),
            command_line(&arguments_for(number, &rule)),
            if needs_port { " Only proxy ports serve the database then." } else { "" }
        ));
    }
}

fn is_costly(cost: &PrefixCost) -> bool {
    cost.limit_errors > 0
        || cost.scripts >= SCRIPTS_MIN.max(cost.counted_s)
        || cost.copied_bytes >= COPIED_BYTES_MIN.max(cost.counted_s * COPIED_BYTES_PER_S_MIN)
}

fn finding(cost: &PrefixCost) -> String {
    let mut parts = Vec::new();
    if cost.limit_errors > 0 {
        parts.push(human::plural(cost.limit_errors, "LIMIT error"));
    }
    if cost.requests > 0 {
        let requests = human::plural(cost.requests, "request");
        parts.push(format!("{requests} across slots that copied {}", human::bytes(cost.copied_bytes)));
    }
    match cost.prefix.as_str() {
        "" => format!("other keys have had {}", parts.join(", ")),
        prefix => format!("'{}' has had {}", carousel_protocol::text::printable(prefix), parts.join(", ")),
    }
}

/// The costly prefixes, and all that scripts use together with them. A script would still run on copies if one of its keys stayed spread.
fn with_partners<'a>(costly: &[&'a PrefixCost], all: &[&'a PrefixCost]) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    let mut next: Vec<_> = costly.iter().map(|cost| cost.prefix.as_str()).collect();
    while let Some(prefix) = next.pop() {
        if found.insert(prefix) {
            let covered = all.iter().filter(|cost| cost.prefix.starts_with(prefix));
            next.extend(covered.flat_map(|cost| &cost.used_with).map(String::as_str));
        }
    }
    found
}

/// A rule that spreads what the present one does, except these prefixes. It spreads nothing if no rule can name them.
fn rule_without(present: &Rule, prefixes: &BTreeSet<&str>) -> Rule {
    let kept = Rule::Except(prefixes.iter().map(|prefix| (*prefix).into()).collect());
    present.common(&kept).checked().unwrap_or(Rule::NONE)
}

#[cfg(test)]
mod tests {
    use carousel_protocol::admin::DatabaseStatus;

    use super::*;

    fn cost(prefix: &str, change: impl FnOnce(&mut PrefixCost)) -> PrefixCost {
        let mut cost = PrefixCost::default();
        cost.prefix = prefix.into();
        change(&mut cost);
        cost
    }

    fn notes(rule: Option<Rule>, costs: &[PrefixCost]) -> Vec<String> {
        let mut database = DatabaseStatus::default();
        database.rule = rule;
        let mut listed = Databases::default();
        listed.is_standalone = true;
        listed.databases.push(database);
        let mut report = Report::default();
        check(costs, &listed, &mut report);
        report.notes
    }

    #[test]
    fn cheap_requests_and_slow_trickles_get_no_note() {
        let reads = cost("cache:", |cost| cost.requests = 1_000_000);
        let trickle = cost("rare:", |cost| {
            cost.counted_s = 1_000_000;
            cost.scripts = 5_000;
            cost.copied_bytes = 100 << 20;
        });
        assert_eq!(notes(None, &[reads, trickle]), [""; 0]);
    }

    #[test]
    fn the_command_brings_back_all_prefixes_of_a_script_and_keeps_the_others_spread() {
        let costs = [
            cost("waiting", |cost| {
                cost.limit_errors = 1;
                cost.used_with.insert("job:".into());
            }),
            cost("job:mail:", |cost| _ = cost.used_with.insert("log:".into())),
            cost("cache:", |cost| cost.requests = 1),
        ];
        let all = notes(None, &costs).concat();
        assert!(all.contains("'waiting' has had 1 LIMIT error"), "{all}");
        assert!(all.ends_with("database shard 0 --except job: --except log: --except waiting'."), "{all}");
        let only = Rule::Only(["cache:", "job:", "waiting"].map(String::from).into());
        assert!(notes(Some(only), &costs)[0].ends_with("database shard 0 --only cache:'."));
    }

    #[test]
    fn keys_without_a_prefix_return_only_with_all_others() {
        let costs = [cost("", |cost| cost.limit_errors = 1)];
        assert!(notes(None, &costs)[0].ends_with("database unshard 0'."));
    }
}
