//! Search: indexes of hashes and JSON documents, and the queries on them. See `docs/develop/search.md`, and decision 56.
//!
//! Each shard derives its [`Indexes`] from its own keys. A [`Request`] is executed at every shard for the slots that it
//! leads, and the [`Part`]s are joined into a [`Table`].
//!
//! The crate is pure. Long work is written as `async` functions, which count what they do and let a [`Scheduler`] pause
//! them. They reach the keys through a [`Host`], and hold nothing of it across a pause.

mod catalog;
mod column;
mod cursors;
mod definition;
mod document;
mod error;
mod execute;
mod expression;
mod geo;
mod host;
mod hybrid;
mod index;
mod info;
pub mod limits;
mod order;
mod pace;
mod part;
mod query;
mod quota;
mod request;
mod shard;
mod table;
mod tags;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod vector;
mod words;

pub use self::catalog::{Catalog, change_of};
pub use self::cursors::{Cursor, CursorRequest, Cursors};
pub use self::definition::Definition;
pub use self::error::Error;
pub use self::host::{Host, NoteChange};
pub use self::info::write_info;
pub use self::pace::{Pace, Paced, Pending, Scheduler};
pub use self::part::{Part, Selection, Statistics, Task};
pub use self::request::{Hybrid, Request};
pub use self::shard::{IndexUsage, Indexes, Reservation};
pub use self::table::Table;
pub use self::tags::{tags_task, write_tags};
