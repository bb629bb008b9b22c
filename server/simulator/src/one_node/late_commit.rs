//! A transaction that commits on one shard before a checkpoint, and on the other during its seal. Few seeds get there.

use carousel_commands::Now;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::{LockRequest, Shard};

use super::commands::{append_on, slots};
use super::life::{Order, World};
use super::seat::{Died, Seat};
use super::state::states_of;

const SHARDS: [ShardId; 2] = [ShardId(0), ShardId(1)];
/// More steps than a checkpoint takes if nothing holds it up.
const STEPS: usize = 2000;

#[test]
fn a_seal_covers_the_transactions_that_are_running() {
    assert_eq!(restart_after_late_commit(Order::Right), Ok(()));
}

#[test]
fn a_seal_that_takes_its_position_early_is_found() {
    let error = restart_after_late_commit(Order::SealEarly).unwrap_err();
    assert!(error.starts_with(&format!("slot {} ", slot_on(SHARDS[1]))), "{error}");
}

/// Fails if the restart has lost a write.
fn restart_after_late_commit(order: Order) -> Result<(), String> {
    let mut world = World::new(1, order, false);
    world.shards = SHARDS.len() as u16;
    let (dir, mut seats) = world.start()?;
    assert!(commit_late(&mut world, &mut seats).is_ok(), "the disk has no faults");
    drop((seats, dir));
    world.storage.restart_process();
    world.start().map(drop)
}

fn commit_late(world: &mut World, seats: &mut [Seat]) -> Result<(), Died> {
    let now = world.now();
    let slots = SHARDS.map(slot_on);
    let id = seats[0].core.new_transaction();
    for (seat, slot) in seats.iter_mut().zip(slots) {
        assert_eq!(seat.core.transactions().try_lock(id, &LockRequest::Slots(vec![slot]), true), Ok(true));
    }
    // It writes only on the first shard, so the second logs its `Begin` with its `Commit`.
    seats[0].core.act(id, |core| append(core, now, slots[0]));
    let number = world.board.begin(world.shards);
    let commit = |world: &mut World, seats: &mut [Seat], at: usize| {
        let core = &mut seats[at].core;
        core.transactions().commit(id, &SHARDS, Some(number));
        core.transactions().unlock(id);
        // A restart that discards the transaction loses this write too.
        append(core, now, slots[at]);
        world.history.note(states_of(core), None);
        world.end_turn(seats, at)?;
        world.sync(&mut seats[at], at)
    };

    commit(world, seats, 0)?;
    advance_checkpoint(world, seats)?;
    assert_eq!(world.counts.checkpoints, 0, "the seal waits for the transaction");
    commit(world, seats, 1)?;
    advance_checkpoint(world, seats)?;
    assert_eq!(world.counts.checkpoints, 2);
    Ok(())
}

/// Takes one checkpoint as far as it can go.
fn advance_checkpoint(world: &mut World, seats: &mut [Seat]) -> Result<(), Died> {
    for _ in 0..STEPS {
        world.go_on_with_checkpoint(seats)?;
        if world.checkpoint.is_none() {
            break;
        }
    }
    Ok(())
}

fn slot_on(shard: ShardId) -> SlotId {
    slots().into_iter().find(|slot| ShardId::of_slot(*slot, SHARDS.len() as u16) == shard).unwrap()
}

fn append(core: &mut Shard, now: Now, slot: SlotId) {
    core.execute(now, append_on(slot).request(), &mut Vec::new(), |_| Ok(())).unwrap();
}
