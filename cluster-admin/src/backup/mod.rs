//! `backup`, `restore` and `export`. `docs/backup.md` has the format, and decisions 43 and 54 the design.

pub mod create;
mod definitions;
pub mod export;
mod manifest;
pub mod meter;
pub mod partial;
pub mod restore;
pub mod signal;
pub mod snapshot;
mod spool;
mod verify;
