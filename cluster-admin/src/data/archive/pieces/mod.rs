//! Archive version 2, for buckets and for encryption: objects that never change. `docs/reference/backups.md` has the format.
//!
//! A *piece* has the changes and moments of some seconds, as sealed [frames](super::file). A piece that is a *base* has all keys instead.
//! Pieces are numbered without gaps. Two writers that continue the same piece choose the same name, so one of them fails.

mod format;
mod index;
mod read;
mod record;
#[cfg(test)]
mod tests;
mod upload;

pub(super) use self::index::{Index, has_pieces};
pub(super) use self::read::{PiecePoint, coverage, span};
pub(super) use self::record::Recorder;
