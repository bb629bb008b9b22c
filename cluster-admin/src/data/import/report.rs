//! The final report, as text and as JSON.

use std::time::Duration;

use anyhow::Result;
use serde::Serialize;

use super::shared::{Counts, Import};
use super::verify::Verification;
use crate::data::loader::{Refusal, Tally};
use crate::human;

/// How the data was copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Method {
    /// `--verify-only`.
    None,
    Rdb,
    Replication,
    Scan,
}

#[derive(Debug, Serialize)]
pub(super) struct Report {
    source: String,
    method: Method,
    #[serde(rename = "complete")]
    pub(super) is_complete: bool,
    pub(super) seconds: f64,
    #[serde(flatten)]
    tally: Tally,
    #[serde(flatten)]
    counts: Counts,
    indexes: u64,
    target_keys: u64,
    problems: Vec<String>,
    notes: Vec<String>,
    verification: Option<Verification>,
    #[serde(skip)]
    has_followed: bool,
}

impl Report {
    pub(super) async fn new(
        import: &Import,
        source: String,
        method: Method,
        verification: Option<Verification>,
    ) -> Result<Self> {
        let destination = &import.destination;
        let target_keys = destination.databases().await?.values().sum();
        let mut tally = destination.tally();
        let mut problems = import.problems.borrow().clone();
        if method != Method::None {
            // Every primary of a cluster sends the same libraries.
            tally.libraries = destination.library_names().await?.len() as u64;
            problems = import.gaps().await?;
        } else {
            problems.extend(import.indexes.gaps(import).await?);
        }
        Ok(Self {
            source,
            method,
            is_complete: problems.is_empty()
                && verification.as_ref().is_none_or(|found| found.different == 0),
            seconds: 0.0,
            tally,
            counts: import.counts.borrow().clone(),
            indexes: import.indexes.copied_count(),
            target_keys,
            problems,
            notes: import.notes.borrow().iter().cloned().chain(import.streams.notes()).collect(),
            verification,
            has_followed: import.options.follow && method == Method::Replication,
        })
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let Self { tally, counts, .. } = self;
        let mut lines = Vec::new();
        if self.method != Method::None {
            let took = human::duration(Duration::from_secs_f64(self.seconds));
            let keys = human::plural(tally.written, "key");
            lines.push(format!(
                "imported {keys} ({}) from {} in {took}",
                human::bytes(tally.bytes),
                self.source
            ));
            let mut rows =
                vec![("function libraries", tally.libraries), ("keys already expired", tally.expired)];
            if self.indexes > 0 {
                rows.push(("search indexes", self.indexes));
            }
            if self.has_followed {
                rows.extend([
                    ("commands applied", counts.commands_applied),
                    ("keys copied again", counts.keys_recopied),
                    ("partial resyncs", counts.partial_resyncs),
                    ("full resyncs", counts.full_resyncs),
                ]);
            }
            rows.push(("keys in the target", self.target_keys));
            lines
                .extend(rows.iter().map(|(name, count)| format!("  {name:<22}{:>13}", human::count(*count))));
            list(&mut lines, "not imported", &tally.refusals, tally.refused);
        }
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        if let Some(found) = &self.verification {
            list(&mut lines, "different", &found.differences, found.different);
            let keys = human::plural(found.compared, "key");
            lines.push(match found.different {
                0 if found.compared == 0 => "no key was compared: the source has none".to_owned(),
                0 => format!("verified {keys}: no differences"),
                count => format!("verified {keys}: {}", human::plural(count, "difference")),
            });
        }
        lines.extend(self.problems.iter().map(|problem| format!("INCOMPLETE: {problem}")));
        lines
    }
}

fn list(lines: &mut Vec<String>, label: &str, named: &[Refusal], count: u64) {
    lines.extend(named.iter().map(|key| format!("{label}: {key}")));
    if count > named.len() as u64 {
        lines.push(format!("{label}: {} more", human::count(count - named.len() as u64)));
    }
}
