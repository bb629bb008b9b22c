//! The one judgement of a cluster's health, which `status`, `doctor` and the web console all show.
//!
//! It is a pure function of the reply to `CAROUSEL STATUS`. Each finding says what is the case, what to do, and where the manual
//! has the steps.

mod findings;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use serde::Serialize;

use crate::admin::HealthReport;
use crate::advice::{Advice, Severity};
use crate::databases::{DatabaseReport, are_all_unsharded};

/// One thing that the operator should know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// Its kind, for programs.
    pub code: String,
    /// How much it matters.
    pub severity: Severity,
    /// What is the case, in one line.
    pub text: String,
    /// What to do.
    pub remedy: String,
    /// See [`Advice::manual`].
    pub manual: &'static str,
    #[serde(skip)]
    summary: String,
}

/// The health of a cluster, as one node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Judgement {
    /// That of the worst finding.
    pub severity: Severity,
    /// `Healthy`, or a few words on the worst finding.
    pub summary: String,
    /// The worst first.
    pub findings: Vec<Finding>,
}

impl Judgement {
    /// Judges a status and its databases. `asked` is the address of the node that has given them.
    pub fn of(health: &HealthReport, databases: &[DatabaseReport], asked: &str) -> Self {
        let facts =
            findings::Facts { health, databases, asked, are_all_unsharded: are_all_unsharded(databases) };
        let mut findings = facts.findings();
        findings.sort_by_key(|finding| Reverse(finding.severity));
        let worst = findings.first().filter(|finding| finding.severity > Severity::Note);
        Self {
            severity: worst.map_or(Severity::Note, |finding| finding.severity),
            summary: worst.map_or_else(|| "Healthy".into(), |finding| finding.summary.clone()),
            findings,
        }
    }
}

impl Advice {
    fn finding(self, code: &str, text: impl Into<String>) -> Finding {
        Finding {
            code: code.into(),
            severity: self.severity,
            text: text.into(),
            remedy: self.remedy.into(),
            manual: self.manual,
            summary: self.summary.into(),
        }
    }
}
