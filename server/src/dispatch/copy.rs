//! `COPY`, `RENAME` and `RENAMENX` of big collections, in steps.
//!
//! A rename within a slot takes constant time. A copy, or a rename into another slot, goes item by item and can take
//! seconds. So the command locks its slots and copies one piece per event-loop iteration. Other slots stay available.
//!
//! The copy grows under an unused name in its destination slot, and is renamed when it is complete. If the disk fills
//! up before that, the partial copy is deleted and neither key has changed.

use std::borrow::Cow;

use carousel_commands::{
    Effect, EffectIter, EffectsBuf, ItemPosition, KeyPlace, SaidUse, Tracking, next_items,
};
use carousel_node::limits;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::{Database, SlotId, key_slot};
use carousel_runtime::current;
use carousel_shard::Shard;
use carousel_shard::command::OwnedCommand;
use carousel_shard::route::TRY_AGAIN;
use carousel_store::EntryRef;

use super::coordinator::{Coordinator, args_of};
use super::locks::Need;
use super::{cross, reply_of};
use crate::worker::Stopped;

/// Whether the key is big enough to be copied in steps.
pub(crate) fn takes_steps(core: &Shard, database: Database, key: &[u8]) -> bool {
    entry_of(core, key_slot(key), database, key).is_some_and(|entry| {
        ItemPosition::start_of(entry.value()).is_some() && entry.used_bytes() > limits::COPY_STEP_BYTES
    })
}

/// The LFU counter of a key that is about to be renamed, under an LFU policy. Effects do not carry the counter, and
/// without it a hot key would be among the first to be evicted under its new name.
pub(crate) async fn use_of_renamed(
    c: &mut Coordinator,
    command: &OwnedCommand,
) -> Result<Option<SaidUse>, Stopped> {
    if !matches!(command.spec.id, CommandId::Rename | CommandId::RenameNx)
        || !matches!(c.handle.node.settings().tracking(), Tracking::Frequency { .. })
    {
        return Ok(None);
    }
    let (database, key, now_ms) =
        (command.database, command.with_argv(|argv| argv.get(1).to_vec()), c.unix_ms);
    let slot = key_slot(&key);
    c.act(c.handle.owner(slot), move |_, core| {
        let at = core.tables.key_at(slot, database, &key);
        core.tables.begin_command(now_ms, false);
        core.tables.peek(at, &key, now_ms).and(core.tables.use_to_take_along(at, &key))
    })
    .await
}

/// Gives the new name the counter that [`use_of_renamed`] found, if the rename has happened.
pub(crate) async fn pass_use_on(
    c: &mut Coordinator,
    command: &OwnedCommand,
    used: SaidUse,
) -> Result<(), Stopped> {
    if use_of_renamed(c, command).await?.is_some() {
        return Ok(());
    }
    let (database, key) = (command.database, command.with_argv(|argv| argv.get(2).to_vec()));
    let (slot, now_ms) = (key_slot(&key), c.unix_ms);
    c.act(c.handle.owner(slot), move |_, core| {
        core.tables.begin_command(now_ms, false);
        core.tables.note_said(core.tables.key_at(slot, database, &key), &key, used);
    })
    .await
}

/// A key's entry, even if it has expired.
fn entry_of<'t>(core: &'t Shard, slot: SlotId, database: Database, key: &[u8]) -> Option<EntryRef<'t>> {
    core.tables.table(slot, database).get(core.tables.hasher().hash(key), key)
}

/// Executes a command that copies a key that [`takes_steps`]; returns its reply.
pub(crate) async fn in_steps(c: &mut Coordinator, command: &OwnedCommand) -> Result<Vec<u8>, Stopped> {
    let args = args_of(command);
    // Run the command on small stand-in keys to learn its effects.
    let (reply, groups, events) = cross::on_stand_ins(c, command, &args[1..3]).await?;
    let source: KeyPlace = (key_slot(&args[1]), command.database, args[1].clone().into());
    let (mut changes, mut grown) = (Vec::new(), None);
    for (slot, payload) in groups {
        let mut change = EffectsBuf::default();
        for effect in EffectIter::new(&payload) {
            let (database, effect) = effect.expect("own effects decode");
            match effect {
                // The copy.
                Effect::Set { key, value, expire_at_ms } if *value == *source.2 => {
                    let place = unused_place(c, (slot, database, key.into())).await?;
                    if let Err(text) = grow(c, command.spec, &source, &place).await? {
                        return fail(c, Some(place), &text).await;
                    }
                    change.push(database, &Effect::Rename { key: &place.2, database, to: key });
                    if expire_at_ms.is_some() {
                        change.push(database, &Effect::Expire { key, expire_at_ms });
                    }
                    grown = Some(place);
                }
                other => change.push(database, &other),
            }
        }
        changes.push((slot, change.take()));
    }
    match cross::apply_effects(c, command.spec, changes).await? {
        Ok(()) => c.queue_events(events).await.map(|()| reply),
        Err(text) => fail(c, grown, &text).await,
    }
}

/// Deletes the partial copy, and returns the error reply.
async fn fail(c: &mut Coordinator, grown: Option<KeyPlace>, text: &str) -> Result<Vec<u8>, Stopped> {
    if let Some((slot, database, key)) = grown {
        let mut change = EffectsBuf::default();
        change.push(database, &Effect::Delete { key: &key });
        let change = change.take();
        c.act(c.handle.owner(slot), move |handle, core| core.change(handle.now(), slot, &change)).await?;
    }
    Ok(reply_of(c.caller.version, |out| out.error(text)))
}

/// Copies a big collection to `place`, without its expiry. The inner error is the reply if space runs out. A partial
/// copy may remain then.
async fn grow(
    c: &mut Coordinator,
    spec: &'static CommandSpec,
    source: &KeyPlace,
    place: &KeyPlace,
) -> Result<Result<(), Cow<'static, str>>, Stopped> {
    let ([from, to], is_exec) = ([source.0, place.0].map(|slot| c.handle.owner(slot)), c.is_exec);
    let mut next = None;
    loop {
        let (of, at) = (source.clone(), place.clone());
        let Some((piece, behind)) = c.act(from, move |_, core| piece_of(core, &of, next, &at)).await? else {
            // The slot has changed its primary meanwhile.
            return Ok(Err(TRY_AGAIN.into()));
        };
        let (slot, names) = (place.0, 4 * (source.2.len() + place.2.len()));
        let grown = c.act(to, move |handle, core| {
            // Also reserve space for the effects that follow the last piece.
            let need = Need::of(spec, piece.len() + names + limits::COPY_STEP_BYTES);
            need.take(is_exec, handle, core)?;
            core.change(handle.now(), slot, &piece);
            Ok(())
        });
        if let Err(text) = grown.await? {
            return Ok(Err(text));
        }
        current::yield_now().await;
        next = behind;
        if next.is_none() {
            return Ok(Ok(()));
        }
    }
}

/// An unused key name in that slot and database. It need not hash to that slot, because it is gone before the unlock.
async fn unused_place(c: &mut Coordinator, (slot, database, near): KeyPlace) -> Result<KeyPlace, Stopped> {
    let shard = c.handle.owner(slot);
    c.act(shard, move |_, core| {
        let names = (0u32..).map(|number| [&near[..], b"\0copy", &number.to_le_bytes()].concat());
        let mut unused = names.filter(|name| entry_of(core, slot, database, name).is_none());
        (slot, database, unused.next().expect("a table has fewer keys than there are names").into())
    })
    .await
}

/// Encodes about [`limits::COPY_STEP_BYTES`] of a collection's items, starting at `from`, as effects on the destination
/// key. Also returns the position of the next piece. `None` if the collection no longer exists.
fn piece_of(
    core: &Shard,
    (slot, database, key): &KeyPlace,
    from: Option<ItemPosition>,
    (_, into, name): &KeyPlace,
) -> Option<(Vec<u8>, Option<ItemPosition>)> {
    let (hasher, value) = (core.tables.hasher(), entry_of(core, *slot, *database, key)?.value());
    let from = from.or(ItemPosition::start_of(value))?;
    let mut piece = EffectsBuf::default();
    let given = next_items(value, name, hasher, from, limits::COPY_STEP_BYTES, &mut |effect| {
        piece.push(*into, &effect);
    });
    Some((piece.take(), given?.next))
}
