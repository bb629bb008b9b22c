//! The next few requests of a connection, parsed ahead of their execution.
//!
//! A lookup in a big table has two or three cache misses, which are most of the cost of a pipelined request. Parsing a
//! window of requests first reveals their keys, so that all of them can be prefetched together.

use carousel_commands::KeyAt;
use carousel_protocol::command_table::{self, CommandSpec, Place};
use carousel_protocol::resp::{ArgRange, Argv, Parsed, ProtocolError, RequestParser};
use carousel_protocol::{Database, SlotId};
use carousel_settings::{Renames, Resolved};
use carousel_shard::command::OwnedCommand;

use crate::connection::buffers::reuse;
use crate::plan::first_slot;
use crate::worker::ShardHandle;

/// Requests parsed ahead.
const REQUESTS_MAX: usize = 16;

/// The parsed requests. Its buffers are reused for each window.
#[derive(Default)]
pub(super) struct Window {
    requests: Vec<Ahead>,
    args: Vec<Vec<ArgRange>>,
    keys: Vec<KeyAt>,
    /// The requests that use renamed commands, with the original names.
    translated: Vec<OwnedCommand>,
    /// Index in `args` of the request that is only partly parsed.
    begun: usize,
}

/// One request of the window.
#[derive(Clone, Copy)]
pub(super) struct Ahead {
    /// Where in the input it starts.
    start: usize,
    /// Where the next one starts.
    pub(super) end: usize,
    /// Its row of the command table.
    pub(super) spec: Option<&'static CommandSpec>,
    /// The slot of its first key.
    pub(super) slot: Option<SlotId>,
    source: Source,
}

/// Where the arguments of a request are.
#[derive(Clone, Copy)]
enum Source {
    Input,
    /// The request is inline, so they may be in the parser.
    Parser,
    /// At this index of [`Window::translated`].
    Translated(u8),
}

impl Ahead {
    /// Its length.
    pub(super) fn bytes(&self) -> usize {
        self.end - self.start
    }
}

/// Why a window ends.
pub(super) enum WindowEnd {
    /// It is full: there may be more requests.
    Full,
    /// At least this many bytes of the next request are missing.
    NeedInput(usize),
    /// The next bytes are not a valid request.
    Malformed(ProtocolError),
}

impl Window {
    /// Parses requests from `start` of `input`. With `alone` it parses only one, because that one may change the
    /// parser's limits.
    pub(super) fn parse(
        &mut self,
        parser: &mut RequestParser,
        input: &[u8],
        start: usize,
        alone: bool,
    ) -> WindowEnd {
        self.end();
        if self.begun > 0 {
            self.args.swap(0, std::mem::take(&mut self.begun));
        }
        let mut at = start;
        let requests_max = if alone { 1 } else { REQUESTS_MAX };
        while self.requests.len() < requests_max {
            let n = self.requests.len();
            let rest = &input[at..];
            if rest.is_empty() {
                return WindowEnd::NeedInput(1);
            }
            if n == self.args.len() {
                self.args.push(Vec::new());
            }
            match parser.parse(rest, &mut self.args[n]) {
                Ok(Parsed::Complete { consumed }) => {
                    // The words of an inline request may be in the parser's own memory: it must be the last parsed.
                    let inline = rest[0] != b'*';
                    let argv = if inline {
                        parser.argv(rest, &self.args[n])
                    } else {
                        Argv::new(rest, &self.args[n])
                    };
                    let spec = if argv.is_empty() { None } else { command_table::lookup(argv.get(0)) };
                    let slot = spec.and_then(|spec| first_slot(spec, argv));
                    let source = if inline { Source::Parser } else { Source::Input };
                    self.requests.push(Ahead { start: at, end: at + consumed, spec, slot, source });
                    at += consumed;
                    if inline {
                        return WindowEnd::Full;
                    }
                }
                Ok(Parsed::Incomplete { more }) => {
                    self.begun = n;
                    return WindowEnd::NeedInput(more);
                }
                Err(error) => return WindowEnd::Malformed(error),
            }
        }
        WindowEnd::Full
    }

    /// Applies `rename-command` to the parsed requests.
    #[inline(never)]
    pub(super) fn translate(&mut self, renames: &Renames, parser: &RequestParser, input: &[u8]) {
        for n in 0..self.len() {
            let (_, argv) = self.get(parser, input, n);
            if argv.is_empty() {
                continue;
            }
            let resolved = renames.resolve(argv);
            let request = &mut self.requests[n];
            match resolved {
                Resolved::Unchanged => {}
                Resolved::Unknown => {
                    request.spec = None;
                    request.slot = None;
                }
                Resolved::Translated(command) => {
                    request.spec = Some(command.spec);
                    request.slot = first_slot(command.spec, command.argv());
                    request.source = Source::Translated(self.translated.len() as u8);
                    self.translated.push(command);
                }
            }
        }
    }

    /// Discards the executed requests, and keeps the partly parsed one.
    #[inline]
    pub(super) fn end(&mut self) {
        self.args[..self.requests.len()].iter_mut().for_each(reuse);
        self.requests.clear();
        self.translated.clear();
    }

    /// The arguments of the partly parsed request.
    pub(super) fn begun(&mut self) -> &mut Vec<ArgRange> {
        &mut self.args[self.begun]
    }

    /// Bytes of that argument list.
    #[inline]
    pub(super) fn begun_bytes(&self) -> usize {
        self.args.get(self.begun).map_or(0, |args| args.len() * size_of::<ArgRange>())
    }

    /// Number of requests.
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Request `n`.
    #[inline]
    pub(super) fn ahead(&self, n: usize) -> Ahead {
        self.requests[n]
    }

    /// Request `n` and its arguments.
    #[inline]
    pub(super) fn get<'a>(
        &'a self,
        parser: &'a RequestParser,
        input: &'a [u8],
        n: usize,
    ) -> (Ahead, Argv<'a>) {
        let request = self.requests[n];
        let bytes = &input[request.start..request.end];
        let args = &self.args[n][..];
        let argv = match request.source {
            Source::Input => Argv::new(bytes, args),
            Source::Parser => parser.argv(bytes, args),
            Source::Translated(index) => self.translated[usize::from(index)].argv(),
        };
        (request, argv)
    }

    /// Prefetches the table memory for the window's keys, on each shard that is free.
    pub(super) fn prefetch(&mut self, input: &[u8], handle: &ShardHandle, database: Database) {
        if let [Ahead { spec: Some(spec), slot: Some(slot), .. }] = self.requests[..] {
            // With one request, deeper prefetching would only move the wait.
            let slot = database.place(slot);
            if let Some(shard) = handle.enter_if_free(handle.owner(slot)) {
                shard.core.prefetch_slot(slot, database);
                if shard.is_member() && spec.may_write() {
                    shard.core.slots.prefetch_write(slot);
                }
            }
            return;
        }
        // One bit per request. A key's shard is unpredictable, so a branch on it would often be mispredicted.
        let mut shards = [handle.id; REQUESTS_MAX];
        let mut left = 0u32;
        for (n, request) in self.requests.iter().enumerate() {
            if let Ahead { spec: Some(CommandSpec { place: Place::Key, .. }), slot: Some(slot), .. } =
                *request
            {
                shards[n] = handle.owner(database.place(slot));
                left |= 1 << n;
            }
        }
        while left != 0 {
            let shard = shards[left.ilog2() as usize];
            let mut own =
                left & (0..).zip(shards).fold(0, |bits, (n, of)| bits | u32::from(of == shard) << n);
            left &= !own;
            // One key is not worth a mutex.
            let Some(shard) = (own.count_ones() > 1).then(|| handle.enter_if_free(shard)).flatten() else {
                continue;
            };
            self.keys.clear();
            let mut written = [handle.first_slot(); REQUESTS_MAX];
            let mut writes = 0;
            while own != 0 {
                let n = own.trailing_zeros() as usize;
                own &= own - 1;
                if let Ahead { spec: Some(spec), slot: Some(slot), start, end, source: Source::Input } =
                    self.requests[n]
                    && let key = if spec.is_script() { 3 } else { spec.keys.first as usize }
                    && key < self.args[n].len()
                {
                    written[writes] = database.place(slot);
                    writes += usize::from(spec.may_write());
                    let argv = Argv::new(&input[start..end], &self.args[n]);
                    self.keys.push(shard.core.tables.key_at(database.place(slot), database, argv.get(key)));
                }
            }
            shard.core.prefetch(&self.keys);
            if shard.is_member() && database.home().is_none() {
                shard.core.slots.prefetch_led(written[..writes].iter().copied());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_long_requests_took_is_given_back_and_what_has_begun_stays() {
        let long = [b"*50001\r\n$6\r\nEXISTS\r\n".to_vec(), b"$1\r\nk\r\n".repeat(50_000)].concat();
        let whole = long.repeat(3);
        let cut = long.len() - 10;
        let input = [&whole[..], &long[..cut]].concat();
        let mut parser = RequestParser::new(Default::default());
        let mut window = Window::default();
        assert!(matches!(window.parse(&mut parser, &input, 0, false), WindowEnd::NeedInput(_)));
        assert_eq!((window.len(), window.get(&parser, &input, 2).1.len()), (3, 50_001));
        window.end();
        let kept = window.args.iter().filter(|args| args.capacity() > 10_000).count();
        assert_eq!(kept, 1, "of the one that has begun");
        let rest = window.parse(&mut parser, &long, 0, false);
        assert!(matches!(rest, WindowEnd::NeedInput(_)) && window.len() == 1);
        assert_eq!(window.get(&parser, &long, 0).1.len(), 50_001);
        window.end();
        assert!(window.args.iter().all(|args| args.capacity() < 10_000));
    }
}
