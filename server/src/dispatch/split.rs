//! Splits a command by the shards of its keys, and merges the replies.
//!
//! On a lone node a command may name keys of any slots. Each shard executes the part with its own keys. The caller
//! makes the parts atomic.

use std::collections::BTreeMap;

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_protocol::{Database, ShardId, SlotId, key_slot};
use carousel_shard::command::OwnedCommand;

pub(crate) use carousel_shard::merge::merge;

use crate::worker::ShardHandle;

/// A share starts with room for all keys of its command, up to this many.
const KEYS_RESERVED_MAX: usize = 32;

/// Groups items by the shard that owns their slot.
pub(crate) fn by_shard<T>(
    handle: &ShardHandle,
    things: impl IntoIterator<Item = T>,
    slot: impl Fn(&T) -> SlotId,
) -> BTreeMap<ShardId, Vec<T>> {
    let mut by_shard = BTreeMap::<_, Vec<_>>::new();
    for thing in things {
        by_shard.entry(handle.owner(slot(&thing))).or_default().push(thing);
    }
    by_shard
}

/// The part of a command that one shard executes.
pub(crate) struct Share {
    /// The shard.
    pub(crate) shard: ShardId,
    /// The request with this shard's keys only.
    pub(crate) request: OwnedCommand,
    /// Positions of those keys among all keys.
    pub(crate) keys: Vec<usize>,
    /// The slots of those keys, in their order.
    pub(crate) slots: Vec<SlotId>,
}

/// Splits a command by the shards of its keys. A command without keys goes to every shard.
pub(crate) fn split(
    spec: &'static CommandSpec,
    database: Database,
    argv: Argv<'_>,
    shard_count: u16,
) -> Vec<Share> {
    if spec.keys.first == 0 {
        let request = OwnedCommand::of(spec, database, argv);
        return (0..shard_count)
            .map(|shard| Share {
                shard: ShardId(shard),
                request: request.clone(),
                keys: Vec::new(),
                slots: Vec::new(),
            })
            .collect();
    }
    let step = usize::from(spec.keys.step);
    let keys_max = (argv.len() / step).min(KEYS_RESERVED_MAX);
    let mut parts: Vec<(ShardId, Arguments<'_>)> = Vec::new();
    for (n, i) in spec.key_indices(argv).enumerate() {
        let slot = key_slot(argv.get(i));
        let shard = ShardId::of_slot(slot, shard_count);
        let at = parts.iter().position(|part| part.0 == shard).unwrap_or_else(|| {
            parts.push((shard, Arguments::new(argv.get(0), keys_max, step)));
            parts.len() - 1
        });
        let part = &mut parts[at].1;
        part.args.extend((i..i + step).map(|i| argv.get(i)));
        part.keys.push(n);
        part.slots.push(slot);
    }
    let share = |(shard, Arguments { args, keys, slots }): (ShardId, Arguments<'_>)| Share {
        shard,
        request: OwnedCommand::new(spec, database, &args),
        keys,
        slots,
    };
    parts.into_iter().map(share).collect()
}

/// A share before it is encoded.
struct Arguments<'a> {
    args: Vec<&'a [u8]>,
    keys: Vec<usize>,
    slots: Vec<SlotId>,
}

impl<'a> Arguments<'a> {
    /// With room for `keys` keys of `step` arguments each.
    fn new(name: &'a [u8], keys: usize, step: usize) -> Self {
        let mut args = Vec::with_capacity(1 + keys * step);
        args.push(name);
        Self { args, keys: Vec::with_capacity(keys), slots: Vec::with_capacity(keys) }
    }
}
