//! Decides from a primary's receipts what has become of the requests on one slot.

use std::collections::BTreeMap;

use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_shard::distributed::Blob;
use carousel_shard::receipts::{Inquiry, Settled};

const REPLY_LOST: &[u8] = b"-ERR the command was executed, but its reply was lost in a failover\r\n";

/// Requests on one slot that may have been executed.
pub(crate) struct Doubt {
    /// `None` if they have left no receipts.
    pub(crate) inquiry: Option<Inquiry>,
    /// The number of the last one that writes.
    pub(crate) last_write: Option<u64>,
    /// The highest W that one of them asks for.
    pub(crate) write_quorum: Option<u8>,
    /// When the first was sent, monotonic.
    pub(crate) sent_ns: u64,
    /// When its timeout began.
    pub(crate) since_ns: u64,
    pub(crate) was_asked: bool,
}

/// How a [`Doubt`] has ended.
pub(crate) struct Finding {
    replies: BTreeMap<u64, Blob>,
    /// The requests up to this one must not be repeated. A repeated read would see the writes that were sent after it.
    last_final: Option<u64>,
}

/// What to do with one request.
pub(crate) enum Verdict {
    Reply(Vec<u8>),
    SendAgain,
    Unknown,
}

impl Doubt {
    /// `settled` is the primary's answer, if there is one.
    pub(crate) fn end(self, settled: Option<Settled>, now_ns: u64) -> Finding {
        let is_complete = settled.as_ref().is_some_and(|settled| settled.is_complete(now_ns - self.sent_ns));
        let replies: BTreeMap<_, _> = settled.into_iter().flat_map(|settled| settled.replies).collect();
        let last_final = if is_complete { replies.keys().next_back().copied() } else { self.last_write };
        Finding { replies, last_final }
    }
}

impl Finding {
    /// The verdict on the request with this number and so many queued commands.
    pub(crate) fn verdict(&self, number: u64, queued: u32) -> Verdict {
        let mut found = self.replies.range(number..=number + u64::from(queued)).peekable();
        let mut reply = Vec::new();
        match found.peek() {
            None if Some(number) <= self.last_final => return Verdict::Unknown,
            None => return Verdict::SendAgain,
            Some((first, _)) if **first == number => {}
            Some(_) => ReplyWriter::new(&mut reply, Version::Resp2).array(found.clone().count()),
        }
        found.for_each(|(_, part)| reply.extend_from_slice(if part.is_empty() { REPLY_LOST } else { part }));
        Verdict::Reply(reply)
    }
}
