//! The frames on a shared connection. Numbers are little endian.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 1 | kind |
//! | 1 | 4 | the link's number, which the dialler counts up |
//! | 5 | 4 | a value that depends on the kind |
//!
//! | kind | frame | value |
//! |---|---|---|
//! | 1 | `Open` | the dialler's shard in the low half, the listener's in the high half |
//! | 2 | `Data` | the number of bytes that follow |
//! | 3 | `Credit` | the number of further bytes that the other side may send |
//! | 4 | `Close` | 0 |
//! | 5 | `Open`, for calls | as for 1 |

use carousel_protocol::ShardId;

pub(crate) const HEADER_BYTES: usize = 9;

/// A link's number on its connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct LinkNumber(pub(crate) u32);

/// What a link carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Purpose {
    /// A primary's records, and its replica's answers. Input is reported to the link's shard.
    #[default]
    Replication,
    /// A thread's calls to a shard, and the responses. Input wakes the task that has last [asked](crate::Link::poll_input) for it.
    Calls,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Frame {
    /// From the dialler. The listener answers with the first `Credit`.
    Open {
        from: ShardId,
        to: ShardId,
        purpose: Purpose,
    },
    Data(u32),
    Credit(u32),
    Close,
}

impl Frame {
    #[inline]
    pub(crate) fn encode(self, link: LinkNumber, out: &mut Vec<u8>) {
        let (kind, value) = match self {
            Self::Open { from, to, purpose } => {
                let kind = if purpose == Purpose::Replication { 1 } else { 5 };
                (kind, u32::from(from.0) | u32::from(to.0) << 16)
            }
            Self::Data(bytes) => (2, bytes),
            Self::Credit(bytes) => (3, bytes),
            Self::Close => (4, 0),
        };
        let [l0, l1, l2, l3] = link.0.to_le_bytes();
        let [v0, v1, v2, v3] = value.to_le_bytes();
        out.extend_from_slice(&[kind, l0, l1, l2, l3, v0, v1, v2, v3]);
    }

    /// `None` for an unknown kind.
    pub(crate) fn decode(header: [u8; HEADER_BYTES]) -> Option<(Self, LinkNumber)> {
        let [kind, l0, l1, l2, l3, value @ ..] = header;
        let value = u32::from_le_bytes(value);
        let open =
            |purpose| Self::Open { from: ShardId(value as u16), to: ShardId((value >> 16) as u16), purpose };
        let frame = match kind {
            1 => open(Purpose::Replication),
            2 => Self::Data(value),
            3 => Self::Credit(value),
            4 => Self::Close,
            5 => open(Purpose::Calls),
            _ => return None,
        };
        Some((frame, LinkNumber(u32::from_le_bytes([l0, l1, l2, l3]))))
    }
}
