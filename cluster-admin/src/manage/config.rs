//! `config get`, `set` and `unset`: the settings of all nodes at once.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use carousel_client::{Connection, Reply};
use carousel_protocol::admin::{ClusterSettings, Status, is_cluster_wide_setting};
use carousel_protocol::text::printable;
use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::{Format, Verdict, human, note};

/// Changing `appendonly` takes a checkpoint.
const SET_TIMEOUT: Duration = Duration::from_secs(300);
/// The config group may take 10 s to decide.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(10);

/// A node stores this setting in the cluster by itself.
pub const SERVER_SCOPE: &str = "server-scope";

/// Their values are shown only if they are asked for by name.
pub const SECRETS: [&str; 6] = [
    "requirepass",
    "sentinel-password",
    "masterauth",
    "primaryauth",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

/// `config`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 config get 'maxmemory*'
  cluster-admin --node 10.0.0.1:6379 config get --diff               only the settings in which nodes differ
  cluster-admin --node 10.0.0.1:6379 config set maxmemory 4gb maxmemory-policy allkeys-lru --rewrite

`set` also stores cluster-wide settings, such as maxmemory-policy and notify-keyspace-events, in the cluster: a node that restarts
or joins gets them, whatever its file says. Other settings are per node, and need --rewrite to survive a restart.
`get` exits with 3 if a node does not answer. `set` exits with 1 unless every node has made the change.")]
pub struct ConfigArgs {
    #[command(subcommand)]
    action: Action,

    /// One JSON document, for programs
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show settings, with the nodes that have each value where they differ
    Get {
        /// Names or glob patterns. A password is shown only if it is named exactly
        #[arg(value_name = "PATTERN", default_value = "*")]
        patterns: Vec<String>,

        /// Show only the settings in which nodes differ
        #[arg(long)]
        diff: bool,
    },
    /// Change settings on every node
    Set {
        /// Names, each followed by its value
        #[arg(value_names = ["NAME", "VALUE"], num_args = 2.., required = true, allow_negative_numbers = true)]
        pairs: Vec<String>,

        /// Also write each node's settings to its configuration file, so that they survive a restart
        #[arg(long)]
        rewrite: bool,

        /// Change the nodes that answer even if others do not
        #[arg(long)]
        force: bool,
    },
    /// Remove cluster-wide settings from the cluster's store. Each node keeps its value until it restarts
    Unset {
        /// Their names
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
}

/// What went wrong, by node address.
type Failures = BTreeMap<String, String>;

#[derive(Serialize)]
struct Settings {
    /// By name, each distinct value. The most common comes first.
    settings: BTreeMap<String, Vec<Value>>,
    /// The values that the cluster stores for them.
    stored: BTreeMap<String, String>,
    failed: Failures,
}

#[derive(Serialize)]
struct Value {
    value: String,
    nodes: Vec<String>,
}

#[derive(Serialize)]
struct Changed {
    changed: Vec<String>,
    /// The names of the settings that the cluster has stored.
    stored: Vec<String>,
    failed: Failures,
}

/// `cluster-admin config`.
pub async fn run(target: &Target, args: ConfigArgs) -> Result<Verdict> {
    let format = Format::of(args.json);
    match args.action {
        Action::Get { patterns, diff } => get(target, &patterns, diff, format).await,
        Action::Set { pairs, rewrite, force } => set(target, &pairs, rewrite, force, format).await,
        Action::Unset { names } => {
            let left = change_stored(&target.connect().await?, "UNSET", &names).await?;
            format.text(format!("the cluster no longer stores {}", names.join(", ")));
            format.json(&left)?;
            Ok(Verdict::Good)
        }
    }
}

/// Sets `server-scope cluster`.
pub async fn widen_scope(target: &Target) -> Result<()> {
    let connection = target.connect().await?;
    request(&connection, &["CONFIG", "SET", SERVER_SCOPE, "cluster"], &[], STORE_TIMEOUT).await.map(drop)
}

async fn change_stored(connection: &Connection, verb: &str, args: &[String]) -> Result<ClusterSettings> {
    let reply = request(connection, &["CAROUSEL", "SETTINGS", verb], args, STORE_TIMEOUT).await?;
    Ok(serde_json::from_slice(reply.as_bytes().unwrap_or_default())?)
}

/// Stores the cluster-wide ones among the settings, and returns their names. A lone node stores none.
async fn store(connection: &Connection, pairs: &[String]) -> Result<Vec<String>> {
    // A value that `server-scope cluster` has stored would come back at the next restart, so it is replaced too.
    let reply = request(connection, &["CAROUSEL", "SETTINGS"], &[], TIMEOUT).await.ok();
    let ClusterSettings { mut stored, .. } =
        reply.and_then(|reply| serde_json::from_slice(reply.as_bytes()?).ok()).unwrap_or_default();
    stored.remove(SERVER_SCOPE);
    let shared = pairs.chunks(2).filter(|pair| {
        let name = pair[0].to_ascii_lowercase();
        // `CONFIG SET` has stored `list-compress-depth` already.
        let needs_storing = is_cluster_wide_setting(name.as_bytes()) && name != "list-compress-depth";
        needs_storing || stored.contains_key(&name)
    });
    let shared: Vec<_> = shared.flatten().cloned().collect();
    if shared.is_empty() {
        return Ok(Vec::new());
    }
    match change_stored(connection, "SET", &shared).await {
        Ok(_) => Ok(shared.into_iter().step_by(2).collect()),
        Err(error) if Code::behind(&error) == Code::NoCluster => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

async fn get(
    target: &Target,
    patterns: &[String],
    only_differences: bool,
    format: Format,
) -> Result<Verdict> {
    let (nodes, mut failed) = connect_to_all(target).await?;
    let mut settings: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    let mut answered = 0;
    for (node, connection) in &nodes {
        match request(connection, &["CONFIG", "GET"], patterns, TIMEOUT).await {
            Ok(reply) => {
                answered += 1;
                for (name, value) in pairs_of(reply) {
                    let values = settings.entry(name.to_ascii_lowercase()).or_default();
                    match values.iter_mut().find(|known| known.value == value) {
                        Some(known) => known.nodes.push(node.clone()),
                        None => values.push(Value { value, nodes: vec![node.clone()] }),
                    }
                }
            }
            Err(error) => drop(failed.insert(node.clone(), format!("{error:#}"))),
        }
    }
    ensure!(answered > 0, "no node has answered: {}", list(&failed));
    ensure!(!settings.is_empty(), "no setting matches '{}'; `config get` lists them all", patterns.join(" "));
    let is_uniform = |values: &[Value]| values[0].nodes.len() == answered;
    settings.retain(|_, values| !only_differences || !is_uniform(values));
    for (name, values) in &mut settings {
        values.sort_by_key(|value| std::cmp::Reverse(value.nodes.len()));
        if SECRETS.contains(&&**name) && !patterns.iter().any(|pattern| pattern.eq_ignore_ascii_case(name)) {
            values
                .iter_mut()
                .filter(|one| !one.value.is_empty())
                .for_each(|one| one.value = "(redacted)".into());
        }
    }
    // A lone node refuses the question.
    let ClusterSettings { mut stored, .. } =
        target.carousel(&["SETTINGS"], TIMEOUT).await.unwrap_or_default();
    stored.retain(|name, _| settings.contains_key(name));
    let width = settings.keys().map(String::len).max().unwrap_or(0);
    for (name, values) in &settings {
        if is_uniform(values) {
            format.text(format!("{name:width$}  {}", shown(&values[0].value)));
            continue;
        }
        format.text(format!("{name:width$}  DIFFERS"));
        for Value { value, nodes } in values {
            format.text(format!("{:width$}    {} on {}", "", shown(value), nodes.join(", ")));
        }
    }
    for (name, value) in
        stored.iter().filter(|(name, value)| settings[*name].iter().any(|one| one.value != **value))
    {
        note(format!("the cluster stores {name} {}, which a node gets when it restarts", shown(value)));
    }
    if settings.is_empty() {
        format.text(format!("no differences on {}", human::plural(answered as u64, "node")));
    }
    failed.iter().for_each(|(node, why)| note(format!("{node} is left out: {why}")));
    let verdict = if failed.is_empty() { Verdict::Good } else { Verdict::Bad };
    format.json(&Settings { settings, stored, failed })?;
    Ok(verdict)
}

async fn set(
    target: &Target,
    pairs: &[String],
    rewrite: bool,
    force: bool,
    format: Format,
) -> Result<Verdict> {
    ensure!(pairs.len().is_multiple_of(2), "the last setting has no value: write NAME VALUE for each");
    // All connections are made first, because the change may be one of the password.
    let (nodes, mut failed) = connect_to_all(target).await?;
    ensure!(
        failed.is_empty() || force,
        "nothing was changed, because not all nodes answer: {}. Use --force to change the others",
        list(&failed)
    );
    let mut changed = Vec::new();
    let mut last = None;
    for (node, connection) in nodes {
        if let Err(error) = request(&connection, &["CONFIG", "SET"], pairs, SET_TIMEOUT).await {
            // Most likely the others would refuse it too.
            ensure!(!changed.is_empty(), "{node}: {error:#}. No other node was changed");
            failed.insert(node, format!("{error:#}"));
            continue;
        }
        if rewrite && let Err(error) = request(&connection, &["CONFIG", "REWRITE"], &[], TIMEOUT).await {
            failed.insert(node.clone(), format!("changed, but not written to its file: {error:#}"));
        }
        changed.push(node.clone());
        last = Some((node, connection));
    }
    let mut stored = Vec::new();
    if let Some((node, connection)) = last {
        match store(&connection, pairs).await {
            Ok(names) => stored = names,
            Err(error) => {
                drop(failed.insert(node, format!("changed, but not stored in the cluster: {error:#}")))
            }
        }
    }
    let names: Vec<_> = pairs.iter().step_by(2).map(String::as_str).collect();
    format.text(format!("set {} on {}", names.join(", "), human::plural(changed.len() as u64, "node")));
    if !stored.is_empty() {
        format.text(format!("stored {} in the cluster, for nodes that restart or join", stored.join(", ")));
    }
    let result = Changed { changed, stored, failed };
    format.json(&result)?;
    ensure!(result.failed.is_empty(), "{}", list(&result.failed));
    Ok(Verdict::Good)
}

/// Connects to every member, or to the node itself if it is in no cluster.
async fn connect_to_all(target: &Target) -> Result<(BTreeMap<String, Connection>, Failures)> {
    let status: Status = target.carousel(&["STATUS"], TIMEOUT).await?;
    if status.cluster_id.is_none() {
        return Ok(([(target.node.to_string(), target.connect().await?)].into(), Failures::new()));
    }
    let mut connecting = JoinSet::new();
    for node in status.nodes {
        let member = target.at(node.address.parse().context("a member has an invalid address")?);
        connecting.spawn(async move {
            let connected = Connection::connect(&member.node, &member.connect_options()).await;
            if let Ok(connection) = &connected {
                // If this fails, so does the next request.
                let _ = connection.request(crate::connect::wire::AS_NODE).await;
            }
            (node.address, connected)
        });
    }
    let mut nodes = BTreeMap::new();
    let mut failed = Failures::new();
    for (address, result) in connecting.join_all().await {
        match result {
            Ok(connection) => drop(nodes.insert(address, connection)),
            Err(error) => drop(failed.insert(address, error.to_string())),
        }
    }
    Ok((nodes, failed))
}

async fn request(
    connection: &Connection,
    command: &[&str],
    args: &[String],
    timeout: Duration,
) -> Result<Reply> {
    let words = command.iter().copied().chain(args.iter().map(String::as_str));
    let words: Vec<&[u8]> = words.map(str::as_bytes).collect();
    let reply = tokio::time::timeout(timeout, connection.request(&words)).await;
    match reply.ok().with_context(|| format!("no answer within {} s", timeout.as_secs()))?? {
        Reply::Error(text) if Code::of(&text) == Code::UnknownCommand => {
            bail!(
                "{} is renamed or disabled there. Remove the rename-command line, or change the node's settings file",
                command[0]
            )
        }
        Reply::Error(text) => Err(Code::of(&text).error(text.strip_prefix("ERR ").unwrap_or(&text))),
        reply => Ok(reply),
    }
}

/// The names and values in a reply of `CONFIG GET`.
pub fn pairs_of(reply: Reply) -> Vec<(String, String)> {
    let text = |reply: &Reply| String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned();
    match reply {
        Reply::Map(pairs) => pairs.iter().map(|(name, value)| (text(name), text(value))).collect(),
        other => {
            let items = other.as_array().unwrap_or_default();
            items.chunks_exact(2).map(|pair| (text(&pair[0]), text(&pair[1]))).collect()
        }
    }
}

/// Whether a reply to `ACL GETUSER` shows a user that is on, and needs no password.
pub fn needs_no_password(user: &Reply) -> bool {
    let mut fields = user.as_array().unwrap_or_default().chunks_exact(2);
    let flags =
        fields.find(|field| field[0].as_bytes() == Some(b"flags")).and_then(|field| field[1].as_array());
    let has = |flag: &[u8]| flags.unwrap_or_default().iter().any(|one| one.as_bytes() == Some(flag));
    has(b"on") && has(b"nopass")
}

fn shown(value: &str) -> String {
    if value.is_empty() { "\"\"".into() } else { printable(value) }
}

fn list(failures: &Failures) -> String {
    failures.iter().map(|(node, why)| format!("{node}: {why}")).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_shown_without_control_characters() {
        assert_eq!(shown("a b\x1b[2J\n\u{9b}\u{e9}"), "a b\\x1b[2J\\x0a\\xc2\\x9b\u{e9}");
        assert_eq!(shown(""), "\"\"");
    }
}
