//! The messages that only peer protocol 11 has. The next release deletes this module, and retires the variants that carry them.

mod listing;
mod renewal;

pub(crate) use listing::SentListing;
pub(crate) use renewal::{BareCondition, BareRenewal};
