//! Turns a value that is too large for one request into ordinary commands.

use std::sync::Arc;

use carousel_store::Delivery;
use carousel_store::rdb::{self, LoadError, Part, StreamPart};
use tokio::sync::mpsc;

use super::batch::{Batch, Put, Value};

/// A command is ended when its arguments reach one of these. The smallest limit of a node is 1 MiB.
const COMMAND_BYTES: usize = 128 * 1024;
const COMMAND_ARGUMENTS: usize = 2048;

type Pieces = mpsc::Sender<Result<Batch, LoadError>>;

/// The commands that write request `index` of `batch`, starting with `DEL`. A thread makes them as they are taken.
pub(super) fn split(batch: Arc<Batch>, index: usize) -> mpsc::Receiver<Result<Batch, LoadError>> {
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
            stream: StreamState::default(),
        };
        if let Err(error) = splitter.run() {
            // The receiver is gone if the write was given up.
            let _ = pieces.blocking_send(Err(error));
        }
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
    stream: StreamState,
}

#[derive(Default)]
struct StreamState {
    fields: Vec<Vec<u8>>,
    has_entries: bool,
    group: Vec<u8>,
    consumer: Vec<u8>,
}

impl Splitter<'_> {
    fn run(&mut self) -> Result<(), LoadError> {
        let Put { key, expires_at_ms, value, .. } = *self.put;
        self.push(&[b"DEL", key])?;
        match value {
            Value::String(bytes) => self.part(Part::String(bytes))?,
            Value::Payload(payload) => rdb::load(payload, &mut |part| self.part(part))?,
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
            Part::Stream(part) => self.stream_part(part),
            // It is one value, and longer than the target's requests may be.
            Part::Extension(_) => Err(LoadError::TooLong),
        }
    }

    fn stream_part(&mut self, part: StreamPart<'_>) -> Result<(), LoadError> {
        let key = self.put.key;
        match part {
            StreamPart::Field(name, value) => {
                self.stream.fields.extend([name.to_vec(), value.to_vec()]);
                Ok(())
            }
            StreamPart::Entry(id) => {
                let (id, fields) = (id.to_string(), std::mem::take(&mut self.stream.fields));
                let mut args: Vec<&[u8]> = vec![b"XADD", key, id.as_bytes()];
                args.extend(fields.iter().map(Vec::as_slice));
                self.stream.has_entries = true;
                self.push(&args)
            }
            StreamPart::Header(header) => {
                if !self.stream.has_entries {
                    self.push(&[b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"])?;
                    self.push(&[b"XGROUP", b"DESTROY", key, b""])?;
                }
                let (last, deleted) = (header.last_id.to_string(), header.max_deleted_id.to_string());
                let added = header.entries_added.to_string();
                let [last, added, deleted] = [&last, &added, &deleted].map(String::as_bytes);
                self.push(&[b"XSETID", key, last, b"ENTRIESADDED", added, b"MAXDELETEDID", deleted])
            }
            StreamPart::Group(name, cursor) => {
                self.stream.group = name.to_vec();
                let last = cursor.last_id.to_string();
                let read = cursor.entries_read.map_or("-1".to_owned(), |read| read.to_string());
                self.push(&[
                    b"XGROUP",
                    b"CREATE",
                    key,
                    name,
                    last.as_bytes(),
                    b"ENTRIESREAD",
                    read.as_bytes(),
                ])
            }
            StreamPart::Consumer(name, _) => {
                self.stream.consumer = name.to_vec();
                let group = self.stream.group.clone();
                self.push(&[b"XGROUP", b"CREATECONSUMER", key, &group, name])
            }
            StreamPart::Pending(delivery) => {
                let (group, consumer) = (self.stream.group.clone(), self.stream.consumer.clone());
                claim_command(key, &group, &consumer, delivery, |args| self.push(args))
            }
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

/// Gives `take` the command that makes an entry pending for a consumer, with its delivery time and count.
pub fn claim_command<T>(
    key: &[u8],
    group: &[u8],
    consumer: &[u8],
    delivery: Delivery,
    take: impl FnOnce(&[&[u8]]) -> T,
) -> T {
    let texts = [delivery.id.to_string(), delivery.at_ms.to_string(), delivery.count.to_string()];
    let [id, at, count] = texts.each_ref().map(String::as_bytes);
    take(&[b"XCLAIM", key, group, consumer, b"0", id, b"TIME", at, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"])
}

fn score_text(score: f64) -> String {
    // Rust prints the shortest digits that read back as the same number, and `inf`.
    format!("{score:e}")
}
