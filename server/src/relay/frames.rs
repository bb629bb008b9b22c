//! The frames on a [link of calls](super::link), in both directions.
//!
//! | bytes | field |
//! |---|---|
//! | 0..4 | length of the body, `u32` little endian |
//! | 4..12 | number of the call, `u64` little endian |
//! | 12.. | body: a [`Call`](super::message::Call) or a [`Response`](super::message::Response) in postcard |
//!
//! A call with the number 0 has no response. In the other direction, that number stands for an [`Offer`](super::message::Offer).

use bytes::Bytes;
use carousel_relay::append;
use carousel_shard::limits::SHARED_BYTES_MIN;
use serde::Serialize;

const HEADER_BYTES: usize = 12;
/// The room behind a long frame for the input that arrives with its end. Growing the buffer would copy the frame.
const SPARE_BYTES_MAX: usize = 4 << 20;

/// Appends a frame whose body has `payload_bytes` beside its short fields.
pub(super) fn push(out: &mut Vec<u8>, number: u64, body: &impl Serialize, payload_bytes: usize) {
    out.reserve(payload_bytes + 256);
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&number.to_le_bytes());
    append(out, body);
    let len = u32::try_from(out.len() - start - HEADER_BYTES).expect("requests and replies are below 4 GiB");
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

/// Appends the header of a frame whose body is in these parts.
pub(super) fn push_header(out: &mut Vec<u8>, number: u64, body: &[Bytes]) {
    let len = u32::try_from(body.iter().map(Bytes::len).sum::<usize>()).expect("requests are below 4 GiB");
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
}

pub(super) struct Frame<'a> {
    pub(super) number: u64,
    pub(super) body: &'a [u8],
}

/// The bytes that have arrived on a link.
#[derive(Default)]
pub(super) struct Incoming {
    bytes: Vec<u8>,
    /// The start of the next frame.
    start: usize,
}

impl Incoming {
    /// The buffer for the link's further input. It is empty unless all frames have been taken.
    pub(super) fn take_spare(&mut self) -> Vec<u8> {
        if self.start < self.bytes.len() { Vec::new() } else { std::mem::take(self).bytes }
    }

    /// Frees the memory of long frames that have been taken.
    pub(super) fn shrink(&mut self) {
        if self.start == self.bytes.len() && self.start >= SHARED_BYTES_MIN {
            *self = Self::default();
        }
    }

    pub(super) fn add(&mut self, bytes: Vec<u8>) {
        if self.start == self.bytes.len() {
            *self = Self { bytes, start: 0 };
        } else if !bytes.is_empty() {
            self.bytes.drain(..std::mem::take(&mut self.start));
            let frame_bytes = self.next_bytes();
            if self.bytes.capacity() < frame_bytes {
                self.bytes.reserve_exact(frame_bytes + frame_bytes.min(SPARE_BYTES_MAX) - self.bytes.len());
            }
            self.bytes.extend_from_slice(&bytes);
        }
    }

    /// The length of the next frame, or 0 if that is not known yet.
    pub(super) fn next_bytes(&self) -> usize {
        self.bytes[self.start..]
            .first_chunk()
            .map_or(0, |len| HEADER_BYTES + u32::from_le_bytes(*len) as usize)
    }

    pub(super) fn has_frame(&self) -> bool {
        (1..=self.bytes.len() - self.start).contains(&self.next_bytes())
    }

    pub(super) fn next(&mut self) -> Option<Frame<'_>> {
        let frame = self.bytes[self.start..].get(..self.next_bytes())?;
        let (number, body) = frame.get(4..)?.split_first_chunk()?;
        self.start += frame.len();
        Some(Frame { number: u64::from_le_bytes(*number), body })
    }

    /// Whether the next frame is long, and longer than what [`Self::next_shared`] would copy of later ones.
    pub(super) fn is_next_worth_sharing(&self) -> bool {
        self.next_bytes() >= SHARED_BYTES_MIN.max((self.bytes.len() - self.start) / 2)
    }

    /// As [`Self::next`], for a long frame. Its body keeps the buffer.
    pub(super) fn next_shared(&mut self) -> Option<(u64, Bytes)> {
        let body_start = self.start + HEADER_BYTES;
        let number = self.next()?.number;
        let Self { bytes, start: end } = std::mem::take(self);
        self.bytes = bytes[end..].to_vec();
        Some((number, Bytes::from(bytes).slice(body_start..end)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_arrive_whole_in_any_pieces() {
        let bodies = ["", "a", "longer than a header"];
        let mut bytes = Vec::new();
        for (number, body) in (0..).zip(bodies) {
            push(&mut bytes, number, &body, 0);
        }
        for piece_bytes in 1..=bytes.len() {
            let mut incoming = Incoming::default();
            let mut found = Vec::new();
            for piece in bytes.chunks(piece_bytes) {
                incoming.take_spare();
                incoming.add(piece.into());
                while incoming.has_frame() {
                    let Frame { number, body } = incoming.next().unwrap();
                    assert_eq!(postcard::from_bytes::<&str>(body).unwrap(), bodies[number as usize]);
                    found.push(number);
                }
                assert!(incoming.next().is_none());
            }
            assert_eq!(found, [0, 1, 2]);
        }
    }
}
