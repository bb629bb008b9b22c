//! Connections to nodes: the options for them, requests, and what a refusal means.

pub mod access;
pub mod ask;
pub mod code;
pub mod version;
pub mod wire;
