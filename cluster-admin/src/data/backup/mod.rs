//! `backup` and `export`. `docs/operate/backup.md` has the format, and decisions 43 and 54 the design.

pub mod create;
pub mod export;
pub mod manifest;
pub mod repository;
pub mod snapshot;
pub mod spool;
