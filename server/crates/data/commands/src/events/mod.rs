//! Keyspace events: what `notify-keyspace-events` publishes.
//!
//! Command handlers know nothing about events. While events are enabled, the effect sink notes which keys change and
//! how. After each command, a table of rules turns those changes into Redis' event names. The shard keeps the events
//! until the write is committed.

mod rules;

use std::borrow::Cow;
use std::collections::BTreeSet;

use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, SlotId};

use crate::data::coordination::execute_batch;
use crate::data::exec::{Exec, execute, finish};
use crate::effect::{Aspect, Cause, Change, EffectSink};
use crate::event_classes::{Class, EventClasses};
use crate::keyspace::tables::Tables;

/// Something that has happened to a key.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct KeyEvent {
    /// The key's slot.
    pub slot: SlotId,
    database: Database,
    key: Box<[u8]>,
    /// In either case, because it may be the name of a command.
    name: Cow<'static, str>,
}

impl KeyEvent {
    /// The key that it is about.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// Calls `publish` with the channel and the payload of each message that announces the event.
    pub fn messages(&self, classes: EventClasses, mut publish: impl FnMut(&[u8], &[u8])) {
        let name = self.name.to_ascii_lowercase();
        let (key, name) = (&*self.key, name.as_bytes());
        for (class, prefix, suffix, payload) in
            [(Class::Keyspace, "keyspace", key, name), (Class::Keyevent, "keyevent", name, key)]
        {
            if classes.has(class) {
                let mut channel = format!("__{prefix}@{}__:", self.database.get()).into_bytes();
                channel.extend_from_slice(suffix);
                publish(&channel, payload);
            }
        }
    }
}

/// As [`execute`], and returns the events of the command, for the classes that are set in its effect sink.
#[inline(never)]
pub fn execute_with_events(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Vec<KeyEvent> {
    if !exec.effects.event_classes().is_enabled() {
        execute(spec, exec, argv);
        return Vec::new();
    }
    if spec.id == CommandId::CoExec {
        // Each command of a batch sends its own events.
        let start = exec.reply.out.len();
        let mut events = Vec::new();
        let outcome = execute_batch(exec, argv, &mut |spec, exec, argv| {
            events.extend(execute_with_events(spec, exec, argv))
        });
        finish(exec, start, outcome);
        return events;
    }
    let earlier = take_removal_events(exec.effects, exec.tables);
    let classes = exec.effects.event_classes();
    let database = exec.database;
    let is_write = spec.flags.contains(Flags::WRITE);
    let mut missing = Vec::new();
    let mut existing = BTreeSet::new();
    if classes.has(if is_write { Class::New } else { Class::Miss }) {
        for key in spec.key_indices(argv).map(|index| argv.get(index)) {
            let slot = exec.tables.modes.slot_of(database, key);
            let tables = &*exec.tables;
            if !tables.local_slots().has(slot) {
                continue;
            }
            match tables.peek(tables.key_at(slot, database, key), key, exec.now.unix_ms) {
                Some(_) => _ = existing.insert((database, key)),
                None => missing.push((slot, key)),
            }
        }
    }
    let misses = exec.tables.counters().misses;
    execute(spec, exec, argv);

    let mut changes = exec.effects.take_changes();
    let mut events = Events { classes, tables: exec.tables, list: earlier };
    events.add_removals(&changes);
    changes.retain(|change| change.cause == Cause::Command);
    if is_write {
        for change in changes.iter().filter(|_| classes.has(Class::New)) {
            if events.exists(change) && existing.insert((change.database, &change.key)) {
                events.add(Class::New, "new", change);
            }
        }
        rules::apply(spec, argv, &changes, &mut events);
    } else if events.tables.counters().misses > misses {
        let miss =
            |(slot, key): (_, &[u8])| KeyEvent { slot, database, key: key.into(), name: "keymiss".into() };
        events.list.extend(missing.into_iter().map(miss));
    }
    events.list
}

/// Returns the events of what has expired or been evicted between commands, and forgets all other changes.
pub fn take_removal_events(effects: &mut EffectSink, tables: &Tables) -> Vec<KeyEvent> {
    let mut events = Events { classes: effects.event_classes(), tables, list: Vec::new() };
    events.add_removals(&effects.take_changes());
    events.list
}

/// Collects the events of the enabled classes.
struct Events<'a> {
    classes: EventClasses,
    tables: &'a Tables,
    list: Vec<KeyEvent>,
}

impl Events<'_> {
    fn add(&mut self, class: Class, name: &'static str, change: &Change) {
        if self.classes.has(class) {
            self.list.push(KeyEvent {
                slot: change.slot,
                database: change.database,
                key: change.key.clone(),
                name: name.into(),
            });
        }
    }

    fn add_if(&mut self, aspect: Aspect, class: Class, name: &'static str, change: &Change) {
        if change.has(aspect) {
            self.add(class, name, change);
        }
    }

    fn exists(&self, change: &Change) -> bool {
        let hash = self.tables.hasher().hash(&change.key);
        self.tables.table(change.slot, change.database).get(hash, &change.key).is_some()
    }

    /// Adds `del` if the key is gone. Returns whether it is.
    fn add_del_if_gone(&mut self, change: &Change) -> bool {
        let is_gone = !self.exists(change);
        if is_gone {
            self.add(Class::Generic, "del", change);
        }
        is_gone
    }

    fn add_removals(&mut self, changes: &[Change]) {
        for change in changes {
            match change.cause {
                Cause::Command => {}
                Cause::Eviction => self.add(Class::Evicted, "evicted", change),
                Cause::Expiry if change.has(Aspect::ItemsRemoved) => {
                    self.add(Class::Hash, "hexpired", change);
                    self.add_del_if_gone(change);
                }
                // A stream has forgotten messages.
                Cause::Expiry if !change.has(Aspect::Deleted) => {}
                Cause::Expiry => self.add(Class::Expired, "expired", change),
            }
        }
    }
}
