//! Consistent states of the data: checkpoints of a node, and cuts of a cluster.

pub(crate) mod checkpoint;
pub(crate) mod checkpoint_policy;
pub(crate) mod cut;
pub(crate) mod error;
pub(crate) mod stored_moments;
pub(crate) mod sync;
