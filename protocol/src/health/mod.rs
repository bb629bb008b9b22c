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
use crate::databases::{DatabaseReport, are_all_unsharded};

/// How much a finding matters, from the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// A fact, or a risk that the operator may have chosen. The cluster is healthy.
    Note,
    /// A state that is intended, or that ends by itself.
    Activity,
    /// All nodes work, but something should be mended. `doctor` fails from here on.
    Warning,
    /// A node is down, behind or faulty. `status` fails from here on.
    Fault,
    /// Requests are refused.
    Outage,
}

/// What to do about one kind of finding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Advice {
    /// How much it matters.
    pub severity: Severity,
    /// A few words for the headline.
    pub summary: &'static str,
    /// Whole sentences.
    pub remedy: &'static str,
    /// A page below `docs/`, perhaps with an anchor.
    pub manual: &'static str,
}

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

/// The pages of the manual to which findings refer.
pub mod pages {
    macro_rules! pages {
        ($($name:ident = $page:literal;)*) => {
            $(pub(crate) const $name: &str = $page;)*
            /// All of them, for the test that they exist.
            pub const ALL: &[&str] = &[$($name),*];
        };
    }

    pages! {
        ALARMS = "reference/alarms.md";
        BAD_DISKS = "operate/failures.md#bad-disks";
        BROKEN_LINKS = "operate/failures.md#broken-links";
        CONSISTENCY = "develop/consistency.md";
        CREATE = "operate/create.md";
        LOST_VOTERS = "operate/failures.md#recover-from-lost-voters";
        MEMORY = "operate/memory.md";
        MODES = "start/choosing.md";
        NODE_DOWN = "operate/failures.md#a-node-is-down";
        RESIZE = "operate/resize.md";
        RESTART = "operate/upgrade.md#restart";
        SECURITY = "operate/security.md";
        SIZING = "operate/sizing.md";
        STANDBY = "operate/standby.md";
        UPGRADE = "operate/upgrade.md";
    }
}
