//! Idempotent producers: `XADD` with `IDMP` or `IDMPAUTO`, and `XCFGSET`.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use carousel_protocol::resp::Argv;
use carousel_store::{Idempotence, Message, Producers, Stream, StreamId, Window};
use xxhash_rust::xxh3::Xxh3Default;

use super::{StreamError, StreamOutcome, change_all, find_stream, is, stream_again};
use crate::data::exec::{Exec, integer};
use crate::effect::{RowsBuf, StreamChange};
use crate::error::CommandError;
use crate::keyspace::tables::KeyAt;

/// The producer of an `XADD`, and its name for the message unless the contents give that.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    producer: &'a [u8],
    name: Option<&'a [u8]>,
}

impl<'a> Sender<'a> {
    /// Takes the option at `next` into `sender`; returns whether it is one.
    pub(super) fn take(
        sender: &mut Option<Self>,
        argv: Argv<'a>,
        next: &mut usize,
    ) -> Result<bool, CommandError> {
        let (len, no_producer) = match argv.get(*next) {
            word if is(word, "IDMP") => (3, "syntax error, IDMP requires a non-empty producer ID"),
            word if is(word, "IDMPAUTO") => (2, "syntax error, IDMPAUTO requires a non-empty producer ID"),
            _ => return Ok(false),
        };
        if *next + len > argv.len() {
            return Ok(false);
        }
        let taken = Self { producer: argv.get(*next + 1), name: (len == 3).then(|| argv.get(*next + 2)) };
        *next += len;
        Err(CommandError::Argument(match sender.replace(taken) {
            Some(_) => "syntax error, IDMP/IDMPAUTO specified multiple times",
            None if taken.producer.is_empty() => no_producer,
            None if taken.name.is_some_and(<[u8]>::is_empty) => {
                "syntax error, IDMP requires a non-empty idempotent ID"
            }
            None => return Ok(true),
        }))
    }

    /// The message of an entry with these fields and values.
    pub(super) fn sends(self, items: Argv<'_>) -> Sent<'a> {
        let name = self.name.map_or_else(|| Cow::Owned(name_of_contents(items).to_vec()), Cow::Borrowed);
        Sent { producer: self.producer, name }
    }
}

/// A hash of the pairs that does not depend on their order. Streams store it, so it must never change.
fn name_of_contents(items: Argv<'_>) -> [u8; 16] {
    let hash_of_pair = |at| {
        let mut hasher = Xxh3Default::new();
        hasher.update(&(items.get(at).len() as u64).to_le_bytes());
        hasher.update(items.get(at));
        hasher.update(items.get(at + 1));
        hasher.digest128()
    };
    (0..items.len()).step_by(2).map(hash_of_pair).fold(0, u128::wrapping_add).to_le_bytes()
}

/// A message that may be new.
pub(super) struct Sent<'a> {
    producer: &'a [u8],
    name: Cow<'a, [u8]>,
}

impl Sent<'_> {
    /// If the stream remembers the message, counts the repetition and returns the entry. The count is a write, so the reply
    /// waits until the entry is as safe as a new one.
    pub(super) fn recognise(
        &self,
        exec: &mut Exec<'_>,
        (at, key): (KeyAt, &[u8]),
    ) -> Result<Option<StreamId>, CommandError> {
        let Some(producers) = stream_again(exec, at, key).and_then(Stream::producers) else {
            return Ok(None);
        };
        let before = producers.idempotence;
        let entry = producers.by_name().get(self.producer).and_then(|held| held.entry_of(&self.name));
        let entry = entry.filter(|id| before.window.due_ms(*id) > exec.now.unix_ms);
        if entry.is_some() {
            let counted = Idempotence { duplicates: before.duplicates.saturating_add(1), ..before };
            change_all(exec, (at, key), [StreamChange::Idempotence(counted)], &mut 0)?;
        }
        Ok(entry)
    }

    /// Applies `append`, and remembers the message with its entry `id`.
    pub(super) fn add(
        &self,
        exec: &mut Exec<'_>,
        (at, key): (KeyAt, &[u8]),
        (append, id): (StreamChange<'_>, StreamId),
        reserved: &mut usize,
    ) -> Result<(), CommandError> {
        let producers = stream_again(exec, at, key).and_then(Stream::producers);
        let before = idempotence_of(producers, exec.tables.producer_window);
        let mut oldest = RowsBuf::<StreamId>::default();
        if let Some(held) = producers.and_then(|all| all.by_name().get(self.producer))
            && held.entry_of(&self.name).is_none()
        {
            let excess = (held.message_count() as u64 + 1).saturating_sub(before.window.messages);
            oldest = held.messages_from(StreamId::ZERO).take(excess as usize).map(|(_, id)| id).collect();
        }
        let changes = [
            Some(append),
            Some(StreamChange::Idempotence(Idempotence { added: before.added.saturating_add(1), ..before })),
            Some(StreamChange::Remember(Message { producer: self.producer, name: &self.name, id })),
            oldest.some().map(|ids| StreamChange::Forget { ids }),
        ];
        change_all(exec, (at, key), changes.into_iter().flatten(), reserved).map(drop)
    }
}

fn idempotence_of(producers: Option<&Producers>, default: Window) -> Idempotence {
    producers.map_or(Idempotence { window: default, ..Idempotence::default() }, |all| all.idempotence)
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE messages]`. As in Redis, a new value makes the stream forget all
/// messages.
pub(super) fn xcfgset(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let default = exec.tables.producer_window;
    let before =
        idempotence_of(find_stream!(exec, at, key)?.ok_or(CommandError::NoSuchKey)?.producers(), default);
    let mut duration_s = None;
    let mut messages = None;
    for next in (2..argv.len()).step_by(2) {
        let value = argv.iter().nth(next + 1).ok_or(CommandError::Syntax)?;
        match argv.get(next) {
            word if is(word, "IDMP-DURATION") => {
                take_setting(&mut duration_s, value, "IDMP-DURATION", Window::DURATIONS_S, "seconds")?;
            }
            word if is(word, "IDMP-MAXSIZE") => {
                take_setting(&mut messages, value, "IDMP-MAXSIZE", Window::MESSAGES, "entries")?
            }
            _ => return Err(CommandError::Syntax.into()),
        }
    }
    if (duration_s, messages) == (None, None) {
        return Err(CommandError::Argument("At least one parameter must be specified").into());
    }
    let window = Window {
        duration_s: duration_s.unwrap_or(before.window.duration_s),
        messages: messages.unwrap_or(before.window.messages),
    };
    let forgets = (window != before.window).then_some(StreamChange::DropProducers);
    let changes = forgets.into_iter().chain([StreamChange::Idempotence(Idempotence { window, ..before })]);
    change_all(exec, (at, key), changes, &mut 0)?;
    exec.reply.ok();
    Ok(())
}

fn take_setting(
    setting: &mut Option<u64>,
    text: &[u8],
    name: &'static str,
    range: RangeInclusive<u64>,
    unit: &'static str,
) -> StreamOutcome {
    if setting.is_some() {
        return Err(StreamError::Repeated(name));
    }
    *setting = u64::try_from(integer(text)?).ok().filter(|number| range.contains(number));
    setting.map(drop).ok_or(StreamError::OutOfRange { name, min: *range.start(), max: *range.end(), unit })
}
