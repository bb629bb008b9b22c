//! The arguments of XREAD and XREADGROUP.

use std::ops::Range;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;
use carousel_store::StreamId;

use super::id::parse_id;
use super::is;
use crate::data::exec::integer;
use crate::error::CommandError;

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key ... id ...`, or
/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [CLAIM idle-ms] [NOACK] STREAMS key ... id ...`
pub(in crate::data) struct ReadRequest<'a> {
    argv: Argv<'a>,
    /// The names of the group and of the consumer.
    pub(in crate::data) reader: Option<(&'a [u8], &'a [u8])>,
    /// Most entries of each stream.
    pub(in crate::data) count: usize,
    /// How long to wait if there is nothing; 0 is for ever.
    pub(in crate::data) block_ms: Option<u64>,
    /// Pending entries that have been idle for so long come before new ones.
    pub(in crate::data) claim_ms: Option<u64>,
    /// Whether delivered entries become pending.
    pub(super) expects_ack: bool,
    /// The indices of the keys. The ids follow in the same order.
    pub(in crate::data) keys: Range<usize>,
}

/// Where to read in a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::data) enum Start {
    /// After this id: in the stream, or for XREADGROUP in the consumer's pending entries.
    After(StreamId),
    /// `$`: after the stream's last id.
    End,
    /// `+`: at the last entry.
    LastEntry,
    /// `>`: after the group's last id.
    Undelivered,
}

impl<'a> ReadRequest<'a> {
    pub(in crate::data) fn parse(spec: &CommandSpec, argv: Argv<'a>) -> Result<Self, CommandError> {
        let refuse = |text| Err(CommandError::Argument(text));
        let is_of_group = spec.id == CommandId::XReadGroup;
        let mut request = Self {
            argv,
            reader: None,
            count: usize::MAX,
            block_ms: None,
            claim_ms: None,
            expects_ack: true,
            keys: 0..0,
        };
        let mut next = 1;
        loop {
            let Some(left) = argv.len().checked_sub(next + 1) else { return Err(CommandError::Syntax) };
            let option = argv.get(next);
            if is(option, "STREAMS") && left > 0 {
                if !left.is_multiple_of(2) {
                    return refuse(if is_of_group { UNBALANCED_GROUP } else { UNBALANCED });
                }
                request.keys = next + 1..next + 1 + left / 2;
                break;
            } else if is(option, "COUNT") && left > 0 {
                let count = usize::try_from(integer(argv.get(next + 1))?).ok().filter(|count| *count > 0);
                request.count = count.unwrap_or(usize::MAX);
                next += 2;
            } else if is(option, "BLOCK") && left > 0 {
                request.block_ms = Some(timeout_ms(argv.get(next + 1))?);
                next += 2;
            } else if is(option, "GROUP") && left > 1 {
                if !is_of_group {
                    return refuse(
                        "The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                request.reader = Some((argv.get(next + 1), argv.get(next + 2)));
                next += 3;
            } else if is(option, "CLAIM") && left > 0 {
                request.claim_ms = match parse_i64(argv.get(next + 1)) {
                    _ if !is_of_group => return refuse(CLAIM_WITHOUT_GROUP),
                    None => return refuse("min-idle-time is not an integer or out of range"),
                    Some(..0) => return refuse("min-idle-time must be a positive integer"),
                    Some(ms) => Some(ms as u64),
                };
                next += 2;
            } else if is(option, "NOACK") {
                if !is_of_group {
                    return refuse(
                        "The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                request.expects_ack = false;
                next += 1;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        if is_of_group && request.reader.is_none() {
            return refuse("Missing GROUP option for XREADGROUP");
        }
        Ok(request)
    }

    /// The index of the id that belongs to the key at that index.
    pub(in crate::data) fn id_index(&self, key_index: usize) -> usize {
        key_index + self.keys.len()
    }

    /// Where to read in the stream whose key is at that index.
    pub(in crate::data) fn start(&self, key_index: usize) -> Result<Start, CommandError> {
        let refuse = |text| Err(CommandError::Argument(text));
        match (self.argv.get(self.id_index(key_index)), self.reader.is_some()) {
            (b"$", false) => Ok(Start::End),
            (b"+", false) => Ok(Start::LastEntry),
            (b">", true) => Ok(Start::Undelivered),
            (b"$", true) => refuse(END_IN_GROUP),
            (b"+", true) => refuse(LAST_IN_GROUP),
            (b">", false) => refuse(UNDELIVERED_WITHOUT_GROUP),
            (text, _) => parse_id(text).map(Start::After),
        }
    }
}

fn timeout_ms(text: &[u8]) -> Result<u64, CommandError> {
    let ms = parse_i64(text).ok_or(CommandError::Argument("timeout is not an integer or out of range"))?;
    if ms > i64::MAX / 2 {
        return Err(CommandError::TimeoutRange);
    }
    u64::try_from(ms).map_err(|_| CommandError::NegativeTimeout)
}

const CLAIM_WITHOUT_GROUP: &str =
    "The CLAIM option is only supported by XREADGROUP. You called XREAD instead.";
const UNBALANCED: &str =
    "Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.";
const UNBALANCED_GROUP: &str =
    "Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.";
const UNDELIVERED_WITHOUT_GROUP: &str =
    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
const END_IN_GROUP: &str = "The $ ID is meaningless in the context of XREADGROUP: use > for new entries, or an ID for \
                            the consumer's pending entries.";
const LAST_IN_GROUP: &str = "The + ID is meaningless in the context of XREADGROUP: use > for new entries, or an ID for \
                             the consumer's pending entries.";
