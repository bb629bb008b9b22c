//! A command that owns its arguments, and who it runs for.

use carousel_commands::{Now, home_of, slots_of_keys, with_awaited_keys};
use carousel_protocol::command_table::{self, CommandSpec, EntryId, Place};
use carousel_protocol::resp::{ArgRange, Argv, ReplyWriter, Version};
use carousel_protocol::{Database, SlotId, key_slot};

use crate::{CommitWait, Refusal, Request, Shard};

/// See [`crate::LogReservation`].
pub type ReserveLog<'a> = dyn Fn(usize) -> Result<(), &'static str> + 'a;

/// A parsed command that outlives the buffer it was read from.
#[derive(Clone)]
pub struct OwnedCommand {
    /// Its row of the command table.
    pub spec: &'static CommandSpec,
    /// The database that its keys are in.
    pub database: Database,
    /// See [`Request::counts_as_use`].
    pub counts_as_use: bool,
    bytes: Box<[u8]>,
    args: Box<[ArgRange]>,
}

/// A borrowed command, with the database that it runs in.
#[derive(Clone, Copy)]
pub struct CommandRef<'a> {
    /// Its row of the command table.
    pub spec: &'static CommandSpec,
    /// Its arguments, the name first.
    pub argv: Argv<'a>,
    /// Its database.
    pub database: Database,
}

impl<'a> Request<'a> {
    /// The request's command, without its slot and its connection's options.
    #[inline]
    pub fn command(self) -> CommandRef<'a> {
        CommandRef { spec: self.spec, argv: self.argv, database: self.database }
    }
}

/// The user that a client has authenticated as.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum User {
    /// Any user that may run every command.
    Unlimited,
    /// A user whose commands must be checked, by its number in this process.
    Limited(u32),
}

/// Who a command runs for: all that planning and execution need to know of a client.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// `None` until the client has authenticated.
    pub user: Option<User>,
    /// The selected database.
    pub database: Database,
    /// The protocol version of replies.
    pub version: Version,
    /// See [`Request::counts_as_use`].
    pub counts_as_use: bool,
    /// The client's id, or 0 for the server itself.
    pub client: u64,
    /// The shard whose own port the client is on. Commands on the whole keyspace cover only that shard.
    pub only_shard: Option<carousel_protocol::ShardId>,
    /// Redirections name TLS ports.
    pub is_tls: bool,
}

impl Caller {
    /// A caller whose permissions have been checked, and which is no client of this node.
    #[inline]
    pub fn internal(database: Database, version: Version) -> Self {
        let user = Some(User::Unlimited);
        Self { user, database, version, counts_as_use: true, client: 0, only_shard: None, is_tls: false }
    }

    /// A request of this caller whose first key is in `slot`.
    #[inline]
    pub fn request<'a>(self, spec: &'static CommandSpec, slot: SlotId, argv: Argv<'a>) -> Request<'a> {
        let Self { database, version, counts_as_use, .. } = self;
        Request { spec, slot, argv, database, version, counts_as_use }
    }
}

/// How much of one shard a request uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// The request's slot.
    Slot,
    /// The slots of its keys, which are several.
    Slots,
    /// Any slot, as `SCAN` does.
    Shard,
    /// The slot that a request of a [backup or restore](crate::backup) names.
    Backup,
}

impl OwnedCommand {
    /// A command with these arguments, the name first.
    pub fn new(spec: &'static CommandSpec, database: Database, args: &[&[u8]]) -> Self {
        let mut end = 0;
        let range = |arg: &&[u8]| {
            let start = end;
            end += arg.len();
            let offset = |at| u32::try_from(at).expect("a request is shorter than 4 GiB");
            ArgRange { start: offset(start), end: offset(end) }
        };
        let ranges = args.iter().map(range).collect();
        Self { spec, database, counts_as_use: true, bytes: args.concat().into(), args: ranges }
    }

    /// A copy of a parsed request.
    pub fn of(spec: &'static CommandSpec, database: Database, argv: Argv<'_>) -> Self {
        let (bytes, args) = argv.parts();
        Self { spec, database, counts_as_use: true, bytes: bytes.into(), args: args.into() }
    }

    /// A copy of a caller's request.
    #[inline]
    pub fn of_caller(caller: Caller, spec: &'static CommandSpec, argv: Argv<'_>) -> Self {
        Self::of(spec, caller.database, argv).counting_as_use(caller.counts_as_use)
    }

    /// Sets [`Self::counts_as_use`].
    pub fn counting_as_use(self, counts_as_use: bool) -> Self {
        Self { counts_as_use, ..self }
    }

    /// A copy of a blocking command that waits only on the keys that are `kept`.
    pub fn waiting_on(&self, kept: impl Fn(&[u8]) -> bool) -> Self {
        self.with_arguments(&with_awaited_keys(self.spec, self.argv(), kept))
    }

    /// The same command with other arguments.
    pub fn with_arguments(&self, args: &[Vec<u8>]) -> Self {
        let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
        Self::new(self.spec, self.database, &args).counting_as_use(self.counts_as_use)
    }

    /// A command whose name is the first of `args`. The name must be in the command table.
    pub fn command(database: Database, args: &[&[u8]]) -> Self {
        Self::new(command_table::lookup(args[0]).expect("a command of ours"), database, args)
    }

    /// Its length in bytes.
    #[inline]
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Its memory in a queue, whose capacity may be twice its length.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        const ALLOCATION_BYTES: usize = 16;
        2 * size_of::<Self>() + self.bytes.len() + size_of_val(&*self.args) + 2 * ALLOCATION_BYTES
    }

    /// Its arguments, the name first.
    #[inline]
    pub fn argv(&self) -> Argv<'_> {
        Argv::new(&self.bytes, &self.args)
    }

    /// The command in its borrowed form.
    #[inline]
    pub fn borrowed(&self) -> CommandRef<'_> {
        CommandRef { spec: self.spec, argv: self.argv(), database: self.database }
    }

    /// It as a request whose first key is in `slot`.
    #[inline]
    pub fn request(&self, slot: SlotId, version: Version) -> Request<'_> {
        let Self { spec, database, counts_as_use, .. } = *self;
        Request { spec, slot, argv: self.argv(), database, version, counts_as_use }
    }

    /// Its entry in the command statistics.
    pub fn entry(&self) -> EntryId {
        self.spec.entry_for(self.argv())
    }

    /// See [`home_of`].
    #[inline]
    pub fn home(&self) -> Option<SlotId> {
        home_of(self.spec, self.argv(), self.database)
    }

    /// The slots of its keys, in the order of the keys. If it has a [`Self::home`], it is that, once.
    pub fn slots(&self) -> Vec<SlotId> {
        self.home()
            .map_or_else(|| slots_of_keys(self.spec, self.argv(), self.database).collect(), |home| vec![home])
    }

    /// The slot of all its keys, if they have the same.
    #[inline]
    pub fn only_slot(&self) -> Option<SlotId> {
        self.home().or_else(|| {
            let mut slots = slots_of_keys(self.spec, self.argv(), self.database);
            slots.next().filter(|first| slots.all(|slot| slot == *first))
        })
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
        reserve_log: &ReserveLog<'_>,
    ) -> Result<Vec<CommitWait>, Refusal> {
        let slots = self.slots();
        let slot = slots.first().copied().unwrap_or_else(|| shard.slot_at(0));
        let request = self.request(slot, version);
        match (self.spec.place_for(request.argv), slots.as_slice()) {
            (Place::AllShards | Place::Slot, _) => shard.execute_on_any(now, request, out, reserve_log),
            (_, [] | [_]) => shard.execute(now, request, out, reserve_log).map(|wait| vec![wait]),
            (_, several) => shard.execute_across(now, request, several, out, reserve_log),
        }
    }

    /// As [`Self::execute`], but a refusal becomes an error reply.
    pub fn reply(
        &self,
        shard: &mut Shard,
        now: Now,
        version: Version,
        reserve_log: &ReserveLog<'_>,
    ) -> (Vec<u8>, Vec<CommitWait>) {
        let mut out = Vec::new();
        let waits = self.execute(shard, now, version, &mut out, reserve_log).unwrap_or_else(|refusal| {
            ReplyWriter::new(&mut out, version).error(&refusal.into_text());
            Vec::new()
        });
        (out, waits)
    }
}

impl From<Request<'_>> for OwnedCommand {
    fn from(request: Request<'_>) -> Self {
        Self::of(request.spec, request.database, request.argv).counting_as_use(request.counts_as_use)
    }
}

/// The slots of a request's keys, in the order of the keys.
#[inline]
pub fn slots_of(spec: &CommandSpec, argv: Argv<'_>) -> Vec<SlotId> {
    spec.key_indices(argv).map(|index| key_slot(argv.get(index))).collect()
}
