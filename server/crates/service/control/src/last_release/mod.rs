//! The messages that only peer protocol 11 has. The next release deletes this module, and retires the variants that carry them.

mod renewal;

pub(crate) use renewal::{BareCondition, BareRenewal};
