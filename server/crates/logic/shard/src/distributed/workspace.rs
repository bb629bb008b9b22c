//! Executes commands over several slots on copies of their keys, where the coordinator is. Nothing real changes here.
//!
//! A script may use a key that was not copied. The run then becomes a *search*: its result will be discarded, and it only goes
//! on to find more such keys. The first searches take them for missing, which costs nothing. If that does not find them all,
//! later searches [fetch](Workspace::keys_to_fetch) their values one command at a time.
//!
//! A script may build a key from a random member, a random number or the time. So its runs draw the same, or each would find another key.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::data::exec::named_destination;
use carousel_commands::keyspace::modes::Modes;
use carousel_commands::{
    EffectIter, EffectSink, Exec, KeyEvent, LogRoom, Now, Tables, execute_with_events, join_payloads,
    looked_up_keys, looks_up_keys,
};
use carousel_protocol::command_table::{CommandId, Flags, Place};
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Database, SlotId};

use super::BYTES_MAX;
use super::message::{Action, Answer, Blob, Gather};
use super::plan::{SlotKey, places_of};
use crate::command::OwnedCommand;
use crate::{Refusal, RequestRules, ShardConfig};

const CHANGES_TOO_LONG: &str = crate::sharding_error!(
    "LIMIT The changes that this command sends between nodes exceed 64 MiB. Give its keys the same hash tag"
);
const NOT_ON_COPIES: &str =
    crate::sharding_error!("ERR CO.* commands cannot use the keys of a script or command over several slots");

const NOT_ACROSS_DATABASES: &str = "ERR A transaction or script over several databases cannot run CO.* commands, or commands on all keys. \
                                    Nothing was changed";

/// A search stops at this many keys, because a loop may not end without their real values.
const FOUND_KEYS_MAX: usize = 10_000;

/// See [`super::Next::Compute`].
pub struct Computation {
    /// To be executed in this order. Scripts are among them.
    pub commands: Vec<OwnedCommand>,
    /// The protocol version of their replies.
    pub version: Version,
    /// The first state of all random choices. It is the same in each run.
    pub seed: u64,
    /// What `TIME` answers in a script, once its keys have depended on something that changes.
    pub time: Option<Now>,
    pub(super) keys: BTreeSet<SlotKey>,
    /// A search needs the values of the keys that it finds.
    pub(super) fetches: bool,
    pub(super) copies: Vec<(SlotId, Blob)>,
    pub(super) modes: Modes,
}

impl Computation {
    /// The size of the values that were copied for it.
    pub fn copied_bytes(&self) -> usize {
        self.copies.iter().map(|(_, copies)| copies.len()).sum()
    }
}

/// The result of a [`Computation`].
pub struct Computed(pub(super) Result<Changes, Stop>);

pub(super) struct Changes {
    pub(super) replies: Vec<Vec<u8>>,
    pub(super) effects: BTreeMap<SlotId, Blob>,
    pub(super) events: Vec<KeyEvent>,
}

pub(super) enum Stop {
    /// The commands use these keys without naming them. They must run again with them.
    Needs(BTreeSet<SlotKey>),
    Refused(String),
}

/// The copies of a [`Computation`], and what has been done to them.
pub struct Workspace {
    now: Now,
    tables: Tables,
    effects: EffectSink,
    events: Vec<KeyEvent>,
    keys: BTreeSet<SlotKey>,
    /// The other keys that the commands have used.
    found: BTreeSet<SlotKey>,
    fetches: bool,
    databases: Vec<Database>,
    refusal: Option<String>,
    database_count: u16,
    value_bytes_max: usize,
    reply_bytes_max: usize,
}

/// Takes the copies of a computation.
pub(crate) fn new_workspace(
    config: &ShardConfig,
    tables: &mut Tables,
    effects: &EffectSink,
    rules: &RequestRules,
    now: Now,
    computation: &mut Computation,
) -> Workspace {
    let mut copied = Tables::for_copies(*tables.hasher());
    let mut changes = EffectSink::new();
    copied.producer_window = tables.producer_window;
    copied.modes = std::mem::take(&mut computation.modes);
    copied.set_bytes_max(Some(tables.bytes_max()));
    copied.set_dice(computation.seed);
    copied.begin_command(now.unix_ms, true);
    changes.set_recording(true);
    changes.set_event_classes(effects.event_classes());
    for (slot, copies) in std::mem::take(&mut computation.copies) {
        add_copies(&mut copied, slot, &copies);
    }
    Workspace {
        now,
        tables: copied,
        effects: changes,
        events: Vec::new(),
        keys: std::mem::take(&mut computation.keys),
        found: BTreeSet::new(),
        fetches: computation.fetches,
        databases: Vec::new(),
        refusal: None,
        database_count: config.options.databases,
        value_bytes_max: rules.value_bytes_max,
        reply_bytes_max: rules.reply_bytes_max,
    }
}

/// A slot sends a name's keys of all databases. During a change of mode, some of those belong in other slots.
fn add_copies(tables: &mut Tables, slot: SlotId, copies: &[u8]) {
    for (database, effect) in EffectIter::new(copies).map_while(Result::ok) {
        if effect.key().is_none_or(|key| tables.modes.slot_of(database, key) == slot) {
            tables.apply(slot, database, &effect);
        }
    }
}

impl Workspace {
    /// The databases that its commands have used, in the modes by which their keys were looked for.
    pub fn databases(&self) -> &[Database] {
        &self.databases
    }

    /// The time at which all its commands run.
    pub fn now(&self) -> Now {
        self.now
    }

    /// How many effects its commands have had.
    pub fn effect_count(&self) -> u64 {
        self.effects.pushed()
    }

    /// Whether further commands are of no use.
    pub fn is_stopped(&self) -> bool {
        self.refusal.is_some() || self.found.len() >= FOUND_KEYS_MAX
    }

    /// Whether it has taken keys for missing that may exist.
    pub fn is_guessing(&self) -> bool {
        !self.fetches && !self.found.is_empty()
    }

    /// Makes the whole transaction fail with this error. It only ends a search.
    pub fn refuse(&mut self, text: &str) {
        self.refusal.get_or_insert_with(|| text.into());
    }

    /// The steps that read the new keys of a command, if a search needs their values. The caller may leave them out.
    pub fn keys_to_fetch(&self, command: &OwnedCommand) -> Vec<(SlotId, Action)> {
        if !self.fetches {
            return Vec::new();
        }
        let keys = self.named_keys(command);
        let mut by_slot = BTreeMap::<_, Gather>::new();
        for (slot, key) in
            keys.into_iter().filter(|key| !self.keys.contains(key) && !self.found.contains(key))
        {
            // Without `Gather::keys`, the read does not wait for a key that is held.
            by_slot.entry(slot).or_default().copied.push(key);
        }
        by_slot.into_iter().map(|(slot, gather)| (slot, Action::Read(gather))).collect()
    }

    /// Takes the answer to one of those steps.
    pub fn add_fetched(&mut self, slot: SlotId, answer: &Answer) {
        if let Answer::Vote(vote) = answer {
            add_copies(&mut self.tables, slot, &vote.copies);
        }
    }

    /// Executes a data command, and appends its reply.
    pub fn execute(&mut self, command: &OwnedCommand, version: Version, out: &mut Vec<u8>) {
        let spec = command.spec;
        let argv = command.argv();
        let start = out.len();
        self.check_databases(command);
        self.check_keys(command);
        if spec.is_coordination() || self.is_stopped() {
            return ReplyWriter::new(out, version).error(NOT_ON_COPIES);
        }
        let bytes_left = BYTES_MAX.saturating_sub(self.effects.len_bytes());
        let room = |bytes| if bytes <= bytes_left { Ok(()) } else { Err(CHANGES_TOO_LONG) };
        let mut exec = Exec {
            now: self.now,
            tables: &mut self.tables,
            effects: &mut self.effects,
            reply: ReplyWriter::new(out, version).up_to(start + self.reply_bytes_max),
            slot: command
                .database
                .slot_of(spec.key_indices(argv).next().map_or(b"", |index| argv.get(index))),
            database: command.database.plain(),
            database_count: self.database_count,
            value_bytes_max: self.value_bytes_max,
            owned: &|_| true,
            room: LogRoom::new(&room),
            is_alone: true,
            looks_beyond_slot: true,
        };
        let events = execute_with_events(spec, &mut exec, argv);
        if exec.reply.is_over() {
            self.refuse("ERR the reply is too long");
        }
        if spec.flags.contains(Flags::WRITE) {
            self.events.extend(events);
        }
        if self.effects.len_bytes() > BYTES_MAX || self.tables.used_bytes_of_keys() > 16 * BYTES_MAX {
            self.refuse(CHANGES_TOO_LONG);
        }
    }

    fn named_keys(&self, command: &OwnedCommand) -> BTreeSet<SlotKey> {
        places_of(command, Some(&self.tables.modes)).map(|(slot, key)| (slot, key.into())).collect()
    }

    /// Records the databases of the command, and refuses one that copies cannot serve.
    fn check_databases(&mut self, command: &OwnedCommand) {
        let OwnedCommand { spec, database, .. } = *command;
        let destination =
            named_destination(spec, command.argv()).map(|(other, _)| self.tables.modes.route(other));
        for database in destination.into_iter().chain([database]) {
            if !self.databases.contains(&database) {
                self.databases.push(database);
            }
        }
        let names_its_keys =
            matches!(spec.place, Place::Key | Place::Blocking) && !spec.routes_by_other_than_keys();
        if self.tables.modes.route(database) != database {
            self.refuse(&Refusal::ModeChange(database).into_text());
        } else if command.home().is_some() && (spec.is_coordination() || !names_its_keys) {
            self.refuse(NOT_ACROSS_DATABASES);
        }
    }

    /// Records the keys of the command that were not copied.
    fn check_keys(&mut self, command: &OwnedCommand) {
        let spec = command.spec;
        let argv = command.argv();
        let mut used = self.named_keys(command);
        if matches!(spec.id, CommandId::Sort | CommandId::SortRo) && looks_up_keys(spec, argv) {
            match looked_up_keys(spec, command.database.plain(), argv, &self.tables, self.now.unix_ms) {
                Some(keys) => {
                    used.extend(keys.into_iter().map(|key| (command.database.slot_of(&key), Blob(key))))
                }
                None => self.refuse(crate::sharding_error!("LIMIT This SORT looks up too many keys")),
            }
        }
        self.found.extend(used.into_iter().filter(|key| !self.keys.contains(key)));
    }

    /// Ends the computation. `replies` has one reply for each of its commands, unless it is stopped.
    pub fn finish(self, replies: Vec<Vec<u8>>) -> Computed {
        if !self.found.is_empty() {
            return Computed(Err(Stop::Needs(self.found)));
        }
        if let Some(text) = self.refusal {
            return Computed(Err(Stop::Refused(text)));
        }
        let mut payloads = BTreeMap::<SlotId, Vec<&[u8]>>::new();
        self.effects.groups().for_each(|(slot, payload)| payloads.entry(slot).or_default().push(payload));
        let effects = payloads.into_iter().map(|(slot, parts)| (slot, Blob(join_payloads(&parts)))).collect();
        Computed(Ok(Changes { replies, effects, events: self.events }))
    }
}
