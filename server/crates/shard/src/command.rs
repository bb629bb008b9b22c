//! Requests that travel between shards as RESP.

use carousel_commands::{Now, awaited_keys};
use carousel_protocol::command_table::{self, CommandSpec, EntryId, Place};
use carousel_protocol::resp::{ArgRange, Argv, Parsed, ReplyWriter, RequestParser, Version, encode_request};
use carousel_protocol::{Database, SlotId, key_slot};

use crate::{CommitWait, Refusal, Request, Shard, limits};

/// Room in the log; see [`crate::LogReservation`].
pub type ReserveLog<'a> = dyn Fn(usize) -> Result<(), &'static str> + 'a;

/// A request as one shard sends it to another.
#[derive(Clone)]
pub struct OwnedCommand {
    /// Its row of the command table.
    pub spec: &'static CommandSpec,
    /// The database that its keys are in.
    pub database: Database,
    /// See [`Request::counts_as_use`].
    pub counts_as_use: bool,
    bytes: Vec<u8>,
}

/// What a request has from its connection.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The database that its keys are in.
    pub database: Database,
    /// What the client understands.
    pub version: Version,
    /// See [`Request::counts_as_use`].
    pub counts_as_use: bool,
    /// Its number; 0 where it does not matter who it is.
    pub client: u64,
}

impl OwnedCommand {
    /// A request of these arguments, the name first.
    pub fn new(spec: &'static CommandSpec, database: Database, args: &[&[u8]]) -> Self {
        let mut bytes = Vec::new();
        encode_request(&mut bytes, args);
        Self { spec, database, counts_as_use: true, bytes }
    }

    /// A request as it came.
    pub fn of(spec: &'static CommandSpec, database: Database, argv: Argv<'_>) -> Self {
        Self::new(spec, database, &argv.iter().collect::<Vec<_>>())
    }

    /// The same, which counts as a use of its keys or does not.
    pub fn counting_as_use(self, counts_as_use: bool) -> Self {
        Self { counts_as_use, ..self }
    }

    /// A blocking command without those of the keys that it waits on which are not `kept`.
    pub fn waiting_on(&self, kept: impl Fn(&[u8]) -> bool) -> Self {
        self.with_argv(|argv| {
            let (spec, mut count) = (self.spec, 0);
            let dropped: Vec<usize> = awaited_keys(spec, argv)
                .filter(|index| {
                    let is_kept = kept(argv.get(*index));
                    count += usize::from(is_kept);
                    !is_kept
                })
                .collect();
            let count = count.to_string();
            let args: Vec<&[u8]> = (0..argv.len())
                .filter(|index| dropped.binary_search(index).is_err())
                .map(|index| match spec.keys.count_at {
                    at if at > 0 && usize::from(at) == index => count.as_bytes(),
                    _ => argv.get(index),
                })
                .collect();
            Self::new(spec, self.database, &args).counting_as_use(self.counts_as_use)
        })
    }

    /// Of a command named by `args`.
    pub fn command(database: Database, args: &[&[u8]]) -> Self {
        Self::new(command_table::lookup(args[0]).expect("a command of ours"), database, args)
    }

    /// Its length in bytes.
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The memory that it takes in a queue: its place, of which a queue that grows has twice as many, and its bytes with what
    /// their allocation costs.
    pub fn memory_bytes(&self) -> usize {
        const ALLOCATION_BYTES: usize = 16;
        2 * size_of::<Self>() + self.bytes.capacity() + ALLOCATION_BYTES
    }

    /// Gives its arguments to `run`.
    pub fn with_argv<T>(&self, run: impl FnOnce(Argv<'_>) -> T) -> T {
        let (args, _) = parse(&self.bytes);
        run(Argv::new(&self.bytes, &args))
    }

    /// What it is counted as.
    pub fn entry(&self) -> EntryId {
        if self.spec.subcommands.is_empty() {
            // It need not be parsed for that.
            return self.spec.id.into();
        }
        self.with_argv(|argv| self.spec.entry_for(argv))
    }

    /// The slots of its keys, in the order of the keys.
    pub fn slots(&self) -> Vec<SlotId> {
        self.with_argv(|argv| slots_of(self.spec, argv))
    }

    /// Executes it on a shard that owns all its keys, appending the reply.
    ///
    /// # Errors
    /// As [`Shard::execute`].
    pub fn execute(
        &self,
        shard: &mut Shard,
        now: Now,
        version: Version,
        out: &mut Vec<u8>,
        room: &ReserveLog<'_>,
    ) -> Result<Vec<CommitWait>, Refusal> {
        let caller =
            Caller { database: self.database, version, counts_as_use: self.counts_as_use, client: 0 };
        self.with_argv(|argv| execute_any(self.spec, argv, shard, now, caller, out, room))
    }

    /// As [`Self::execute`], where a refusal is the reply.
    pub fn reply(
        &self,
        shard: &mut Shard,
        now: Now,
        version: Version,
        room: &ReserveLog<'_>,
    ) -> (Vec<u8>, Vec<CommitWait>) {
        let mut out = Vec::new();
        let holds = self.execute(shard, now, version, &mut out, room).unwrap_or_else(|refusal| {
            ReplyWriter::new(&mut out, version).error(&refusal.into_text());
            Vec::new()
        });
        (out, holds)
    }
}

/// The first request in `bytes`: its arguments, and how long it is.
///
/// # Panics
/// There is none: what shards send each other is whole.
pub(crate) fn parse(bytes: &[u8]) -> (Vec<ArgRange>, usize) {
    let (mut parser, mut args) = (RequestParser::new(limits::BETWEEN_SHARDS), Vec::new());
    let Ok(Parsed::Complete { consumed }) = parser.parse(bytes, &mut args) else {
        unreachable!("the sending shard encodes whole requests");
    };
    (args, consumed)
}

/// The slots of a request's keys, in the order of the keys.
pub fn slots_of(spec: &CommandSpec, argv: Argv<'_>) -> Vec<SlotId> {
    spec.key_indices(argv).map(|index| key_slot(argv.get(index))).collect()
}

/// Executes a request on a shard that owns all its keys, or on all that the shard has where it has no keys.
///
/// # Errors
/// As [`Shard::execute`].
pub fn execute_any(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    shard: &mut Shard,
    now: Now,
    caller: Caller,
    out: &mut Vec<u8>,
    room: &ReserveLog<'_>,
) -> Result<Vec<CommitWait>, Refusal> {
    let slots = slots_of(spec, argv);
    let slot = slots.first().copied().unwrap_or_else(|| shard.slot_at(0));
    let Caller { database, version, counts_as_use, .. } = caller;
    let request = Request { spec, slot, argv, database, version, counts_as_use };
    if matches!(spec.place_for(argv), Place::AllShards | Place::Slot) {
        return shard.execute_on_any(now, request, out, room);
    }
    match slots.as_slice() {
        [] | [_] => shard.execute(now, request, out, room).map(|hold| vec![hold]),
        several => shard.execute_across(now, request, several, out, room),
    }
}
