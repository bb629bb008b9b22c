//! Finds the settings of the source that applications depend on, and that the target lacks. An import copies no settings.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use carousel_client::Reply;

use super::shared::Import;
use super::source::Client;
use crate::human::shell_word;
use crate::manage::config::pairs_of;

/// They change what a client's commands do, and mean the same in Redis and Carousel.
const COMPARED: [&str; 12] = [
    "maxmemory-policy",
    "lfu-log-factor",
    "lfu-decay-time",
    "notify-keyspace-events",
    "timeout",
    "proto-max-bulk-len",
    "client-query-buffer-limit",
    "client-output-buffer-limit",
    "lua-time-limit",
    "tracking-table-max-keys",
    "stream-node-max-entries",
    "stream-node-max-bytes",
];
/// They are compared only by whether they are set, because the right value depends on the target's machines.
const LIMITS: [&str; 1] = ["maxmemory"];
/// They say when the source syncs its log.
const LOG: [&str; 2] = ["appendonly", "appendfsync"];
/// They decide whether lists are compressed. Without that, a list can take many times the memory that it has in the source.
const COMPRESSION: [&str; 2] = ["list-compress-depth", "compress-values"];

type Values = BTreeMap<String, String>;

/// Adds a note for the settings that differ.
pub(super) async fn compare(import: &Import, mut source: Client) -> Result<()> {
    let mut theirs = Values::new();
    let mut ours = Values::new();
    // Before Redis 7, `CONFIG GET` takes one name.
    for name in COMPARED.iter().chain(&LIMITS).chain(&LOG).chain(&COMPRESSION) {
        let request: [&[u8]; 3] = [b"CONFIG", b"GET", name.as_bytes()];
        let replies = [source.wire.call(&request).await?, import.destination.call(&request).await?];
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_))) {
            import.note(
                "settings are not imported, and CONFIG GET was refused. Compare maxmemory-policy and notify-keyspace-events yourself"
                    .into(),
            );
            return Ok(());
        }
        let [of_source, of_target] = replies.map(pairs_of);
        theirs.extend(of_source);
        ours.extend(of_target);
    }
    notes(&theirs, &ours).into_iter().for_each(|note| import.note(note));
    Ok(())
}

fn notes(theirs: &Values, ours: &Values) -> Vec<String> {
    let both = |name: &str| Some((theirs.get(name)?.as_str(), ours.get(name)?.as_str()));
    let mut wanted: Vec<_> = COMPARED
        .into_iter()
        .filter_map(|name| {
            both(name).filter(|(theirs, ours)| differs(name, theirs, ours)).map(|(value, _)| (name, value))
        })
        .collect();
    if theirs.get("appendonly").is_some_and(|value| value == "yes")
        && both("appendfsync").is_some_and(|(theirs, ours)| theirs == "always" && ours != "always")
    {
        wanted.push(("appendfsync", "always"));
    }
    let mut notes = Vec::new();
    if !wanted.is_empty() {
        let words: Vec<_> =
            wanted.iter().map(|(name, value)| format!("{name} {}", shell_word(value))).collect();
        notes.push(format!(
            "settings are not imported, and the target's differ. To get the source's, run `cluster-admin config set {}`, and put them \
             into the nodes' files",
            words.join(" ")
        ));
    }
    for name in LIMITS {
        if let Some((limit, "0")) = both(name).filter(|(limit, _)| *limit != "0") {
            notes.push(format!(
                "the source has {name} {limit}, and the target has no limit. Set one with `cluster-admin config set {name} BYTES`"
            ));
        }
    }
    if let Some((depth, "0")) = both("list-compress-depth").filter(|(depth, _)| *depth != "0")
        && ours.get("compress-values").is_none_or(|value| value != "yes")
    {
        notes.push(format!(
            "the source compresses its lists with list-compress-depth, and the target does not. They can take many times the memory \
             there. To compress them, run `cluster-admin config set list-compress-depth {}`",
            shell_word(depth)
        ));
    }
    notes
}

fn differs(name: &str, theirs: &str, ours: &str) -> bool {
    match name {
        "notify-keyspace-events" => BTreeSet::from_iter(theirs.chars()) != BTreeSet::from_iter(ours.chars()),
        // The class of replicas means nothing here.
        "client-output-buffer-limit" => {
            let of_clients = |value: &str| {
                let words: Vec<_> = value.split(' ').collect();
                let classes = words.chunks(4).filter(|class| matches!(class[0], "normal" | "pubsub"));
                classes.map(|class| class.join(" ")).collect::<Vec<_>>()
            };
            of_clients(theirs) != of_clients(ours)
        }
        _ => theirs != ours,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect()
    }

    #[test]
    fn the_depth_of_compressed_lists_is_named_unless_the_target_compresses_them() {
        let theirs = values(&[("list-compress-depth", "3")]);
        let ours = |depth, compress_values| {
            values(&[("list-compress-depth", depth), ("compress-values", compress_values)])
        };
        let [note] = &notes(&theirs, &ours("0", "no"))[..] else { panic!("one note") };
        assert!(note.contains("`cluster-admin config set list-compress-depth 3`"), "{note}");
        assert_eq!(notes(&theirs, &ours("1", "no")), [""; 0]);
        assert_eq!(notes(&theirs, &ours("0", "yes")), [""; 0]);
        assert_eq!(notes(&ours("0", "no"), &ours("0", "no")), [""; 0]);
    }

    #[test]
    fn only_settings_that_differ_in_meaning_are_named_in_one_command() {
        let limits = |replica| format!("normal 0 0 0 slave {replica} 0 0 pubsub 8 4 60");
        let theirs = values(&[
            ("maxmemory-policy", "allkeys-lru"),
            ("notify-keyspace-events", "g$E"),
            ("client-output-buffer-limit", &limits(1)),
            ("timeout", "0"),
            ("appendonly", "no"),
            ("appendfsync", "always"),
        ]);
        let mut ours = theirs.clone();
        ours.extend(values(&[
            ("notify-keyspace-events", "E$g"),
            ("client-output-buffer-limit", &limits(2)),
            ("appendfsync", "everysec"),
        ]));
        assert_eq!(notes(&theirs, &ours), [""; 0]);
        ours.extend(values(&[("maxmemory-policy", "noeviction"), ("notify-keyspace-events", "")]));
        let [note] = &notes(&theirs, &ours)[..] else { panic!("one note") };
        assert!(
            note.contains("config set maxmemory-policy allkeys-lru notify-keyspace-events 'g$E'`"),
            "{note}"
        );
    }
}
