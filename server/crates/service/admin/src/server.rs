//! CONFIG and TIME.

use std::collections::BTreeMap;

use carousel_commands::Now;
use carousel_commands::glob::{Case, glob_match};
use carousel_commands::subcommand::{help, subcommand, syntax_error};
use carousel_node::NodeView;
use carousel_node::clients::session::Session;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_settings::foreign::{self, FOREIGN};
use carousel_settings::scope::{REQUIREPASS, Reach};
use carousel_settings::{Settings, SettingsChange, TABLE, password_bytes, table};

use crate::secrecy::{HIDDEN, may_see_passwords};

/// The time as seconds and microseconds.
pub(super) fn time(reply: &mut ReplyWriter<'_>, now: Now) {
    reply.array(2);
    reply.bulk_integer((now.unix_us() / 1_000_000) as i64);
    reply.bulk_integer((now.unix_us() % 1_000_000) as i64);
}

pub(super) fn config(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    session: &mut Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    let Some(sub) = subcommand(spec, argv, reply) else { return };
    match sub.name {
        "GET" => get(argv, session, &node.settings(), reply),
        "SET" => set(argv, session, node, reply),
        "RESETSTAT" => {
            node.reset_totals();
            reply.ok();
        }
        "REWRITE" => match node.rewrite_settings() {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&format!("ERR {error}")),
        },
        "HELP" => help(reply, HELP),
        other => unreachable!("CONFIG {other} is in the table and has no handler"),
    }
}

/// Every setting whose name matches a pattern, once, by name. One that is asked for by its name gets that, as it was written.
fn get(argv: Argv<'_>, session: &Session, settings: &Settings, reply: &mut ReplyWriter<'_>) {
    let wanted = |name: &str| {
        argv.skip(2).iter().find(|pattern| glob_match(pattern, name.as_bytes(), Case::Insensitive))
    };
    let mut values = BTreeMap::new();
    let mut add = |name: &'static str, value: &dyn Fn() -> String| {
        if let Some(pattern) = wanted(name) {
            let is_name = pattern.eq_ignore_ascii_case(name.as_bytes());
            values.insert(name, (if is_name { pattern } else { name.as_bytes() }, value()));
        }
    };
    TABLE.iter().for_each(|spec| add(spec.name, &|| spec.get(settings)));
    for (old, _) in table::OLD_NAMES {
        add(old, &|| table::find(old).expect("the name of a setting").get(settings));
    }
    for setting in FOREIGN {
        add(setting.name, &|| setting.value(settings).into());
    }
    for (old, _) in foreign::OLD_NAMES {
        add(old, &|| foreign::find(old).expect("the name of a setting").value(settings).into());
    }
    reply.map(values.len());
    for (shown, value) in values.values() {
        reply.bulk(shown);
        if shown.eq_ignore_ascii_case(REQUIREPASS.as_bytes()) && value.is_empty() && settings.has_password() {
            // The node has only its digest.
            reply.bulk(HIDDEN);
        } else if !foreign::is_secret(shown) || value.is_empty() {
            reply.bulk(value.as_bytes());
        } else if may_see_passwords(session) {
            reply.bulk(&password_bytes(value));
        } else {
            reply.bulk(HIDDEN);
        }
    }
}

/// All of the settings, or none where one cannot be set.
fn set(argv: Argv<'_>, session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    if argv.len() % 2 == 1 {
        return syntax_error(reply);
    }
    let change = match SettingsChange::read(argv) {
        Ok(change) => change,
        Err(text) => return reply.error(&text),
    };
    let before = node.settings();
    let after = match node.settings_after(&change) {
        Ok(after) => after,
        Err(text) => return reply.error(&text),
    };
    let reloads_tls = change.tls_setting().is_some() && (before.uses_tls() || after.uses_tls());
    if after.takes_work_after(&before)
        || reloads_tls
        || change.secret_setting().is_some()
        || change.first_with(Reach::Uniform).is_some()
    {
        session.settings_change = Some(change);
        return;
    }
    match node.settings.update(|settings| change.apply(settings)) {
        Ok(()) => {
            change.warnings(&after).for_each(|warning| tracing::warn!("{warning}"));
            reply.ok();
        }
        Err(text) => reply.error(&text),
    }
}

const HELP: &str = "\
CONFIG <subcommand> [<argument> ...], where <subcommand> is one of:
GET <pattern> [<pattern> ...]
    Read the settings whose names fit a glob pattern.
SET <name> <value> [<name> <value> ...]
    Change settings without a restart.
RESETSTAT
    Set the counters in INFO back to zero.
REWRITE
    Save the current settings in the file that this node started with.
HELP
    Show this list.";

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::CommandId;

    use crate::commands::testing::{Tester, check};

    #[test]
    fn time_has_seconds_and_microseconds() {
        check(&mut Tester::new(), &[("TIME", "*2|$4|1005|$6|500007|")]);
    }

    #[test]
    fn get_shows_each_setting_that_a_pattern_matches_once() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("CONFIG GET timeout", "*2|$7|timeout|$1|0|"),
                ("CONFIG GET TIMEOUT timeo* nope", "*2|$7|TIMEOUT|$1|0|"),
                ("CONFIG GET TIMEO* nope", "*2|$7|timeout|$1|0|"),
                ("CONFIG GET appendfsyn? save", "*4|$11|appendfsync|$6|always|$4|save|$0||"),
                ("CONFIG GET nope", "*0|"),
                ("CONFIG GET proto-max-bulk-len", "*2|$18|proto-max-bulk-len|$9|536870912|"),
                ("CONFIG GET databases", "*2|$9|databases|$2|16|"),
            ],
        );
        assert!(tester.run("CONFIG GET *").lines().count() > 2 * 100);
        tester.run("HELLO 3");
        check(&mut tester, &[("CONFIG GET appendonly", "%1|$10|appendonly|$3|yes|")]);
    }

    #[test]
    fn set_changes_all_or_nothing() {
        let mut tester = Tester::new();
        let fails = "-ERR CONFIG SET failed (possibly related to argument";
        check(
            &mut tester,
            &[
                ("CONFIG SET timeout 5 maxmemory-policy ALLKEYS-LRU", "+OK|"),
                (
                    "CONFIG SET timeout 6 maxclients 20001",
                    &format!(
                        "{fails} 'maxclients') - The operating system is not able to handle the specified number of clients, \
                         try with 20000|"
                    ),
                ),
                (
                    "CONFIG SET timeout 6 maxclients 0",
                    &format!("{fails} 'maxclients') - argument must be between 1 and 4294967295 inclusive|"),
                ),
                (
                    "CONFIG SET databases 6 foo 7",
                    &format!("{fails} 'databases') - can't set immutable config|"),
                ),
                (
                    "CONFIG SET timeout 6 foo 7",
                    "-ERR Unknown option or number of arguments for CONFIG SET - 'foo'|",
                ),
                ("CONFIG SET timeout 6 timeout 7", &format!("{fails} 'timeout') - duplicate parameter|")),
                (
                    "CONFIG SET timeout 6 shards 7",
                    &format!("{fails} 'shards') - can't set immutable config|"),
                ),
                ("CONFIG SET timeout 6 port", "-ERR syntax error|"),
                ("CONFIG SET timeout", "-ERR wrong number of arguments for 'config|set' command|"),
                (
                    "CONFIG SET notify-keyspace-events KEy",
                    &format!(
                        "{fails} 'notify-keyspace-events') - Invalid event class character. Use 'Ag$lshzxeKEtmdn'.|"
                    ),
                ),
                ("CONFIG GET timeout", "*2|$7|timeout|$1|5|"),
                (
                    "CONFIG SET hz many",
                    &format!("{fails} 'hz') - argument couldn't be parsed into an integer|"),
                ),
                (
                    "CONFIG SET hz 9 daemonize yes",
                    &format!("{fails} 'daemonize') - can't set immutable config|"),
                ),
                ("CONFIG SET dir /", &format!("{fails} 'dir') - can't set protected config|")),
                ("CONFIG SET dbfilename x", &format!("{fails} 'dbfilename') - can't set protected config|")),
                (
                    "CONFIG SET hash-max-ziplist-entries x",
                    &format!(
                        "{fails} 'hash-max-ziplist-entries') - argument couldn't be parsed into an integer|"
                    ),
                ),
                ("CONFIG SET hz 9", "+OK|"),
                ("CONFIG GET hz", "*2|$2|hz|$1|9|"),
                ("CONFIG SET slave-read-only no lua-time-limit 7", "+OK|"),
                (
                    "CONFIG GET *-read-only busy-reply-threshold",
                    "*6|$20|busy-reply-threshold|$1|7|$17|replica-read-only|$2|no|$15|slave-read-only|$2|no|",
                ),
            ],
        );
        assert_eq!(tester.node.settings().maxmemory_policy, carousel_settings::EvictionPolicy::AllKeysLru);
        assert_eq!(tester.args(&[b"CONFIG", b"SET", b"save", b""]), "+OK\r\n");
    }

    #[test]
    fn rewrite_needs_a_file_and_keeps_what_was_set() {
        let mut tester = Tester::new();
        check(&mut tester, &[("CONFIG REWRITE", "-ERR The server is running without a config file|")]);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("c.conf");
        let point_at = |path: &std::path::Path| {
            tester.node.settings.update(|settings| {
                settings.config_file = Some(path.into());
                Ok::<_, ()>(())
            })
        };
        point_at(&path).unwrap();
        assert!(tester.run("CONFIG REWRITE").starts_with("-ERR Rewriting config file: No such file"));
        std::fs::write(&path, "timeout 1\n").unwrap();
        check(&mut tester, &[("CONFIG SET timeout 8", "+OK|"), ("CONFIG REWRITE", "+OK|")]);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "timeout 8\n");
    }

    #[test]
    fn resetstat_starts_the_totals_over() {
        let mut tester = Tester::new();
        tester.node.shards[0].command(CommandId::Get.into(), 1);
        assert!(tester.run("INFO stats").contains("total_commands_processed:1\r\n"));
        check(&mut tester, &[("CONFIG RESETSTAT", "+OK|")]);
        assert!(tester.run("INFO stats").contains("total_commands_processed:0\r\n"));
    }
}
