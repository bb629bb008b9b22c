//! `docs/reference/commands.md` agrees with the table.

use super::{CommandSpec, all, lookup};

/// The text between a second-level heading and the next one.
fn section(title: &str) -> String {
    let page = include_str!("../../../docs/reference/commands.md");
    let (_, rest) = page.split_once(&format!("\n## {title}\n")).expect(title);
    rest.split("\n## ").next().unwrap().to_owned()
}

/// What stands in backquotes in the first column of a section's tables.
fn first_column(title: &str) -> Vec<String> {
    let section = section(title);
    let cells = section.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    let names: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(String::from).collect();
    assert!(!names.is_empty(), "{title}");
    names
}

/// Whether `GET`, `CONFIG GET` or `SET ... IFEQ` names a row.
fn is_supported(text: &str) -> bool {
    let mut words = text.split(' ').map(str::as_bytes);
    lookup(words.next().unwrap()).is_some_and(|spec| {
        words.next().filter(|_| spec.is_container()).is_none_or(|name| spec.subcommand(name).is_some())
    })
}

fn listed(spec: &CommandSpec) -> String {
    let mut subcommands: Vec<_> = spec.shown_subcommands().iter().map(|sub| sub.name).collect();
    subcommands.retain(|name| *name != "HELP");
    subcommands.sort_unstable();
    match subcommands.as_slice() {
        [] => format!("`{}`", spec.name),
        names => format!("`{}` ({})", spec.name, names.join(", ")),
    }
}

#[test]
fn the_page_lists_exactly_the_commands_of_each_group() {
    let mut specs: Vec<_> = all().iter().collect();
    specs.sort_by_key(|spec| (spec.group, spec.name));
    let rows = specs.chunk_by(|a, b| a.group == b.group).map(|group| {
        let commands: Vec<_> = group.iter().map(|spec| listed(spec)).collect();
        format!("| {} | {} |\n", group[0].group, commands.join(", "))
    });
    let table = format!("| group | commands |\n|---|---|\n{}\n", rows.collect::<String>());
    assert!(
        section("Supported commands").contains(&table),
        "docs/reference/commands.md needs this table:\n\n{table}"
    );
}

#[test]
fn the_page_calls_no_supported_command_missing() {
    for name in first_column("Missing commands") {
        assert!(!is_supported(&name), "{name} is supported");
    }
}

#[test]
fn the_page_has_notes_only_on_supported_commands() {
    for title in ["Commands beyond Redis 7.2", "Differences from Redis"] {
        for name in first_column(title) {
            assert!(is_supported(&name), "{title}: {name} is not in the table");
        }
    }
}
