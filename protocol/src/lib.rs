//! What Carousel's crates share: identifiers, slots, the slot map, RESP, the command table and the
//! messages of the operators' interface. Everything here is pure: no socket, file, clock or randomness.

pub mod admin;
pub mod advice;
pub mod balance;
pub mod command_table;
pub mod databases;
#[doc(hidden)]
pub mod feed;
pub mod health;
pub mod ids;
mod key_crc;
pub mod locks;
pub mod mode_change;
pub mod note;
pub mod prefixes;
pub mod resp;
pub mod size;
mod slot_map;
pub mod text;
pub mod varint;
pub mod zone;

pub use ids::{Database, Epoch, Incarnation, NodeId, Position, Seq, ShardId, SlotId, has_hash_tag, key_slot};
pub use slot_map::{SlotMap, SlotRun};

/// What is added to a node's client port to get its peer port unless a setting says otherwise, as Redis does for its
/// cluster bus.
pub const PEER_PORT_OFFSET: u16 = 10_000;

/// The payload of an enum variant that no supported version sends. It has no value, so such a message does not decode.
///
/// Postcard names a variant by its position. So a variant that goes out of use becomes `RetiredN(Retired)`, where N is that position.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Retired {}
