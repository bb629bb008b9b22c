//! How much a note or a finding matters, and what to do about it. [`crate::health`] judges a cluster with these.

use serde::Serialize;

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
        SCRIPTS = "develop/transactions.md#slow-scripts";
        SECURITY = "operate/security.md";
        SIZING = "operate/sizing.md";
        STANDBY = "operate/standby.md";
        UPGRADE = "operate/upgrade.md";
    }
}
