//! `TOPK.*`: the most frequent items, by HeavyKeeper (Gong et al., 2018).
//!
//! | part | contents |
//! |---|---|
//! | header | words: k, width, depth, decay, and the state of the random numbers |
//! | buckets | a fingerprint and a count of 32 bits each, row by row |
//! | heap | k pairs of 32 bits, with the least count first: the index of a name, and its count |
//! | names | k strings, each after its length |

use carousel_protocol::command_table::{CommandId, Group};
use carousel_protocol::feed::{put_bytes, take_bytes};

use crate::draft::{Draft, words};
use crate::filter::Hashes;
use crate::{Call, Error, Names, ValueType};

const WORDS: usize = 5;
const K_MAX: u64 = 100_000;
const DEPTH_MAX: u64 = 1024;
const INCREMENT_MAX: u64 = 100_000;
/// Steps that one command may take.
const WORK_MAX: u64 = 1 << 30;

pub(crate) struct TopK;

/// The offsets of the heap and of the names.
fn offsets([k, width, depth, decay, _]: [u64; WORDS]) -> Option<(u64, u64)> {
    let decay = f64::from_bits(decay);
    let is_sane = (1..=K_MAX).contains(&k)
        && width > 0
        && (1..=DEPTH_MAX).contains(&depth)
        && decay > 0.0
        && decay <= 1.0;
    let heap = width.checked_mul(depth).filter(|_| is_sane)?.checked_add(WORDS as u64)?.checked_mul(8)?;
    Some((heap, heap.checked_add(8 * k)?))
}

fn pair(bytes: [u8; 8]) -> (u32, u32) {
    let word = u64::from_le_bytes(bytes);
    (word as u32, (word >> 32) as u32)
}

fn pair_bytes((first, count): (u32, u32)) -> [u8; 8] {
    (u64::from(first) | u64::from(count) << 32).to_le_bytes()
}

struct Sketch<'a> {
    draft: Draft<'a>,
    header: [u64; WORDS],
    heap_at: usize,
    /// An entry with the count 0 is free.
    heap: Vec<(u32, u32)>,
    names: Vec<&'a [u8]>,
    work: u64,
}

impl<'a> Sketch<'a> {
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let header = words(bytes)?;
        let (heap_at, names_at) = offsets(header).map(|(heap, names)| (heap as usize, names as usize))?;
        let heap: Vec<_> = bytes.get(heap_at..names_at)?.as_chunks().0.iter().copied().map(pair).collect();
        let mut rest = &bytes[names_at..];
        let names: Vec<_> = heap.iter().map(|_| take_bytes(&mut rest)).collect::<Option<_>>()?;
        let is_valid = rest.is_empty() && heap.iter().all(|(name, _)| (*name as usize) < names.len());
        is_valid.then(|| Self { draft: Draft::new(bytes), header, heap_at, heap, names, work: 0 })
    }

    /// The item's fingerprint, and the offsets of its buckets.
    fn buckets(&self, item: &[u8]) -> (u32, impl Iterator<Item = usize> + use<>) {
        let (mut hashes, [_, width, depth, ..]) = (Hashes::of(item), self.header);
        (
            hashes.next() as u32,
            (0..depth).map(move |row| 8 * (WORDS + (row * width) as usize + hashes.below(width))),
        )
    }

    fn count(&self, item: &[u8]) -> u32 {
        let (fingerprint, buckets) = self.buckets(item);
        buckets
            .map(|at| pair(self.draft.get(at)))
            .filter(|bucket| bucket.0 == fingerprint)
            .map(|bucket| bucket.1)
            .max()
            .unwrap_or(0)
    }

    fn place_of(&self, item: &[u8]) -> Option<usize> {
        self.heap.iter().position(|(name, count)| *count > 0 && self.names[*name as usize] == item)
    }

    /// Returns the item that has left the list for it.
    fn add(&mut self, item: &'a [u8], by: u32) -> Option<&'a [u8]> {
        let (fingerprint, buckets) = self.buckets(item);
        for at in buckets {
            let bucket = match pair(self.draft.get(at)) {
                (owner, count) if owner == fingerprint || count == 0 => {
                    (fingerprint, count.saturating_add(by))
                }
                other => self.decay(other, fingerprint, by),
            };
            self.draft.put(at, pair_bytes(bucket));
        }
        let count = self.count(item);
        if count < self.heap[0].1.max(1) {
            return None;
        }
        let found = self.place_of(item);
        let mut at = found.unwrap_or(0);
        let (name, least) = self.heap[0];
        let expelled = found.is_none().then(|| std::mem::replace(&mut self.names[name as usize], item));
        self.heap[at].1 = self.heap[at].1.max(count);
        while let Some(child) = (2 * at + 1..self.heap.len()).take(2).min_by_key(|child| self.heap[*child].1)
            && self.heap[child].1 <= self.heap[at].1
        {
            self.heap.swap(at, child);
            at = child;
        }
        expelled.filter(|_| least > 0)
    }

    /// Each of `by` hits lowers another item's count with the probability decay^count. The rest takes the empty bucket.
    fn decay(&mut self, (owner, mut count): (u32, u32), fingerprint: u32, mut by: u32) -> (u32, u32) {
        let mut random = Hashes(self.header[4]);
        while count > 0 && by > 0 {
            let chance = f64::from_bits(self.header[3]).powf(count.into());
            let misses = ((random.below(1 << 53) + 1) as f64 / (1_u64 << 53) as f64).ln() / (-chance).ln_1p();
            self.work += 16;
            if misses.is_nan() || misses >= by.into() {
                break;
            }
            (count, by) = (count - 1, by - misses as u32 - 1);
        }
        self.header[4] = random.0;
        if count == 0 { (fingerprint, by + 1) } else { (owner, count) }
    }
}

impl ValueType for TopK {
    fn names(&self) -> &'static Names {
        &Names { kind: 20, name: "TopK-TYPE", group: Group::TopK, rdb: (b"CarouTopK", 1) }
    }

    fn is_valid(&self, bytes: &[u8]) -> bool {
        Sketch::read(bytes).is_some()
    }

    fn execute(&self, command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
        if command == CommandId::TopKReserve {
            return reserve(call);
        }
        let sketch =
            call.value(1)?.and_then(Sketch::read).ok_or(Error::of("ERR TopK: key does not exist"))?;
        let ([k, width, depth, decay, _], items) = (sketch.header, call.arguments_from(2));
        if items.len() as u64 * (k + depth) > WORK_MAX {
            return Err(TOO_MUCH);
        }
        match command {
            CommandId::TopKAdd | CommandId::TopKIncrBy => {
                return add(call, sketch, command == CommandId::TopKIncrBy);
            }
            CommandId::TopKList => return list(call, sketch),
            CommandId::TopKQuery => {
                call.reply.array(items.len());
                items.for_each(|item| call.reply.boolean(sketch.place_of(item).is_some()));
            }
            CommandId::TopKCount => {
                call.reply.array(items.len());
                items.for_each(|item| call.reply.integer(sketch.count(item).into()));
            }
            _ => {
                call.reply.map(4);
                for (name, value) in [("k", k), ("width", width), ("depth", depth)] {
                    call.reply.simple(name);
                    call.reply.integer(value as i64);
                }
                call.reply.simple("decay");
                call.reply.double_as(&carousel_protocol::resp::shortest_text(f64::from_bits(decay)));
            }
        }
        Ok(())
    }
}

const TOO_MUCH: Error = Error::of("LIMIT TopK: too many items or too large increments for one command");

/// `TOPK.RESERVE key k [width depth decay]`
fn reserve(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let k = call.bounded(2, "k", 1, K_MAX)?;
    let (width, depth, decay) = match call.argv.len() {
        3 => (8, 7, 0.9),
        6 => (
            call.bounded(3, "the width", 1, u64::MAX)?,
            call.bounded(4, "the depth", 1, DEPTH_MAX)?,
            call.float(5)?,
        ),
        _ => return Err(Error::ARITY),
    };
    if decay <= 0.0 || decay > 1.0 {
        return Err(Error::of("ERR the decay must be above 0 and at most 1"));
    }
    if call.value(1)?.is_some() {
        return Err(Error::of("ERR TopK: key already exists"));
    }
    let header = [k, width, depth, decay.to_bits(), 0];
    let len = call.fitting(offsets(header).and_then(|(_, names)| names.checked_add(k)))?;
    let (mut draft, k) = (Draft::zeroed(&header, len), k as usize);
    (0..k).for_each(|name| draft.put(len - 9 * k + 8 * name, pair_bytes((name as u32, 0))));
    call.write(draft.finish());
    call.reply.ok();
    Ok(())
}

/// `TOPK.ADD key item ...` and `TOPK.INCRBY key item increment ...`
fn add<'a>(call: &mut Call<'a, '_>, mut sketch: Sketch<'a>, has_increments: bool) -> Result<(), Error> {
    if has_increments && !call.argv.len().is_multiple_of(2) {
        return Err(Error::ARITY);
    }
    let indices = (2..call.argv.len()).step_by(1 + usize::from(has_increments));
    call.reply.array(indices.len());
    for index in indices {
        let by = if has_increments { call.bounded(index + 1, "an increment", 0, INCREMENT_MAX)? } else { 1 };
        match sketch.add(call.argv.get(index), by as u32) {
            _ if sketch.work > WORK_MAX => return Err(TOO_MUCH),
            Some(expelled) => call.reply.bulk(expelled),
            None => call.reply.null(),
        }
    }
    let (Sketch { mut draft, header, heap_at, heap, names, .. }, mut tail) = (sketch, Vec::new());
    draft.put_words(&header);
    for (at, entry) in (heap_at..).step_by(8).zip(heap.iter().copied().map(pair_bytes)) {
        if draft.get(at) != entry {
            draft.put(at, entry);
        }
    }
    names.iter().for_each(|name| put_bytes(&mut tail, name));
    let names_at = heap_at + 8 * heap.len();
    call.fitting(Some((names_at + tail.len()) as u64))?;
    call.write(draft.finish_with_tail(names_at, &tail));
    Ok(())
}

/// `TOPK.LIST key [WITHCOUNT]`
fn list(call: &mut Call<'_, '_>, Sketch { mut heap, names, .. }: Sketch<'_>) -> Result<(), Error> {
    let has_counts = call.is(2, "WITHCOUNT");
    if call.argv.len() != 2 + usize::from(has_counts) {
        return Err(Error::SYNTAX);
    }
    heap.retain(|(_, count)| *count > 0);
    heap.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    call.reply.array(heap.len() << u8::from(has_counts));
    for (name, count) in heap {
        call.reply.bulk(names[name as usize]);
        if has_counts {
            call.reply.integer(count.into());
        }
    }
    Ok(())
}
