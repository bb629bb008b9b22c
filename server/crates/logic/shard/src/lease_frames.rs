//! What the two ends of a link tell each other about a [read lease](crate::read_lease).

use carousel_cluster::SlotMask;
use carousel_protocol::SlotId;
use serde::{Deserialize, Serialize};

/// From a primary to a replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum LeaseToReplica {
    /// Answers [`LeaseToPrimary::Request`]. It follows all earlier records on the link.
    Grant(Box<LeaseTerms>),
    /// Give the lease back. Answered by [`LeaseToPrimary::Return`].
    Recall,
    /// A blocked client has been offered an element of this key. Until it has taken that, only the primary may show the key.
    Offered(Vec<u8>),
}

/// What a read lease allows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LeaseTerms {
    /// The time of the request on the replica's clock, which also names the request.
    pub asked_ns: u64,
    /// For how long the lease lasts from then on.
    pub duration_ns: u64,
    /// The slots that it covers.
    pub slots: SlotMask,
    /// The number of the primary's latest offer. The lease covers no later attachment.
    pub last_attach: u64,
    /// The primary's wall clock when the request arrived.
    pub unix_ms: u64,
    /// The primary keeps track of the use of its keys, and so wants [`LeaseToPrimary::KeysRead`].
    pub wants_keys: bool,
}

/// From a replica to a primary.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum LeaseToPrimary {
    /// Asks for a lease, or for its renewal. A refusal is not answered.
    Request {
        /// See [`LeaseTerms::asked_ns`].
        asked_ns: u64,
    },
    /// The sender uses no grant that answers an earlier request on this link.
    Return,
    /// The sender's clients have read these keys.
    KeysRead(Vec<KeyRead>),
}

/// One read of a key at a replica.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct KeyRead {
    /// The slot that holds the key.
    pub slot: SlotId,
    /// The number of its database.
    pub database: u16,
    /// Its name.
    pub key: Vec<u8>,
}
