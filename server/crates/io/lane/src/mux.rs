//! Several links on one connection, as a pure state machine.
//!
//! Each link behaves like a TCP connection of its own. A sender has at most [`WINDOW_BYTES`] on their way that the receiving shard has
//! not taken. So the connection can always be read, and a shard that takes nothing stops only its own link. Links with much to send
//! take turns.

use std::collections::VecDeque;
use std::task::Waker;

use bytes::Bytes;
use carousel_protocol::ShardId;
use litemap::LiteMap;

use crate::frame::{Frame, HEADER_BYTES, LinkNumber, Purpose};

/// As much as Linux lets a TCP connection have in flight by default.
const WINDOW_BYTES: usize = 4 << 20;
/// A link sends this much before the next one has its turn.
const TURN_BYTES: usize = 64 << 10;
/// [`Mux::transmit`] stops once it has this much.
const TRANSMIT_BYTES: usize = 256 << 10;
/// Copying less than this costs less than a send from two buffers.
const MOVED_BYTES_MIN: usize = 8 << 10;
/// An empty buffer of up to this size is used again, until the next [`Mux::tidy`].
const BUFFER_BYTES_KEPT: usize = 256 << 10;
/// Far more than two lanes need, even while their shards are too busy to drop the closed ones.
const LINKS_MAX: usize = 4096;

/// An end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The end of the primaries and callers, which opens the links.
    Dialler,
    /// The other end.
    Listener,
}

/// How far a link is in its life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LinkState {
    /// The other node has not answered yet.
    #[default]
    Opening,
    /// It carries bytes.
    Open,
    /// Either side has closed it, or its connection has ended.
    Closed,
}

/// What has arrived on a link.
#[derive(PartialEq, Eq, Debug)]
pub struct Input {
    /// The bytes since the last call.
    pub bytes: Vec<u8>,
    /// The state after those bytes.
    pub state: LinkState,
}

/// What a link has not sent yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Backlog {
    /// Bytes behind the buffer that is being sent.
    pub queued_bytes: usize,
    /// The longest single addition to those.
    pub longest_queued: usize,
    /// The longest single addition to the buffer that is being sent.
    pub longest_sending: usize,
    /// The memory of both buffers.
    pub memory_bytes: usize,
    /// If the other shard must take some bytes first: how many it has been sent so far.
    pub blocked_at: Option<u64>,
}

/// What a local shard must hear of.
pub(crate) enum Notice {
    Opened {
        link: LinkNumber,
        from: ShardId,
        to: ShardId,
        purpose: Purpose,
    },
    /// One of its replication links has bytes, or another state.
    Input(ShardId),
    /// The same for the link of calls that this task waits for.
    Wake(Waker),
}

/// The other side does not keep to the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Violation {
    #[error("a frame of an unknown kind")]
    Kind,
    #[error("a link that may not be opened")]
    Open,
    #[error("more bytes than a link's window")]
    Window,
}

#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    longest: usize,
}

/// Bytes that others may use too, or a [`Buffer`] that was queued before such.
struct Shared {
    bytes: Bytes,
    longest: usize,
}

#[derive(Default)]
struct End {
    shard: ShardId,
    purpose: Purpose,
    /// The task that waits for the input of calls.
    task: Option<Waker>,
    state: LinkState,
    queued: Buffer,
    sending: Buffer,
    /// These leave first. `sending` is empty meanwhile.
    shared: VecDeque<Shared>,
    /// So much of the first of those, or of `sending`, has been sent.
    offset: usize,
    sent: u64,
    credit: usize,
    /// It is in [`Mux::turns`].
    has_turn: bool,
    input: Vec<u8>,
    /// Bytes that the shard has taken, and that the sender has not been credited with.
    taken: usize,
}

impl End {
    #[inline]
    fn backlog(&self) -> Backlog {
        let mut backlog = Backlog {
            queued_bytes: self.queued.bytes.len(),
            longest_queued: self.queued.longest,
            longest_sending: self.sending.longest,
            memory_bytes: self.queued.bytes.capacity() + self.sending.bytes.capacity(),
            blocked_at: (self.credit == 0 && self.has_unsent()).then_some(self.sent),
        };
        for (place, Shared { bytes, longest }) in self.shared.iter().enumerate() {
            backlog.memory_bytes += bytes.len();
            if place == 0 {
                backlog.longest_sending = *longest;
            } else {
                backlog.queued_bytes += bytes.len();
                backlog.longest_queued = backlog.longest_queued.max(*longest);
            }
        }
        backlog
    }

    /// The rest of the bytes that are being sent.
    fn unsent(&self) -> &[u8] {
        &self.shared.front().map_or(&self.sending.bytes[..], |shared| &shared.bytes)[self.offset..]
    }

    fn has_unsent(&self) -> bool {
        !self.sending.bytes.is_empty() || !self.queued.bytes.is_empty() || !self.shared.is_empty()
    }

    fn ask_for_turn(&mut self, link: LinkNumber, turns: &mut VecDeque<LinkNumber>) {
        if self.has_unsent() && self.credit > 0 && !std::mem::replace(&mut self.has_turn, true) {
            turns.push_back(link);
        }
    }

    fn announce_input(&mut self, notify: &mut impl FnMut(Notice)) {
        if self.purpose == Purpose::Replication {
            notify(Notice::Input(self.shard));
        } else if let Some(task) = self.task.take() {
            notify(Notice::Wake(task));
        }
    }

    /// What has arrived stays, because a primary that has died may have acknowledged it.
    fn close(&mut self) {
        let input = std::mem::take(&mut self.input);
        let task = self.task.take();
        let Self { shard, purpose, .. } = *self;
        *self = Self { shard, purpose, task, state: LinkState::Closed, input, ..Self::default() };
    }
}

#[inline]
fn reuse(buffer: &mut Vec<u8>) {
    buffer.clear();
    if buffer.capacity() > BUFFER_BYTES_KEPT {
        *buffer = Vec::new();
    }
}

pub(crate) struct Mux {
    side: Side,
    /// A link is here until [`Self::remove`].
    links: LiteMap<LinkNumber, End>,
    last_opened: LinkNumber,
    /// Encoded frames other than `Data`. They leave first.
    control: Vec<u8>,
    turns: VecDeque<LinkNumber>,
    /// The part of a header that has arrived.
    header: Vec<u8>,
    /// The link of the `Data` frame that is arriving, and its missing bytes.
    arriving: (LinkNumber, usize),
    has_ended: bool,
    /// See [`Self::plain`].
    is_plain: bool,
}

impl Mux {
    pub(crate) fn new(side: Side) -> Self {
        let (links, last_opened, control, turns, header, arriving, has_ended) = Default::default();
        Self { side, links, last_opened, control, turns, header, arriving, has_ended, is_plain: false }
    }

    /// Carries one link of calls without frames, as the last release does. It has the default number, and no window.
    pub(crate) fn plain(side: Side) -> Self {
        let mut this = Self { is_plain: true, ..Self::new(side) };
        let end =
            End { purpose: Purpose::Calls, state: LinkState::Open, credit: usize::MAX, ..End::default() };
        this.links.insert(LinkNumber::default(), end);
        this
    }

    /// Adds a link from a local shard.
    pub(crate) fn open(&mut self, from: ShardId, to: ShardId, purpose: Purpose) -> LinkNumber {
        // After a wrap, the listener ends the connection.
        self.last_opened.0 = self.last_opened.0.wrapping_add(1);
        let link = self.last_opened;
        let mut end = End { shard: from, purpose, ..End::default() };
        if self.has_ended {
            end.close();
        } else {
            Frame::Open { from, to, purpose }.encode(link, &mut self.control);
        }
        self.links.insert(link, end);
        link
    }

    /// Queues bytes, unless the link is closed, and leaves an empty buffer in their place. Returns what was waiting before them.
    pub(crate) fn send(&mut self, link: LinkNumber, bytes: &mut Vec<u8>) -> Backlog {
        let end = self.links.get_mut(&link).expect("a link is here until it is removed");
        let before = end.backlog();
        if end.state != LinkState::Closed {
            end.queued.longest = end.queued.longest.max(bytes.len());
            if end.queued.bytes.is_empty() {
                std::mem::swap(&mut end.queued.bytes, bytes);
            } else {
                end.queued.bytes.extend_from_slice(bytes);
            }
            end.ask_for_turn(link, &mut self.turns);
        }
        reuse(bytes);
        before
    }

    /// As [`Self::send`], for bytes that others use too.
    pub(crate) fn send_shared(&mut self, link: LinkNumber, shared: Vec<Bytes>) -> Backlog {
        let end = self.links.get_mut(&link).expect("a link is here until it is removed");
        let before = end.backlog();
        if end.state != LinkState::Closed {
            let earlier = [&mut end.sending, &mut end.queued].map(std::mem::take);
            let earlier = earlier.map(|Buffer { bytes, longest }| Shared { bytes: bytes.into(), longest });
            let new = shared.into_iter().map(|bytes| Shared { longest: bytes.len(), bytes });
            end.shared.extend(earlier.into_iter().chain(new).filter(|shared| !shared.bytes.is_empty()));
            end.ask_for_turn(link, &mut self.turns);
        }
        before
    }

    pub(crate) fn backlog(&self, link: LinkNumber) -> Backlog {
        self.links[&link].backlog()
    }

    /// Takes what has arrived, unless that is more than `bytes_max`. Further input goes into the `spare` buffer.
    pub(crate) fn take_input(
        &mut self,
        link: LinkNumber,
        bytes_max: usize,
        mut spare: Vec<u8>,
    ) -> Option<Input> {
        let end = self.links.get_mut(&link).filter(|end| end.input.len() <= bytes_max)?;
        if end.state == LinkState::Open {
            end.taken += end.input.len();
            if end.taken >= WINDOW_BYTES / 4 {
                Frame::Credit(std::mem::take(&mut end.taken) as u32).encode(link, &mut self.control);
            }
        }
        reuse(&mut spare);
        Some(Input { bytes: std::mem::replace(&mut end.input, spare), state: end.state })
    }

    /// Has this task woken by the link's next input.
    pub(crate) fn await_input(&mut self, link: LinkNumber, task: &Waker) {
        let end = self.links.get_mut(&link).expect("a link is here until it is removed");
        end.task = Some(task.clone());
    }

    /// Closes a link, and drops its bytes of both directions.
    pub(crate) fn close(&mut self, link: LinkNumber) {
        let Some(end) = self.links.get_mut(&link) else { return };
        if end.state != LinkState::Closed {
            Frame::Close.encode(link, &mut self.control);
        }
        end.input = Vec::new();
        end.close();
    }

    pub(crate) fn is_closed(&self, link: LinkNumber) -> bool {
        self.links[&link].state == LinkState::Closed
    }

    /// Forgets a closed link.
    pub(crate) fn remove(&mut self, link: LinkNumber) {
        self.links.remove(&link);
    }

    /// Frees the empty buffers.
    pub(crate) fn tidy(&mut self) {
        for (_, End { queued, sending, input, .. }) in &mut self.links {
            let buffers = [&mut queued.bytes, &mut sending.bytes, input];
            buffers.into_iter().filter(|buffer| buffer.is_empty()).for_each(Vec::shrink_to_fit);
        }
    }

    /// If it has no links: the number of the last one that it had.
    pub(crate) fn unused_since(&self) -> Option<LinkNumber> {
        self.links.is_empty().then_some(self.last_opened)
    }

    /// Notes the end of the connection.
    pub(crate) fn end(&mut self, notify: &mut impl FnMut(Notice)) {
        self.has_ended = true;
        for (_, end) in &mut self.links {
            end.close();
            end.announce_input(notify);
        }
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.control.is_empty() || !self.turns.is_empty()
    }

    /// Appends the next bytes for the socket to `out`. A long buffer that comes last is not copied, but exchanged for the empty `rest`.
    pub(crate) fn transmit(&mut self, out: &mut Vec<u8>, rest: &mut Vec<u8>) {
        if self.is_plain {
            self.control.clear();
        } else if !self.control.is_empty() {
            out.append(&mut self.control);
        }
        while out.len() < TRANSMIT_BYTES
            && let Some(link) = self.turns.pop_front()
        {
            let Some(end) = self.links.get_mut(&link).filter(|end| end.has_turn) else { continue };
            if end.sending.bytes.is_empty() && end.shared.is_empty() {
                std::mem::swap(&mut end.sending, &mut end.queued);
            }
            let left = end.unsent().len();
            let is_moved = (MOVED_BYTES_MIN..=end.credit.min(TRANSMIT_BYTES)).contains(&left)
                && end.offset == 0
                && end.shared.is_empty()
                && end.queued.bytes.is_empty()
                && self.turns.is_empty();
            let bytes = if is_moved { left } else { left.min(end.credit).min(TURN_BYTES) };
            if !self.is_plain {
                Frame::Data(bytes as u32).encode(link, out);
            }
            if is_moved {
                std::mem::swap(&mut end.sending.bytes, rest);
            } else {
                out.extend_from_slice(&end.unsent()[..bytes]);
            }
            end.offset += bytes;
            end.sent += bytes as u64;
            end.credit -= bytes;
            if bytes == left {
                end.shared.pop_front();
                reuse(&mut end.sending.bytes);
                end.sending.longest = 0;
                end.offset = 0;
            }
            end.has_turn = false;
            end.ask_for_turn(link, &mut self.turns);
        }
    }

    /// Takes bytes from the socket. After an error, the connection must end.
    pub(crate) fn receive(
        &mut self,
        mut bytes: &[u8],
        notify: &mut impl FnMut(Notice),
    ) -> Result<(), Violation> {
        if self.is_plain {
            self.arriving.1 = bytes.len();
        }
        while !bytes.is_empty() {
            let (link, missing) = self.arriving;
            let wanted = if missing > 0 { missing } else { HEADER_BYTES - self.header.len() };
            let part;
            (part, bytes) = bytes.split_at(wanted.min(bytes.len()));
            if missing > 0 {
                self.arriving.1 -= part.len();
                self.receive_data(link, part, notify)?;
                continue;
            }
            if part.len() < HEADER_BYTES {
                self.header.extend_from_slice(part);
            }
            if let Ok(header) = part.try_into().or_else(|_| self.header[..].try_into()) {
                self.header.clear();
                let (frame, link) = Frame::decode(header).ok_or(Violation::Kind)?;
                self.receive_frame(link, frame, notify)?;
            }
        }
        Ok(())
    }

    fn receive_data(
        &mut self,
        link: LinkNumber,
        data: &[u8],
        notify: &mut impl FnMut(Notice),
    ) -> Result<(), Violation> {
        // The other side may not have heard yet that the link is closed.
        let Some(end) = self.links.get_mut(&link).filter(|end| end.state == LinkState::Open) else {
            return Ok(());
        };
        if end.taken + end.input.len() + data.len() > WINDOW_BYTES && !self.is_plain {
            return Err(Violation::Window);
        }
        if end.input.is_empty() {
            end.announce_input(notify);
        }
        end.input.reserve(data.len() + self.arriving.1.min(TURN_BYTES));
        end.input.extend_from_slice(data);
        Ok(())
    }

    fn receive_frame(
        &mut self,
        link: LinkNumber,
        frame: Frame,
        notify: &mut impl FnMut(Notice),
    ) -> Result<(), Violation> {
        match (frame, self.links.get_mut(&link).filter(|end| end.state != LinkState::Closed)) {
            (Frame::Open { from, to, purpose }, _) => {
                if self.side == Side::Dialler || link <= self.last_opened || self.links.len() >= LINKS_MAX {
                    return Err(Violation::Open);
                }
                self.last_opened = link;
                self.links.insert(
                    link,
                    End {
                        shard: to,
                        purpose,
                        state: LinkState::Open,
                        credit: WINDOW_BYTES,
                        ..End::default()
                    },
                );
                Frame::Credit(WINDOW_BYTES as u32).encode(link, &mut self.control);
                notify(Notice::Opened { link, from, to, purpose });
            }
            (Frame::Data(bytes), _) => self.arriving = (link, bytes as usize),
            (Frame::Credit(bytes), Some(end)) => {
                end.credit = end.credit.saturating_add(bytes as usize);
                end.ask_for_turn(link, &mut self.turns);
                if std::mem::replace(&mut end.state, LinkState::Open) == LinkState::Opening {
                    end.announce_input(notify);
                }
            }
            (Frame::Close, Some(end)) => {
                end.close();
                end.announce_input(notify);
            }
            (Frame::Credit(_) | Frame::Close, None) => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
