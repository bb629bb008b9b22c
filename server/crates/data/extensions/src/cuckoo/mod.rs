//! `CF.*`: a cuckoo filter (Fan et al., 2014), which can delete items.
//!
//! A header of seven words is followed by the layers: buckets of 16-bit fingerprints, where 0 is free. Their numbers of
//! buckets are powers of two and never fall. So two items that share a place in a layer share one in all earlier layers, and a
//! deletion that begins at the last layer never removes the only trace of another item.

use carousel_protocol::command_table::{CommandId, Group};

use crate::draft::{Draft, words};
use crate::filter::{EXISTS, Hashes, NOT_FOUND, load_chunk, reply_exists, scan_dump};
use crate::{Call, Error, Names, ValueType};

const WORDS: usize = 7;
/// With this many, the error rate is that of one layer of 8-bit fingerprints.
const LAYERS_MAX: u64 = 256;
const BUCKET_SIZE_MAX: u64 = 255;
const ITERATIONS_MAX: u64 = 65_535;
const EXPANSION_MAX: u64 = 32_768;

pub(crate) struct Cuckoo;

#[derive(Clone, Copy)]
struct Header {
    /// Of the first layer.
    buckets: u64,
    bucket_size: u64,
    iterations: u64,
    /// A power of two, or 0 if it does not scale.
    expansion: u64,
    layers: u64,
    items: u64,
    deleted: u64,
}

#[derive(Clone, Copy)]
struct Layer {
    at: u64,
    end: u64,
    buckets: u64,
    bucket_size: u64,
}

#[derive(Clone, Copy)]
struct Item {
    fingerprint: [u8; 2],
    /// Its low bits are one of its two buckets.
    bucket: u64,
}

impl Header {
    fn of([buckets, bucket_size, iterations, expansion, layers, items, deleted]: [u64; WORDS]) -> Self {
        Self { buckets, bucket_size, iterations, expansion, layers, items, deleted }
    }

    fn words(self) -> [u64; WORDS] {
        [
            self.buckets,
            self.bucket_size,
            self.iterations,
            self.expansion,
            self.layers,
            self.items,
            self.deleted,
        ]
    }

    /// It ends early if a size overflows.
    fn layers(self) -> impl Iterator<Item = Layer> {
        (0..self.layers).scan((WORDS as u64 * 8, Some(self.buckets)), move |(at, next), _| {
            let buckets = (*next)?;
            let end =
                at.checked_add(buckets.checked_mul(2 * self.bucket_size)?.checked_next_multiple_of(8)?)?;
            *next = buckets.checked_mul(self.expansion);
            Some(Layer { at: std::mem::replace(at, end), end, buckets, bucket_size: self.bucket_size })
        })
    }
}

impl Item {
    fn of(mut hashes: Hashes) -> Self {
        Self { fingerprint: (hashes.below(u16::MAX.into()) as u16 + 1).to_le_bytes(), bucket: hashes.next() }
    }

    /// The same with its other bucket.
    fn moved(self) -> Self {
        Self { bucket: self.bucket ^ Hashes(u16::from_le_bytes(self.fingerprint).into()).next(), ..self }
    }
}

impl Layer {
    fn bucket(self, item: Item) -> impl Iterator<Item = usize> {
        let at = self.at + (item.bucket & (self.buckets - 1)) * self.bucket_size * 2;
        (0..self.bucket_size).map(move |place| (at + 2 * place) as usize)
    }

    /// The offsets of the fingerprints in the item's buckets.
    fn places(self, item: Item) -> impl Iterator<Item = usize> {
        let has_two = (item.bucket ^ item.moved().bucket) & (self.buckets - 1) != 0;
        self.bucket(item).chain(self.bucket(item.moved()).filter(move |_| has_two))
    }
}

fn len_of(words: [u64; WORDS]) -> Option<u64> {
    let header @ Header { buckets, bucket_size, iterations, expansion, layers, .. } = Header::of(words);
    let is_sane = buckets.is_power_of_two()
        && (1..=BUCKET_SIZE_MAX).contains(&bucket_size)
        && iterations <= ITERATIONS_MAX
        && (1..=LAYERS_MAX).contains(&layers)
        && (expansion.is_power_of_two() || (expansion, layers) == (0, 1));
    is_sane.then(|| header.layers().nth(layers as usize - 1))?.map(|last| last.end)
}

impl ValueType for Cuckoo {
    fn names(&self) -> &'static Names {
        &Names { kind: 18, name: "MBbloomCF", group: Group::Cuckoo, rdb: (b"Carous-CF", 1) }
    }

    fn is_valid(&self, bytes: &[u8]) -> bool {
        words(bytes).and_then(len_of) == Some(bytes.len() as u64)
    }

    fn execute(&self, command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
        match command {
            CommandId::CfReserve => return reserve(call),
            CommandId::CfAdd | CommandId::CfAddNx | CommandId::CfInsert | CommandId::CfInsertNx => {
                return insert(command, call);
            }
            CommandId::CfDel => return delete(call),
            CommandId::CfInfo => return info(call),
            CommandId::CfScanDump => return scan_dump::<WORDS>(call),
            CommandId::CfLoadChunk => return load_chunk(call, len_of),
            CommandId::CfCount => {
                let count = |bytes| traces(&Draft::new(bytes), Hashes::of(call.argv.get(2))).count();
                let count = call.value(1).ok().flatten().map_or(0, count);
                call.reply.integer(count as i64);
            }
            _ => reply_exists(call, command == CommandId::CfMExists, |filter, item| {
                traces(filter, item).next().is_some()
            }),
        }
        Ok(())
    }
}

/// The offsets of the fingerprints that may be the item's, from the first layer to the last.
fn traces(filter: &Draft<'_>, hashes: Hashes) -> impl Iterator<Item = usize> {
    let item = Item::of(hashes);
    Header::of(filter.words())
        .layers()
        .flat_map(move |layer| layer.places(item))
        .filter(move |at| filter.get(*at) == item.fingerprint)
}

fn create(
    call: &Call<'_, '_>,
    capacity: u64,
    [bucket_size, iterations, expansion]: [u64; 3],
) -> Result<Draft<'static>, Error> {
    let buckets = capacity.div_ceil(bucket_size).next_power_of_two();
    let expansion = if expansion == 0 { 0 } else { expansion.next_power_of_two() };
    let words =
        Header { buckets, bucket_size, iterations, expansion, layers: 1, items: 0, deleted: 0 }.words();
    Ok(Draft::zeroed(&words, call.fitting(len_of(words))?))
}

/// The places that the insertions of one command may look at, besides [`WORK_PER_ITEM`] for each.
const WORK_MAX: u64 = 1 << 25;
const WORK_PER_ITEM: u64 = 1 << 10;
const CAPACITY_DEFAULT: u64 = 1024;
/// The bucket size, the iterations and the expansion.
const SHAPE_DEFAULT: [u64; 3] = [2, 20, 1];

/// `CF.RESERVE key capacity [BUCKETSIZE n] [MAXITERATIONS n] [EXPANSION n]`
fn reserve(call: &mut Call<'_, '_>) -> Result<(), Error> {
    const OPTIONS: [(&str, u64, u64); 3] = [
        ("BUCKETSIZE", 1, BUCKET_SIZE_MAX),
        ("MAXITERATIONS", 1, ITERATIONS_MAX),
        ("EXPANSION", 0, EXPANSION_MAX),
    ];
    let (capacity, mut shape) = (call.bounded(2, "the capacity", 1, u64::MAX)?, SHAPE_DEFAULT);
    for at in (3..call.argv.len()).step_by(2) {
        let index = OPTIONS.iter().position(|(word, ..)| call.is(at, word)).ok_or(Error::SYNTAX)?;
        let (word, min, max) = OPTIONS[index];
        shape[index] = call.bounded(at + 1, word, min, max)?;
    }
    if call.value(1)?.is_some() {
        return Err(EXISTS);
    }
    call.write(create(call, capacity, shape)?.finish());
    call.reply.ok();
    Ok(())
}

/// `CF.ADD[NX] key item` and `CF.INSERT[NX] key [CAPACITY n] [NOCREATE] ITEMS item ...`
fn insert(command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
    let is_many = matches!(command, CommandId::CfInsert | CommandId::CfInsertNx);
    let mut capacity = CAPACITY_DEFAULT;
    let mut creates = true;
    let mut at = 2;
    while is_many && !call.is(at, "ITEMS") {
        match () {
            () if call.is(at, "CAPACITY") => {
                (capacity, at) = (call.bounded(at + 1, "the capacity", 1, u64::MAX)?, at + 2)
            }
            () if call.is(at, "NOCREATE") => (creates, at) = (false, at + 1),
            () => return Err(Error::SYNTAX),
        }
    }
    let items = call.arguments_from(at + usize::from(is_many));
    let mut filter = match call.value(1)? {
        _ if items.len() == 0 => return Err(Error::ARITY),
        Some(bytes) => Draft::new(bytes),
        None if creates => create(call, capacity, SHAPE_DEFAULT)?,
        None => return Err(NOT_FOUND),
    };
    if is_many {
        call.reply.array(items.len());
    }
    let mut work = 0;
    let work_max = WORK_MAX + WORK_PER_ITEM * items.len() as u64;
    for item in items.map(Hashes::of) {
        if work > work_max {
            return Err(Error::of("LIMIT the filter is too full for so many items in one command"));
        }
        let is_there = matches!(command, CommandId::CfAddNx | CommandId::CfInsertNx)
            && traces(&filter, item).next().is_some();
        match (is_there || add(call, &mut filter, item, &mut work), command) {
            (is_done, CommandId::CfInsert) if call.reply.version.number() == 3 => call.reply.boolean(is_done),
            (is_done, _) if is_many => call.reply.integer(if is_done { (!is_there).into() } else { -1 }),
            (true, _) => call.reply.boolean(!is_there),
            (false, _) => return Err(Error::of("ERR Filter is full")),
        }
    }
    call.write(filter.finish());
    Ok(())
}

/// Returns false if the filter is full.
fn add(call: &Call<'_, '_>, filter: &mut Draft<'_>, hashes: Hashes, work: &mut u64) -> bool {
    let mut header = Header::of(filter.words());
    let item = Item::of(hashes);
    let last = header.layers().last().expect("a valid filter has a layer");
    *work += 2 * header.layers * header.bucket_size;
    if !header.layers().any(|layer| put(filter, layer, item))
        && !displace(filter, last, item, header.iterations, hashes, work)
    {
        header.layers += 1;
        let Ok(len) = call.fitting(len_of(header.words())) else { return false };
        filter.grow_to(len);
        put(filter, header.layers().last().expect("it was added"), item);
    }
    filter.put_words(&Header { items: header.items.saturating_add(1), ..header }.words());
    true
}

fn put(filter: &mut Draft<'_>, layer: Layer, item: Item) -> bool {
    let free = layer.places(item).find(|at| filter.get(*at) == [0; 2]);
    free.inspect(|at| filter.put(*at, item.fingerprint)).is_some()
}

/// Moves other items to their other buckets until there is room. If that fails, all are put back.
fn displace(
    filter: &mut Draft<'_>,
    layer: Layer,
    mut item: Item,
    iterations: u64,
    mut random: Hashes,
    work: &mut u64,
) -> bool {
    let mut taken = Vec::new();
    for _ in 0..iterations {
        *work += 8 + 2 * layer.bucket_size;
        let at = layer.bucket(item).nth(random.below(layer.bucket_size)).expect("the bucket has that place");
        let fingerprint = filter.get(at);
        filter.put(at, item.fingerprint);
        taken.push((at, fingerprint));
        item = Item { fingerprint, ..item }.moved();
        if put(filter, layer, item) {
            return true;
        }
    }
    taken.into_iter().rev().for_each(|(at, fingerprint)| filter.put(at, fingerprint));
    false
}

/// `CF.DEL key item`
fn delete(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut filter = Draft::new(call.value(1)?.ok_or(NOT_FOUND)?);
    let header = Header::of(filter.words());
    let found = traces(&filter, Hashes::of(call.argv.get(2))).last();
    if let Some(at) = found {
        filter.put(at, [0; 2]);
        filter.put_words(
            &Header {
                items: header.items.saturating_sub(1),
                deleted: header.deleted.saturating_add(1),
                ..header
            }
            .words(),
        );
    }
    call.write(filter.finish());
    call.reply.boolean(found.is_some());
    Ok(())
}

fn info(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let bytes = call.value(1)?.ok_or(NOT_FOUND)?;
    let header = Header::of(Draft::new(bytes).words());
    call.reply_counts(&[
        ("Size", bytes.len() as u64),
        ("Number of buckets", header.buckets),
        ("Number of filters", header.layers),
        ("Number of items inserted", header.items),
        ("Number of items deleted", header.deleted),
        ("Bucket size", header.bucket_size),
        ("Expansion rate", header.expansion),
        ("Max iterations", header.iterations),
    ]);
    Ok(())
}
