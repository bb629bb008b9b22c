//! Waits for keys of other nodes.
//!
//! | module | job |
//! |---|---|
//! | `offers` | waits for an offer, at the client's node and at the primary |
//! | `coordination` | a relayed `CO.LOCK` or `CO.WATCH` |
//! | `background` | many of those for one connection |

pub(crate) mod background;
pub(crate) mod coordination;
pub(crate) mod offers;
