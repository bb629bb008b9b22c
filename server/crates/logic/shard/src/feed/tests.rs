use carousel_commands::{DirtyFlag, Effect, EffectsBuf, Now};
use carousel_protocol::feed::{Entry, Positions};
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_protocol::{Database, Incarnation, key_slot};

use super::FeedQuery;
use super::cut::{CutAnswer, CutAttempt, CutStep, ROUNDS};
use super::flush_cut::{FlushAnswer, FlushStep, LAPSED};
use crate::command::OwnedCommand;
use crate::fixture::NODES;
use crate::receipts::Stamp;
use crate::testing::{NOW, lone_shard, request, room, run, write_log};
use crate::{Refusal, Shard};

const ATTEMPT: CutAttempt = CutAttempt { id: 1, patience_ns: 1000 };

/// The seqs of the entries from `place` on. `None` after a gap.
fn read(shard: &mut Shard, place: &mut Option<(u64, u64)>) -> Option<Vec<u64>> {
    let page = shard.read_feed(NOW, &FeedQuery { from: *place, ..FeedQuery::default() })?;
    *place = Some((page.run, page.offset));
    let mut rest = &page.entries[..];
    Some(std::iter::from_fn(|| Entry::take(&mut rest)).map(|entry| entry.position.seq.0).collect())
}

fn attempt(shard: &mut Shard, line: &str) -> Result<Reply, Refusal> {
    let mut out = Vec::new();
    request(line).execute(shard, NOW, Version::Resp2, &mut out, &room)?;
    Ok(parse_reply(&out).unwrap().unwrap().0)
}

#[test]
fn only_committed_records_are_read_and_a_slow_reader_finds_a_gap() {
    let mut shard = lone_shard();
    let mut place = None;
    shard.config.options.limits.feed_bytes = 4096;
    assert_eq!(read(&mut shard, &mut place), Some(vec![]));
    run(&mut shard, "SET k 1");
    assert_eq!(read(&mut shard, &mut place), Some(vec![]));
    write_log(&mut shard);
    assert_eq!(read(&mut shard, &mut place), Some(vec![1]));
    for _ in 0..1000 {
        run(&mut shard, "INCR k");
        write_log(&mut shard);
    }
    assert_eq!(read(&mut shard, &mut place), None);
    shard.upkeep().tick_feed(Now { mono_ns: NOW.mono_ns + 2_000_000_000, ..NOW });
    assert_eq!(shard.feed.bytes(), 0);
}

#[test]
fn a_range_is_logged_only_while_no_reader_needs_its_members() {
    let logs_range = |shard: &mut Shard| {
        run(shard, "ZADD z 1 a 2 b 3 c 4 d 5 e");
        write_log(shard);
        assert_eq!(run(shard, "ZREMRANGEBYSCORE z 2 4"), ":3|");
        assert_eq!(run(shard, "ZRANGE z 0 -1"), "*2|$1|a|$1|e|");
        let log = shard.end_turn().log.concat();
        carousel_commands::has_shorthand(carousel_wal::decode_record(&log).unwrap().unwrap().1)
    };
    let mut shard = lone_shard();
    assert!(logs_range(&mut shard));
    read(&mut shard, &mut None);
    assert!(!logs_range(&mut shard));
    shard.upkeep().tick_feed(Now { mono_ns: NOW.mono_ns + 2_000_000_000, ..NOW });
    assert!(logs_range(&mut shard));
}

#[test]
fn a_member_logs_a_range_without_its_members() {
    let mut shard = crate::testing::shard_of(NODES[0]);
    shard.log().replay_done();
    shard.log().begin(true);
    let state = crate::fixture::cluster_of(&NODES[..1], 1, 1);
    shard.apply_map(state.into(), Some(Incarnation(1)));
    shard.control().grant_lease(0, u64::MAX);
    write_log(&mut shard);
    run(&mut shard, "ZADD z 1 a 2 b 3 c 4 d 5 e");
    write_log(&mut shard);
    run(&mut shard, "ZPOPMIN z 4");
    let log = shard.end_turn().log.concat();
    let payload = carousel_wal::decode_record(&log).unwrap().unwrap().1;
    assert!(carousel_commands::has_shorthand(payload));
}

#[test]
fn a_pause_holds_writes_back_until_its_release_or_its_deadline() {
    for is_released in [true, false] {
        let mut shard = lone_shard();
        for step in ROUNDS[..2].concat() {
            assert_eq!(shard.control().cut_step(NOW, ATTEMPT, step), CutAnswer::Done(Positions::default()));
        }
        assert!(attempt(&mut shard, "SET k 1").unwrap_err().waits());
        assert_eq!(attempt(&mut shard, "GET k"), Ok(Reply::Null));
        if !is_released {
            shard.upkeep().tick_feed(Now { mono_ns: NOW.mono_ns + ATTEMPT.patience_ns, ..NOW });
            assert!(attempt(&mut shard, "SET k 1").is_ok());
        }
        let answer = shard.control().cut_step(NOW, ATTEMPT, CutStep::Release);
        assert_eq!(matches!(answer, CutAnswer::Done(positions) if positions.has_all()), is_released);
        assert!(attempt(&mut shard, "SET k 1").is_ok());
    }
}

/// `CAROUSEL STANDBY` on the slot of `k`. The error is its first word.
fn standby(shard: &mut Shard, line: &str, last: Option<&[u8]>) -> Result<Reply, String> {
    let slot = key_slot(b"k");
    let mut out = Vec::new();
    let line = format!("CAROUSEL STANDBY {slot} {line}");
    let words: Vec<_> = line.split(' ').map(str::as_bytes).chain(last).collect();
    let command = OwnedCommand::command(Database::MAIN, &words);
    let request = command.request(slot, Version::Resp2);
    match shard.execute_for_backup(NOW, request, &mut out, room) {
        Ok(_) => Ok(parse_reply(&out).unwrap().unwrap().0),
        Err(Refusal::Answer(text)) => Err(text.split(' ').next().unwrap().into()),
        Err(other) => panic!("{other:?}"),
    }
}

#[test]
fn a_standby_applies_each_published_batch_once_and_no_other() {
    let mut shard = lone_shard();
    let mut effects = EffectsBuf::default();
    let elements = [&b"x"[..]].into_iter().collect::<carousel_commands::ItemsBuf>();
    effects.push(
        Database::MAIN,
        &Effect::Splice { key: b"k", index: 0, removed: 0, elements: elements.items() },
    );
    let part = [vec![0], effects.take()].concat();
    let stage = |shard: &mut Shard, numbers: &str| {
        standby(shard, &format!("STAGE {numbers} 0"), Some(&part)).map(drop)
    };
    standby(&mut shard, "CLOSE", None).unwrap();
    assert!(
        matches!(attempt(&mut shard, "DEL k"), Err(Refusal::NoStorage(text)) if text.starts_with("READONLY"))
    );
    for _ in 0..2 {
        stage(&mut shard, "1 0").unwrap();
    }
    assert_eq!(attempt(&mut shard, "LLEN k"), Ok(Reply::Integer(0)));
    for _ in 0..2 {
        assert_eq!(standby(&mut shard, "SETTLE 1 1", None), Ok(Reply::Integer(1)));
    }
    assert_eq!(stage(&mut shard, "1 0"), Err("SUPERSEDED".into()));
    assert_eq!(stage(&mut shard, "2 0"), Err("DIVERGED".into()));
    // A successor drops the batch that was not published.
    stage(&mut shard, "2 1").unwrap();
    assert_eq!(standby(&mut shard, "SETTLE 1 9", None), Ok(Reply::Integer(1)));
    assert_eq!(standby(&mut shard, "SETTLE 2 2", None), Ok(Reply::Integer(1)));
    standby(&mut shard, "OPEN", None).unwrap();
    assert_eq!(stage(&mut shard, "10 1"), Err("SUPERSEDED".into()));
    assert_eq!(attempt(&mut shard, "RPUSH k y"), Ok(Reply::Integer(2)));
}

fn close_for_flush(shard: &mut Shard, id: u64) {
    for step in [FlushStep::Drain, FlushStep::Close] {
        assert_eq!(shard.flush_step(NOW, id, step), FlushAnswer::Done);
    }
}

fn flush_in_cut(shard: &mut Shard, id: u64) -> Result<(), Refusal> {
    let stamp = Stamp::new(None, DirtyFlag::default());
    let flush = request("FLUSHDB");
    let listed = shard.flush_in_cut(NOW, id, (&flush, Version::Resp2), (&[key_slot(b"k")], &stamp), &room)?;
    assert_eq!(listed.missed, []);
    Ok(())
}

#[test]
fn a_shard_serves_nothing_between_its_close_and_its_last_flush() {
    let mut shard = lone_shard();
    run(&mut shard, "SET k 1");
    close_for_flush(&mut shard, 1);
    close_for_flush(&mut shard, 2);
    for id in [1, 2] {
        assert_eq!(attempt(&mut shard, "GET k"), Err(Refusal::Locked));
        assert_eq!(attempt(&mut shard, "SET k 2"), Err(Refusal::Locked));
        assert_eq!(flush_in_cut(&mut shard, id), Ok(()));
    }
    assert_eq!(attempt(&mut shard, "GET k"), Ok(Reply::Null));
}

#[test]
fn a_shard_that_has_waited_too_long_for_a_flush_serves_again_and_refuses_it() {
    let mut shard = lone_shard();
    close_for_flush(&mut shard, 1);
    shard.upkeep().tick_feed(Now { mono_ns: 1_000_000_000, ..NOW });
    run(&mut shard, "SET k 1");
    assert_eq!(shard.flush_step(NOW, 1, FlushStep::Close), FlushAnswer::Failed(LAPSED.into()));
    assert_eq!(flush_in_cut(&mut shard, 1), Err(Refusal::Unavailable(LAPSED.into())));
    assert_eq!(run(&mut shard, "GET k"), "$1|1|");
}

#[test]
fn a_flush_and_the_cut_of_a_backup_wait_for_each_other() {
    let mut shard = lone_shard();
    close_for_flush(&mut shard, 1);
    assert_eq!(shard.control().cut_step(NOW, ATTEMPT, CutStep::Drain), CutAnswer::Wait);
    assert_eq!(flush_in_cut(&mut shard, 1), Ok(()));
    assert!(matches!(shard.control().cut_step(NOW, ATTEMPT, CutStep::Drain), CutAnswer::Done(_)));
    assert_eq!(shard.flush_step(NOW, 2, FlushStep::Drain), FlushAnswer::Done);
    assert_eq!(shard.flush_step(NOW, 2, FlushStep::Close), FlushAnswer::Wait);
    shard.control().cut_step(NOW, ATTEMPT, CutStep::Release);
    assert_eq!(shard.flush_step(NOW, 2, FlushStep::Close), FlushAnswer::Done);
}
