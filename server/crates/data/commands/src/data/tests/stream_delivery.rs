//! Idempotent producers and released entries. `tests/compat` compares their replies with those of Redis.

use carousel_protocol::resp::Reply;

use super::{START_MS, TestShard};
use crate::{EffectSink, ExpireCycle};

fn send(shard: &mut TestShard, producer: usize, message: usize) -> String {
    shard.run(&format!("XADD s IDMP p{producer} m{message} MAXLEN 1 * job 1"))
}

#[test]
fn a_message_is_recognised_within_its_window_even_if_its_entry_is_gone() {
    let mut shard = TestShard::new();
    shard.check("XADD s 1 job 0 => \"1-0\"\nXCFGSET s IDMP-DURATION 5 IDMP-MAXSIZE 2 => OK");
    let ids = [0, 1, 2].map(|message| send(&mut shard, 0, message));
    shard.wait(4_999);
    assert_eq!([1, 2].map(|message| send(&mut shard, 0, message)), ids[1..]);
    assert!(!ids.contains(&send(&mut shard, 1, 2)), "each producer has its own names");
    assert!(!ids.contains(&send(&mut shard, 0, 0)), "the oldest message was displaced");
    shard.wait(1);
    assert!(!ids.contains(&send(&mut shard, 0, 2)), "its time has passed");
}

#[test]
fn the_expiry_cycle_frees_the_messages_of_an_idle_stream() {
    let mut shard = TestShard::new();
    for producer in 0..1000 {
        send(&mut shard, producer, 0);
    }
    let before = shard.tables.used_bytes_of_keys();
    assert!(before > 1000 * 100, "they count as memory");
    let mut cycle = ExpireCycle::new();
    let mut effects = EffectSink::new();
    let mut step =
        |after_ms| cycle.step(&mut shard.tables, &mut effects, &|_| true, START_MS + after_ms, 600).removed;
    assert_eq!([99_999, 100_000, 100_000, 100_000].map(&mut step).iter().sum::<usize>(), 1000);
    assert!(shard.tables.used_bytes_of_keys() < before / 20);
}

#[test]
fn released_entries_are_delivered_first_and_in_the_order_of_their_release_also_after_a_restore() {
    let mut shard = TestShard::new();
    for line in [
        "XADD s 1 a 1",
        "XADD s 2 a 2",
        "XADD s 3 a 3",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
    ] {
        shard.run(line);
    }
    let sent = shard.run("XADD s IDMPAUTO p * a 4 b 5");
    shard.check("XNACK s g FAIL IDS 1 3 => :1\nXNACK s g SILENT IDS 2 2 9 => :1");
    let Reply::Bulk(payload) = shard.reply(&[b"DUMP", b"s"]) else { panic!("no payload") };
    shard.reply(&[b"RESTORE", b"copy", b"0", &payload]);
    for key in ["s", "copy"] {
        shard.check(&format!(
            r#"XPENDING {key} g - + 9 => [["1-0", "c", :0, :1], ["2-0", "", :-1, :0], ["3-0", "", :-1, :1]]
            XREADGROUP GROUP g d COUNT 1 CLAIM 9999 STREAMS {key} > => [["{key}", [["3-0", ["a", "3"], :{START_MS}, :1]]]]
            XADD {key} IDMPAUTO p * b 5 a 4 => {sent}"#
        ));
    }
}
