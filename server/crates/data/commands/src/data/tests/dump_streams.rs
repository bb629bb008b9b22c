//! DUMP and RESTORE of streams and of hashes with expiring fields.

use super::TestShard;
use super::dump::{dump, dump_in_pieces, entry, restore, sealed};

/// What Redis 7.0, Redis 8.8 and Valkey 9.1 dump of one stream.
const STREAMS: [&str; 3] = [
    "130110000000000000000100000000000000054047470000001900020101010201816102816202000102010001000101\
     01817802050103010101dffc02020181790205010001c12b02dffb020101856f7468657206f178ec030601ff02412c00\
     0105020103010167010581ffffffffffffffff01000000000000000100000000000000054d0000000000000002010163\
     ab4b24b1a201000001000000000000000100000000000000050a001a5fc9c1b2d8926b",
    "1b0110000000000000000100000000000000054047470000001900020101010201816102816202000102010001000101\
     01817802050103010101dffc02020181790205010001c12b02dffb020101856f7468657206f178ec030601ff02412c00\
     0105020103010167010581ffffffffffffffff01000000000000000100000000000000054d0000000000000002010163\
     b34b24b1a2010000b34b24b1a2010000010000000000000001000000000000000500406440640000000e001fdaf16c4b\
     9ea3c5",
    "150110000000000000000100000000000000054047470000001900020101010201816102816202000102010001000101\
     01817802050103010101dffc02020181790205010001c12b02dffb020101856f7468657206f178ec030601ff02412c00\
     0105020103010167010581ffffffffffffffff01000000000000000100000000000000054d0000000000000002010163\
     c24b24b1a2010000c24b24b1a201000001000000000000000100000000000000055000d4b4792bb96d7962",
];

/// What Redis 8.8, in two encodings, and Valkey 9.1 dump of one hash with an expiring field.
const HASHES: [&str; 3] = [
    "1901409452a30300001d1d00000006008161020101f401409452a30300000981620202010001ff0e00fd298d836592f3\
     6d",
    "1801409452a303000002010161c001000162c0020e00b11933206ae92853",
    "16020161c00101409452a30300000162c002ffffffffffffffff5000aa26adbf9eec709b",
];

fn from_hex(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap()
}

#[test]
fn streams_and_expiring_fields_of_other_servers_are_restored() {
    let mut shard = TestShard::new();
    for payload in STREAMS {
        assert_eq!(restore(&mut shard, "s", "0", &from_hex(payload), "REPLACE"), "OK");
        shard.check(
            r#"
            XRANGE s - + => [["1-5", ["a", "1", "b", "x"]], ["300-0", ["other", "-5000"]]]
            XPENDING s g - + 9 => [["1-5", "c", :1699999999923, :2]]
            XSETID s 2 => -ERR The ID specified in XSETID is smaller than current max_deleted_entry_id
            "#,
        );
    }
    for payload in HASHES {
        assert_eq!(restore(&mut shard, "h", "0", &from_hex(payload), "REPLACE"), "OK");
        shard.check("HPEXPIRETIME h FIELDS 2 a b => [:4000000000001, :-1]");
    }
}

#[test]
fn a_damaged_stream_is_refused_or_can_be_dumped_again() {
    let payload = from_hex(STREAMS[0]);
    let value = &payload[..payload.len() - 10];
    let mut refused = 0;
    let mut shard = TestShard::new();
    for at in 0..value.len() {
        assert_eq!(restore(&mut shard, "s", "0", &sealed(&value[..at]), "REPLACE"), "-ERR Bad data format");
        let mut damaged = value.to_vec();
        damaged[at] ^= 0x41;
        if restore(&mut shard, "s", "0", &sealed(&damaged), "REPLACE") == "OK" {
            let again = dump(&mut shard, "s");
            assert_eq!(restore(&mut shard, "s", "0", &again, "REPLACE"), "OK");
        } else {
            refused += 1;
        }
    }
    assert!(refused > value.len() / 2, "{refused} of {}", value.len());
}

#[test]
fn a_node_that_repeats_a_long_name_very_often_is_refused() {
    let payload = |entries: u8| {
        // The counts, one name of 5,000 bytes, and entries that have it with the value 7.
        let mut items =
            [&[entries, 1, 0, 1, 1, 1, 0xf0, 0x88, 0x13, 0, 0][..], &[b'n'; 5000], &[0x27, 0x8d, 0, 1]]
                .concat();
        (0..entries).for_each(|seq| items.extend([2, 1, 0, 1, seq, 1, 7, 1, 4, 1]));
        let len = items.len() as u32 + 7;
        let node = [&len.to_le_bytes()[..], &[0xff, 0xff], &items, &[0xff]].concat();
        let base = (1u128 << 64).to_be_bytes();
        sealed(&[&[15, 1, 16][..], &base, &[0x80], &len.to_be_bytes(), &node, &[entries, 2, 0, 0]].concat())
    };
    let mut shard = TestShard::new();
    assert_eq!(restore(&mut shard, "few", "0", &payload(3), ""), "OK");
    assert!(restore(&mut shard, "many", "0", &payload(60), "").contains("too long"));
    shard.check("XLEN few => :3\nEXISTS many => :0");
}

#[test]
fn long_streams_and_hashes_with_expiries_are_dumped_in_pieces() {
    let mut shard = TestShard::new();
    for number in 0..40 {
        shard.run(&format!(
            "XADD s * n {} text {}",
            (number - 20i64).pow(11),
            "x".repeat(number as usize * 120)
        ));
    }
    shard.run("XGROUP CREATE s g 0");
    shard.run("XGROUP CREATE s idle $");
    shard.run("XREADGROUP GROUP g b COUNT 7 STREAMS s >");
    shard.run("XREADGROUP GROUP g a STREAMS s >");
    let pairs: Vec<_> = (0..2000).map(|number| format!("f{number} {number}")).collect();
    shard.run(&format!("HSETEX h EX 50 FIELDS 2000 {}", pairs.join(" ")));
    shard.run("HSET h f7 plain");
    shard.run("HEXPIRE h 9 FIELDS 1 f8");
    for key in ["s", "h"] {
        let (in_pieces, count) = dump_in_pieces(&shard, key);
        assert!(count > 3, "{key}");
        for payload in [in_pieces, dump(&mut shard, key)] {
            assert_eq!(restore(&mut shard, "copy", "0", &payload, "REPLACE"), "OK");
            assert_eq!(entry(&shard, key).value().content(), entry(&shard, "copy").value().content());
        }
    }
}
