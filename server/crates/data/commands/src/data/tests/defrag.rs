//! Defragmentation changes no value, and reaches all memory of every type.

use std::alloc::{Layout, alloc, dealloc};
use std::collections::BTreeMap;
use std::ptr::NonNull;

use carousel_protocol::{Database, key_slot};
use carousel_store::{Compression, Defrag, DefragCursor, Mover, Packing};

use super::{TestShard, contents};

/// Moves everything, and overwrites what it frees.
#[derive(Default)]
struct MovesAll {
    /// The sizes of the allocations that it has made and not freed, by address.
    made: BTreeMap<usize, usize>,
}

// SAFETY: it allocates with the global allocator and the given layout.
unsafe impl Mover for MovesAll {
    unsafe fn better_place(&mut self, _: NonNull<u8>, layout: Layout) -> Option<NonNull<u8>> {
        // SAFETY: the layout is that of an allocation.
        NonNull::new(unsafe { alloc(layout) })
            .inspect(|new| _ = self.made.insert(new.addr().get(), layout.size()))
    }

    unsafe fn free(&mut self, old: NonNull<u8>, layout: Layout) {
        self.made.remove(&old.addr().get());
        // SAFETY: the caller's promise.
        unsafe {
            old.write_bytes(0x7f, layout.size());
            dealloc(std::hint::black_box(old.as_ptr()), layout);
        }
    }
}

/// Writes that build each kind of value; `#` counts up.
const WRITES: [&[&str]; 8] = [
    &["SET {a}# value# PX 99999999"],
    &["JSON.SET {a}j# $ [#]", "HSET {a}h# f v"],
    &["HSET {a} field# value#"],
    &["HSET {a} field# value#", "HPEXPIRE {a} 99999# FIELDS 1 field#"],
    &["SADD {a} member#"],
    &["ZADD {a} 1 member#"],
    &["RPUSH {a} element#-#-#-#-#-#-#-#"],
    &["XGROUP CREATE {a} g 0 MKSTREAM", "XADD {a} 1#-1 f v", "XREADGROUP GROUP g c# STREAMS {a} >"],
];

fn write(shard: &mut TestShard, lines: &[&str], n: usize) {
    lines.iter().for_each(|line| drop(shard.run(&line.replace('#', &n.to_string()))));
}

#[test]
#[ignore = "long: large values of every type"]
fn every_type_moves_whole_in_bounded_steps_and_stays_the_same() {
    let slot = key_slot(b"a");
    for lines in WRITES {
        let mut shard = TestShard::new();
        let mut mover = MovesAll::default();
        let mut cursor = DefragCursor::default();
        (0..700).for_each(|n| write(&mut shard, lines, n));
        let mut step = |shard: &mut TestShard, mover: &mut MovesAll| {
            let mut step = Defrag::new(mover, &mut cursor, 20);
            let flow = shard.tables.defrag(slot, &mut step);
            assert!(step.counts.hits < 40, "{lines:?}: {:?}", step.counts);
            flow.is_break()
        };
        while step(&mut shard, &mut mover) {}
        let moved = mover.made.values().sum::<usize>();
        let used = shard.tables.used_bytes_of(slot);
        // The rest is the rounding to size classes.
        assert!((used * 9 / 10..=used).contains(&moved) && used > 5000, "{lines:?}: {moved} of {used} bytes");
        for n in 700..900 {
            write(&mut shard, lines, n);
            step(&mut shard, &mut mover);
        }
        let [moved, copy] =
            [&shard.tables, &shard.copy].map(|tables| contents(tables.table(slot, Database::MAIN), tables));
        assert_eq!(moved, copy);
    }
}

#[test]
fn a_compressed_string_moves_with_its_dictionary() {
    let slot = key_slot(b"a");
    let mut shard = TestShard::new();
    shard.tables.set_packing(Packing { compression: Compression::Always, ..Packing::default() });
    (0..30).for_each(|n| write(&mut shard, WRITES[0], n));
    let mut mover = MovesAll::default();
    let mut cursor = DefragCursor::default();
    let mut step = Defrag::new(&mut mover, &mut cursor, 1000);
    assert!(shard.tables.defrag(slot, &mut step).is_continue());
    assert_eq!(step.counts.key_hits, 30);
    assert_eq!(shard.tables.compressed_values(), 30);
    shard.check("GET {a}29 => \"value29\"");
}
