//! XREAD and XREADGROUP over keys of several shards, as one command for each key.

use std::collections::VecDeque;

use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::{Argv, ReplyWriter, Version};

use super::LateCount;
use super::read::NO_GROUP_CONTEXT;
use super::read_request::ReadRequest;
use crate::error::CommandError;

/// The head of the reply to a read that found entries in one stream: `*1` or `%1`, and the line end.
const HEAD_BYTES: usize = 4;

/// A stream read in steps. The caller holds the slots of all keys, runs each [step](Self::next_step) where its key is,
/// and passes the reply back.
pub struct SplitRead {
    version: Version,
    /// What each check and each read has before its key. Kept once, because a group's name or the options may be long.
    group: Option<Vec<u8>>,
    options: Vec<Vec<u8>>,
    /// Each key, with the id to read from. A check has none.
    steps: VecDeque<(Vec<u8>, Option<Vec<u8>>)>,
    /// How many of the next replies only show whether a key is a stream and has the group.
    checks: usize,
    /// The error for an invalid id. It is the reply unless a check of that key or an earlier one fails.
    invalid_id: Option<CommandError>,
    streams: usize,
    body: Vec<u8>,
    error: Option<Vec<u8>>,
}

impl SplitRead {
    /// Plans an XREAD or XREADGROUP.
    pub fn new(spec: &CommandSpec, argv: Argv<'_>, version: Version) -> Self {
        let mut split = Self {
            version,
            group: None,
            options: Vec::new(),
            steps: VecDeque::new(),
            checks: 0,
            invalid_id: None,
            streams: 0,
            body: Vec::new(),
            error: None,
        };
        if let Err(error) = split.plan(spec, argv) {
            split.error = Some(error_reply(&error, version));
        }
        split
    }

    fn plan(&mut self, spec: &CommandSpec, argv: Argv<'_>) -> Result<(), CommandError> {
        let request = ReadRequest::parse(spec, argv)?;
        let invalid = request.keys.clone().find_map(|index| Some((index, request.start(index).err()?)));
        let checked = request.keys.start..invalid.as_ref().map_or(request.keys.end, |(index, _)| index + 1);
        self.group = request.reader.map(|(group, _)| group.to_vec());
        // Nothing is delivered if any of the streams would fail.
        if self.group.is_some() || invalid.is_some() {
            self.steps.extend(checked.map(|index| (argv.get(index).to_vec(), None)));
            self.checks = self.steps.len();
        }
        if let Some((_, error)) = invalid {
            self.invalid_id = Some(error);
            return Ok(());
        }
        self.options = argv.iter().take(request.keys.start).map(<[u8]>::to_vec).collect();
        let read = |index| (argv.get(index).to_vec(), Some(argv.get(request.id_index(index)).to_vec()));
        self.steps.extend(request.keys.clone().map(read));
        Ok(())
    }

    /// The next key and the command to run on it, its name first.
    pub fn next_step(&mut self) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
        let (key, id) = self.steps.pop_front().filter(|_| self.error.is_none())?;
        let command = match (id, &self.group) {
            (Some(id), _) => self.options.iter().cloned().chain([key.clone(), id]).collect(),
            (None, Some(group)) => {
                [b"XPENDING", &key[..], group, b"-", b"+", b"0"].map(<[u8]>::to_vec).into()
            }
            (None, None) => vec![b"XLEN".to_vec(), key.clone()],
        };
        Some((key, command))
    }

    /// Takes the reply to the last step.
    pub fn take_reply(&mut self, reply: &[u8]) {
        let is_check = self.checks > 0;
        self.checks -= usize::from(is_check);
        if reply.starts_with(b"-NOGROUP") && is_check {
            self.error = Some([&reply[..reply.len() - 2], NO_GROUP_CONTEXT.as_bytes(), b"\r\n"].concat());
        } else if reply.starts_with(b"-") && self.streams > 0 && !reply.starts_with(b"-WRONGTYPE") {
            // A shard has no room. What was delivered from other streams must reach the client.
            self.steps.clear();
        } else if reply.starts_with(b"-") {
            self.error = Some(reply.to_vec());
        } else if !is_check && reply.get(1) == Some(&b'1') {
            self.streams += 1;
            self.body.extend_from_slice(&reply[HEAD_BYTES..]);
        }
    }

    /// The reply to the whole request.
    pub fn finish(self) -> Vec<u8> {
        if let Some(error) = self.error {
            return error;
        }
        if let Some(error) = self.invalid_id {
            return error_reply(&error, self.version);
        }
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, self.version);
        if self.streams == 0 {
            reply.null_array();
        } else {
            LateCount::map_or_array(&mut reply).set(&mut reply, self.streams);
        }
        out.extend_from_slice(&self.body);
        out
    }
}

fn error_reply(error: &CommandError, version: Version) -> Vec<u8> {
    let mut reply = Vec::new();
    ReplyWriter::new(&mut reply, version).error(&error.to_string());
    reply
}
