//! Turns the facts of a status into findings.

use super::Finding;
use crate::SlotId;
use crate::admin::{DownRange, HealthReport, NodeProblem, NodeStatus, Status};
use crate::advice::{Advice, Severity, pages};
use crate::databases::{DatabaseReport, named, numbers};
use crate::note::NoteCode;

/// A finding names so many ranges of slots.
const RANGES_SHOWN: usize = 8;

const SLOTS_DOWN: Advice = Advice {
    severity: Severity::Outage,
    summary: "Slots down",
    remedy: "A failover takes a few seconds. If this lasts, too few copies or voters are left: start the missing nodes with \
             their data directories, or run 'failover --accept-data-loss'.",
    manual: pages::NODE_DOWN,
};
/// Other remedies for slots that are down, where `failover` would fail or do needless harm.
const IF_MAP_OUTDATED: &str = "Ask another node first. This one has an outdated map, so they may be served.";
const IF_NO_MAJORITY: &str = "Start the missing nodes with their data directories. If most voters are gone for good, begin with \
                              'recover-config --accept-data-loss'.";
const IF_NO_SPARE_COPY: &str = "Start the missing nodes with their data directories. A write needs every copy, so you can also \
                                lower W with 'quorum --write-quorum'.";
const LOST_CONFIG: Advice = Advice {
    severity: Severity::Outage,
    summary: "Configuration lost",
    remedy: "Start more than half of the voters. They restore it.",
    manual: pages::LOST_VOTERS,
};
const NODE_DOWN: Advice = Advice {
    severity: Severity::Fault,
    summary: "Node down",
    remedy: "Restart it, and stop no other node meanwhile. If it is running but never joined, add it again. If it is gone for \
             good, use 'add-node --replace' or 'remove-node --force'.",
    manual: pages::NODE_DOWN,
};
const LEAVING_NODE_DOWN: Advice = Advice { remedy: "Nothing, if the node is gone for good.", ..NODE_DOWN };
const NO_LEADER: Advice = Advice {
    severity: Severity::Fault,
    summary: "No config leader",
    remedy: "Start more than half of the voters.",
    manual: pages::LOST_VOTERS,
};
const LOG_FAILED: Advice = Advice {
    severity: Severity::Fault,
    summary: "A log has failed",
    remedy: "Repair its disk and restart it. Its log file has the cause.",
    manual: pages::BAD_DISKS,
};
const NODE_PROBLEM: Advice = Advice {
    severity: Severity::Fault,
    summary: "Problem",
    remedy: "Read the node's log.",
    manual: pages::BAD_DISKS,
};
const CATCHING_UP: Advice = Advice {
    severity: Severity::Fault,
    summary: "Catching up",
    remedy: "Wait. Do not stop other nodes until it has caught up.",
    manual: pages::RESTART,
};
const NOT_READY: Advice = Advice {
    severity: Severity::Activity,
    summary: "Not ready",
    remedy: "Wait a moment. If this lasts, read the node's log.",
    manual: pages::ALARMS,
};
const MOVING: Advice = Advice {
    severity: Severity::Activity,
    summary: "Moving slots",
    remedy: "Wait. 'status --wait' follows the move.",
    manual: pages::RESIZE,
};
const LACKS_COPY: Advice = Advice {
    severity: Severity::Activity,
    summary: "Lacking a copy",
    remedy: "Stop no node until all copies are current. If a new node has no share yet, run 'rebalance'.",
    manual: pages::NODE_DOWN,
};
const LEAVING: Advice = Advice {
    severity: Severity::Activity,
    summary: "A node is leaving",
    remedy: "Keep it running until it is removed.",
    manual: pages::RESIZE,
};
const STOPPED: Advice = Advice {
    severity: Severity::Note,
    summary: "Move stopped",
    remedy: "Remove the cause, and repeat the command.",
    manual: pages::RESIZE,
};

pub(super) struct Facts<'a> {
    pub(super) health: &'a HealthReport,
    pub(super) databases: &'a [DatabaseReport],
    pub(super) asked: &'a str,
    pub(super) are_all_unsharded: bool,
}

impl Facts<'_> {
    /// Among findings of one severity, the first is the headline.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let status = self.status();
        if status.waits {
            let text = format!(
                "{} is a member of a cluster but has lost its configuration, so it serves no data.",
                self.asked
            );
            return vec![LOST_CONFIG.finding("configuration-lost", text)];
        }
        if self.has_note(NoteCode::NodeRefusesData) {
            // Such a node is no member, so what it knows of a cluster is outdated.
            return self.notes().filter(|note| note.code == NoteCode::NodeRefusesData.name()).collect();
        }
        let mut all = self.outages();
        all.extend(self.nodes_down());
        if status.cluster_id.is_some() && status.config_leader.is_none() {
            let text = "NO LEADER: there is no failover, and restarted nodes cannot rejoin.";
            all.push(NO_LEADER.finding("no-leader", text));
        }
        all.extend(self.health.failed_logs.iter().map(|id| self.failed_log(id)));
        all.extend(self.health.problems.iter().map(|problem| self.problem(problem)));
        for node in status.nodes.iter().filter(|node| node.catching_up) {
            let text = format!("CATCHING UP {}: it may lack writes.", node.address);
            all.push(CATCHING_UP.finding("catching-up", text));
        }
        all.extend(self.not_ready());
        all.extend(self.moves());
        all.extend(self.notes());
        all.extend(self.lacking_copy());
        all
    }

    fn status(&self) -> &Status {
        &self.health.report.status
    }

    fn has_note(&self, code: NoteCode) -> bool {
        self.health.note_codes.contains(&code)
    }

    /// What the cluster's nodes lead and hold, as the operator sees it.
    fn unit(&self) -> &'static str {
        if self.are_all_unsharded { "database" } else { "slot" }
    }

    /// For each reason, one finding on the unsharded databases that are down, and one on the slots.
    fn outages(&self) -> Vec<Finding> {
        let status = self.status();
        let mut reasons: Vec<&str> = Vec::new();
        for range in &status.slots_down {
            if !reasons.contains(&&*range.reason) {
                reasons.push(&range.reason);
            }
        }
        let ranges_of = |reason: &str| -> Vec<&DownRange> {
            status.slots_down.iter().filter(|range| range.reason == reason).collect()
        };
        let mut lines = Vec::new();
        for reason in &reasons {
            let ranges = ranges_of(reason);
            let is_down = |slot: u16| ranges.iter().any(|range| (range.first..=range.last).contains(&slot));
            let names = named(self.databases.iter().filter(|one| one.slot.is_some_and(is_down)));
            lines.extend(names.map(|names| format!("DOWN {names}: {reason}.")));
        }
        // Slots without a database are listed only if nothing else explains the outage.
        let names_databases = self.are_all_unsharded && !lines.is_empty();
        if !names_databases {
            lines.extend(
                reasons.iter().map(|reason| format!("DOWN slots {}: {reason}.", list(&ranges_of(reason)))),
            );
        }
        let slots_down = u32::from(SlotId::COUNT).saturating_sub(status.slots_served);
        if lines.is_empty() && slots_down > 0 && status.cluster_id.is_some() {
            lines.push("DOWN slots: some have no primary.".into());
        }
        let summary = match names_databases {
            true => counted(self.databases.iter().filter(|one| one.is_down()).count(), "database", " down"),
            false => counted(slots_down as usize, "slot", " down"),
        };
        let advice = Advice { remedy: self.remedy_for_outage(), ..SLOTS_DOWN };
        let finding = |text| Finding { summary: summary.clone(), ..advice.finding("slots-down", text) };
        lines.into_iter().map(finding).collect()
    }

    fn remedy_for_outage(&self) -> &'static str {
        let is_own_outdated_map = |problem: &NodeProblem| {
            problem.kind == "map-outdated" && problem.node == self.status().answered_by
        };
        if self.has_note(NoteCode::NoMajority) {
            IF_NO_MAJORITY
        } else if self.health.problems.iter().any(is_own_outdated_map) {
            IF_MAP_OUTDATED
        } else if self.has_note(NoteCode::WriteNeedsEveryCopy) {
            IF_NO_SPARE_COPY
        } else {
            SLOTS_DOWN.remedy
        }
    }

    /// Whether a node runs, and only a link to it is broken.
    fn is_reached_by_others(&self, node: &NodeStatus) -> bool {
        self.health.problems.iter().any(|problem| problem.unreached.as_ref() == Some(&node.id))
    }

    fn nodes_down(&self) -> Vec<Finding> {
        let is_down = |node: &&NodeStatus| !node.reachable && !self.is_reached_by_others(node);
        let down: Vec<_> = self.status().nodes.iter().filter(is_down).collect();
        let summary = counted(down.len(), "node", " down");
        down.into_iter().map(|node| Finding { summary: summary.clone(), ..self.node_down(node) }).collect()
    }

    fn node_down(&self, node: &NodeStatus) -> Finding {
        let address = &node.address;
        if self.health.report.moves.leaving.contains(&node.id) {
            let text =
                format!("LEAVING {address}: {}; it is down.", counted(node.slots as usize, "slot", " left"));
            return LEAVING_NODE_DOWN.finding("node-down", text);
        }
        let unit = self.unit();
        let effect = match node.slots {
            0 => format!("it holds no {unit}s"),
            _ => format!("its {unit}s have one copy less"),
        };
        NODE_DOWN.finding("node-down", format!("DOWN {address}: {effect}.{}", self.what_still_works()))
    }

    fn what_still_works(&self) -> &'static str {
        let status = self.status();
        if status.slots_served == 0
            || self.has_note(NoteCode::ScriptBusy)
            || self.are_all_unsharded && self.databases.iter().all(DatabaseReport::is_down)
        {
            ""
        } else if !status.slots_down.is_empty() {
            " The keys that are not down are still served."
        } else if self.has_note(NoteCode::MemoryFull) || self.has_note(NoteCode::Standby) {
            " All keys can still be read."
        } else {
            " All keys can still be read and written, but another failure may end that."
        }
    }

    fn failed_log(&self, id: &str) -> Finding {
        let node = self.status().nodes.iter().find(|node| node.id == id);
        let address = node.map_or(self.asked, |node| &node.address);
        LOG_FAILED.finding("log-failed", format!("LOG FAILED {address}: it acknowledges no writes."))
    }

    fn problem(&self, problem: &NodeProblem) -> Finding {
        let label = problem.kind.replace('-', " ").to_uppercase();
        let mut finding = NODE_PROBLEM.finding(&problem.kind, format!("{label} {}", problem.text));
        finding.summary = counted(self.health.problems.len(), "problem", "");
        if !problem.remedy.is_empty() {
            finding.remedy.clone_from(&problem.remedy);
        }
        if ["link-broken", "no-commits", "map-outdated"].contains(&&*problem.kind) {
            finding.manual = pages::BROKEN_LINKS;
        }
        finding
    }

    fn not_ready(&self) -> Option<Finding> {
        let reason = self.health.not_ready.as_ref()?;
        let finding = NOT_READY.finding("not-ready", format!("{} is not ready: {reason}.", self.asked));
        Some(Finding { summary: format!("Not ready: {reason}"), ..finding })
    }

    fn moves(&self) -> Vec<Finding> {
        let moves = &self.health.report.moves;
        let mut all = Vec::new();
        if self.status().rebalance.is_some() {
            let finding = MOVING.finding("moving", format!("A move of {}s is running.", self.unit()));
            all.push(Finding { summary: format!("Moving {}s", self.unit()), ..finding });
        }
        for node in
            self.status().nodes.iter().filter(|node| node.reachable && moves.leaving.contains(&node.id))
        {
            let text =
                format!("LEAVING {}: {}.", node.address, counted(node.slots as usize, "slot", " left"));
            all.push(LEAVING.finding("leaving", text));
        }
        if let Some(stopped) = &moves.stopped {
            let text = format!("STOPPED: the last move did not finish: {}", stopped.reason);
            all.push(STOPPED.finding("move-stopped", text));
        }
        all
    }

    fn lacking_copy(&self) -> Option<Finding> {
        let slots = Some(self.health.slots_lacking_copy).filter(|slots| *slots > 0)?;
        let databases = numbers(self.databases.iter().filter(|one| one.copies < one.copies_wanted));
        let text = match self.are_all_unsharded && !databases.is_empty() {
            true => format!("databases that lack a copy: {databases}"),
            false => format!("slots that lack a copy: {}", grouped(slots as usize)),
        };
        Some(LACKS_COPY.finding("lacks-a-copy", text))
    }

    fn notes(&self) -> impl Iterator<Item = Finding> {
        self.status().notes.iter().enumerate().map(|(index, text)| {
            let code = self.health.note_codes.get(index).copied().unwrap_or(NoteCode::Other);
            code.advice().finding(code.name(), text)
        })
    }
}

/// `0-99, 200-200 and 3 more ranges`.
fn list(ranges: &[&DownRange]) -> String {
    let shown = ranges.iter().take(RANGES_SHOWN).map(|range| format!("{}-{}", range.first, range.last));
    let shown = shown.collect::<Vec<_>>().join(", ");
    match ranges.len().saturating_sub(RANGES_SHOWN) {
        0 => shown,
        more => format!("{shown} and {}", counted(more, "more range", "")),
    }
}

/// `1 node down`, `5,461 slots down`.
fn counted(count: usize, noun: &str, rest: &str) -> String {
    format!("{} {noun}{}{rest}", grouped(count), if count == 1 { "" } else { "s" })
}

/// No count here reaches a million.
fn grouped(count: usize) -> String {
    if count < 1000 { count.to_string() } else { format!("{},{:03}", count / 1000, count % 1000) }
}
