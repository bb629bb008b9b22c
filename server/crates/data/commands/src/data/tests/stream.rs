//! Streams. The replies in the scripts are those of Redis 8.

use carousel_protocol::command_table::lookup;
use carousel_protocol::resp::{Argv, Version};

use super::{START_MS, TestShard};
use crate::SplitRead;

#[test]
fn entries_are_added_and_read_by_range() {
    TestShard::new().check(
        r#"
        XADD s 0-0 a 1 => -ERR The ID specified in XADD must be greater than 0-0
        XADD s NOMKSTREAM 1 a 1 => (nil)
        XADD s 0-* a 1 => "0-1"
        XADD s 5 a 2 b x => "5-0"
        XADD s 5-* a 3 => "5-1"
        XADD s 5-1 a 4 => -ERR The ID specified in XADD is equal or smaller than the target stream top item
        XADD s 6 a 4 b => -ERR wrong number of arguments for 'xadd' command
        XRANGE s - + COUNT 2 => [["0-1", ["a", "1"]], ["5-0", ["a", "2", "b", "x"]]]
        XRANGE s (5-0 5 => [["5-1", ["a", "3"]]]
        XREVRANGE s (5-1 - COUNT 1 => [["5-0", ["a", "2", "b", "x"]]]
        XRANGE s x + => -ERR Invalid stream ID specified as stream command argument
        XREAD COUNT 1 STREAMS none s 0 0-1 => [["s", [["5-0", ["a", "2", "b", "x"]]]]]
        XREAD STREAMS s + => [["s", [["5-1", ["a", "3"]]]]]
        XREAD STREAMS s $ => (nil)
        XDEL s 5-1 5-1 9 => :1
        XADD s 5-1 a 4 => -ERR The ID specified in XADD is equal or smaller than the target stream top item
        XSETID s 5 => -ERR The ID specified in XSETID is smaller than current max_deleted_entry_id
        XSETID s 18446744073709551615-18446744073709551615 => OK
        XADD s * a 1 => -ERR The stream has exhausted the last possible ID, unable to add more items
        XTRIM s MAXLEN 0 => :2
        TYPE s => stream
        OBJECT ENCODING s => "stream"
        XLEN s => :0
        GET s => -WRONGTYPE Operation against a key holding the wrong kind of value
        "#,
    );
}

#[test]
fn trimming_keeps_or_drops_what_groups_need() {
    TestShard::new().check(
        r#"
        XADD s 1 f 1 => "1-0"
        XADD s 2 f 2 => "2-0"
        XADD s 3 f 3 => "3-0"
        XADD s 4 f 4 => "4-0"
        XADD s 5 f 5 => "5-0"
        XGROUP CREATE s g 0 => OK
        XREADGROUP GROUP g c COUNT 4 STREAMS s > => [["s", [["1-0", ["f", "1"]], ["2-0", ["f", "2"]], ["3-0", ["f", "3"]], ["4-0", ["f", "4"]]]]]
        XACK s g 2 3 => :2
        XTRIM s MAXLEN 0 ACKED => :2
        XRANGE s - + => [["1-0", ["f", "1"]], ["4-0", ["f", "4"]], ["5-0", ["f", "5"]]]
        XTRIM s MINID 2 KEEPREF => :1
        XADD s DELREF MAXLEN 2 6 f 6 => "6-0"
        XPENDING s g => [:1, "1-0", "1-0", [["c", "1"]]]
        XREADGROUP GROUP g c STREAMS s 0 => [["s", [["1-0", (nil)]]]]
        XTRIM s MAXLEN 1 LIMIT 5 => -ERR syntax error, LIMIT cannot be used without the special ~ option
        XDELEX s ACKED IDS 1 5 => [:2]
        XREADGROUP GROUP g c STREAMS s > => [["s", [["5-0", ["f", "5"]], ["6-0", ["f", "6"]]]]]
        XACKDEL s g ACKED IDS 3 5 5 7 => [:1, :-1, :-1]
        XDELEX s DELREF IDS 2 6 1 => [:1, :-1]
        XPENDING s g => [:0, (nil), (nil), (nil)]
        XLEN s => :0
        "#,
    );
}

#[test]
fn groups_deliver_each_entry_once_and_count_their_lag() {
    TestShard::new().check(
        r#"
        XADD s 1 f 1 => "1-0"
        XADD s 2 f 2 => "2-0"
        XADD s 3 f 3 => "3-0"
        XADD s 4 f 4 => "4-0"
        XADD s 5 f 5 => "5-0"
        XGROUP CREATE none g $ => -ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.
        XGROUP CREATE s g 0 => OK
        XGROUP CREATE s g 0 => -BUSYGROUP Consumer Group name already exists
        XREADGROUP GROUP g a COUNT 2 STREAMS s > => [["s", [["1-0", ["f", "1"]], ["2-0", ["f", "2"]]]]]
        XREADGROUP GROUP g b COUNT 1 NOACK STREAMS s > => [["s", [["3-0", ["f", "3"]]]]]
        XREADGROUP GROUP g b STREAMS s none > > => -NOGROUP No such key 'none' or consumer group 'g' in XREADGROUP with GROUP option
        XINFO GROUPS s => [["name", "g", "consumers", :2, "pending", :2, "last-delivered-id", "3-0", "entries-read", :3, "lag", :2]]
        XDEL s 5 1 => :2
        XINFO GROUPS s => [["name", "g", "consumers", :2, "pending", :2, "last-delivered-id", "3-0", "entries-read", :3, "lag", (nil)]]
        XCLAIM s g b 0 2 4 JUSTID => ["2-0"]
        XCLAIM s g b 0 4 FORCE => [["4-0", ["f", "4"]]]
        XAUTOCLAIM s g c 0 - COUNT 2 JUSTID => ["4-0", ["2-0"], ["1-0"]]
        XPENDING s g => [:2, "2-0", "4-0", [["b", "1"], ["c", "1"]]]
        XGROUP DELCONSUMER s g b => :1
        XGROUP SETID s g $ => OK
        XREADGROUP GROUP g a STREAMS s > => (nil)
        XINFO GROUPS s => [["name", "g", "consumers", :2, "pending", :1, "last-delivered-id", "5-0", "entries-read", (nil), "lag", :0]]
        XGROUP DESTROY s g => :1
        XPENDING s g => -NOGROUP No such key 's' or consumer group 'g'
        DEBUG DIGEST-VALUE s => [1654a8ed0654fb1906d051dfab072654118d62f6]
        "#,
    );
}

#[test]
fn ids_do_not_go_back_when_the_clock_does() {
    let mut shard = TestShard::new();
    assert_eq!(shard.run("XADD s * f v"), format!("\"{START_MS}-0\""));
    shard.check("XTRIM s MAXLEN 0 => :1\nCOPY s copy => :1");
    shard.now_ms -= 5000;
    assert_eq!(shard.run("XADD copy * f v"), format!("\"{START_MS}-1\""));
}

#[test]
fn approximate_trimming_removes_whole_blocks() {
    let mut shard = TestShard::new();
    (0..350).for_each(|_| drop(shard.run("XADD s * f v")));
    shard.check(
        "
        XTRIM s MAXLEN ~ 251 => :0
        XTRIM s MAXLEN ~ 10 LIMIT 199 => :100
        XTRIM s MAXLEN ~ 10 => :200
        XTRIM s MAXLEN 10 => :40
        ",
    );
}

#[test]
fn only_entries_that_are_idle_for_long_enough_are_claimed() {
    let mut shard = TestShard::new();
    for line in
        ["XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a COUNT 1 STREAMS s >"]
    {
        shard.run(line);
    }
    shard.wait(500);
    shard.run("XREADGROUP GROUP g a STREAMS s >");
    shard.wait(200);
    shard.check(
        r#"
        XPENDING s g IDLE 300 - + 5 => [["1-0", "a", :700, :1]]
        XAUTOCLAIM s g b 300 - => ["0-0", [["1-0", ["f", "v"]]], []]
        XCLAIM s g b 201 1 2 => []
        XPENDING s g - + 5 => [["1-0", "b", :0, :2], ["2-0", "a", :200, :1]]
        XREADGROUP GROUP g b STREAMS s > => (nil)
        "#,
    );
    assert_eq!(shard.effect_count(), 0, "polling writes nothing");
}

#[test]
fn a_read_that_the_log_has_no_room_for_delivers_nothing() {
    let mut shard = TestShard::new();
    shard.check("XGROUP CREATE s g 0 MKSTREAM => OK\nXADD s 1 f v => \"1-0\"");
    shard.is_log_full = true;
    shard.check("XREADGROUP GROUP g c STREAMS s > => -MISCONF full");
    assert_eq!(shard.effect_count(), 0);
}

#[test]
fn a_read_in_steps_replies_as_the_whole_one_does() {
    let mut whole = TestShard::new();
    let mut in_steps = TestShard::new();
    for line in [
        "XADD a 1 f v",
        "XADD a 2 f v",
        "XADD b 1 f v",
        "XGROUP CREATE a g 0",
        "XGROUP CREATE b g 0",
        "SET t x",
    ] {
        assert_eq!(whole.run(line), in_steps.run(line));
    }
    for line in [
        "XREAD COUNT 1 STREAMS a none b 0 0 +",
        "XREAD BLOCK 5 STREAMS a b $ 1",
        "XREAD STREAMS a t 0 0",
        "XREAD STREAMS a b 0 x",
        "XREAD STREAMS t a x 0",
        "XREAD STREAMS t a 0 x",
        "XREAD STREAMS a t x 0",
        "XREADGROUP GROUP g c STREAMS none a > x",
        "XREADGROUP GROUP g c STREAMS a t > $",
        "XREADGROUP GROUP g c STREAMS a none x >",
        "XREADGROUP GROUP g c STREAMS a none > >",
        "XREADGROUP GROUP g c STREAMS a t > >",
        "XREADGROUP GROUP g c COUNT 1 STREAMS a b a > 0 >",
        "XREADGROUP GROUP g c STREAMS a b > >",
    ] {
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let (buf, ranges) = super::joined(&args);
        let mut split = SplitRead::new(lookup(args[0]).unwrap(), Argv::new(&buf, &ranges), Version::Resp2);
        while let Some((_, step)) = split.next_step() {
            split.take_reply(&in_steps.run_bytes(&step.iter().map(Vec::as_slice).collect::<Vec<_>>()));
        }
        assert_eq!(
            split.finish().escape_ascii().to_string(),
            whole.run_bytes(&args).escape_ascii().to_string(),
            "{line}"
        );
    }
}
