//! What a part borrows from its shard for one call.

use carousel_commands::Tables;

use crate::turn::Turn;
use crate::{ShardConfig, Slots};

/// The state that belongs to no single part.
pub(crate) struct Context<'a> {
    pub(crate) config: &'a ShardConfig,
    pub(crate) slots: &'a mut Slots,
    pub(crate) tables: &'a Tables,
    pub(crate) turn: &'a mut Turn,
}

/// The [`Context`] of a shard. A method would borrow the shard's parts too.
macro_rules! context {
    ($shard:expr) => {
        $crate::context::Context {
            config: &$shard.config,
            slots: &mut $shard.slots,
            tables: &$shard.tables,
            turn: &mut $shard.turn,
        }
    };
}
pub(crate) use context;
