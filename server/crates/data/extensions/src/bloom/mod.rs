//! `BF.*`: a scalable Bloom filter (Almeida et al., 2007).
//!
//! A header of five words is followed by the bits of each layer. A layer with k hashes has k / ln 2 bits per item, so its
//! error rate is 2^-k when it is full. Each further layer has one more hash, so all together stay below twice the first's rate.

use carousel_protocol::command_table::{CommandId, Group};

use crate::draft::{Draft, words};
use crate::filter::{EXISTS, Hashes, NOT_FOUND, load_chunk, reply_exists, scan_dump};
use crate::{Call, Error, Names, ValueType};

const WORDS: usize = 5;
/// The share of the requested error rate that is used. The rest is a margin for chance.
const RATE_USED: f64 = 0.8;
const HASHES_MAX: u64 = 1024;
const EXPANSION_MAX: u64 = 32_768;

pub(crate) struct Bloom;

#[derive(Clone, Copy)]
struct Header {
    /// Of the first layer.
    capacity: u64,
    hashes: u64,
    /// 0 if it does not scale.
    expansion: u64,
    layers: u64,
    items: u64,
}

#[derive(Clone, Copy)]
struct Layer {
    at: u64,
    bytes: u64,
    hashes: u64,
    /// With that of the layers before.
    capacity: u64,
}

impl Header {
    fn of([capacity, hashes, expansion, layers, items]: [u64; WORDS]) -> Self {
        Self { capacity, hashes, expansion, layers, items }
    }

    fn words(self) -> [u64; WORDS] {
        [self.capacity, self.hashes, self.expansion, self.layers, self.items]
    }

    /// It ends early if a size overflows.
    fn layers(self) -> impl Iterator<Item = Layer> {
        let start = (Layer { at: 0, bytes: WORDS as u64 * 8, hashes: 0, capacity: 0 }, Some(self.capacity));
        (self.hashes..self.hashes + self.layers).scan(start, move |(layer, next), hashes| {
            let capacity = (*next)?;
            // 1477 / 1024 is just above 1 / ln 2.
            let bytes = capacity.checked_mul(hashes * 1477)?.div_ceil(1024 * 64) * 8;
            *layer = Layer { at: layer.at + layer.bytes, bytes, hashes, capacity: layer.capacity + capacity };
            *next = capacity.checked_mul(self.expansion);
            Some(*layer)
        })
    }

    fn last(self) -> Layer {
        self.layers().last().expect("a valid filter has a layer")
    }
}

fn len_of(words: [u64; WORDS]) -> Option<u64> {
    let header @ Header { capacity, hashes, expansion, layers, items } = Header::of(words);
    let is_sane =
        capacity > 0 && hashes > 0 && hashes.checked_add(layers)? <= HASHES_MAX && expansion <= EXPANSION_MAX;
    let last = (is_sane && (expansion > 0 || layers == 1))
        .then(|| header.layers().nth(layers.checked_sub(1)? as usize))??;
    (items <= last.capacity).then_some(last.at + last.bytes)
}

impl ValueType for Bloom {
    fn names(&self) -> &'static Names {
        &Names { kind: 17, name: "MBbloom--", group: Group::Bloom, rdb: (b"Carous-BF", 1) }
    }

    fn is_valid(&self, bytes: &[u8]) -> bool {
        words(bytes).and_then(len_of) == Some(bytes.len() as u64)
    }

    fn execute(&self, command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
        match command {
            CommandId::BfReserve => return reserve(call),
            CommandId::BfAdd | CommandId::BfMAdd => {
                return add(call, Options::DEFAULT, 2, command == CommandId::BfMAdd);
            }
            CommandId::BfInsert => return insert(call),
            CommandId::BfInfo => return info(call),
            CommandId::BfScanDump => return scan_dump::<WORDS>(call),
            CommandId::BfLoadChunk => return load_chunk(call, len_of),
            CommandId::BfCard => call
                .reply
                .integer(call.value(1)?.and_then(words).map_or(0, |words| Header::of(words).items) as i64),
            _ => reply_exists(call, command == CommandId::BfMExists, |filter, item| {
                has(filter, Header::of(filter.words()), item)
            }),
        }
        Ok(())
    }
}

/// The bytes and bits of an item in a layer. Each layer has hashes of its own.
#[inline]
fn bits(layer: Layer, item: Hashes) -> impl Iterator<Item = (usize, u8)> {
    let mut hashes = Hashes(item.0 ^ layer.hashes << 48);
    (0..layer.hashes)
        .map(move |_| hashes.below(layer.bytes * 8))
        .map(move |bit| (layer.at as usize + bit / 8, 1 << (bit % 8)))
}

fn has(filter: &Draft<'_>, header: Header, item: Hashes) -> bool {
    header.layers().any(|layer| bits(layer, item).all(|(at, bit)| filter.get::<1>(at)[0] & bit != 0))
}

#[derive(Clone, Copy)]
struct Options {
    rate: f64,
    capacity: u64,
    expansion: Option<u64>,
    scales: bool,
    creates: bool,
}

impl Options {
    const DEFAULT: Self = Self { rate: 0.01, capacity: 100, expansion: None, scales: true, creates: true };

    /// Takes the option at `at` that `RESERVE` and `INSERT` share. Returns the index after it.
    fn take(&mut self, call: &Call<'_, '_>, at: usize) -> Result<usize, Error> {
        match () {
            () if call.is(at, "NONSCALING") => self.scales = false,
            () if call.is(at, "EXPANSION") => {
                self.expansion = Some(call.bounded(at + 1, "the expansion", 0, EXPANSION_MAX)?)
            }
            () => return Err(Error::SYNTAX),
        }
        Ok(at + 1 + usize::from(call.is(at, "EXPANSION")))
    }

    fn create(self, call: &Call<'_, '_>) -> Result<Draft<'static>, Error> {
        let expansion = match (self.scales, self.expansion) {
            (false, Some(1..)) => return Err(Error::of("ERR a nonscaling filter cannot expand")),
            (scales, expansion) => expansion.unwrap_or(if scales { 2 } else { 0 }),
        };
        let hashes = (-(self.rate * RATE_USED).log2()).ceil() as u64 + u64::from(expansion > 0);
        if hashes >= HASHES_MAX / 2 {
            return Err(Error::of("ERR the error rate is too small"));
        }
        let words = Header { capacity: self.capacity, hashes, expansion, layers: 1, items: 0 }.words();
        Ok(Draft::zeroed(&words, call.fitting(len_of(words))?))
    }
}

/// `BF.RESERVE key rate capacity [EXPANSION n] [NONSCALING]`
fn reserve(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let (rate, capacity) =
        (call.fraction(2, "the error rate")?, call.bounded(3, "the capacity", 1, u64::MAX)?);
    let mut options = Options { rate, capacity, ..Options::DEFAULT };
    let mut at = 4;
    while at < call.argv.len() {
        at = options.take(call, at)?;
    }
    if call.value(1)?.is_some() {
        return Err(EXISTS);
    }
    call.write(options.create(call)?.finish());
    call.reply.ok();
    Ok(())
}

/// `BF.INSERT key [CAPACITY n] [ERROR rate] [EXPANSION n] [NOCREATE] [NONSCALING] ITEMS item ...`
fn insert(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mut options = Options::DEFAULT;
    let mut at = 2;
    while !call.is(at, "ITEMS") {
        match () {
            () if call.is(at, "CAPACITY") => {
                (options.capacity, at) = (call.bounded(at + 1, "the capacity", 1, u64::MAX)?, at + 2)
            }
            () if call.is(at, "ERROR") => {
                (options.rate, at) = (call.fraction(at + 1, "the error rate")?, at + 2)
            }
            () if call.is(at, "NOCREATE") => (options.creates, at) = (false, at + 1),
            () => at = options.take(call, at)?,
        }
    }
    if at + 1 == call.argv.len() { Err(Error::ARITY) } else { add(call, options, at + 1, true) }
}

fn add(call: &mut Call<'_, '_>, options: Options, first: usize, is_many: bool) -> Result<(), Error> {
    let mut filter = match call.value(1)? {
        Some(bytes) => Draft::new(bytes),
        None if options.creates => options.create(call)?,
        None => return Err(NOT_FOUND),
    };
    let mut header = Header::of(filter.words());
    let items = call.arguments_from(first);
    if is_many {
        call.reply.array(items.len());
    }
    for item in items {
        match add_item(call, &mut filter, &mut header, Hashes::of(item)) {
            Ok(is_new) => call.reply.boolean(is_new),
            Err(error) if is_many => call.reply.error(&error.0),
            Err(error) => return Err(error),
        }
    }
    filter.put_words(&header.words());
    call.write(filter.finish());
    Ok(())
}

fn add_item(
    call: &Call<'_, '_>,
    filter: &mut Draft<'_>,
    header: &mut Header,
    item: Hashes,
) -> Result<bool, Error> {
    if has(filter, *header, item) {
        return Ok(false);
    }
    if header.items == header.last().capacity {
        if header.expansion == 0 {
            return Err(Error::of("ERR non scaling filter is full"));
        }
        let grown = Header { layers: header.layers + 1, ..*header };
        if grown.hashes + grown.layers > HASHES_MAX {
            return Err(Error::of("ERR the filter is full: it has too many layers"));
        }
        filter.grow_to(call.fitting(len_of(grown.words()))?);
        *header = grown;
    }
    for (at, bit) in bits(header.last(), item) {
        let [byte] = filter.get(at);
        if byte & bit == 0 {
            filter.put(at, [byte | bit]);
        }
    }
    header.items += 1;
    Ok(true)
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
fn info(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let bytes = call.value(1)?.ok_or(NOT_FOUND)?;
    let header = Header::of(Draft::new(bytes).words());
    let mut fields = vec![
        ("CAPACITY", "Capacity", Some(header.last().capacity)),
        ("SIZE", "Size", Some(bytes.len() as u64)),
        ("FILTERS", "Number of filters", Some(header.layers)),
        ("ITEMS", "Number of items inserted", Some(header.items)),
        ("EXPANSION", "Expansion rate", Some(header.expansion).filter(|expansion| *expansion > 0)),
    ];
    fields.retain(|(word, ..)| call.argv.len() == 2 || call.argv.len() == 3 && call.is(2, word));
    let has_names = call.argv.len() == 2 || call.reply.version.number() == 3;
    match fields.len() {
        0 => return Err(Error::SYNTAX),
        len if has_names => call.reply.map(len),
        len => call.reply.array(len),
    }
    for (_, name, value) in fields {
        if has_names {
            call.reply.simple(name);
        }
        match value {
            Some(value) => call.reply.integer(value as i64),
            None => call.reply.null(),
        }
    }
    Ok(())
}
