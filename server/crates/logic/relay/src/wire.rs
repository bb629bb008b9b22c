//! The bytes of requests and their results. They are part of the peer protocol. Numbers are little endian.
//!
//! | bytes | request | | bytes | result |
//! |---|---|---|---|---|
//! | 2 | slot | | 1 | [`Status`] |
//! | 2 | database | | 4 | length |
//! | 1 | 1: RESP3; 2: counts as a use; 4: unsharded; 8: has options; 16: has a W; 32: has marks; 64: mixed; 128: queues | | | the reply, or the text of a refusal |
//! | 0 or 1 | the client's own W | | | |
//! | 0 or 4 | the home and the frontier of a mixed database | | | |
//! | 0 or 8 | the fingerprint of its rules, if it is partly sharded. It then has the flags 4 and 64. | | | |
//! | 4 | number of arguments | | | |
//! | 4 each | their lengths; then their bytes | | | |
//!
//! [`Options`] and any [`ClientMarks`] follow in postcard, then the number of queued commands (4 bytes), and each of those as a
//! request without options.

use std::ops::Range;

use bytes::Bytes;
use carousel_protocol::command_table::{CommandSpec, lookup};
use carousel_protocol::prefixes::Rules;
use carousel_protocol::resp::{ArgRange, Argv, Version};
use carousel_protocol::{Database, SlotId};
use carousel_shard::Request;
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{Blob, Check};
use carousel_shard::limits::SHARED_BYTES_MIN;
use carousel_shard::receipts::Ticket;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

const RESP3: u8 = 1;
const COUNTS_AS_USE: u8 = 2;
const UNSHARDED: u8 = 4;
const HAS_OPTIONS: u8 = 8;
const HAS_WRITE_QUORUM: u8 = 16;
const HAS_MARKS: u8 = 32;
const MIXED: u8 = 64;
const QUEUES: u8 = 128;
pub(crate) const RESULT_HEADER_BYTES: usize = 5;

/// Requests of one client for one shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Batch {
    /// The ticket of the first request. The others have the following numbers.
    pub first: Ticket,
    /// Its writes leave receipts.
    pub has_receipts: bool,
    /// The number of the first request to this shard that has had no response yet.
    pub open_from: u64,
    /// See the module.
    #[serde(serialize_with = "serialize_bytes", deserialize_with = "deserialize_bytes")]
    pub requests: Bytes,
}

fn serialize_bytes<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

fn deserialize_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    Blob::deserialize(deserializer).map(|blob| blob.0.into())
}

impl Batch {
    /// Whether it continues earlier batches that are still in flight.
    pub fn follows(&self) -> bool {
        self.open_from != self.first.number
    }
}

/// What a request may have beside its arguments.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Options {
    /// The commands of an `EXEC`.
    #[serde(skip)]
    pub queued: Vec<OwnedCommand>,
    /// The conditions of an `EXEC`.
    pub watched: Vec<Check>,
    /// The user whose permissions apply inside scripts, unless it may do everything.
    pub user: Option<String>,
    /// The place of a blocked client in the queues of its keys.
    pub waiter: Option<u64>,
    /// If it finds nothing, that waiter joins the queues, and gets its offer over the batch's link.
    #[serde(skip)]
    pub queues: bool,
    /// It is only a part or an attempt of the client's request, so it does not count in the statistics. Queued commands still do.
    pub is_part: bool,
    /// The client caches what its scripts read.
    pub tracks_reads: bool,
    /// The marks are encoded apart, and only if any is set.
    #[serde(skip)]
    pub client: ClientMarks,
}

/// What ties the effects of a request to its client, on whichever node they appear.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientMarks {
    /// The author of its writes, if the client tracks keys with `NOLOOP`.
    pub author: Option<u64>,
    /// Names the messages of a request that [carries some](crate::Traits::carries_messages): see [`crate::Sender::next_name`].
    pub publication: Option<(u64, u64)>,
}

/// Appends a value in postcard.
#[inline]
pub fn append(out: &mut Vec<u8>, value: &impl Serialize) {
    postcard::serialize_with_flavor(value, Appending(out)).expect("numbers and bytes always encode");
}

/// As `postcard::to_extend`, which makes a call for each single byte.
struct Appending<'a>(&'a mut Vec<u8>);

impl postcard::ser_flavors::Flavor for Appending<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend(bytes.iter().copied());
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// Whether a request's bytes are worth sharing. Its sender keeps it apart from the others, and it has a batch to itself.
#[inline]
pub fn is_long(argv: Argv<'_>) -> bool {
    argv.iter().map(<[u8]>::len).sum::<usize>() >= SHARED_BYTES_MIN
}

/// Appends a request.
pub fn encode(out: &mut Vec<u8>, request: Request<'_>, write_quorum: Option<u8>, options: Option<&Options>) {
    let Request { slot, argv, database, version, counts_as_use, .. } = request;
    let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
    let marks = options.map(|options| options.client).filter(|marks| *marks != ClientMarks::default());
    out.reserve(32 + 4 * argv.len() + argv.parts().0.len());
    let [s0, s1] = database.home().unwrap_or(slot).get().to_le_bytes();
    let [d0, d1] = database.get().to_le_bytes();
    let layout = match database.home() {
        Some(_) => UNSHARDED,
        None => flag(!database.is_sharded(), MIXED) | flag(database.rules().is_some(), UNSHARDED),
    };
    let flags = flag(version == Version::Resp3, RESP3)
        | flag(counts_as_use, COUNTS_AS_USE)
        | layout
        | flag(options.is_some(), HAS_OPTIONS)
        | flag(options.is_some_and(|options| options.queues), QUEUES)
        | flag(marks.is_some(), HAS_MARKS)
        | flag(write_quorum.is_some(), HAS_WRITE_QUORUM);
    out.extend_from_slice(&[s0, s1, d0, d1, flags]);
    if let Some(copies) = write_quorum {
        out.push(copies);
    }
    if layout & MIXED != 0
        && let Some((home, frontier, rules)) = database.layout()
    {
        [home.get(), frontier].iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes()));
        if rules.has_prefixes() {
            out.extend_from_slice(&rules.fingerprint().to_le_bytes());
        }
    }
    out.extend_from_slice(&(argv.len() as u32).to_le_bytes());
    argv.iter().for_each(|arg| out.extend_from_slice(&(arg.len() as u32).to_le_bytes()));
    argv.iter().for_each(|arg| out.extend_from_slice(arg));
    let Some(options) = options else { return };
    append(out, options);
    if let Some(marks) = marks {
        append(out, &marks);
    }
    out.extend_from_slice(&(options.queued.len() as u32).to_le_bytes());
    for command in &options.queued {
        let OwnedCommand { spec, database, counts_as_use, .. } = *command;
        encode(
            out,
            Request { spec, argv: command.argv(), database, counts_as_use, slot, version },
            None,
            None,
        );
    }
}

/// Decoded requests.
pub struct Requests {
    bytes: Bytes,
    args: Args,
    list: SmallVec<[Decoded; 1]>,
}

/// A batch of one request seldom needs an allocation.
type Args = SmallVec<[ArgRange; 8]>;

struct Decoded {
    spec: &'static CommandSpec,
    slot: SlotId,
    database: Database,
    flags: u8,
    write_quorum: Option<u8>,
    bytes: Range<usize>,
    args: Range<usize>,
    options: Option<Box<Options>>,
}

impl Decoded {
    fn read(all: &[u8], rest: &mut &[u8], args: &mut Args) -> Option<Self> {
        let slot = SlotId::new(u16::from_le_bytes(take(rest)?))?;
        let database = Database::new(u16::from_le_bytes(take(rest)?))?;
        let [flags] = take(rest)?;
        let write_quorum = if flags & HAS_WRITE_QUORUM == 0 { None } else { Some(*rest.split_off_first()?) };
        let database = match flags & MIXED {
            0 => database.with_home((flags & UNSHARDED != 0).then_some(slot)),
            _ => database.with_rules(
                SlotId::new(u16::from_le_bytes(take(rest)?))?,
                u16::from_le_bytes(take(rest)?),
                match flags & UNSHARDED {
                    0 => Rules::default(),
                    _ => Rules::with_fingerprint(u64::from_le_bytes(take(rest)?)),
                },
            ),
        };
        let first = args.len();
        let mut end = 0_u32;
        for _ in 0..u32::from_le_bytes(take(rest)?) {
            let start = end;
            end = end.checked_add(u32::from_le_bytes(take(rest)?))?;
            args.push(ArgRange { start, end });
        }
        let start = all.len() - rest.len();
        let argv = Argv::new(rest.split_off(..end as usize)?, &args[first..]);
        let spec = lookup(argv.iter().next()?).filter(|spec| spec.arity_ok(argv.len()))?;
        Some(Self {
            spec,
            slot,
            database,
            flags,
            write_quorum,
            bytes: start..start + end as usize,
            args: first..args.len(),
            options: None,
        })
    }

    fn read_with_options(all: &[u8], rest: &mut &[u8], args: &mut Args) -> Option<Self> {
        let mut this = Self::read(all, rest, args)?;
        if this.flags & HAS_OPTIONS != 0 {
            let mut options: Box<Options>;
            (options, *rest) = postcard::take_from_bytes(rest).ok()?;
            options.queues = this.flags & QUEUES != 0;
            if this.flags & HAS_MARKS != 0 {
                (options.client, *rest) = postcard::take_from_bytes(rest).ok()?;
            }
            let queued = u32::from_le_bytes(take(rest)?);
            for _ in 0..queued {
                options.queued.push(Self::read(all, rest, args)?.request(all, args).into());
                args.truncate(this.args.end);
            }
            this.options = Some(options);
        }
        Some(this)
    }

    #[inline]
    fn request<'a>(&self, all: &'a [u8], args: &'a [ArgRange]) -> Request<'a> {
        let Self { spec, slot, database, flags, .. } = *self;
        let argv = Argv::new(&all[self.bytes.clone()], &args[self.args.clone()]);
        let version = if flags & RESP3 == 0 { Version::Resp2 } else { Version::Resp3 };
        Request { spec, slot, argv, database, version, counts_as_use: flags & COUNTS_AS_USE != 0 }
    }
}

impl Requests {
    /// Decodes up to the first malformed request.
    pub fn decode(bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        let mut rest = &bytes[..];
        let mut args = Args::new();
        let mut list = SmallVec::new();
        while !rest.is_empty()
            && let Some(request) = Decoded::read_with_options(&bytes, &mut rest, &mut args)
        {
            if list.len() == 1 {
                list.reserve(15);
                args.reserve(64);
            }
            list.push(request);
        }
        Self { bytes, args, list }
    }

    /// How many there are.
    #[inline]
    pub fn count(&self) -> usize {
        self.list.len()
    }

    /// A request.
    #[inline]
    pub fn get(&self, index: usize) -> Request<'_> {
        self.list[index].request(&self.bytes, &self.args)
    }

    /// Its client's own W, if it writes.
    #[inline]
    pub fn write_quorum(&self, index: usize) -> Option<u8> {
        self.list[index].write_quorum
    }

    /// Its options, if it has any.
    #[inline]
    pub fn options(&self, index: usize) -> Option<&Options> {
        self.list[index].options.as_deref()
    }

    /// A copy of its options, which takes their commands and conditions with it.
    pub fn take_transaction(&mut self, index: usize) -> Options {
        let Some(options) = self.list[index].options.as_deref_mut() else { return Options::default() };
        let queued = std::mem::take(&mut options.queued);
        let watched = std::mem::take(&mut options.watched);
        Options { queued, watched, user: options.user.take(), ..*options }
    }

    /// Takes its options.
    #[inline]
    pub fn take_options(&mut self, index: usize) -> Options {
        self.list[index].options.take().map_or_else(Options::default, |options| *options)
    }

    /// Its queued commands.
    #[inline]
    pub fn queued(&self, index: usize) -> &[OwnedCommand] {
        self.list[index].options.as_ref().map_or(&[], |options| &options.queued)
    }
}

/// What a shard has done with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The result is its reply.
    Answered,
    /// It was not executed, and its slot may be served later or elsewhere. The result is the text of an error.
    Refused,
    /// It was not executed, and can be sent again at once.
    Deferred,
    /// It may have been executed.
    Uncertain,
    /// It was not executed, because a script needs keys of other slots, or is guarded and about to write.
    NeedsOtherSlots,
}

/// Appends a result.
#[inline]
pub fn put_result(out: &mut Vec<u8>, status: Status, bytes: &[u8]) {
    out.push(status as u8);
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Takes the first result.
pub fn next_result<'a>(bytes: &mut &'a [u8]) -> Option<(Status, &'a [u8])> {
    use Status::{Answered, Deferred, NeedsOtherSlots, Refused, Uncertain};
    let [status] = take(bytes)?;
    let len = u32::from_le_bytes(take(bytes)?);
    let status = [Answered, Refused, Deferred, Uncertain, NeedsOtherSlots].get(usize::from(status))?;
    Some((*status, bytes.split_off(..len as usize)?))
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}
