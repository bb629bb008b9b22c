//! Dump files, which are also what a primary sends to a new replica.
//!
//! ```text
//! file:   "REDIS" 4 digits or "VALKEY" 3 digits | records | 0xff | CRC-64 of all before (u64 LE, from version 5, 0 for none)
//! record: an opcode and its data, or: kind | key | value
//! ```
//!
//! A database selection applies to all later keys, and an expiry time to the next key.

mod members;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use members::MemberExpiries;
pub use read::{Entry, FileError, FileFault, FileReader, Record};
pub use write::FileWriter;

const HEADER_BYTES: usize = 9;

mod opcode {
    /// The lowest opcode of any product. Redis Enterprise numbers its own from here.
    pub(super) const LOWEST: u8 = 100;
    /// Redis only: id, count, field names.
    pub(super) const HASH_TEMPLATE: u8 = 242;
    /// Valkey only. Redis uses this number for the metadata of a key.
    pub(super) const SLOT_IMPORT: u8 = 243;
    pub(super) const SLOT_SIZES: u8 = 244;
    pub(super) const LIBRARY: u8 = 245;
    pub(super) const MODULE_DATA: u8 = 247;
    pub(super) const IDLE_TIME: u8 = 248;
    pub(super) const FREQUENCY: u8 = 249;
    pub(super) const AUX: u8 = 250;
    pub(super) const DATABASE_SIZES: u8 = 251;
    pub(super) const EXPIRY_MS: u8 = 252;
    pub(super) const EXPIRY_SECONDS: u8 = 253;
    pub(super) const DATABASE: u8 = 254;
    pub(super) const END: u8 = 255;
}
