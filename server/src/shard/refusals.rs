//! What a shard needs to know to refuse or redirect clients.

/// See the module.
#[derive(Default)]
pub(crate) struct Refusals {}
