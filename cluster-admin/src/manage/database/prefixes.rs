//! Asks for the prefixes of databases, and shows them with the advice for a change.

use std::time::Duration;

use anyhow::Result;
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
/// Among others, the user may not read all keys.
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
    /// For giving the `chosen` databases a rule, as far as that names prefixes, spreads more keys, or parts those of a sharded database.
    pub async fn ask(
        target: &Target,
        all: &Databases,
        chosen: impl Fn(u16) -> bool,
        goal: &Rule,
    ) -> Result<Self> {
        let names_prefixes = !goal.prefixes().is_empty();
        let may_harm = |present: &Rule| {
            all.mode_change.is_none() && (!goal.is_within(present) || *present == Rule::ALL && names_prefixes)
        };
        let needs_advice =
            |one: &&DatabaseStatus| chosen(one.number) && (names_prefixes || may_harm(&rule_of(one)));
        let databases: Vec<_> = all.databases.iter().filter(needs_advice).collect();
        if databases.is_empty() {
            return Ok(Self::default());
        }
        let mut summaries = summaries(target, goal.prefixes()).await?;
        let mut advice = Vec::new();
        for database in databases {
            let present = rule_of(database);
            match summaries.extract_if(.., |summary| summary.number == database.number).next() {
                Some(summary) if may_harm(&present) => advice.push(Advice::new(summary, &present, goal)),
                Some(summary) => advice.push(Advice::on_names(summary)),
                // An unused database has no summary.
                None if names_prefixes && database.keys == 0 => {
                    let mut summary = PrefixSummary::default();
                    summary.number = database.number;
                    summary.unmatched = goal.prefixes().to_vec();
                    advice.push(Advice::on_names(summary));
                }
                None => {}
            }
        }
        Ok(Self { suggested: advice.iter().find_map(|one| one.suggested.clone()), advice })
    }

    /// Shows the warnings, and for how long the requests were watched. The prefixes come with warnings, and in a dry run.
    pub fn show(&self, format: Format, dry_run: bool) {
        for advice in &self.advice {
            let Advice { summary, warnings, suggested, .. } = advice;
            if advice.is_about_requests {
                if dry_run || !warnings.is_empty() {
                    format.text(table(summary));
                }
                format.text(advice.coverage());
            }
            let unmatched = summary.unmatched.iter().map(|prefix| unmatched_warning(summary, prefix));
            for warning in unmatched.chain(warnings.iter().cloned()) {
                format.progress(&format!("warning: in database {}, {warning}", summary.number));
            }
            if let Some(arguments) = suggested {
                format.progress(&format!("instead: {}", command_line(arguments)));
            }
        }
    }

    /// Whether some warning is about scripts.
    pub fn affects_scripts(&self) -> bool {
        self.advice.iter().any(|one| one.affects_scripts)
    }
}

fn unmatched_warning(summary: &PrefixSummary, prefix: &str) -> String {
    let mut warning = format!("no key has the prefix '{}'", shown(prefix));
    if summary.is_estimate {
        warning += &format!(", among the {} that were sampled", human::count(summary.sampled_keys));
    }
    if prefix.contains('*') {
        warning += ". A prefix is not a pattern: leave out the '*'";
    }
    if prefix.contains(',') {
        warning += ". A comma does not separate prefixes: repeat the option for each";
    }
    warning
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

fn uses(Prefix { uses, tagged, .. }: &Prefix) -> Option<String> {
    let scripts = (!uses.scripts.is_empty()).then(|| human::plural(uses.scripts.len() as u64, "script"));
    let tagged = (!tagged.scripts.is_empty())
        .then(|| format!("{} by hash tag", human::plural(tagged.scripts.len() as u64, "script")));
    let all: Vec<_> = scripts
        .into_iter()
        .chain(tagged)
        .chain(uses.commands.keys().cloned())
        .chain(uses.has_locks.then(|| "locks".into()))
        .collect();
    (!all.is_empty()).then(|| all.join(", "))
}
