//! `backup`, `restore` and `export`. `docs/backup.md` has the format, and decision 43 the design.

pub mod create;
pub mod export;
mod manifest;
mod meter;
mod partial;
pub mod restore;
mod signal;
mod slots;
mod snapshot;
mod spool;
mod verify;
