//! The settings that apply to each request.

use crate::limits;

/// See the module. The driver keeps them up to date.
#[derive(Clone, Copy)]
pub struct RequestRules {
    /// No further reply bytes are made for a client that has this many.
    pub reply_bytes_max: usize,
    /// The longest string that a command may make.
    pub value_bytes_max: usize,
    /// The setting `cross-slot` is `strict`.
    pub is_cross_slot_strict: bool,
    /// The version of the node's settings that they come from.
    pub version: u64,
}

impl Default for RequestRules {
    fn default() -> Self {
        Self {
            reply_bytes_max: limits::REPLY_BYTES_MAX,
            value_bytes_max: limits::BULK_BYTES_DEFAULT as usize,
            is_cross_slot_strict: false,
            version: 0,
        }
    }
}
