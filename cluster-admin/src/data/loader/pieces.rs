//! Turns a value that is too large for one request into ordinary commands.

use std::sync::Arc;

use carousel_store::rdb::{self, LoadError, Part, StreamPart};
use tokio::sync::mpsc;

use super::batch::{Batch, Put, Value};
use super::stream;

/// A command is ended when its arguments reach one of these. The smallest limit of a node is 1 MiB.
const COMMAND_BYTES: usize = 128 * 1024;
const COMMAND_ARGUMENTS: usize = 2048;
/// The size of the one request that carries a stream's groups, consumers and pending entries.
const SKELETON_BYTES_MAX: usize = 4 << 20;

type Pieces = mpsc::Sender<Result<Batch, LoadError>>;

/// The commands that write request `index` of `batch`. The first removes the old value. A thread makes them as they are taken.
pub(super) fn split(
    batch: Arc<Batch>,
    index: usize,
    request_bytes_max: usize,
) -> mpsc::Receiver<Result<Batch, LoadError>> {
    let (pieces, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let put = batch.as_put(index).expect("only such requests are split");
        let mut splitter = Splitter {
            put: &put,
            pieces: &pieces,
            batch: Batch::default(),
            command: "",
            items: Vec::new(),
            item_bytes: 0,
            stream_limits: stream::Limits {
                skeleton_bytes_max: SKELETON_BYTES_MAX.min(request_bytes_max / 2),
                entry_bytes_max: request_bytes_max.saturating_mul(2),
            },
        };
        if let Err(error) = splitter.run() {
            // The receiver is gone if the write was given up.
            let _ = pieces.blocking_send(Err(error));
        }
        // Frees a stream's skeleton.
        while carousel_store::sweep(usize::MAX) {}
    });
    receiver
}

struct Splitter<'a> {
    put: &'a Put<'a>,
    pieces: &'a Pieces,
    batch: Batch,
    /// The command that `items` are gathered for.
    command: &'static str,
    items: Vec<Vec<u8>>,
    item_bytes: usize,
    stream_limits: stream::Limits,
}

impl Splitter<'_> {
    fn run(&mut self) -> Result<(), LoadError> {
        let Put { key, expires_at_ms, value, .. } = *self.put;
        match value {
            Value::Payload(payload) if stream::is_stream(payload) => {
                stream::write(key, payload, self.stream_limits, &mut |args| self.push(args))?;
            }
            Value::Payload(payload) => {
                self.push(&[b"DEL", key])?;
                rdb::load(payload, &mut |part| self.part(part))?;
            }
            Value::String(bytes) => {
                self.push(&[b"DEL", key])?;
                self.part(Part::String(bytes))?;
            }
        }
        self.end_command()?;
        if let Some(at) = expires_at_ms {
            self.push(&[b"PEXPIREAT", key, at])?;
        }
        self.send()
    }

    fn part(&mut self, part: Part<'_>) -> Result<(), LoadError> {
        let key = self.put.key;
        match part {
            Part::String(bytes) => {
                bytes.chunks(COMMAND_BYTES).try_for_each(|chunk| self.push(&[b"APPEND", key, chunk]))
            }
            Part::Element(element) => self.gather("RPUSH", &[element]),
            Part::Member(member) => self.gather("SADD", &[member]),
            Part::Field(field, value) => self.gather("HSET", &[field, value]),
            Part::Scored(member, score) => self.gather("ZADD", &[score_text(score).as_bytes(), member]),
            Part::ExpiringField(field, value, at_ms) => {
                let at = at_ms.to_string();
                // Redis 7.4 lacks `HSETEX`.
                self.push(&[b"HSET", key, field, value])?;
                self.push(&[b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", field])
            }
            Part::Stream(_) => unreachable!("a stream has its own commands"),
            // It is one value, and longer than the target's requests may be.
            Part::Extension(_) => Err(LoadError::TooLong),
        }
    }

    fn gather(&mut self, command: &'static str, items: &[&[u8]]) -> Result<(), LoadError> {
        let bytes: usize = items.iter().map(|item| item.len()).sum();
        if self.item_bytes + bytes > COMMAND_BYTES || self.items.len() >= COMMAND_ARGUMENTS {
            self.end_command()?;
        }
        self.command = command;
        self.item_bytes += bytes;
        self.items.extend(items.iter().map(|item| item.to_vec()));
        Ok(())
    }

    fn end_command(&mut self) -> Result<(), LoadError> {
        if self.items.is_empty() {
            return Ok(());
        }
        let items = std::mem::take(&mut self.items);
        self.item_bytes = 0;
        let mut args = vec![self.command.as_bytes(), self.put.key];
        args.extend(items.iter().map(Vec::as_slice));
        self.push(&args)
    }

    fn push(&mut self, args: &[&[u8]]) -> Result<(), LoadError> {
        self.batch.push(self.put.database, self.put.key, args);
        if self.batch.is_full() { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> Result<(), LoadError> {
        self.pieces.blocking_send(Ok(std::mem::take(&mut self.batch))).map_err(|_| LoadError::TooLong)
    }
}

/// Whether the items in a payload have more bytes than this. Redis compresses them, and stores a stream's field names once.
pub(super) fn expands_beyond(payload: &[u8], bytes_max: usize) -> bool {
    let mut bytes = 0;
    // The target names the damage of a payload.
    let _ = rdb::load(payload, &mut |part| {
        bytes += match part {
            Part::String(item) | Part::Element(item) | Part::Member(item) | Part::Scored(item, _) => {
                item.len()
            }
            Part::Field(name, value)
            | Part::ExpiringField(name, value, _)
            | Part::Stream(StreamPart::Field(name, value)) => name.len() + value.len(),
            Part::Stream(_) | Part::Extension(_) => 0,
        };
        if bytes > bytes_max { Err(LoadError::TooLong) } else { Ok(()) }
    });
    bytes > bytes_max
}

fn score_text(score: f64) -> String {
    // Rust prints the shortest digits that read back as the same number, and `inf`.
    format!("{score:e}")
}
