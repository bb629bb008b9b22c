//! `watch`: prints the state of a key or a prefix, and then each change.

use std::time::Duration;

use anyhow::{Context, Result};
use carousel_client::coordination::{
    Entry, Event, EventKind, Holder, Revision, Scope, Snapshot, Update, Value, Version, Watcher,
};
use carousel_client::{ClientError, ClusterClient};
use clap::Args;
use serde_json::json;

use crate::connect::ask::Target;
use crate::explore::prompt::quoted;
use crate::{Format, Verdict, note, show};

const AFTER_HELP: &str = "\
Examples:
  cluster-admin watch config:limits                   a value and its changes
  cluster-admin watch deploy                          the holders of a lock
  cluster-admin watch --prefix '{api}m/' --json       the members of a service, one JSON object per line
  cluster-admin watch config:limits --count 1         wait for the next change

Only tracked keys have changes: locks, and keys that CO.PUT has written. The first lines are a snapshot.
The watch continues through failovers. If it falls too far behind, it prints a new snapshot, which replaces
all earlier lines.";

/// Between two attempts while the slot is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// `watch`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct WatchArgs {
    /// The key, or with --prefix the start of the keys
    #[arg(value_name = "KEY")]
    key: String,

    /// The database of the keys
    #[arg(long, short = 'n', value_name = "N", default_value_t = 0)]
    database: u16,

    /// Watch all tracked keys that start with KEY, which must include a hash tag such as {api}
    #[arg(long)]
    prefix: bool,

    /// Start with the changes after this revision, without a snapshot
    #[arg(long, value_name = "REVISION")]
    after: Option<u64>,

    /// Exit after this many changes and the rest of their batch, or after the snapshot if 0; a later snapshot counts as one
    #[arg(long, value_name = "N")]
    count: Option<u64>,

    /// One JSON object per line, for programs
    #[arg(long)]
    json: bool,
}

/// Prints until interrupted, or until the reader has gone.
///
/// # Errors
/// If the cluster cannot be reached at the start, or refuses the watch or a later login.
pub async fn run(target: &Target, args: &WatchArgs) -> Result<Verdict> {
    let client = target.cluster_client(args.database).await?;
    let scope = if args.prefix { Scope::prefix(&args.key) } else { Scope::key(&args.key) };
    let mut watcher = match args.after {
        Some(revision) => Watcher::resume(&client, scope, Revision(revision)),
        None => Watcher::new(&client, scope),
    };
    let format = Format::of(args.json);
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0 || watcher.cursor().is_none() {
        let has_started = watcher.cursor().is_some();
        let text = match watcher.next().await {
            Ok(Update::Snapshot(snapshot)) => {
                if has_started {
                    note("cluster-admin: the server no longer has the next changes; a new snapshot follows");
                    left -= 1;
                }
                if snapshot.entries.iter().any(|entry| entry.version == Version::Untracked) {
                    let key = &args.key;
                    note(format!(
                        "cluster-admin: {key} is not tracked, so it has no changes; run CO.PUT {key}"
                    ));
                }
                snapshot_text(format, &snapshot)
            }
            Ok(Update::Events(events)) => {
                let mut text = String::new();
                // A revision is printed in full, so that `--after` can continue from it.
                for revision in events.chunk_by(|a, b| a.revision == b.revision) {
                    if left == 0 {
                        break;
                    }
                    for event in revision {
                        text += &event_text(format, event, &value_of(&client, event).await);
                    }
                    left = left.saturating_sub(revision.len() as u64);
                }
                text
            }
            Err(error @ ClientError::Deadline { .. }) if has_started => {
                target.check_login().await?;
                note(format!("cluster-admin: {error}; still trying"));
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            Err(error) => return Err(error).with_context(|| format!("cannot watch {}", args.key)),
        };
        if show(text.as_bytes()).is_err() {
            break;
        }
    }
    Ok(Verdict::Good)
}

/// Events carry neither large values nor holders. Those are read, and used if the key has not changed again.
async fn value_of(client: &ClusterClient, event: &Event) -> Value {
    match (&event.value, event.kind) {
        (Some(value), _) => Value::String(value.clone()),
        (None, EventKind::Delete) => Value::Other,
        (None, EventKind::Put) => {
            let entry = client.co_get(&event.key).await.ok().and_then(|mut read| read.entries.pop());
            let is_current = |entry: &Entry| entry.version == Version::At(event.revision);
            entry.filter(is_current).map_or(Value::Other, |entry| entry.value)
        }
    }
}

fn snapshot_text(format: Format, snapshot: &Snapshot) -> String {
    let Snapshot { revision, entries, .. } = snapshot;
    match format {
        Format::Text => {
            let line =
                |entry: &Entry| format!("{} has {}\n", entry.version, key_text(&entry.key, &entry.value));
            format!("{revision} snapshot\n{}", entries.iter().map(line).collect::<String>())
        }
        Format::Json => {
            let object = |entry: &Entry| {
                let mut object = key_json(&entry.key, &entry.value);
                object["version"] = match entry.version {
                    Version::At(version) => version.0.into(),
                    Version::Absent | Version::Untracked => serde_json::Value::Null,
                };
                object
            };
            let keys: Vec<_> = entries.iter().map(object).collect();
            format!("{}\n", json!({ "type": "snapshot", "revision": revision.0, "keys": keys }))
        }
    }
}

fn event_text(format: Format, event: &Event, value: &Value) -> String {
    let kind = match event.kind {
        EventKind::Put => "put",
        EventKind::Delete => "del",
    };
    match format {
        Format::Text => format!("{} {kind} {}\n", event.revision, key_text(&event.key, value)),
        Format::Json => {
            let mut object = key_json(&event.key, value);
            object["type"] = kind.into();
            object["revision"] = event.revision.0.into();
            format!("{object}\n")
        }
    }
}

fn key_text(key: &[u8], value: &Value) -> String {
    let holder = |holder: &Holder| {
        let label = holder.label.as_ref().map(|label| format!(", {}", quoted(label))).unwrap_or_default();
        format!(" ({}, token {}, session {}{label})", holder.mode, holder.token, holder.session)
    };
    match value {
        Value::String(bytes) => format!("{} {}", quoted(key), quoted(bytes)),
        Value::Lock(holders) => {
            format!("{} held by{}", quoted(key), holders.iter().map(holder).collect::<String>())
        }
        Value::Other => quoted(key),
    }
}

fn key_json(key: &[u8], value: &Value) -> serde_json::Value {
    let holder = |holder: &Holder| {
        let mode = holder.mode.to_string();
        let session = holder.session.to_string();
        let mut object = json!({ "token": holder.token.0, "session": session, "mode": mode, "label": null });
        holder.label.iter().for_each(|label| set_bytes(&mut object, "label", label));
        object
    };
    let mut object = json!({ "value": null });
    set_bytes(&mut object, "key", key);
    match value {
        Value::String(bytes) => set_bytes(&mut object, "value", bytes),
        Value::Lock(holders) => object["holders"] = holders.iter().map(holder).collect(),
        Value::Other => {}
    }
    object
}

/// JSON cannot hold arbitrary bytes. Those that are not UTF-8 are also given exactly, in the field `NAME_hex`.
fn set_bytes(object: &mut serde_json::Value, name: &str, bytes: &[u8]) {
    object[name] = String::from_utf8_lossy(bytes).into();
    if std::str::from_utf8(bytes).is_err() {
        object[format!("{name}_hex")] = hex::encode(bytes).into();
    }
}
