//! Conditional writes and deletes of strings. The replies are those of Redis 8, and of Valkey for DELIFEQ.

use super::TestShard;

#[test]
fn set_writes_only_if_the_comparison_holds() {
    TestShard::new().check(
        r#"SET k v IFEQ a => (nil)
        SET k v IFDEQ short => (nil)
        SET k v IFNE a => OK
        SET k w IFNE v => (nil)
        SET k w IFEQ other GET => "v"
        SET k x IFEQ v GET PX 100 => "v"
        DIGEST k => "eaf06c6480b2cd11"
        DIGEST missing => (nil)
        SET k y IFDNE eaf06c6480b2cd11 => (nil)
        SET k y IFDEQ short GET => -ERR must be exactly 16 hexadecimal characters
        SET k y IFDEQ EAF06C6480B2CD11 KEEPTTL => OK
        PTTL k => :100
        SET k z IFEQ => -ERR syntax error
        SET k z NX IFEQ y => -ERR syntax error
        SET k z IFEQ y IFNE a => -ERR syntax error
        RPUSH list a => :1
        SET list z IFNE a => -WRONGTYPE Operation against a key holding the wrong kind of value
        GET k => "y""#,
    );
}

#[test]
fn a_key_is_deleted_only_if_the_comparison_holds() {
    let mut shard = TestShard::new();
    shard.check(
        "MSET a x b x c x => OK
        DELEX a IFEQ y => :0
        DELEX a IFNE x => :0
        DELEX a IFEQ => -ERR wrong number of arguments for 'delex' command
        DELEX a IFGT x => -ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE
        DELEX a IFEQ x => :1
        DELEX a IFNE x => :0
        DELEX b IFDEQ eaf06c6480b2cd11 => :1
        DELIFEQ c y => :0
        DELIFEQ c x => :1
        RPUSH list x => :1
        DELIFEQ list x => -WRONGTYPE Operation against a key holding the wrong kind of value
        DELEX list IFEQ x => -ERR Key should be of string type if conditions are specified
        DELEX list => :1
        EXISTS a b c list => :0
        SET lock mine PX 10 => OK",
    );
    shard.wait(11);
    shard.check("DELIFEQ lock mine => :0");
}

#[test]
fn msetex_writes_all_keys_or_none() {
    TestShard::new().check(
        r#"MSETEX 2 a 1 b 2 NX PX 100 => :1
        MSETEX 2 c 3 b 3 NX => :0
        MSETEX 2 a 3 c 3 XX => :0
        MSETEX 2 a 4 c 4 KEEPTTL => :1
        MGET a b c => ["4", "2", "4"]
        PTTL a => :100
        PTTL c => :-1
        MSETEX 1 b 5 XX => :1
        PTTL b => :-1
        MSETEX 0 a 1 => -ERR invalid numkeys value
        MSETEX 2 a 1 b => -ERR wrong number of key-value pairs
        MSETEX 1 a 1 GET => -ERR syntax error
        MSETEX 1 a 1 IFEQ 4 => -ERR syntax error
        MSETEX 1 a 1 EX 0 => -ERR invalid expire time in 'msetex' command"#,
    );
}
