//! Asks for the prefixes of databases, and shows them with the advice for a change.

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use anyhow::{Result, bail};
use carousel_protocol::admin::{DatabaseStatus, Databases};
use carousel_protocol::prefixes::{Prefix, PrefixSummary, Rule};
use serde::Serialize;

use super::advice::{Advice, shown};
use super::command_line;
use crate::connect::ask::Target;
use crate::{Format, human};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The prefixes in a line on a database's sizes.
const LINE_PREFIXES: usize = 5;
/// A table has so many of the largest prefixes, and as many of the others that are used with other keys.
const TABLE_PREFIXES: usize = 10;

/// The summaries of the databases in use that have a home. `wanted` are prefixes to look for, also in the others.
///
/// # Errors
/// Among others, the user may not read all keys, or some node is not upgraded.
pub async fn summaries(target: &Target, wanted: &[String]) -> Result<Vec<PrefixSummary>> {
    let words: Vec<_> = ["PREFIXES"].into_iter().chain(wanted.iter().map(String::as_str)).collect();
    target.read_json(&words, TIMEOUT).await
}

/// A line on the largest prefixes of a database.
pub fn sizes_line(summary: &PrefixSummary) -> Option<String> {
    let size = |one: &Prefix| format!("{} {}", shown(&one.prefix), human::bytes(one.bytes));
    let sizes: Vec<_> =
        summary.prefixes.iter().filter(|one| one.bytes > 0).take(LINE_PREFIXES).map(size).collect();
    let about = if summary.is_estimate { ", from a sample" } else { "" };
    (!sizes.is_empty())
        .then(|| format!("prefixes of database {}{about}: {}", summary.number, sizes.join(", ")))
}

/// Which keys of a database are spread.
pub fn rule_of(database: &DatabaseStatus) -> Rule {
    database.rule.clone().unwrap_or(if database.slot.is_some() { Rule::NONE } else { Rule::ALL })
}

/// The advice for all databases of a command, as its JSON has it.
#[derive(Debug, Default, Serialize)]
pub struct AllAdvice {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<Advice>,
    /// That of the first database which has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    suggested: Option<Vec<String>>,
}

impl AllAdvice {
    /// For giving the `chosen` databases a rule, as far as that spreads more keys or parts those of a sharded database.
    pub async fn ask(
        target: &Target,
        all: &Databases,
        chosen: impl Fn(u16) -> bool,
        goal: &Rule,
    ) -> Result<Self> {
        let present = |number| all.databases.iter().find(|one| one.number == number).map(rule_of);
        let may_harm =
            |rule: Rule| !goal.is_within(&rule) || rule == Rule::ALL && !goal.prefixes().is_empty();
        let needs_advice = |number| chosen(number) && present(number).is_some_and(may_harm);
        if !all.takes_prefixes
            || all.mode_change.is_some()
            || !all.databases.iter().any(|one| needs_advice(one.number))
        {
            return Ok(Self::default());
        }
        let mut advice = Vec::new();
        for summary in
            summaries(target, goal.prefixes()).await?.into_iter().filter(|one| needs_advice(one.number))
        {
            advice.extend(present(summary.number).map(|present| Advice::new(summary, &present, goal)));
        }
        Ok(Self { suggested: advice.iter().find_map(|one| one.suggested.clone()), advice })
    }

    /// Shows the warnings. The prefixes come with those, and in a dry run.
    pub fn show(&self, format: Format, dry_run: bool) {
        for Advice { summary, warnings, suggested, .. } in &self.advice {
            if dry_run || !warnings.is_empty() {
                format.text(table(summary));
                format.text(coverage(summary));
            }
            let number = summary.number;
            let among = match summary.is_estimate {
                true => format!(", among the {} that were sampled", human::count(summary.sampled_keys)),
                false => String::new(),
            };
            let unmatched = summary
                .unmatched
                .iter()
                .map(|prefix| format!("no key has the prefix '{}'{among}", shown(prefix)));
            for warning in unmatched.chain(warnings.iter().cloned()) {
                format.progress(&format!("warning: in database {number}, {warning}"));
            }
            if let Some(arguments) = suggested {
                format.progress(&format!("instead: {}", command_line(arguments)));
            }
        }
    }

    /// At a terminal, asks before a change that affects scripts.
    pub fn confirm(&self) -> Result<()> {
        let is_at_terminal = std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
        if !is_at_terminal || !self.advice.iter().any(|one| one.affects_scripts) {
            return Ok(());
        }
        write!(std::io::stderr(), "Shard anyway? [y/N] ")?;
        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer)?;
        if !["y", "yes"].contains(&answer.trim().to_lowercase().as_str()) {
            bail!("nothing was changed");
        }
        Ok(())
    }
}

/// Says what the uses are from.
fn coverage(summary: &PrefixSummary) -> String {
    let Some(watched_s) = summary.watched_s else {
        return format!(
            "the requests of database {} are unknown, because it is sharded or its primary has not answered",
            summary.number
        );
    };
    format!(
        "these uses are from a sample of the requests of the last {}: a restart or failover begins again, and a rare job may not have run yet{}",
        human::duration(Duration::from_secs(watched_s.max(1))),
        if summary.is_incomplete { ". Some are missing, because there are too many prefixes" } else { "" }
    )
}

fn table(summary: &PrefixSummary) -> String {
    let title = format!("prefix in database {}", summary.number);
    let mut table = human::table(&[&title, "used with keys of other slots", "keys", "size"], 2);
    let (largest, others) = summary.prefixes.split_at(summary.prefixes.len().min(TABLE_PREFIXES));
    for one in largest.iter().chain(others.iter().filter(|one| uses(one).is_some()).take(TABLE_PREFIXES)) {
        let figures = if one.keys > 0 {
            [human::count(one.keys), human::bytes(one.bytes)]
        } else {
            ["-".into(), "-".into()]
        };
        table.add_row(
            [shown(&one.prefix), uses(one).unwrap_or_else(|| "no".into())].into_iter().chain(figures),
        );
    }
    table.to_string()
}

fn uses(Prefix { uses, .. }: &Prefix) -> Option<String> {
    let scripts = (!uses.scripts.is_empty()).then(|| human::plural(uses.scripts.len() as u64, "script"));
    let all: Vec<_> = scripts
        .into_iter()
        .chain(uses.commands.keys().cloned())
        .chain(uses.has_locks.then(|| "locks".into()))
        .collect();
    (!all.is_empty()).then(|| all.join(", "))
}
