//! The error of feeds.

/// Why a feed cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// No node answers, or some slots are not served. An open feed waits instead.
    #[error("{0}")]
    Unavailable(String),
    /// The login is refused, the user lacks a permission, or a reply is malformed.
    #[error("{0}")]
    Refused(String),
    /// The server has no feeds: it is not Carousel, or its `CAROUSEL` command is disabled.
    #[error("{0}")]
    Unsupported(String),
    /// The cursor is of another cluster than the node at this address.
    #[error(
        "{0} belongs to another cluster than the one that was read before. It may have come back with an empty data directory"
    )]
    OtherSource(String),
    /// The keys of this database have been copied to other slots, so the order of their changes is lost.
    #[error(
        "database {0} has begun to change between sharded and unsharded, which a change feed cannot follow. When the change has \
         ended, start the feed without its cursor, and read the keys again"
    )]
    ModeChanged(u16),
}
