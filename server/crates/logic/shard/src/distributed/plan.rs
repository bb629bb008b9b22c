//! Divides a transaction among its slots, and puts its replies together.
//!
//! | command | where it runs |
//! |---|---|
//! | keys in one slot | at that slot |
//! | splits by key, such as `MGET`, `MSET` or `DEL` | one part at each slot |
//! | [composed](super::composed), and no other command uses its keys | reads, then parts at the slots |
//! | any other, and every command that shares a key with one | on [copies](super::workspace) |

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::data::exec::named_destination;
use carousel_commands::keyspace::modes::Modes;
use carousel_commands::{
    OnceRequest, check_batch_across_slots, check_uses_only_its_key, is_stream_read, looks_up_keys,
};
use carousel_protocol::command_table::coordination::{Batch, Condition};
use carousel_protocol::command_table::{CommandId, Flags, Group, Merge};
use carousel_protocol::resp::{ArgRange, Version};
use carousel_protocol::{Database, SlotId};

use super::carry::ignores_values;
use super::composed::{self, Parts};
use super::message::{Blob, Check, Gather, Test, Work};
use super::recovery::REPLY_LOST;
use super::workspace::Changes;
use super::{BATCH_SLOTS_MAX, BYTES_MAX, KEYS_MAX};
use crate::command::OwnedCommand;
use crate::merge::merge;

/// Bytes of replies that a slot keeps for a coordinator that asks again.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// The same for a `ONCE` request, whose session must get them.
const ONCE_KEPT_BYTES_MAX: usize = 16 << 20;

/// A shard reads its share of so many keys without a pause.
const KEYS_BY_SHARDS_MAX: usize = 4_096;

const COMMANDS_TOO_LONG: &str =
    crate::sharding_error!("LIMIT A transaction over several slots may have at most 64 MiB of commands");

/// Commands that are to be executed atomically, if all conditions hold.
pub struct Transaction {
    pub(super) commands: Vec<OwnedCommand>,
    checks: Vec<Check>,
    pub(super) version: Version,
    /// For a `CO.EXEC`: its decider, and its `ONCE` clause.
    pub(super) once: Option<(SlotId, OnceRequest)>,
    /// It is a `CO.EXEC`, with or without that clause.
    pub(super) is_batch: bool,
    /// Keys that a script or a `SORT` has used without naming them.
    pub(super) discovered: BTreeSet<SlotKey>,
    pub(super) modes: Modes,
}

/// A key's name in one slot. It stands for that name in every database of the slot.
pub(super) type SlotKey = (SlotId, Blob);

impl Transaction {
    /// Data commands and scripts. Blocking commands do not wait.
    pub fn new(commands: Vec<OwnedCommand>, checks: Vec<Check>, version: Version) -> Self {
        Self {
            commands,
            checks,
            version,
            once: None,
            is_batch: false,
            discovered: BTreeSet::new(),
            modes: Modes::spanning(Vec::new()),
        }
    }

    /// Lets it use these unsharded and mixed databases too. They ascend by number, and have their homes.
    #[must_use]
    pub fn with_unsharded(self, databases: Vec<Database>) -> Self {
        Self { modes: Modes::spanning(databases), ..self }
    }

    /// The slot of a key in a database that may lack its home.
    pub(super) fn slot_of(&self, database: Database, key: &[u8]) -> SlotId {
        self.modes.slot_of(database, key)
    }

    fn places_of<'a>(&self, command: &'a OwnedCommand) -> impl Iterator<Item = (SlotId, &'a [u8])> + use<'a> {
        places_of(command, Some(&self.modes))
    }

    /// As [`needs_copies`]. A slot cannot by itself move a key into or out of an unsharded database.
    fn needs_copies(&self, command: &OwnedCommand) -> Option<bool> {
        let crosses = named_destination(command.spec, command.argv()).is_some_and(|(to, _)| {
            let to = self.modes.route(to);
            to != command.database && !(to.is_sharded() && command.database.is_sharded())
        });
        if crosses { Some(true) } else { needs_copies(command) }
    }

    /// A `CO.EXEC` on several slots. Only in a partly sharded database may it lack `ONCE`.
    ///
    /// # Errors
    /// The text of the error reply.
    pub fn of_batch(request: &OwnedCommand) -> Result<Self, String> {
        let database = request.database;
        let argv = request.argv();
        let batch = Batch::parse(argv).map_err(|error| error.to_string())?;
        check_batch_across_slots(database, &batch).map_err(|error| error.to_string())?;
        let once = OnceRequest::of(database, argv, &batch).map(|once| (request.slots()[0], once));
        let check = |&(key, condition): &(&[u8], Condition<'_>)| {
            let test = match condition {
                Condition::Version(version) => Test::Version(version),
                Condition::Value(value) => Test::Value(value.into()),
                Condition::Held(token) => Test::Held(token),
            };
            Check { database, key: key.into(), test }
        };
        let commands = batch.commands.iter().map(|(spec, argv)| {
            OwnedCommand::new(spec, database, &argv.iter().collect::<Vec<_>>())
                .counting_as_use(request.counts_as_use)
        });
        let plain =
            Self::new(commands.collect(), batch.conditions.iter().map(check).collect(), Version::Resp2);
        Ok(Self { once, is_batch: true, ..plain })
    }

    pub(super) fn len_bytes(&self) -> usize {
        let value_bytes = |check: &Check| if let Test::Value(value) = &check.test { value.len() } else { 0 };
        self.commands.iter().map(OwnedCommand::len_bytes).sum::<usize>()
            + self.checks.iter().map(|check| check.key.len() + value_bytes(check)).sum::<usize>()
    }

    fn check_limits(&self) -> Result<(), String> {
        let keys = self.commands.iter().map(|command| keys_of(command).count()).sum::<usize>();
        if keys + self.checks.len() + self.discovered.len() > KEYS_MAX {
            return Err(too_many_keys());
        }
        if self.len_bytes() > BYTES_MAX {
            return Err(COMMANDS_TOO_LONG.into());
        }
        let mut commands = self.commands.iter();
        commands.try_for_each(|one| {
            check_divisible(one)?;
            check_uses_only_its_key(one.spec, one.argv()).map_err(|error| error.to_string())
        })
    }
}

/// Checks a command that may be divided into one command per key, each with a copy of its other arguments.
///
/// # Errors
/// The text of the error reply, if those commands together would exceed a limit.
pub fn check_divisible(command: &OwnedCommand) -> Result<(), String> {
    let spec = command.spec;
    let argv = command.argv();
    if !spec.flags.contains(Flags::BLOCKING) {
        return Ok(());
    }
    let keys: Vec<_> = spec.key_indices(argv).collect();
    let first = keys.first().copied().unwrap_or(0);
    let lists = if is_stream_read(spec) { 2 } else { 1 };
    let others = (0..first).chain(first + lists * keys.len()..argv.len());
    let other_bytes: usize = others.map(|index| argv.get(index).len() + size_of::<ArgRange>()).sum();
    match keys.len() {
        count if count > KEYS_MAX => Err(too_many_keys()),
        count if count > 1 && count * other_bytes > BYTES_MAX => Err(COMMANDS_TOO_LONG.into()),
        _ => Ok(()),
    }
}

fn too_many_keys() -> String {
    format!(
        crate::sharding_error!("LIMIT A transaction over several slots may name at most {} keys"),
        KEYS_MAX
    )
}

/// One slot's part.
#[derive(Default)]
pub(super) struct Share {
    pub(super) gather: Gather,
    pub(super) work: Work,
    /// Its work depends on what the slots have read.
    pub(super) is_staged: bool,
    /// In a plan by shards, all slots of the shard that it reads. Otherwise empty.
    pub(super) slots: Vec<SlotId>,
}

/// A command's place among the commands, or the reads, of a slot.
type Place = (SlotId, usize);

/// Where the reply to a command comes from.
enum Source {
    Known(Vec<u8>),
    One(Place),
    /// Each part, with the positions of its keys among the command's.
    Split(Merge, Vec<(Place, Vec<usize>)>),
    /// The replies to a stream read's checks, and its parts.
    Streams(Vec<Blob>, Vec<Place>),
    /// It is one of the others once these reads are answered.
    Composed(Vec<Place>),
    /// It is known once the copies have been computed.
    Copies,
}

/// See the module. It is made anew for each attempt.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) shares: BTreeMap<SlotId, Share>,
    sources: Vec<Source>,
    pub(super) is_read_only: bool,
    /// The commands on copies can run on [placeholders](super::carry).
    pub(super) uses_placeholders: bool,
    kept_bytes_max: usize,
}

pub(super) fn keys_of(command: &OwnedCommand) -> impl Iterator<Item = &[u8]> {
    let argv = command.argv();
    command.spec.key_indices(argv).map(move |index| argv.get(index))
}

/// The keys of a command with their slots, and its destination if that is in another database.
pub(super) fn places_of<'a>(
    command: &'a OwnedCommand,
    modes: Option<&Modes>,
) -> impl Iterator<Item = (SlotId, &'a [u8])> + use<'a> {
    let destination = modes.zip(named_destination(command.spec, command.argv()));
    let destination = destination.map(|(modes, (database, key))| (modes.slot_of(database, key), key));
    keys_of(command).map(|key| (command.database.slot_of(key), key)).chain(destination)
}

fn may_write(command: &OwnedCommand) -> bool {
    command.spec.flags.contains(Flags::WRITE)
        || matches!(command.spec.id, CommandId::Eval | CommandId::EvalSha | CommandId::FCall)
}

fn has_one_slot(command: &OwnedCommand) -> bool {
    command.slots().windows(2).all(|pair| pair[0] == pair[1])
}

/// Whether a command runs on copies. `None` if it does only when another command uses one of its keys.
pub(super) fn needs_copies(command: &OwnedCommand) -> Option<bool> {
    match command.spec.id {
        CommandId::Sort | CommandId::SortRo if looks_up_keys(command.spec, command.argv()) => Some(true),
        // A command without keys is malformed, and only needs its error.
        _ if command.spec.group_id() == Group::Scripting || keys_of(command).next().is_none() => Some(true),
        _ if command.spec.merge != Merge::None || has_one_slot(command) => Some(false),
        _ => composed::reads_of(command).is_none().then_some(true),
    }
}

/// Which commands run on copies, and the keys that they need.
fn on_copies(transaction: &Transaction) -> (Vec<bool>, BTreeSet<(SlotId, &[u8])>) {
    let commands = &transaction.commands;
    let needs: Vec<_> = commands.iter().map(|command| transaction.needs_copies(command)).collect();
    let mut is_on_copies = vec![false; commands.len()];
    let mut copied = BTreeSet::new();
    if needs.iter().all(|needs| *needs == Some(false)) {
        return (is_on_copies, copied);
    }
    let mut users = BTreeMap::<_, BTreeSet<usize>>::new();
    for (index, command) in commands.iter().enumerate() {
        transaction.places_of(command).for_each(|key| _ = users.entry(key).or_default().insert(index));
    }
    let is_shared = |index: usize| transaction.places_of(&commands[index]).any(|key| users[&key].len() > 1);
    let mut next: Vec<_> =
        (0..commands.len()).filter(|at| needs[*at].unwrap_or_else(|| is_shared(*at))).collect();
    let mut keys: Vec<_> = transaction.discovered.iter().map(|(slot, key)| (*slot, &key[..])).collect();
    while !next.is_empty() || !keys.is_empty() {
        for index in next.drain(..).filter(|index| !std::mem::replace(&mut is_on_copies[*index], true)) {
            keys.extend(transaction.places_of(&commands[index]));
        }
        for key in keys.drain(..).filter(|key| copied.insert(*key)) {
            next.extend(users.get(&key).into_iter().flatten());
        }
    }
    (is_on_copies, copied)
}

impl Plan {
    /// # Errors
    /// The transaction exceeds a limit, or has a command that it may not have.
    pub(super) fn of(transaction: &Transaction) -> Result<Self, String> {
        transaction.check_limits()?;
        let Transaction { commands, checks, version, once, .. } = transaction;
        let mut plan = Self {
            is_read_only: once.is_none() && !commands.iter().any(may_write),
            kept_bytes_max: if once.is_some() { ONCE_KEPT_BYTES_MAX } else { KEPT_BYTES_MAX },
            ..Self::default()
        };
        let (is_on_copies, copied) = on_copies(transaction);
        plan.uses_placeholders = !copied.is_empty()
            && commands.iter().zip(&is_on_copies).all(|(command, is_on)| !is_on || ignores_values(command));
        let named = commands
            .iter()
            .flat_map(|command| transaction.places_of(command))
            .chain(checks.iter().map(|check| (check.slot(), check.key())));
        for (slot, key) in named.chain(copied.iter().copied()).collect::<BTreeSet<_>>() {
            let share = plan.shares.entry(slot).or_default();
            share.gather.keys.push(key.into());
            if copied.contains(&(slot, key)) {
                share.gather.copied.push(key.into());
                share.is_staged = true;
            }
        }
        if let Some((decider, _)) = once {
            plan.shares.entry(*decider).or_default();
        }
        if once.is_some() && plan.shares.len() > BATCH_SLOTS_MAX {
            return Err(format!(
                crate::sharding_error!("LIMIT CO.EXEC with ANYSLOT may name at most {} slots"),
                BATCH_SLOTS_MAX
            ));
        }
        for share in plan.shares.values_mut() {
            share.gather.version = *version;
            share.work.version = *version;
            share.work.refuses_locks = !transaction.is_batch;
        }
        for (index, check) in checks.iter().enumerate() {
            plan.share(check.slot()).gather.checks.push((index as u32, check.clone()));
        }
        for (command, is_on_copies) in commands.iter().zip(is_on_copies) {
            let source = if is_on_copies { Source::Copies } else { plan.place(command, *version) };
            plan.sources.push(source);
        }
        Ok(plan)
    }

    /// A plan with one share per shard, if the transaction only has reads that split by key, such as `MGET`. A share goes
    /// by its first slot. `shard_of` gives the slots of one shard the same number.
    pub(super) fn by_shards(
        transaction: &Transaction,
        shard_of: impl Fn(SlotId) -> Option<u64>,
    ) -> Option<Self> {
        let Transaction { commands, checks, is_batch, .. } = transaction;
        let splits = |command: &OwnedCommand| {
            matches!(command.spec.id, CommandId::MGet | CommandId::Exists | CommandId::Touch)
        };
        let keys: usize = commands.iter().map(|command| command.argv().len() - 1).sum();
        let is_small = keys <= KEYS_BY_SHARDS_MAX && transaction.len_bytes() <= BYTES_MAX;
        if *is_batch || !checks.is_empty() || !commands.iter().all(splits) || !is_small {
            return None;
        }
        let mut plan = Self { is_read_only: true, ..Self::default() };
        let mut first_slots = BTreeMap::new();
        for command in commands {
            let argv = command.argv();
            let mut parts = BTreeMap::<SlotId, (Vec<&[u8]>, Vec<usize>)>::new();
            for (position, key) in argv.skip(1).iter().enumerate() {
                let slot = command.database.slot_of(key);
                let first = *first_slots.entry(shard_of(slot)?).or_insert(slot);
                plan.shares.entry(first).or_default().slots.push(slot);
                let (args, positions) = parts.entry(first).or_insert_with(|| (vec![argv.get(0)], Vec::new()));
                args.push(key);
                positions.push(position);
            }
            let parts = parts.into_iter().map(|(first, (args, positions))| {
                let part = OwnedCommand::new(command.spec, command.database, &args);
                let reads = &mut plan.share(first).work.commands;
                reads.push(part.counting_as_use(command.counts_as_use));
                ((first, reads.len() - 1), positions)
            });
            let source = Source::Split(command.spec.merge, parts.collect());
            plan.sources.push(source);
        }
        Some(plan)
    }

    fn share(&mut self, slot: SlotId) -> &mut Share {
        self.shares.get_mut(&slot).expect("every key has a share")
    }

    fn place(&mut self, command: &OwnedCommand, version: Version) -> Source {
        if has_one_slot(command) {
            return Source::One(self.add(command.clone(), true));
        }
        if command.spec.merge != Merge::None {
            return self.split(command);
        }
        let reads = composed::reads_of(command).expect("any other command runs on copies");
        if reads.is_empty() {
            return self.compose(command, Vec::new(), version);
        }
        // Its second round needs held keys.
        self.is_read_only = false;
        let add_read = |read: OwnedCommand| {
            let slot = read.slots()[0];
            let share = self.share(slot);
            share.is_staged = true;
            share.gather.reads.push(read);
            (slot, share.gather.reads.len() - 1)
        };
        Source::Composed(reads.into_iter().map(add_read).collect())
    }

    /// Adds a command whose keys are in one slot.
    fn add(&mut self, command: OwnedCommand, needs_reply: bool) -> Place {
        let slot = command.slots()[0];
        let kept_bytes_max = self.kept_bytes_max;
        let work = &mut self.share(slot).work;
        work.commands.push(command);
        if needs_reply {
            work.kept_bytes_max = kept_bytes_max;
        }
        (slot, work.commands.len() - 1)
    }

    fn split(&mut self, command: &OwnedCommand) -> Source {
        let spec = command.spec;
        let argv = command.argv();
        let mut by_slot = BTreeMap::<SlotId, (Vec<&[u8]>, Vec<usize>)>::new();
        for (position, index) in spec.key_indices(argv).enumerate() {
            let part = by_slot
                .entry(command.database.slot_of(argv.get(index)))
                .or_insert_with(|| (vec![argv.get(0)], Vec::new()));
            part.0.extend(argv.skip(index).iter().take(spec.keys.step.into()));
            part.1.push(position);
        }
        let parts = by_slot.into_values().map(|(args, positions)| {
            let part =
                OwnedCommand::new(spec, command.database, &args).counting_as_use(command.counts_as_use);
            (self.add(part, spec.merge != Merge::Ok), positions)
        });
        match (spec.merge, parts.collect()) {
            (Merge::Ok, _) => Source::Known(b"+OK\r\n".to_vec()),
            (rule, parts) => Source::Split(rule, parts),
        }
    }

    fn compose(&mut self, command: &OwnedCommand, found: Vec<Blob>, version: Version) -> Source {
        match composed::parts_of(command, &found, version) {
            Parts::Known(writes, reply) => {
                writes.into_iter().for_each(|write| _ = self.add(write, false));
                Source::Known(reply)
            }
            Parts::One(part) => Source::One(self.add(part, true)),
            Parts::Streams(parts) => {
                Source::Streams(found, parts.into_iter().map(|part| self.add(part, true)).collect())
            }
        }
    }

    /// Turns the composed commands into work. `reads` has each slot's replies to its reads.
    pub(super) fn resolve(&mut self, transaction: &Transaction, reads: &BTreeMap<SlotId, Vec<Blob>>) {
        for (index, command) in transaction.commands.iter().enumerate() {
            if let Source::Composed(places) = &self.sources[index] {
                let found = places.iter().map(|place| reply_at(reads, *place).into()).collect();
                self.sources[index] = self.compose(command, found, transaction.version);
            }
        }
    }

    /// The commands that run on copies.
    pub(super) fn commands_on_copies(&self, transaction: &Transaction) -> Vec<OwnedCommand> {
        let commands = transaction.commands.iter().zip(&self.sources);
        commands
            .filter(|(_, source)| matches!(source, Source::Copies))
            .map(|(command, _)| command.clone())
            .collect()
    }

    /// Takes the result of those commands.
    pub(super) fn add_changes(&mut self, Changes { replies, effects, events }: Changes) {
        let sources = self.sources.iter_mut().filter(|source| matches!(source, Source::Copies));
        sources.zip(replies).for_each(|(source, reply)| *source = Source::Known(reply));
        effects.into_iter().for_each(|(slot, effects)| self.share(slot).work.effects = effects);
        events.into_iter().for_each(|event| self.share(event.slot).work.events.push(event));
    }

    /// For a `ONCE` request, the slot of each command.
    pub(super) fn order(transaction: &Transaction) -> Vec<SlotId> {
        let commands = transaction.commands.iter().filter(|_| transaction.once.is_some());
        commands.map(|command| command.slots()[0]).collect()
    }

    /// The reply to each command. `executed` has each slot's replies to its work.
    pub(super) fn replies(
        &mut self,
        transaction: &Transaction,
        executed: &BTreeMap<SlotId, Vec<Blob>>,
    ) -> Vec<Vec<u8>> {
        let at = |place| reply_at(executed, place);
        let version = transaction.version;
        let reply_of = |(source, command): (Source, &OwnedCommand)| match source {
            Source::Known(reply) => reply,
            Source::One(place) => at(place).to_vec(),
            Source::Split(rule, parts) => {
                let parts: Vec<_> =
                    parts.into_iter().map(|(place, keys)| (at(place).to_vec(), keys)).collect();
                merge(rule, version, &parts)
            }
            Source::Streams(checks, parts) => {
                let replies = checks
                    .iter()
                    .map(|reply| &reply[..])
                    .chain(parts.into_iter().map(|place| reply_at(executed, place)));
                composed::stream_reply(command, version, replies)
            }
            Source::Composed(_) | Source::Copies => unreachable!("it was resolved before the commit"),
        };
        std::mem::take(&mut self.sources).into_iter().zip(&transaction.commands).map(reply_of).collect()
    }
}

fn reply_at(replies: &BTreeMap<SlotId, Vec<Blob>>, (slot, index): Place) -> &[u8] {
    replies.get(&slot).and_then(|replies| replies.get(index)).map_or(REPLY_LOST, |reply| reply)
}
