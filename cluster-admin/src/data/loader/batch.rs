//! Encoded requests, each with the slot and the database that it is for.

use std::ops::Range;

use carousel_protocol::resp::encode_request;
use carousel_protocol::resp::number::Decimal;
use carousel_protocol::{SlotId, key_slot};

/// A batch is sent when it reaches one of these.
const FULL_BYTES: usize = 256 * 1024;
const FULL_REQUESTS: usize = 4096;

/// The value of a key.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// The bytes of a string.
    String(&'a [u8]),
    /// A payload for `RESTORE`, with its footer.
    Payload(&'a [u8]),
}

/// Requests in the order in which they are sent.
#[derive(Default)]
pub struct Batch {
    bytes: Vec<u8>,
    pub(super) requests: Vec<Request>,
}

pub(super) struct Request {
    range: Range<usize>,
    pub(super) slot: SlotId,
    pub(super) database: u64,
}

/// The key that a request of [`Batch::put`] writes.
pub(super) struct Put<'a> {
    pub(super) database: u64,
    pub(super) key: &'a [u8],
    pub(super) expires_at_ms: Option<&'a [u8]>,
    pub(super) value: Value<'a>,
}

impl Batch {
    /// A batch that can fill up without growing.
    pub(super) fn with_room() -> Self {
        Self { bytes: Vec::with_capacity(FULL_BYTES + 4096), requests: Vec::with_capacity(FULL_REQUESTS) }
    }

    /// Adds a request that is routed by `key`.
    pub fn push(&mut self, database: u64, key: &[u8], args: &[&[u8]]) {
        self.push_to_slot(database, key_slot(key), args);
    }

    /// Adds a request for the node that leads `slot`.
    pub fn push_to_slot(&mut self, database: u64, slot: SlotId, args: &[&[u8]]) {
        let start = self.bytes.len();
        encode_request(&mut self.bytes, args);
        self.requests.push(Request { range: start..self.bytes.len(), slot, database });
    }

    /// Adds the request that gives `key` this value and expiry, whatever it holds now.
    pub fn put(&mut self, database: u64, key: &[u8], expires_at_ms: Option<u64>, value: Value<'_>) {
        // For RESTORE, 0 means no expiry.
        let at = expires_at_ms.map(|at_ms| Decimal::new(i64::try_from(at_ms.max(1)).unwrap_or(i64::MAX)));
        let mut push = |args: &[&[u8]]| self.push(database, key, args);
        match (value, at.as_deref()) {
            (Value::String(bytes), None) => push(&[b"SET", key, bytes]),
            (Value::String(bytes), Some(at)) => push(&[b"SET", key, bytes, b"PXAT", at]),
            (Value::Payload(payload), None) => push(&[b"RESTORE", key, b"0", payload, b"REPLACE"]),
            (Value::Payload(payload), Some(at)) => {
                push(&[b"RESTORE", key, at, payload, b"REPLACE", b"ABSTTL"]);
            }
        }
    }

    /// Adds an `EVAL` of `script`, whose arguments are a request of `other`. The first argument of that request is its key.
    pub(super) fn push_in_script(&mut self, script: &[u8], other: &Self, index: usize) {
        let Request { slot, database, .. } = other.requests[index];
        let request = arguments(other.encoded(index)).expect("the batch has encoded it");
        let call = [b"EVAL", script, b"1", request[1]];
        self.push_to_slot(database, slot, &[&call[..], &request].concat());
    }

    /// The number of requests.
    pub fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether it has no request.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether it should be sent before more is added.
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= FULL_BYTES || self.requests.len() >= FULL_REQUESTS
    }

    pub(super) fn byte_count(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn encoded(&self, index: usize) -> &[u8] {
        &self.bytes[self.requests[index].range.clone()]
    }

    /// Reads a request back. `None` if it is not one of [`Self::put`].
    pub(super) fn as_put(&self, index: usize) -> Option<Put<'_>> {
        let database = self.requests[index].database;
        let (key, value, expires_at_ms) = match arguments(self.encoded(index))?[..] {
            [b"SET", key, bytes] => (key, Value::String(bytes), None),
            [b"SET", key, bytes, _, at] => (key, Value::String(bytes), Some(at)),
            [b"RESTORE", key, _, payload, _] => (key, Value::Payload(payload), None),
            [b"RESTORE", key, at, payload, _, _] => (key, Value::Payload(payload), Some(at)),
            _ => return None,
        };
        Some(Put { database, key, expires_at_ms, value })
    }
}

/// The arguments of an encoded request. The protocol's parser is not used because it has size limits.
fn arguments(mut rest: &[u8]) -> Option<Vec<&[u8]>> {
    fn length(rest: &mut &[u8]) -> Option<usize> {
        let end = rest.iter().position(|byte| *byte == b'\r')?;
        let length = std::str::from_utf8(&rest[1..end]).ok()?.parse().ok()?;
        *rest = &rest[end + 2..];
        Some(length)
    }
    let mut args = Vec::new();
    for _ in 0..length(&mut rest)? {
        let bytes = length(&mut rest)?;
        args.push(&rest[..bytes]);
        rest = &rest[bytes + 2..];
    }
    Some(args)
}
