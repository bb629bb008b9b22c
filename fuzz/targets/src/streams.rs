//! Stream payloads for RESTORE: refused, or a stream on which every command works.

use super::restore::restored;
use super::shard::Shard;

pub(super) const WORDS: &[&[u8]] = &[
    b"\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x05",
    b"\x81\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff",
    b"\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xf4\xff\xff\xff\xff\xff\xff\xff\x7f\x09",
    b"\xdf\xff\x02",
    b"\x00\x01",
    b"\x02\x01",
    b"\x03\x01",
    b"\x81a\x02",
    b"\x01g",
    b"\x01c",
];

/// Run on each stream that is restored. The group of the corpus is `g`.
const COMMANDS: &str = "\
XINFO STREAM k FULL COUNT 0
XREVRANGE k + -
XREADGROUP GROUP g c STREAMS k 0
XREADGROUP GROUP g d COUNT 1 STREAMS k >
XAUTOCLAIM k g e 0 - COUNT 2
XPENDING k g - + 9
XADD k ACKED MAXLEN 1 * a 1
XINFO GROUPS k
XGROUP DELCONSUMER k g c
XTRIM k DELREF MAXLEN 0
COPY k copy";

/// The bytes as type and value of a payload.
pub fn streams(data: &[u8]) {
    let mut shard = Shard::new();
    if restored(&mut shard, data) {
        for line in COMMANDS.lines() {
            shard
                .run_by_name(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
                .expect("it runs on a shard");
        }
    }
}
