//! Gives a restore's target the users and cluster-wide settings of the backup.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use carousel_client::{Connection, Reply};
use carousel_protocol::admin::{DatabaseStatus, Databases};
use carousel_protocol::prefixes::Rule;
use carousel_protocol::text::printable;

use crate::connect::ask::Target;
use crate::data::backup::manifest::Manifest;
use crate::data::loader::Destination;
use crate::manage::config::{needs_no_password, pairs_of};
use crate::manage::database::{arguments_for, change_words, command_line};

/// Stores the settings, or sets them on a lone node. Returns notes.
pub(super) async fn restore_settings(
    target: &Target,
    settings: &BTreeMap<String, String>,
) -> Result<Vec<String>> {
    if settings.is_empty() {
        return Ok(Vec::new());
    }
    let connection = target.connect().await?;
    let is_lone = !is_in_cluster(&connection).await?;
    let command: &[&[u8]] = if is_lone { &[b"CONFIG", b"SET"] } else { &[b"CAROUSEL", b"SETTINGS", b"SET"] };
    let pairs = settings.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
    call(&connection, "the settings", &command.iter().copied().chain(pairs).collect::<Vec<_>>()).await?;
    Ok(is_lone
        .then(|| "a lone node keeps the settings until it stops: run CONFIG REWRITE".into())
        .into_iter()
        .collect())
}

/// Gives the unsharded and partly sharded databases of a backup their modes. A lone node has no modes.
pub(super) async fn restore_modes(
    target: &Target,
    destination: &Destination,
    manifest: &Manifest,
) -> Result<()> {
    let connection = target.connect().await?;
    if manifest.unsharded_databases.is_empty() || !is_in_cluster(&connection).await? {
        return Ok(());
    }
    let mut unsharded = manifest.unsharded_databases.clone();
    unsharded.retain(|number| !manifest.rules.contains_key(number));
    let partly = manifest.rules.iter().map(|(number, rule)| change_words(&[*number], rule));
    for words in
        (!unsharded.is_empty()).then(|| change_words(&unsharded, &Rule::NONE)).into_iter().chain(partly)
    {
        let args = ["CAROUSEL", "DATABASE"].into_iter().chain(words.iter().map(String::as_str));
        call(&connection, "the modes of the databases", &args.map(str::as_bytes).collect::<Vec<_>>()).await?;
    }
    destination.refresh().await;
    Ok(())
}

/// Replaces the users that the lines of `ACL LIST` name, and leaves the others. Returns notes.
pub(super) async fn restore_users(target: &Target, lines: &[u8]) -> Result<Vec<String>> {
    // One connection stays logged in whatever becomes of its password. Its own user comes last, for its permissions.
    let connection = target.connect().await?;
    let mut notes = Vec::new();
    let own = target.node.user().unwrap_or("default").as_bytes();
    let mut users: Vec<Vec<&[u8]>> = lines
        .split(|byte| *byte == b'\n')
        .map(|line| line.split(|byte| *byte == b' ').skip(1).collect())
        .collect();
    users.retain(|words| !words.is_empty());
    users.sort_by_key(|words| words[0] == own);
    // If the user may not ask, `default` counts as protected.
    let is_open = needs_no_password(&connection.request(&[b"ACL", b"GETUSER", b"default"]).await?);
    for words in users {
        let name = words[0];
        let rules = &words[1..];
        if name == b"default"
            && let Some(why) = why_default_stays(rules, is_open)
        {
            notes.push(format!("the user default is not restored: {why}"));
            continue;
        }
        let what = format!("the user {}", printable(name));
        call(&connection, &what, &[&[&b"ACL"[..], b"SETUSER", name, b"reset"], rules].concat()).await?;
    }
    Ok(notes)
}

/// `rules` are the backup's for `default`. `is_open` says that the target's needs no password.
fn why_default_stays(rules: &[&[u8]], is_open: bool) -> Option<&'static str> {
    if !is_open {
        return Some("the target keeps its own password and rules for it");
    }
    let has_login = rules.iter().any(|rule| matches!(*rule, b"nopass" | b"off" | [b'#', ..]));
    (!has_login).then_some("its only password was requirepass, which is not in a backup")
}

async fn is_in_cluster(connection: &Connection) -> Result<bool> {
    let reply = connection.request(&[b"CAROUSEL", b"PROBE"]).await?;
    let probe = reply.as_bytes().and_then(|json| serde_json::from_slice::<serde_json::Value>(json).ok());
    Ok(probe.is_none_or(|probe| !probe["cluster_id"].is_null()))
}

async fn call(connection: &Connection, what: &str, args: &[&[u8]]) -> Result<()> {
    match connection.request(args).await? {
        Reply::Error(text) => bail!("the target refuses {what}: {text}"),
        _ => Ok(()),
    }
}

/// A note for each of these unsharded databases of the backup that is sharded in the target, and the target's own notes on its
/// modes. A lone node has none.
pub(super) async fn lost_modes(
    destination: &Destination,
    unsharded: Vec<u16>,
    rules: &BTreeMap<u16, Rule>,
) -> Result<Vec<String>> {
    if unsharded.is_empty() {
        return Ok(Vec::new());
    }
    let Databases { databases, notes, is_standalone, mode_change, .. } = destination.modes().await?;
    let changing = mode_change.map(|change| change.databases).unwrap_or_default();
    let is_served = is_standalone || has_proxy_port(destination).await?;
    let note = |one: DatabaseStatus| {
        let number = one.number;
        let rule = rules.get(&one.number);
        if !unsharded.contains(&number)
            || changing.contains(&number)
            || one.slot.is_some() && one.rule.as_ref() == rule
        {
            return None;
        }
        let cure = match is_served {
            true => format!(
                "To keep its mode, run `{}`",
                command_line(&arguments_for(number, rule.unwrap_or(&Rule::NONE)))
            ),
            false => "To serve it as one server does, run `cluster-admin mode standalone`".to_owned(),
        };
        let before = if rule.is_some() { "partly sharded" } else { "unsharded" };
        let now = match (one.slot, one.rule) {
            (None, _) => "as a sharded one".into(),
            (_, None) => "as an unsharded one".into(),
            (_, Some(rule)) => format!("with the rule '{rule}'"),
        };
        Some(format!("database {number} is {before} in the backup, and was loaded {now}. {cure}"))
    };
    Ok(databases.into_iter().filter_map(note).chain(notes).collect())
}

/// False also if the user may not read the settings.
async fn has_proxy_port(destination: &Destination) -> Result<bool> {
    let reply = destination.call(&[b"CONFIG", b"GET", b"proxy-port", b"proxy-tls-port"]).await?;
    Ok(pairs_of(reply).iter().any(|(_, port)| port != "0"))
}
