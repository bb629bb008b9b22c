//! Users and their permissions: the rules of `ACL SETUSER`, and the check of a command against them.
//!
//! The control thread stores the users (`control/users`) and publishes them as a [`Table`]. The planner checks the
//! commands of a client whose user has any restriction.

mod check;
mod coordination;
pub(crate) mod file;
mod log;
mod selector;
mod table;
mod user;

pub(crate) use check::Denial;
pub(crate) use log::{Context, DenialLog, Event, Reason};
pub(crate) use selector::{Selector, entries_in};
pub(crate) use table::{Account, Table};
pub(crate) use user::{DEFAULT_USER, RuleError, User, hex, user_name};
