//! Prints the plan of every command for every kind of client, and compares that with `plans.txt`.
//!
//! Commands with the same plans share a section. A section gives the plans in the first situation, and then those that differ in each
//! other one. After an intended change, run the test with `UPDATE_DOCS=1` and read the difference.

mod requests;
mod shown;
mod situation;

use std::fmt::Write as _;

use carousel_shard::command::OwnedCommand;

use self::shown::plan_of;
use self::situation::{KINDS, SITUATIONS, Situation};

/// Puts the items with equal keys together, in the order in which each key first appears.
fn grouped<K: PartialEq, T>(items: impl IntoIterator<Item = (K, T)>) -> Vec<(K, Vec<T>)> {
    let mut groups: Vec<(K, Vec<T>)> = Vec::new();
    for (key, item) in items {
        match groups.iter_mut().find(|(known, _)| *known == key) {
            Some((_, group)) => group.push(item),
            None => groups.push((key, vec![item])),
        }
    }
    groups
}

/// A line for each plan of a command in each situation, with the kinds of clients that get it.
fn section_of(command: &OwnedCommand) -> String {
    let mut text = String::new();
    let mut usual = None;
    for (name, change) in SITUATIONS {
        let mut situation = Situation::default();
        change(&mut situation);
        let plans = KINDS.map(|(_, kind)| plan_of(command, kind, &situation));
        let is_news =
            |index: &usize| usual.as_ref().is_none_or(|usual: &[String; _]| usual[*index] != plans[*index]);
        let news = (0..KINDS.len()).filter(is_news).map(|index| (&plans[index], KINDS[index].0));
        for (plan, kinds) in grouped(news) {
            let kinds = if kinds.len() == KINDS.len() { "all".into() } else { kinds.join(" ") };
            writeln!(text, "  {name} | {kinds} | {plan}").unwrap();
        }
        usual.get_or_insert(plans);
    }
    text
}

#[test]
fn every_command_has_its_recorded_plans() {
    let mut table = String::new();
    let sections = requests::all().into_iter().map(|request| (section_of(&request.command), request.label));
    for (section, labels) in grouped(sections) {
        for line in labels.chunks(8) {
            writeln!(table, "{}", line.join(", ")).unwrap();
        }
        writeln!(table, "{section}").unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/plan/table/plans.txt");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &table).unwrap();
    }
    let recorded = std::fs::read_to_string(path).unwrap();
    for (index, (line, recorded)) in table.lines().zip(recorded.lines()).enumerate() {
        assert_eq!(line, recorded, "line {} of {path}", index + 1);
    }
    assert_eq!(table.lines().count(), recorded.lines().count());
}
