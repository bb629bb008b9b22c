//! The subcommands of `ACL` that change no user. The control thread answers the others.

use std::collections::BTreeSet;

use carousel_acl::{Account, DEFAULT_USER, Selector, User};
use carousel_commands::Now;
use carousel_commands::error::{CommandError, subcommand_syntax_error};
use carousel_commands::subcommand::{help, subcommand};
use carousel_node::NodeView;
use carousel_node::clients::session::Session;
use carousel_protocol::Database;
use carousel_protocol::command_table::{self, CommandSpec};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_runtime::random::random_bytes;
use carousel_settings::{Renames, Resolved};

use crate::secrecy::{HIDDEN, may_see_passwords};

const GENPASS_BITS_MAX: usize = 4096;

pub(super) fn acl(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    session: &Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
    now: Now,
) {
    let Some(sub) = subcommand(spec, argv, reply) else { return };
    if matches!(sub.name, "CAT" | "LOG" | "GENPASS") && argv.len() > 3 {
        return subcommand_syntax_error(argv, reply);
    }
    let table = node.acl.table.load();
    let argument = argv.iter().nth(2);
    match sub.name {
        "WHOAMI" => {
            reply.bulk(session.client.account().as_ref().map_or(DEFAULT_USER, |own| &own.name).as_bytes())
        }
        "USERS" => {
            reply.array(table.iter().len());
            table.iter().for_each(|account| reply.bulk(account.name.as_bytes()));
        }
        "LIST" => {
            reply.array(table.iter().len());
            for account in table.iter() {
                reply.bulk(&carousel_acl::file::line(&account.name, &shown(account, node).describe()));
            }
        }
        "GETUSER" => match table.named(argv.get(2)) {
            Some(account) => describe(&shown(account, node), may_see_passwords(session), reply),
            None => reply.null(),
        },
        "DRYRUN" => match table.named(argv.get(2)) {
            Some(account) => dry_run(account, argv.skip(3), session.database, &node.renames, reply),
            None => quoted_error("ERR User", argv.get(2), " not found", reply),
        },
        "CAT" => categories(argument, reply),
        "GENPASS" => generate_password(argument, reply),
        "LOG" => log(argument, node, reply, now),
        "HELP" => help(reply, HELP),
        other => unreachable!("ACL {other} is in the table and has no handler"),
    }
}

/// `requirepass` overrides the `nopass` of `default`. It is not shown, not even as a hash.
fn shown(account: &Account, node: &NodeView) -> User {
    let mut user = account.user.clone();
    user.needs_no_password &= !account.is_default() || !node.settings().has_password();
    user
}

fn describe(user: &User, shows_hashes: bool, reply: &mut ReplyWriter<'_>) {
    // Other users keep the reply of Redis, which some clients read by position.
    let shows_databases = user.has_database_rules();
    let permissions = |selector: &Selector, reply: &mut ReplyWriter<'_>| {
        for (name, rules) in [
            ("commands", selector.describe_commands()),
            ("keys", selector.describe_keys()),
            ("channels", selector.describe_channels()),
        ] {
            reply.bulk(name.as_bytes());
            reply.bulk(&rules);
        }
        if shows_databases {
            reply.bulk(b"databases");
            reply.bulk(&selector.describe_databases());
        }
    };
    reply.map(6 + usize::from(shows_databases));
    reply.bulk(b"flags");
    reply.set(user.flags().len());
    user.flags().iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.password_hashes.len());
    for hash in &user.password_hashes {
        reply.bulk(if shows_hashes { hash.as_bytes() } else { HIDDEN });
    }
    permissions(&user.selectors[0], reply);
    reply.bulk(b"selectors");
    reply.array(user.selectors.len() - 1);
    for selector in &user.selectors[1..] {
        reply.map(3 + usize::from(shows_databases));
        permissions(selector, reply);
    }
}

fn dry_run(
    account: &Account,
    command: Argv<'_>,
    database: Database,
    renames: &Renames,
    reply: &mut ReplyWriter<'_>,
) {
    let not_found =
        |reply: &mut ReplyWriter<'_>| quoted_error("ERR Command", command.get(0), " not found", reply);
    let resolved = renames.resolve(command);
    let command = match &resolved {
        Resolved::Unchanged => command,
        Resolved::Unknown => return not_found(reply),
        Resolved::Translated(translated) => translated.argv(),
    };
    let Some(spec) = command_table::lookup(command.get(0)) else { return not_found(reply) };
    let fits = match command.iter().nth(1).filter(|_| !spec.shown_subcommands().is_empty()) {
        Some(name) => match spec.subcommand(name) {
            Some(sub) => sub.arity.fits(command.len()),
            None => return not_found(reply),
        },
        None => spec.arity_ok(command.len()),
    };
    if !fits {
        let name = spec.entry_for(command).name();
        return reply.error(&format!("ERR wrong number of arguments for '{name}' command"));
    }
    match account.user.check(spec, command, database) {
        Ok(()) => reply.ok(),
        Err(denial) => reply.bulk(&denial.explain(&account.name)),
    }
}

/// All categories, or the commands and subcommands of one.
fn categories(category: Option<&[u8]>, reply: &mut ReplyWriter<'_>) {
    let names: BTreeSet<String> = match category {
        Some(name) => {
            let name = format!("@{}", String::from_utf8_lossy(name).to_ascii_lowercase());
            carousel_acl::entries_in(&name).into_iter().map(|entry| entry.name()).collect()
        }
        None => {
            let all = command_table::all().iter().flat_map(CommandSpec::acl_categories);
            all.map(|name| name[1..].to_owned()).collect()
        }
    };
    if names.is_empty() {
        return quoted_error("ERR Unknown category", category.unwrap_or_default(), "", reply);
    }
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name.as_bytes()));
}

fn generate_password(bits: Option<&[u8]>, reply: &mut ReplyWriter<'_>) {
    match bits.map_or(Some(256), parse_i64) {
        None => reply.error(&CommandError::NotAnInteger.to_string()),
        Some(bits) if bits < 1 || bits > GENPASS_BITS_MAX as i64 => reply.error(&format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {GENPASS_BITS_MAX}"
        )),
        Some(bits) => {
            let digits = hex::encode(random_bytes::<{ GENPASS_BITS_MAX / 8 }>());
            reply.bulk(&digits.as_bytes()[..(bits as usize).div_ceil(4)]);
        }
    }
}

fn log(argument: Option<&[u8]>, node: &NodeView, reply: &mut ReplyWriter<'_>, now: Now) {
    if argument.is_some_and(|word| word.eq_ignore_ascii_case(b"RESET")) {
        node.acl.log.clear();
        return reply.ok();
    }
    let Some(count) = argument.map_or(Some(10), parse_i64) else {
        return reply.error(&CommandError::NotAnInteger.to_string());
    };
    let entries = node.acl.log.newest(count.max(0) as usize);
    reply.array(entries.len());
    for entry in entries {
        reply.map(10);
        reply.bulk(b"count");
        reply.integer(entry.count as i64);
        for (name, value) in [
            ("reason", entry.event.reason.name().as_bytes()),
            ("context", entry.event.context.name().as_bytes()),
            ("object", &entry.event.object),
            ("username", &entry.event.user),
        ] {
            reply.bulk(name.as_bytes());
            reply.bulk(value);
        }
        reply.bulk(b"age-seconds");
        reply.double(now.unix_ms.saturating_sub(entry.updated_unix_ms) as f64 / 1000.0);
        reply.bulk(b"client-info");
        reply.bulk(entry.client.as_bytes());
        for (name, value) in [
            ("entry-id", entry.id),
            ("timestamp-created", entry.created_unix_ms),
            ("timestamp-last-updated", entry.updated_unix_ms),
        ] {
            reply.bulk(name.as_bytes());
            reply.integer(value as i64);
        }
    }
}

fn quoted_error(before: &str, word: &[u8], after: &str, reply: &mut ReplyWriter<'_>) {
    reply.error_bytes(&[before.as_bytes(), b" '", word, b"'", after.as_bytes()].concat());
}

const HELP: &str = "\
ACL <subcommand> [<argument> ...], where <subcommand> is one of:
CAT [<category>]
    Name the command categories, or the commands in <category>.
DELUSER <username> [<username> ...]
    Delete users on all nodes, and disconnect their clients.
DRYRUN <username> <command> [<argument> ...]
    Tell whether the user may run the command. Nothing is executed.
GENPASS [<bits>]
    Make a random password of 256 bits, or of <bits>.
GETUSER <username>
    Show a user's flags, password hashes and permissions.
LIST
    Show each user as one line of rules.
LOAD
    Replace the users of all nodes with those in this node's aclfile.
LOG [<count> | RESET]
    Show this node's latest denials and failed logins, or forget them.
SAVE
    Write the users to this node's aclfile.
SETUSER <username> [<rule> ...]
    Create or change a user on all nodes.
USERS
    Name all users.
WHOAMI
    Name this connection's user.
HELP
    Show this list.";
