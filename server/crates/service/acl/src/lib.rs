//! Users and their permissions: the rules of `ACL SETUSER`, and the check of a command against them.
//!
//! The control thread stores the users (`control/catalog/users`) and publishes them as a [`Table`]. The planner checks the
//! commands of a client whose user has any restriction.

#![allow(missing_docs, reason = "only the server uses this crate, and obvious items have no comment")]

mod absent;
mod check;
mod coordination;
mod databases;
mod denial;
pub mod file;
mod log;
mod selector;
mod table;
mod user;

pub use denial::Denial;
pub use log::{Context, DenialLog, Event, Reason};
pub use selector::{Selector, entries_in};
pub use table::{Account, Table};
pub use user::{DEFAULT_USER, RuleError, User, password_hash, user_name};
