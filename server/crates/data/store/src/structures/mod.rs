//! The hash table and the collections. They are one module because each can contain the other.

pub(crate) mod collection;
mod directory;
pub(crate) mod entry;
pub(crate) mod expiring_hash;
pub(crate) mod graveyard;
pub(crate) mod keys;
pub(crate) mod list;
mod score_level;
mod score_order;
pub(crate) mod segment;
mod sorted;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(crate) mod table;
