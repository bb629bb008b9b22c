//! Changes of the members and of their slots.

pub(crate) mod access;
pub mod address;
mod call;
pub(crate) mod cluster_tools;
pub(crate) mod create;
pub(crate) mod error;
pub(crate) mod failover;
pub(crate) mod founder;
pub(crate) mod grouping;
pub(crate) mod join;
pub(crate) mod meet;
pub(crate) mod moves;
mod planned_stop;
pub(crate) mod probe;
pub(crate) mod quorum;
pub(crate) mod recover_config;
pub(crate) mod reservation;
pub(crate) mod secret;
pub(crate) mod seeds;
pub(crate) mod signed;
pub(crate) mod sizes;
