//! What a start needs in memory for the transactions that it finds in the logs, measured with the allocator of the real server.
//!
//! One test only: the figure is the whole process'.

#![allow(clippy::disallowed_methods, reason = "the figure comes from a file in /proc")]

use carousel_protocol::{ShardId, SlotId};
use carousel_wal::transactions::{LogNotes, Note, TransactionId, decide};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The most bytes of this process that were in memory at a time, from the kernel.
fn peak_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find(|line| line.starts_with("VmHWM")).expect("has a peak");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse::<usize>().ok()).expect("in KiB") * 1024
}

#[test]
fn a_complete_transaction_on_two_shards_costs_a_start_less_than_400_bytes() {
    const COUNT: u64 = 1_000_000;
    let before = peak_bytes();
    let shards = [ShardId(0), ShardId(1)];
    let mut logs = shards.map(|shard| (shard, LogNotes::default()));
    for number in 0..COUNT {
        let transaction = TransactionId { process: 7, shard: ShardId(0), number };
        for (shard, notes) in &mut logs {
            let slot = SlotId::new((number % 500) as u16 * 32 + shard.0 * 16).expect("below 16384");
            notes.push(*shard, 2 * number, Note::Begin { transaction, slots: vec![slot] });
            notes.push(*shard, 2 * number + 1, Note::Commit { transaction, shards: shards.to_vec() });
        }
    }
    assert!(decide(logs).voids.is_empty());
    let each = (peak_bytes() - before) as u64 / COUNT;
    println!("{each} bytes for each of {COUNT}");
    assert!(each < 400, "{each} bytes");
}
