//! Trimming, by XTRIM and XADD.

use carousel_protocol::resp::Argv;
use carousel_store::{Block, Stream, StreamId};

use super::delete::{Policy, is_referenced, references};
use super::id::parse_id;
use super::{StreamOutcome, change_all, find_stream, is, stream_again};
use crate::data::exec::{Exec, integer};
use crate::effect::{RowsBuf, StreamChange};
use crate::error::CommandError;
use crate::keyspace::tables::KeyAt;

/// Most entries that approximate trimming removes unless `LIMIT` says otherwise.
const LIMIT_DEFAULT: usize = 10_000;

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`
pub(super) fn xtrim(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let mut options = TrimOptions::default();
    let mut next = 2;
    while next < argv.len() {
        if !options.take(argv, &mut next)? {
            return Err(CommandError::Syntax.into());
        }
    }
    if options.threshold.is_none() && options.limit.is_none_or(|limit| limit == 0) {
        return Err(
            CommandError::Argument("syntax error, XTRIM must be called with a trimming strategy").into()
        );
    }
    let trim = options.finish()?;
    let (at, key) = exec.first_key(argv);
    let removed = match (find_stream!(exec, at, key)?, trim) {
        (Some(_), Some(trim)) => trim.run(exec, (at, key), &mut 0)?,
        _ => 0,
    };
    exec.reply.integer(removed as i64);
    Ok(())
}

/// Which entries are kept.
#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

/// The options of trimming while they are parsed.
#[derive(Default)]
pub(super) struct TrimOptions {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
    policy: Option<Policy>,
}

impl TrimOptions {
    /// Takes the option at `next` and moves past it; false if there is none of these.
    pub(super) fn take(&mut self, argv: Argv<'_>, next: &mut usize) -> Result<bool, CommandError> {
        let option = argv.get(*next);
        let left = argv.len() - *next - 1;
        let count = |text, words| usize::try_from(integer(text)?).map_err(|_| CommandError::Argument(words));
        if (is(option, "MAXLEN") || is(option, "MINID")) && left > 0 {
            if self.threshold.is_some() {
                return Err(CommandError::Argument(
                    "syntax error, MAXLEN and MINID options at the same time are not compatible",
                ));
            }
            *next += 1;
            if left > 1 && matches!(argv.get(*next), b"~" | b"=") {
                self.is_approximate = argv.get(*next) == b"~";
                *next += 1;
            }
            self.threshold = Some(match is(option, "MAXLEN") {
                true => Threshold::MaxLen(count(argv.get(*next), "The MAXLEN argument must be >= 0.")?),
                false => Threshold::MinId(parse_id(argv.get(*next))?),
            });
        } else if is(option, "LIMIT") && left > 0 {
            *next += 1;
            self.limit = Some(count(argv.get(*next), "The LIMIT argument must be >= 0.")?);
        } else if let Some(policy) = Policy::parse(option).filter(|_| self.policy.is_none()) {
            self.policy = Some(policy);
        } else {
            return Ok(false);
        }
        *next += 1;
        Ok(true)
    }

    /// The trimming that was asked for, if any.
    pub(super) fn finish(self) -> Result<Option<Trim>, CommandError> {
        let Self { threshold, is_approximate, limit, policy } = self;
        if threshold.is_none() && limit.is_some_and(|limit| limit > 0) {
            return Err(CommandError::Argument(
                "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if limit.is_some() && !is_approximate {
            return Err(CommandError::Argument(
                "syntax error, LIMIT cannot be used without the special ~ option",
            ));
        }
        let limit = match limit {
            None if is_approximate => LIMIT_DEFAULT,
            None | Some(0) => usize::MAX,
            Some(limit) => limit,
        };
        let policy = policy.unwrap_or(Policy::KeepRef);
        Ok(threshold.map(|threshold| Trim { threshold, is_approximate, limit, policy }))
    }
}

/// How to trim a stream.
pub(super) struct Trim {
    threshold: Threshold,
    /// Only whole blocks are looked at.
    is_approximate: bool,
    /// Most entries to remove.
    limit: usize,
    policy: Policy,
}

impl Trim {
    /// Trims the stream of a key that the command has looked up; returns how many entries are gone.
    pub(super) fn run(
        &self,
        exec: &mut Exec<'_>,
        (at, key): (KeyAt, &[u8]),
        reserved: &mut usize,
    ) -> Result<usize, CommandError> {
        let Some(stream) = stream_again(exec, at, key) else { return Ok(0) };
        if self.policy == Policy::Acked && !stream.groups().is_empty() {
            let before = stream.entries().len();
            let (through, scattered) = self.acknowledged(stream);
            let header = stream.header;
            // Trimming leaves the greatest deleted id alone, also where it leaves gaps.
            let gaps =
                scattered.some().map(|ids| [StreamChange::Remove { ids }, StreamChange::Header(header)]);
            let changes = through.map(|through| StreamChange::Trim { through }).into_iter();
            change_all(exec, (at, key), changes.chain(gaps.into_iter().flatten()), reserved)?;
            return Ok(before - stream_again(exec, at, key).map_or(0, |stream| stream.entries().len()));
        }
        let Some(through) = self.last_removed(stream) else { return Ok(0) };
        let mut pending = Vec::new();
        if self.policy == Policy::DelRef {
            let first = stream.entries().first().map_or(StreamId::ZERO, |entry| entry.id);
            pending = references(stream, |group| {
                let ids = group
                    .pending_from(first)
                    .map(|(delivery, _)| delivery.id)
                    .take_while(|id| *id <= through);
                ids.filter(|id| stream.entries().get(*id).is_some()).collect()
            });
        }
        let acks = pending.iter().map(|(group, ids)| StreamChange::Ack { group, ids: ids.rows() });
        change_all(exec, (at, key), acks.chain([StreamChange::Trim { through }]), reserved)
    }

    /// The last of the first entries that are to go.
    fn last_removed(&self, stream: &Stream) -> Option<StreamId> {
        let entries = stream.entries();
        let mut removed = 0;
        let mut last = None;
        for block in entries.blocks_from(StreamId::ZERO) {
            let left = entries.len() - removed;
            if block.len() > self.limit - removed {
                break;
            }
            if !self.takes_whole(block, left) {
                let within =
                    block.iter().enumerate().take_while(|(at, entry)| self.takes(entry.id, left - at));
                let within = if self.is_approximate { None } else { within.last() };
                return within.map(|(_, entry)| entry.id).or(last.map(Block::last_id));
            }
            (removed, last) = (removed + block.len(), Some(block));
        }
        last.map(Block::last_id)
    }

    /// The entries that are to go if those stay that some group needs: the last of an unbroken run at the start, and the
    /// others.
    fn acknowledged(&self, stream: &Stream) -> (Option<StreamId>, RowsBuf<StreamId>) {
        let entries = stream.entries();
        let mut through = None;
        let mut scattered = RowsBuf::<StreamId>::default();
        let read_by_all = stream.groups().iter().map(|(_, group)| group.cursor.last_id).min();
        let mut removed = 0;
        let mut has_gap = false;
        for block in entries.blocks_from(StreamId::ZERO) {
            if block.len() > self.limit - removed
                || self.is_approximate && !self.takes_whole(block, entries.len() - removed)
            {
                break;
            }
            for entry in block.iter() {
                if Some(entry.id) > read_by_all || !self.takes(entry.id, entries.len() - removed) {
                    return (through, scattered);
                }
                if is_referenced(stream, entry.id, None) {
                    has_gap = true;
                    continue;
                }
                removed += 1;
                if has_gap { scattered.push(entry.id) } else { through = Some(entry.id) }
            }
        }
        (through, scattered)
    }

    /// Whether an entry is to go from a stream that has `len` entries.
    fn takes(&self, id: StreamId, len: usize) -> bool {
        match self.threshold {
            Threshold::MaxLen(max) => len > max,
            Threshold::MinId(min) => id < min,
        }
    }

    fn takes_whole(&self, block: &Block, len: usize) -> bool {
        match self.threshold {
            Threshold::MaxLen(max) => len - block.len() >= max,
            Threshold::MinId(min) => block.last_id() < min,
        }
    }
}
