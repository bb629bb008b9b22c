//! `COPY`, `RENAME` and `RENAMENX` of big collections, in steps.
//!
//! A rename within a slot takes constant time. A copy, or a rename into another slot, goes item by item and can take
//! seconds. So the command locks its slots and copies one piece per event-loop iteration. Other slots stay available.
//!
//! The copy grows under an unused name in its destination slot, and is renamed when it is complete. If the disk fills
//! up before that, the partial copy is deleted and neither key has changed.

use carousel_commands::{
    CommandError, Effect, EffectIter, EffectSink, EffectsBuf, Exec, ItemPosition, KeyEvent, KeyPlace,
    LogRoom, SaidUse, Tables, execute_with_events, next_items, partial_copy_name,
};
use carousel_node::limits;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{Database, SlotId, key_slot};
use carousel_shard::command::OwnedCommand;
use carousel_shard::route::TRY_AGAIN;
use carousel_shard::{Refusal, Shard};
use carousel_store::{KeyHasher, KeyRef, Scratch};

use super::reply_of;
use super::transaction::Transaction;
use super::transaction::footprint::Need;

/// Whether the key is big enough to be copied in steps.
pub(crate) fn takes_steps(core: &Shard, database: Database, key: &[u8]) -> bool {
    entry_of(core, key_slot(key), database, key)
        .is_some_and(|entry| entry.is_big() && entry.full_bytes() > limits::COPY_STEP_BYTES)
}

/// A key's entry, even if it has expired.
fn entry_of<'t>(core: &'t Shard, slot: SlotId, database: Database, key: &[u8]) -> Option<KeyRef<'t>> {
    core.tables.table(slot, database).get(core.tables.hasher().hash(key), key)
}

/// Executes a command that copies a key that [`takes_steps`], and returns its reply.
pub(crate) async fn in_steps(transaction: &mut Transaction, command: &OwnedCommand) -> Vec<u8> {
    transaction.prepare_to_wait();
    let mut partial = None;
    copy(transaction, command, &mut partial).await.unwrap_or_else(|refusal| {
        if let Some((slot, database, key)) = partial {
            let mut deletion = EffectsBuf::default();
            deletion.push(database, &Effect::Delete { key: &key });
            change(transaction, slot, &deletion.take());
        }
        reply_of(transaction.caller.version, |out| out.error(&refusal.into_text()))
    })
}

/// `partial` gets the place of the growing copy.
async fn copy(
    transaction: &mut Transaction,
    command: &OwnedCommand,
    partial: &mut Option<KeyPlace>,
) -> Result<Vec<u8>, Refusal> {
    if transaction.writes_lock(command) {
        return Err(Refusal::Answer(CommandError::WrongType.to_string()));
    }
    let name = command.argv().get(1);
    let now_ms = transaction.now.unix_ms;
    let source: KeyPlace = (key_slot(name), command.database, name.into());
    let used = use_of(transaction, &source).filter(|_| command.spec.id != CommandId::Copy);
    let (reply, effects, events) = on_stand_ins(transaction, command);
    let mut changes = Vec::new();
    let mut copied = None;
    for (slot, payload) in effects.groups() {
        let mut change = EffectsBuf::default();
        for effect in EffectIter::new(payload) {
            match effect.expect("own effects decode") {
                (database, Effect::Set { key, value, expire_at_ms }) if value == name => {
                    let place = partial.insert(unused_place(transaction, (slot, database, key.into())));
                    grow(transaction, &source, place).await?;
                    change.push(database, &Effect::Rename { key: &place.2, database, to: key });
                    if expire_at_ms.is_some() {
                        change.push(database, &Effect::Expire { key, expire_at_ms });
                    }
                    copied = Some((slot, database, key));
                }
                (database, other) => change.push(database, &other),
            }
        }
        changes.push((slot, change.take()));
    }
    for (slot, payload) in &changes {
        let need = Need { log_bytes: payload.len(), ..Need::default() };
        need.reserve(&mut transaction.handle.enter(transaction.handle.owner(*slot)), true)?;
    }
    changes.iter().for_each(|(slot, payload)| change(transaction, *slot, payload));
    for event in events {
        transaction.act(transaction.handle.owner(event.slot), |core| core.queue_events(vec![event]));
    }
    if let Some((used, (slot, database, key))) = used.zip(copied) {
        transaction.act(transaction.handle.owner(slot), |core| {
            core.tables.begin_command(now_ms, false);
            core.tables.note_said(core.tables.key_at(slot, database, key), key, used);
        });
    }
    Ok(reply)
}

fn change(transaction: &mut Transaction, slot: SlotId, payload: &[u8]) {
    let now = transaction.now;
    transaction.act(transaction.handle.owner(slot), |core| core.transactions().change(now, slot, payload));
}

/// The LFU counter of a key, under an LFU policy. Effects do not carry it, and without it a hot key would be among the first to
/// be evicted under its new name.
fn use_of(transaction: &mut Transaction, (slot, database, key): &KeyPlace) -> Option<SaidUse> {
    let now_ms = transaction.now.unix_ms;
    transaction.act(transaction.handle.owner(*slot), |core| {
        core.tables.begin_command(now_ms, false);
        core.tables.use_to_take_along(core.tables.key_at(*slot, *database, key), key)
    })
}

/// Executes a command as if each existing key were a string that holds its own name. Returns the reply, the effects and the
/// keyspace events.
fn on_stand_ins(
    transaction: &mut Transaction,
    command: &OwnedCommand,
) -> (Vec<u8>, EffectSink, Vec<KeyEvent>) {
    let handle = transaction.handle.clone();
    let now = transaction.now;
    let argv = command.argv();
    let mut tables =
        Tables::for_copies(KeyHasher::new(handle.enter_own().core.tables.hasher().hash(b"copies")));
    for key in [argv.get(1), argv.get(2)] {
        let slot = key_slot(key);
        let entered = handle.enter(handle.owner(slot));
        let core = &entered.core;
        // `COPY` can name a second database.
        for (database, _) in core.tables.tables_of(slot) {
            if let Some(entry) = core.tables.peek(core.tables.key_at(slot, database, key), key, now.unix_ms) {
                tables.apply(
                    slot,
                    database,
                    &Effect::Set { key, value: key, expire_at_ms: entry.expire_at_ms() },
                );
            }
        }
    }
    let mut out = Vec::new();
    let mut effects = EffectSink::new();
    effects.set_recording(true);
    effects.set_event_classes(handle.node.settings().notify_keyspace_events);
    let mut exec = Exec {
        now,
        tables: &mut tables,
        effects: &mut effects,
        reply: ReplyWriter::new(&mut out, transaction.caller.version),
        slot: key_slot(argv.get(1)),
        database: command.database,
        database_count: handle.node.settings().databases,
        value_bytes_max: handle.settings().bulk_bytes_max,
        owned: &|_| true,
        room: LogRoom::new(&|_| Ok(())),
        is_alone: true,
        looks_beyond_slot: true,
    };
    let events = execute_with_events(command.spec, &mut exec, argv);
    (out, effects, events)
}

/// Copies a big collection to `place`, without its expiry.
async fn grow(transaction: &mut Transaction, source: &KeyPlace, place: &KeyPlace) -> Result<(), Refusal> {
    let handle = transaction.handle.clone();
    let [from, to] = [source.0, place.0].map(|slot| handle.owner(slot));
    let mut next = None;
    loop {
        // The source is gone only if its slot has changed its primary.
        let piece = piece_of(&handle.enter(from).core, source, next, place);
        let (piece, behind) = piece.ok_or_else(|| Refusal::Unavailable(TRY_AGAIN.into()))?;
        if !transaction.has_begun {
            // It holds its locks, so it cannot wait for evictions.
            handle
                .enter(to)
                .make_room(handle.now(), &[place.0])
                .or_else(|refusal| if refusal.waits() { Ok(()) } else { Err(refusal) })?;
        }
        // Also reserve space for the effects that follow the last piece.
        let log_bytes = piece.len() + 4 * (source.2.len() + place.2.len()) + limits::COPY_STEP_BYTES;
        Need { log_bytes, grows: true, flushes: false }
            .reserve(&mut handle.enter(to), transaction.has_begun)?;
        change(transaction, place.0, &piece);
        transaction.yield_now().await;
        next = behind;
        if next.is_none() {
            return Ok(());
        }
    }
}

/// An unused key name in that slot and database. It need not hash to that slot, because it is gone before the unlock.
fn unused_place(transaction: &Transaction, (slot, database, near): KeyPlace) -> KeyPlace {
    let entered = transaction.handle.enter(transaction.handle.owner(slot));
    let core = &entered.core;
    let names = (0u32..).map(|number| partial_copy_name(&near, number));
    let mut unused = names.filter(|name| entry_of(core, slot, database, name).is_none());
    (slot, database, unused.next().expect("a table has fewer keys than there are names").into())
}

/// Encodes about [`limits::COPY_STEP_BYTES`] of a collection's items, starting at `from`, as effects on the destination
/// key. Also returns the position of the next piece. `None` if the collection no longer exists.
fn piece_of(
    core: &Shard,
    (slot, database, key): &KeyPlace,
    from: Option<ItemPosition>,
    (_, into, name): &KeyPlace,
) -> Option<(Vec<u8>, Option<ItemPosition>)> {
    let hasher = core.tables.hasher();
    let mut scratch = Scratch::new();
    let value = entry_of(core, *slot, *database, key)?.open(&mut scratch).value();
    let from = from.or(ItemPosition::start_of(value))?;
    let mut piece = EffectsBuf::default();
    let given = next_items(value, name, hasher, from, limits::COPY_STEP_BYTES, &mut |effect| {
        piece.push(*into, &effect);
    });
    Some((piece.take(), given?.next))
}
