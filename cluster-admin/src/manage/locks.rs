//! `locks`: lists the cluster's locks, and takes one from a stuck holder.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use carousel_client::ClusterClient;
use carousel_client::coordination::Value;
use carousel_protocol::balance::key_text;
use carousel_protocol::locks::{ListedEntry, ListedLock, LockPage, PAGE_COUNT_MAX};
use clap::{Args, Subcommand};
use comfy_table::{Table, presets};
use serde_json::json;

use crate::connect::ask::Target;
use crate::{Format, Verdict, human};

const TIMEOUT: Duration = Duration::from_secs(15);
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// The table has so many holders of a lock, and as many waiters.
const ROWS_PER_ROLE: usize = 5;

/// `locks`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin locks
  cluster-admin locks --json | jq '.locks[] | select(.waiter_count > 0)'
  cluster-admin locks revoke report --wait

The list has the locks whose keys the user may read. Bytes of a name or label that are not printable are shown as \\xNN.
Exits with 3 if a node does not answer.")]
pub struct LocksArgs {
    #[command(subcommand)]
    action: Option<Action>,

    /// One JSON document, for programs
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Take a lock from a stuck holder, after its session's ttl
    Revoke(RevokeArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  cluster-admin locks revoke report --session 4432-6413289091383497040 --wait

The holder's session gets no more heartbeats through, so the holder learns that it has lost the lock. The lock passes on when the session's
ttl is over, as if the holder had died. The session's other locks and ephemeral keys end with it.")]
struct RevokeArgs {
    /// The lock's key
    #[arg(value_name = "KEY")]
    key: String,

    /// The database of the key
    #[arg(long, short = 'n', value_name = "N", default_value_t = 0)]
    database: u16,

    /// The holder's session, as `locks` shows it. It is needed if several sessions hold the lock
    #[arg(long, value_name = "ID")]
    session: Option<String>,

    /// Wait until the session no longer holds the lock
    #[arg(long)]
    wait: bool,
}

/// `cluster-admin locks`.
pub async fn run(target: &Target, args: &LocksArgs) -> Result<Verdict> {
    let format = Format::of(args.json);
    match &args.action {
        None => list(target, format).await,
        Some(Action::Revoke(args)) => revoke(target, args, format).await,
    }
}

/// The locks of a cluster.
pub struct AllLocks {
    pub locks: Vec<ListedLock>,
    /// The nodes that did not answer for all their slots.
    missing: BTreeSet<String>,
}

/// Reads all pages of the list.
pub async fn find_all(target: &Target) -> Result<AllLocks> {
    // A change of mode may move a lock to a later page. The token tells apart long names that are shown alike.
    let mut found = BTreeMap::new();
    let mut missing = BTreeSet::new();
    let mut next = Some("0".to_owned());
    while let Some(cursor) = next {
        let words = ["LOCKS", &cursor, "COUNT", &PAGE_COUNT_MAX.to_string()];
        let page: LockPage = target.carousel(&words, TIMEOUT).await.context("cannot list the locks")?;
        for lock in page.locks {
            found.insert(
                (lock.database, lock.key.clone(), lock.holders.first().map(|first| first.token)),
                lock,
            );
        }
        missing.extend(page.missing);
        next = page.cursor;
    }
    Ok(AllLocks { locks: found.into_values().collect(), missing })
}

async fn list(target: &Target, format: Format) -> Result<Verdict> {
    let AllLocks { locks, missing } = find_all(target).await?;
    format.text(describe(&locks));
    let note = |node| format!("{node} did not answer for all its slots, so locks may be missing");
    format.notes(&missing.iter().map(note).collect::<Vec<_>>());
    format.json(&json!({ "locks": locks, "missing": missing }))?;
    Ok(if missing.is_empty() { Verdict::Good } else { Verdict::Bad })
}

fn describe(locks: &[ListedLock]) -> String {
    if locks.is_empty() {
        return "no lock is held".into();
    }
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header([
        "lock", "db", "state", "mode", "token", "session", "ttl", "age", "address", "host", "pid", "label",
    ]);
    for lock in locks {
        let mut rows = rows_of("holds", &lock.holders, lock.holder_count, |entry| held_ms(lock, entry));
        rows.extend(rows_of("waits", &lock.waiters, lock.waiter_count, |entry| entry.age_ms));
        let mut name = vec![lock.key.clone(), lock.database.to_string()];
        for row in rows {
            table.add_row([std::mem::replace(&mut name, vec![String::new(); 2]), row].concat());
        }
    }
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, 2)));
    let waiters = locks.iter().map(|lock| lock.waiter_count).sum();
    format!(
        "{}\n\n{}, {}",
        table.trim_fmt(),
        human::plural(locks.len() as u64, "lock"),
        human::plural(waiters, "waiter")
    )
}

/// The time since the grant. Of several holders, an earlier one may have had the lock for longer.
fn held_ms(lock: &ListedLock, holder: &ListedEntry) -> Option<u64> {
    lock.held_ms.or(holder.age_ms)
}

fn rows_of(
    state: &str,
    entries: &[ListedEntry],
    total: u64,
    age_ms: impl Fn(&ListedEntry) -> Option<u64>,
) -> Vec<Vec<String>> {
    let row = |entry: &ListedEntry| {
        vec![
            if entry.is_revoked { format!("{state}, revoked") } else { state.to_owned() },
            entry.mode.clone(),
            entry.token.to_string(),
            entry.session.clone(),
            seconds(entry.ttl_ms.into()),
            age_ms(entry).map(|ms| human::duration(Duration::from_millis(ms))).unwrap_or_default(),
            entry.address.clone().unwrap_or_default(),
            entry.host.clone().unwrap_or_default(),
            entry.pid.map(|pid| pid.to_string()).unwrap_or_default(),
            entry.label.clone().unwrap_or_default(),
        ]
    };
    let mut rows: Vec<_> = entries.iter().take(ROWS_PER_ROLE).map(row).collect();
    if total > rows.len() as u64 {
        rows.push(vec![state.to_owned(), format!("{} more", human::count(total - rows.len() as u64))]);
    }
    rows
}

fn seconds(ms: i64) -> String {
    format!("{} s", ms as f64 / 1000.0)
}

async fn revoke(target: &Target, args: &RevokeArgs, format: Format) -> Result<Verdict> {
    let client = target.cluster_client(args.database).await?;
    let mut key = args.key.as_bytes().to_vec();
    let mut sessions = holding_sessions(&client, &key).await?;
    if sessions.is_empty()
        && let Some(shown) = unescaped(&args.key)
    {
        key = shown;
        sessions = holding_sessions(&client, &key).await?;
    }
    let name = key_text(&key);
    let session = match (&args.session, sessions.first()) {
        (_, None) => {
            bail!(
                "{name} is not a held lock in database {}; `cluster-admin locks` lists them, and -n selects a database",
                args.database
            )
        }
        (Some(session), _) if sessions.contains(session) => session,
        (Some(session), _) => bail!("session {session} does not hold {name}, so nothing was revoked"),
        (None, Some(session)) if sessions.len() == 1 => session,
        (None, Some(_)) => bail!("{} sessions hold {name}; choose one with --session", sessions.len()),
    };
    let request: [&[u8]; 4] = [b"CO.CLOSE", &key, session.as_bytes(), b"AFTERTTL"];
    let reply = client.command(&request).await.with_context(|| format!("cannot revoke {name}"))?;
    let ttl_ms = reply.as_integer().context("the reply to CO.CLOSE is not a number")?;
    format.progress(&match ttl_ms {
        0 => format!("session {session} had already ended"),
        _ => format!("revoked session {session}; it gives up {name} within its ttl of {}", seconds(ttl_ms)),
    });
    if args.wait {
        while holding_sessions(&client, &key).await?.contains(session) {
            tokio::time::sleep(POLL_PAUSE).await;
        }
        format.text(format!("session {session} no longer holds {name}"));
    }
    format.json(&json!({ "key": name, "database": args.database, "session": session, "ttl_ms": ttl_ms }))?;
    Ok(Verdict::Good)
}

/// The name that [`key_text`] shows as `text`, if there is one.
fn unescaped(text: &str) -> Option<Vec<u8>> {
    let mut key = Vec::new();
    let mut rest = text;
    while let Some((plain, escape)) = rest.split_once('\\') {
        let (byte, behind) = match escape.strip_prefix('x') {
            Some(digits) => (hex::decode(digits.get(..2)?).ok()?[0], &digits[2..]),
            None => (b'\\', escape.strip_prefix('\\')?),
        };
        key.extend(plain.bytes().chain([byte]));
        rest = behind;
    }
    key.extend(rest.bytes());
    Some(key)
}

async fn holding_sessions(client: &ClusterClient, key: &[u8]) -> Result<BTreeSet<String>> {
    let mut read = client.co_get(key).await.context("cannot read the lock")?;
    Ok(match read.entries.pop().map(|entry| entry.value) {
        Some(Value::Lock(holders)) => holders.iter().map(|holder| holder.session.to_string()).collect(),
        _ => BTreeSet::new(),
    })
}
