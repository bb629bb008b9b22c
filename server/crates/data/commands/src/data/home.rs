//! Which requests have the rules of an unsharded database, and where the others' keys are.

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::prefixes::Rule;
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId, key_slot};

use super::coordination::batch_keys;
use super::sort::looks_up_keys;
use crate::keyspace::prefixes::{names_session, start_of_listed_keys};

/// The database's home, if a command can use no key outside it, also after the running change. Its arity has been checked.
#[inline]
pub fn home_of(spec: &CommandSpec, argv: Argv<'_>, database: Database) -> Option<SlotId> {
    match database.rules() {
        None => database.home(),
        Some(rules) => database.lasting_home().filter(|_| uses_no_spread_key(spec, argv, rules.wide())),
    }
}

/// Whether a command has the same [home](home_of) in two layouts of its database.
pub fn stays_at_home(spec: &CommandSpec, argv: Argv<'_>, before: Database, after: Database) -> bool {
    home_of(spec, argv, before).is_some_and(|home| home_of(spec, argv, after) == Some(home))
}

fn uses_no_spread_key(spec: &CommandSpec, argv: Argv<'_>, rule: &Rule) -> bool {
    use CommandId::{
        ClusterScan, CoExec, DbSize, Debug, FlushAll, FlushDb, Keys, RandomKey, Scan, Sort, SortRo, SwapDb,
    };
    let names_none = || !spec.key_indices(argv).any(|index| rule.spreads(argv.get(index)));
    match spec.id {
        Keys | Scan => !rule.spreads_any(start_of_listed_keys(spec, argv)),
        DbSize | RandomKey | FlushDb | FlushAll | SwapDb | ClusterScan => false,
        Debug => !argv.iter().skip(2).any(|key| rule.spreads(key)),
        CoExec => !batch_keys(argv).iter().any(|key| rule.spreads(key)),
        _ if names_session(spec) => true,
        Sort | SortRo if looks_up_keys(spec, argv) => {
            names_none() && !pattern_starts(argv).any(|start| rule.spreads_any(start))
        }
        _ => names_none(),
    }
}

/// What the keys begin with that the patterns of a `SORT` name.
fn pattern_starts(argv: Argv<'_>) -> impl Iterator<Item = &[u8]> {
    argv.iter().skip(2).filter_map(|arg| Some(&arg[..arg.iter().position(|byte| *byte == b'*')?]))
}

/// The slots of a command's keys, in their order.
#[inline]
pub fn slots_of_keys<'a>(
    spec: &'a CommandSpec,
    argv: Argv<'a>,
    database: Database,
) -> impl Iterator<Item = SlotId> + use<'a> {
    spec.key_indices(argv).map(move |index| match argv.get(index) {
        key if names_session(spec) => database.place(key_slot(key)),
        key => database.slot_of(key),
    })
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::lookup;
    use carousel_protocol::prefixes::Rules;
    use carousel_protocol::resp::ArgRange;

    use super::*;

    #[test]
    fn a_command_is_at_home_if_it_can_use_no_key_that_is_or_will_be_spread() {
        let home = SlotId::new(7).unwrap();
        let rule = Rule::Only(vec!["cache:".into()]);
        let at_home = [
            "GET q",
            "LMOVE q r LEFT LEFT",
            "EVAL x 0 cache:1",
            "KEYS q*",
            "KEYS cachf*",
            "SCAN 0 MATCH * MATCH q?",
        ];
        let also = ["SORT q BY w_*", "CO.OPEN cache:1 1000", "CO.EXEC cache:1 DO 2 GET q"];
        let not = [
            "GET cache:1",
            "MGET q cache:1",
            "EVAL x 1 cache:1",
            "KEYS *",
            "KEYS ca[c]he:*",
            "SCAN 0",
            "DBSIZE",
        ];
        let nor = ["SORT q GET c*", "SORT q STORE cache:1", "CO.EXEC q DO 2 GET cache:1", "FLUSHDB"];
        for (frontier, rules) in [(0, Rules::of(&rule)), (1, Rules::between(&Rule::NONE, &rule))] {
            for line in [&at_home[..], &also, &not, &nor].concat() {
                let mut start = 0;
                let range = |word: &str| {
                    let range = ArgRange { start, end: start + word.len() as u32 };
                    start = range.end + 1;
                    range
                };
                let ranges: Vec<_> = line.split(' ').map(range).collect();
                let argv = Argv::new(line.as_bytes(), &ranges);
                let found = home_of(
                    lookup(argv.get(0)).unwrap(),
                    argv,
                    Database::MAIN.with_rules(home, frontier, rules),
                );
                assert_eq!(
                    found,
                    (at_home.contains(&line) || also.contains(&line)).then_some(home),
                    "{line}"
                );
            }
        }
    }
}
