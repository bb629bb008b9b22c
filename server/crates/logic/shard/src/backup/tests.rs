use std::collections::BTreeMap;

use carousel_commands::{Tables, revision_of};
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_protocol::{Database, key_slot};
use carousel_store::{KeyHasher, Scratch};

use super::*;
use crate::CommitWaitState;
use crate::testing::{NOW, lone_shard, request, room, run, run_in, write_log};

fn slot() -> SlotId {
    key_slot(b"t")
}

/// A shard whose slot takes many steps to read.
fn filled_shard() -> Shard {
    let mut shard = lone_shard();
    shard.config.options.limits.chunk_bytes = 256;
    for i in 0..600 {
        run_in(&mut shard, i % 3, &format!("SET {{t}}{i} {i}"));
        run(&mut shard, &format!("HSET {{t}}hash field{i} {i}"));
        run(&mut shard, &format!("RPUSH {{t}}list element-of-some-length-{i}"));
    }
    shard
}

fn ask(shard: &mut Shard, subcommand: &str, number: i64) -> Result<(Reply, CommitWait), Refusal> {
    let command = request(&format!("CAROUSEL {subcommand} {} {number}", slot()));
    let spec = command.spec;
    let argv = command.argv();
    let mut out = Vec::new();
    let slot = slot_of_backup_request(spec, argv, 1).unwrap().unwrap();
    let request = command.request(slot, Version::Resp2);
    let wait = shard.execute_for_backup(NOW, request, &mut out, room)?;
    Ok((parse_reply(&out).unwrap().unwrap().0, wait))
}

/// What a client has of the slot.
struct Client {
    tables: Tables,
    cursor: i64,
    wait: CommitWait,
}

impl Client {
    fn begin(shard: &mut Shard) -> Self {
        let mut client =
            Self { tables: Tables::for_copies(KeyHasher::new(99)), cursor: 0, wait: CommitWait::None };
        assert!(client.step(shard) && client.cursor != 0);
        client
    }

    /// Returns false if the shard has dropped the read.
    fn step(&mut self, shard: &mut Shard) -> bool {
        let (reply, wait) = ask(shard, "READSLOT", self.cursor).unwrap();
        let Some([cursor, parts @ ..]) = reply.as_array() else { return false };
        self.cursor = cursor.as_integer().unwrap();
        self.wait = wait;
        for effect in parts.iter().flat_map(|part| EffectIter::new(part.as_bytes().unwrap())) {
            let (database, effect) = effect.unwrap();
            self.tables.apply(slot(), database, &effect);
        }
        true
    }
}

fn contents(tables: &Tables) -> BTreeMap<(Database, Vec<u8>), String> {
    let entries = tables.tables_of(slot()).flat_map(|(database, table)| {
        table.iter().map(move |entry| {
            (
                (database, entry.key().to_vec()),
                format!("{:?}", entry.open(&mut Scratch::new()).value().content()),
            )
        })
    });
    entries.collect()
}

#[test]
fn a_read_under_writes_ends_with_the_slot_as_of_its_last_step() {
    for has_log in [true, false] {
        let mut shard = filled_shard();
        if !has_log {
            shard.log().end_log();
        }
        let mut client = Client::begin(&mut shard);
        let mut steps = 0;
        while client.cursor != 0 {
            steps += 1;
            assert!(steps < 1000, "the read outruns the writers");
            // A checkpoint that ends must not stop the recording.
            shard.log().end_checkpoint();
            for i in steps * 20..steps * 20 + 20 {
                run_in(&mut shard, i % 3, &format!("APPEND {{t}}{} x", i * 7 % 900));
                run(&mut shard, &format!("RPUSH {{t}}list more-than-a-plain-step-reads-{i}"));
            }
            run(&mut shard, &format!("HINCRBY {{t}}hash field{} 1", steps * 31 % 600));
            run(&mut shard, &format!("RENAME {{t}}{} {{t}}renamed{steps}", steps * 3));
            assert!(client.step(&mut shard));
        }
        assert!(steps > 10, "{steps}");
        assert_eq!(contents(&client.tables), contents(&shard.tables));
        assert!(shard.slot_reads.is_empty());
        assert_eq!(shard.effects.is_recording(), has_log);
    }
}

#[test]
fn the_last_step_waits_for_the_commit() {
    let mut shard = filled_shard();
    let mut client = Client::begin(&mut shard);
    while client.cursor != 0 {
        assert_eq!(client.wait, CommitWait::None);
        assert!(client.step(&mut shard));
    }
    assert_eq!(shard.hold_state(client.wait), CommitWaitState::Held);
    write_log(&mut shard);
    assert_eq!(shard.hold_state(client.wait), CommitWaitState::Released);
}

#[test]
fn a_cursor_is_valid_once() {
    let mut shard = filled_shard();
    let mut client = Client::begin(&mut shard);
    let used = client.cursor;
    assert!(client.step(&mut shard));
    assert_eq!(ask(&mut shard, "READSLOT", used).unwrap().0, Reply::Null);
    assert!(client.step(&mut shard));
}

#[test]
fn the_cursors_of_each_read_are_consecutive_and_one_that_is_early_changes_nothing() {
    let mut shard = filled_shard();
    let mut clients = [Client::begin(&mut shard), Client::begin(&mut shard)];
    for step in 0..6 {
        let client = &mut clients[step % 2];
        let next = client.cursor + 1;
        assert_eq!(ask(&mut shard, "READSLOT", next).unwrap().0, Reply::Null);
        assert!(client.step(&mut shard));
        assert!(client.cursor == next && next > 1 << 62);
    }
}

#[test]
fn a_read_does_not_outlast_its_primarys_term() {
    let mut shard = filled_shard();
    let index = shard.slots.index(slot());
    shard.slots[index].replication_mut();
    let mut client = Client::begin(&mut shard);
    shard.slots[index].replication_mut().reign += 1;
    assert!(!client.step(&mut shard) && shard.slot_reads.is_empty());
}

#[test]
fn an_abandoned_read_leaves_nothing() {
    let mut shard = filled_shard();
    shard.log().end_log();
    let mut client = Client::begin(&mut shard);
    shard.upkeep().end_idle_slot_reads(Now { mono_ns: IDLE_NS, ..NOW });
    assert!(!shard.slot_reads.is_empty() && shard.effects.is_recording());
    shard.upkeep().end_idle_slot_reads(Now { mono_ns: 2 * IDLE_NS, ..NOW });
    assert!(shard.slot_reads.is_empty() && !shard.effects.is_recording());
    assert!(!client.step(&mut shard));
}

#[test]
fn reads_and_their_backlog_are_bounded() {
    let mut shard = filled_shard();
    shard.log().end_log();
    let mut first = Client::begin(&mut shard);
    (0..READS_MAX).for_each(|_| drop(Client::begin(&mut shard)));
    assert_eq!(shard.slot_reads.reads.len(), READS_MAX);
    assert!(!first.step(&mut shard));

    shard.slot_reads.reads.clear();
    let mut client = Client::begin(&mut shard);
    let read = contents(&client.tables).into_keys().find(|(_, key)| key[3].is_ascii_digit()).unwrap().1;
    let write = format!("SET {} {}", String::from_utf8(read).unwrap(), "v".repeat(BACKLOG_BYTES_MAX / 2));
    (0..2).for_each(|_| drop(run(&mut shard, &write)));
    assert!(!shard.slot_reads.is_empty(), "one record may exceed the limit");
    run(&mut shard, &write);
    assert!(shard.slot_reads.is_empty() && !client.step(&mut shard));
}

#[test]
fn versions_continue_above_a_raised_revision_and_never_go_back() {
    const FLOOR: i64 = 4_000_000_000_000_000;
    let mut shard = lone_shard();
    run(&mut shard, "CO.PUT {t}k VALUE v");
    let cursor = revision_of(&shard.tables, slot()).unwrap();
    assert_eq!(ask(&mut shard, "REVISION", FLOOR).unwrap().0, Reply::Integer(FLOOR + 1));
    assert_eq!(ask(&mut shard, "REVISION", 5).unwrap().0, Reply::Integer(FLOOR + 2));
    assert!(run(&mut shard, "CO.PUT {t}k VALUE w").contains(&format!(":{}|", FLOOR + 3)));
    assert!(run(&mut shard, &format!("CO.WATCH {{t}}k {cursor}")).starts_with("-COMPACTED"));
    for bad in [-1, 1 << 53] {
        assert!(ask(&mut shard, "REVISION", bad).unwrap_err().into_text().contains("out of range"));
    }
}
