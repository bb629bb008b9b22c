//! `config get`, `set` and `unset`: the settings of all nodes at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use carousel_client::{Connection, Reply};
use carousel_protocol::admin::{ClusterSettings, Status};
use carousel_protocol::text::printable;
use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::{Format, Verdict, human, note};

/// Changing `appendonly` takes a checkpoint.
const SET_TIMEOUT: Duration = Duration::from_secs(300);
/// A change may wait for the config group several times.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(10);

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
  cluster-admin --node 10.0.0.1:6379 config set maxmemory 4gb maxmemory-policy allkeys-lru

`set` changes all nodes or none, and the change outlives restarts. A node that is down or joins later gets it too.
Only ports, addresses, files, zones, TLS, appendonly and masterauth stay with their node, and need --rewrite to survive a restart.
`get` exits with 3 if a node does not answer. `set` exits with 1 if it has failed.")]
pub struct ConfigArgs {
    #[command(subcommand)]
    action: Action,

    /// One JSON document, for programs
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show settings and where their values come from, with the nodes that have each value where they differ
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

        /// Also write each node's settings to its configuration file
        #[arg(long)]
        rewrite: bool,

        /// Change a node's own settings, or its file, on the nodes that answer even if others do not
        #[arg(long)]
        force: bool,
    },
    /// Remove stored values. Each node keeps its value until it restarts, and then uses its own file's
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
    /// Where those nodes have it from.
    sources: BTreeSet<String>,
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

/// Sets `server-scope`.
pub async fn set_scope(target: &Target, scope: &str) -> Result<()> {
    let connection = target.connect().await?;
    request(&connection, &["CONFIG", "SET", SERVER_SCOPE, scope], &[], STORE_TIMEOUT).await.map(drop)
}

async fn change_stored(connection: &Connection, verb: &str, args: &[String]) -> Result<ClusterSettings> {
    let reply = request(connection, &["CAROUSEL", "SETTINGS", verb], args, STORE_TIMEOUT).await?;
    Ok(serde_json::from_slice(reply.as_bytes().unwrap_or_default())?)
}

/// The result is empty if the node refuses the question, as it does for a user who may only read the values.
async fn stored_settings(connection: &Connection) -> ClusterSettings {
    let reply = request(connection, &["CAROUSEL", "SETTINGS"], &[], TIMEOUT).await.ok();
    reply.and_then(|reply| serde_json::from_slice(reply.as_bytes()?).ok()).unwrap_or_default()
}

async fn get(
    target: &Target,
    patterns: &[String],
    only_differences: bool,
    format: Format,
) -> Result<Verdict> {
    let (nodes, mut failed) = connect_to_all(target).await?;
    let mut settings: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    let mut stored = BTreeMap::new();
    let mut answered = 0;
    for (node, connection) in &nodes {
        match request(connection, &["CONFIG", "GET"], patterns, TIMEOUT).await {
            Ok(reply) => {
                answered += 1;
                let mut known = stored_settings(connection).await;
                for (name, value) in pairs_of(reply) {
                    let name = name.to_ascii_lowercase();
                    let default = (!known.storable.is_empty()).then(|| "default".into());
                    let source = known.sources.remove(&name).or(default);
                    add_value(settings.entry(name).or_default(), value, node, source);
                }
                stored.append(&mut known.stored);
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
    stored.retain(|name, _| settings.contains_key(name));
    let width = settings.keys().map(String::len).max().unwrap_or(0);
    for (name, values) in &settings {
        if is_uniform(values) {
            format.text(format!("{name:width$}  {}{}", shown(&values[0].value), values[0].origin()));
            continue;
        }
        format.text(format!("{name:width$}  DIFFERS"));
        for one in values {
            format.text(format!(
                "{:width$}    {} on {}{}",
                "",
                shown(&one.value),
                one.nodes.join(", "),
                one.origin()
            ));
        }
    }
    if settings.is_empty() {
        format.text(format!("no differences on {}", human::plural(answered as u64, "node")));
    }
    failed.iter().for_each(|(node, why)| note(format!("{node} is left out: {why}")));
    let verdict = if failed.is_empty() { Verdict::Good } else { Verdict::Bad };
    format.json(&Settings { settings, stored, failed })?;
    Ok(verdict)
}

fn add_value(values: &mut Vec<Value>, value: String, node: &str, source: Option<String>) {
    let at = values.iter().position(|known| known.value == value).unwrap_or_else(|| {
        values.push(Value { value, nodes: Vec::new(), sources: BTreeSet::new() });
        values.len() - 1
    });
    values[at].nodes.push(node.into());
    values[at].sources.extend(source);
}

impl Value {
    /// What follows the value on its line.
    fn origin(&self) -> String {
        let sources = Vec::from_iter(self.sources.iter().map(printable)).join("; ");
        if sources.is_empty() { sources } else { format!("  ({sources})") }
    }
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
    let first = target.connect().await?;
    let storable = stored_settings(&first).await.storable;
    let (lasting, own): (Vec<_>, Vec<_>) =
        pairs.chunks(2).partition(|pair| storable.contains(&pair[0].to_ascii_lowercase()));
    let needs_all_nodes = rewrite || !own.is_empty();
    ensure!(
        failed.is_empty() || force || !needs_all_nodes,
        "nothing was changed, because not all nodes answer: {}. Use --force to change the others",
        list(&failed)
    );
    let mut undo = Undo::default();
    let change = async {
        undo.set_on_each(&nodes, &own.concat()).await?;
        if !lasting.is_empty() {
            change_stored(&first, "SET", &lasting.concat()).await?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = change.await {
        bail!("{error:#}{}", undo.run().await);
    }
    let names = |pairs: &[&[String]]| Vec::from_iter(pairs.iter().map(|pair| pair[0].clone()));
    let all_names = names(&Vec::from_iter(pairs.chunks(2)));
    format.text(format!("set {} on {}", all_names.join(", "), human::plural(nodes.len() as u64, "node")));
    if !lasting.is_empty() {
        format.text(format!("stored {}, for nodes that restart or join", names(&lasting).join(", ")));
    }
    if !own.is_empty() && !rewrite {
        note(format!(
            "a restart undoes the change of {}: add --rewrite, or edit the nodes' files",
            names(&own).join(", ")
        ));
    }
    if !needs_all_nodes {
        std::mem::take(&mut failed)
            .keys()
            .for_each(|node| note(format!("{node} does not answer, and gets the change when it returns")));
    }
    for (node, connection) in nodes.iter().filter(|_| rewrite) {
        if let Err(error) = request(connection, &["CONFIG", "REWRITE"], &[], TIMEOUT).await {
            failed.insert(node.clone(), format!("changed, but not written to its file: {error:#}"));
        }
    }
    let result = Changed { changed: nodes.into_keys().collect(), stored: names(&lasting), failed };
    format.json(&result)?;
    ensure!(result.failed.is_empty(), "{}", list(&result.failed));
    Ok(Verdict::Good)
}

/// The nodes whose own settings have been changed.
#[derive(Default)]
struct Undo<'a>(Vec<ChangedNode<'a>>);

struct ChangedNode<'a> {
    node: &'a str,
    connection: &'a Connection,
    /// The names and values that the node had, as `CONFIG SET` takes them.
    before: Vec<String>,
}

impl<'a> Undo<'a> {
    async fn set_on_each(&mut self, nodes: &'a BTreeMap<String, Connection>, pairs: &[String]) -> Result<()> {
        let names = Vec::from_iter(pairs.iter().step_by(2).cloned());
        for (node, connection) in nodes.iter().filter(|_| !pairs.is_empty()) {
            let before =
                request(connection, &["CONFIG", "GET"], &names, TIMEOUT).await.context(node.clone())?;
            request(connection, &["CONFIG", "SET"], pairs, SET_TIMEOUT).await.context(node.clone())?;
            let before = pairs_of(before).into_iter().flat_map(<[String; 2]>::from).collect();
            self.0.push(ChangedNode { node, connection, before });
        }
        Ok(())
    }

    /// Gives the nodes their old values. Returns what to add to the error.
    async fn run(self) -> String {
        let mut failed = Failures::new();
        for ChangedNode { node, connection, before } in self.0 {
            if let Err(error) = request(connection, &["CONFIG", "SET"], &before, SET_TIMEOUT).await {
                failed.insert(node.into(), format!("{error:#}"));
            }
        }
        if failed.is_empty() {
            String::new()
        } else {
            format!(". These nodes keep the new values: {}", list(&failed))
        }
    }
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
