//! The result of a check, as text or JSON.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::human;

/// Ranges named in one line of text.
const RANGES_SHOWN: usize = 8;

/// The result of a check.
#[derive(Debug, Serialize)]
pub struct Report {
    /// No problem was found.
    pub ok: bool,
    /// The version of the map that was checked.
    pub config_version: u64,
    /// Members of the cluster.
    pub members: usize,
    /// Members that gave their map.
    pub members_answered: usize,
    /// `None` without `--deep`.
    pub deep: Option<Deep>,
    /// What is wrong.
    pub problems: Vec<Problem>,
    /// What was skipped, and why.
    pub notes: Vec<String>,
}

/// How many slots had each outcome of `--deep`. Slots with a problem are in none of the counts.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Deep {
    /// The copies on all members that answer are identical.
    pub slots_identical: u32,
    /// Not compared: they were written or moved during the check.
    pub slots_busy: u32,
    /// Not compared: fewer than two copies are on members that answer.
    pub slots_single_copy: u32,
}

/// One thing that is wrong.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// For programs.
    pub kind: Kind,
    /// For people.
    pub message: String,
    /// The slots affected, as inclusive ranges.
    pub slots: Vec<(u16, u16)>,
    /// The address of the member that did not answer.
    #[serde(skip)]
    pub silent: Option<String>,
}

/// The kinds of problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A member gave no map or no digests.
    NoAnswer,
    /// Members have different maps.
    Disagreement,
    /// A slot is in no range or in several.
    Coverage,
    /// A replica set repeats a node, names a non-member or has the wrong size.
    ReplicaSet,
    /// No node serves a slot.
    Down,
    /// Copies at the same position have different contents.
    CopiesDiffer,
    /// A copy does not catch up.
    CopyBehind,
    /// A member of a replica set has no complete copy.
    CopyMissing,
}

impl Kind {
    /// A problem that concerns no particular slot.
    pub fn problem(self, message: String) -> Problem {
        Problem { kind: self, message, slots: Vec::new(), silent: None }
    }
}

/// Collects slots that have the same problem, so that it is reported once.
#[derive(Debug, Default)]
pub struct SlotProblems(BTreeMap<(Kind, String), Vec<(u16, u16)>>);

impl SlotProblems {
    /// Notes that slots `first` to `last` have this problem.
    pub fn add(&mut self, kind: Kind, message: impl Into<String>, first: u16, last: u16) {
        let ranges = self.0.entry((kind, message.into())).or_default();
        match ranges.last_mut() {
            Some((_, end)) if end.checked_add(1) == Some(first) => *end = last,
            _ => ranges.push((first, last)),
        }
    }

    /// One problem for each message.
    pub fn finish(self) -> Vec<Problem> {
        self.0
            .into_iter()
            .map(|((kind, message), slots)| Problem { slots, ..kind.problem(message) })
            .collect()
    }
}

impl Problem {
    /// `member` did not give `what`.
    pub fn no_answer(what: &str, member: &str, error: &anyhow::Error) -> Self {
        Self {
            silent: Some(member.into()),
            ..Kind::NoAnswer.problem(format!("no {what} from {member}: {error:#}"))
        }
    }

    /// One line.
    pub fn show(&self) -> String {
        let range = |&(first, last): &(u16, u16)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        let mut ranges: Vec<String> = self.slots.iter().take(RANGES_SHOWN).map(range).collect();
        if self.slots.len() > RANGES_SHOWN {
            ranges.push("... (all with --json)".to_owned());
        }
        match self.slots[..] {
            [] => self.message.clone(),
            [(first, last)] if first == last => format!("slot {first}: {}", self.message),
            _ => format!("slots {}: {}", ranges.join(", "), self.message),
        }
    }
}

impl Report {
    /// For people.
    pub fn show(&self) -> String {
        let mut lines = vec![format!(
            "checked the slot map on {} of {}, config version {}",
            self.members_answered,
            human::plural(self.members as u64, "member"),
            self.config_version
        )];
        if let Some(deep) = &self.deep {
            let slots = |count: u32| human::plural(count.into(), "slot");
            lines.push(format!("identical copies: {}", slots(deep.slots_identical)));
            if deep.slots_busy > 0 {
                lines.push(format!("not compared, busy with writes or moves: {}", slots(deep.slots_busy)));
            }
            if deep.slots_single_copy > 0 {
                lines.push(format!("not compared, no second copy: {}", slots(deep.slots_single_copy)));
            }
        }
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        lines.extend(self.problems.iter().map(|problem| format!("PROBLEM {}", problem.show())));
        lines.push(match self.problems.len() {
            0 if self.deep.as_ref().is_some_and(|deep| deep.slots_identical == 0) => {
                "no problem found in the slot map, but no copies were compared".to_owned()
            }
            0 => "no problem found".to_owned(),
            count => format!("{} found", human::plural(count as u64, "problem")),
        });
        lines.join("\n")
    }
}
