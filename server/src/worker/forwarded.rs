//! Forwarded batches: requests that one shard of a cluster's node executes for a connection of another.

use std::ops::Range;

use super::outcome_on;
use carousel_commands::KeyAt;
use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId, Flags, Group, Place};
use carousel_protocol::resp::{ArgRange, Argv, ReplyWriter, Version};
use carousel_protocol::{Database, ShardId, SlotId};
use carousel_shard::command::{Caller, User};
use carousel_shard::command::{OwnedCommand, ReserveLog, Scope};
use carousel_shard::{CommitWait, CommitWaitState, Consistency, Refusal, Request, Shard};

use crate::Now;
use crate::worker::{ShardHandle, Since};

/// The requests of one connection batch for one other shard. It goes there with the parsed requests and returns with
/// the replies. Its buffers are reused.
#[derive(Default)]
pub struct ForwardedBatch {
    /// The shard of the connection.
    from: ShardId,
    /// The connection, as its shard numbers it.
    connection: u64,
    /// See [`Request::counts_as_use`].
    counts_as_use: bool,
    requests: Vec<ForwardedRequest>,
    /// Where in its request's bytes each argument is.
    args: Vec<ArgRange>,
    /// The bytes of all requests.
    bytes: Vec<u8>,
    /// The replies, in the order of the requests.
    replies: Vec<u8>,
    /// The end of each reply in `replies`, one per executed request.
    ends: Vec<usize>,
    /// See [`Self::refused`].
    refused: Vec<EntryId>,
    waits: Vec<(CommitWait, usize)>,
    waiting_since: Option<Since>,
    /// When its execution began. All its requests had arrived by then.
    arrived_ns: Option<u64>,
    /// See [`Self::is_brief`].
    is_brief: bool,
    /// Some of its requests may change something.
    writes: bool,
}

/// One request of a forwarded batch.
struct ForwardedRequest {
    spec: &'static CommandSpec,
    /// The slot of its first key, or any slot if it has no key.
    slot: SlotId,
    scope: Scope,
    database: Database,
    version: Version,
    consistency: Consistency,
    /// Whose permissions apply inside a script.
    user: Option<User>,
    /// The ends of its ranges in `args` and `bytes`. They start where the previous request's end.
    args_end: usize,
    bytes_end: usize,
}

/// Requests of one command that are timed together.
struct Run {
    /// The first one.
    at: usize,
    /// Their command. `None` while the run is empty.
    spec: Option<&'static CommandSpec>,
    count: u64,
    since_ns: u64,
}

impl Run {
    /// Whether a request of this command may join the run.
    fn takes(&self, spec: &'static CommandSpec, handle: &ShardHandle) -> bool {
        self.spec.is_none_or(|own| own.id == spec.id && handle.timing().is_together(spec))
    }
}

/// The progress of a forwarded batch.
#[derive(PartialEq, Eq, Debug)]
pub enum Progress {
    /// All replies may be sent.
    Done,
    /// Try again when the shard has news.
    Waiting,
    /// The next request is a script, or needs locks. It runs by itself, and then the batch goes on.
    Alone,
}

impl ForwardedBatch {
    /// Starts an empty batch, and keeps the buffers.
    pub fn begin(&mut self, from: ShardId, connection: u64, counts_as_use: bool) {
        self.requests.clear();
        self.args.clear();
        self.bytes.clear();
        self.replies.clear();
        self.ends.clear();
        self.refused.clear();
        self.waits.clear();
        (self.waiting_since, self.arrived_ns) = (None, None);
        (self.is_brief, self.writes) = (true, false);
        (self.from, self.connection, self.counts_as_use) = (from, connection, counts_as_use);
    }

    /// The capacity of its buffers, in bytes.
    pub fn kept_bytes(&self) -> usize {
        self.bytes.capacity()
            + self.replies.capacity()
            + self.args.capacity() * size_of::<ArgRange>()
            + self.requests.capacity() * size_of::<ForwardedRequest>()
            + self.ends.capacity() * size_of::<usize>()
            + self.refused.capacity() * size_of::<EntryId>()
    }

    /// The shard and the connection that it is for.
    pub fn home(&self) -> (ShardId, u64) {
        (self.from, self.connection)
    }

    /// Adds a request whose first key is in `slot`. Returns the index of its reply.
    pub(crate) fn add(
        &mut self,
        spec: &'static CommandSpec,
        (scope, slot): (Scope, SlotId),
        (Caller { database, version, user, .. }, consistency): (Caller, Consistency),
        argv: Argv<'_>,
    ) -> usize {
        // Redis does not flag `SET` as fast because it may free a big value. Carousel frees those in the background.
        let is_fast = spec.flags.contains(Flags::FAST) || spec.id == CommandId::Set;
        self.is_brief &= is_fast && spec.keys.is_one() && spec.place == Place::Key;
        self.writes |= spec.flags.contains(Flags::WRITE);
        let (bytes, args) = argv.parts();
        self.bytes.extend_from_slice(bytes);
        self.args.extend_from_slice(args);
        let (args_end, bytes_end) = (self.args.len(), self.bytes.len());
        self.requests.push(ForwardedRequest {
            spec,
            slot,
            scope,
            database,
            version,
            consistency,
            user,
            args_end,
            bytes_end,
        });
        self.requests.len() - 1
    }

    /// Whether each request has one key and takes bounded time, so that the batch costs about as much as a message
    /// round trip.
    pub fn is_brief(&self) -> bool {
        self.is_brief
    }

    /// Whether it may change something.
    pub fn writes(&self) -> bool {
        self.writes
    }

    /// Whether none of its requests has been executed.
    pub fn is_new(&self) -> bool {
        self.ends.is_empty()
    }

    /// The request that has to run [alone](Progress::Alone), and its caller.
    pub(super) fn next_request(&self) -> (Caller, OwnedCommand) {
        let next = self.ends.len();
        let ForwardedRequest { spec, database, version, user, .. } = self.requests[next];
        let (counts_as_use, client) = (self.counts_as_use, self.connection);
        let caller = Caller { user, database, version, counts_as_use, client, only_shard: None };
        (caller, OwnedCommand::of_caller(caller, spec, self.argv(next)))
    }

    /// Takes the result of that request: its reply with its waits on this shard, or its refusal.
    pub(super) fn answer_next(
        &mut self,
        result: Result<(Vec<u8>, Vec<CommitWait>), Refusal>,
        handle: &ShardHandle,
    ) {
        let next = self.ends.len();
        let ForwardedRequest { spec, consistency, .. } = self.requests[next];
        match result {
            Ok((reply, waits)) => {
                handle.metrics.command_answered(spec.entry_for(self.argv(next)), &reply);
                self.replies.extend(reply);
                let write_quorum = consistency.write_quorum.filter(|_| !spec.flags.contains(Flags::READONLY));
                self.waits.extend(waits.into_iter().map(|wait| (wait.at_least(write_quorum), next)));
            }
            Err(refusal) => self.refuse_next(refusal, handle),
        }
        self.waiting_since = None;
        self.ends.push(self.replies.len());
    }

    fn refuse_next(&mut self, refusal: Refusal, handle: &ShardHandle) {
        let next = self.ends.len();
        let ForwardedRequest { spec, version, .. } = self.requests[next];
        let (entry, text) = (spec.entry_for(self.argv(next)), refusal.into_text());
        handle.metrics.command_rejected(entry, text.as_bytes());
        self.refused.push(entry);
        ReplyWriter::new(&mut self.replies, version).error(&text);
    }

    /// The bytes of all replies.
    pub(crate) fn reply_bytes(&self) -> usize {
        self.replies.len()
    }

    /// The requests that were refused. Their connection has already counted them as executed.
    pub(crate) fn refused(&self) -> &[EntryId] {
        &self.refused
    }

    /// Reply `i`.
    pub(crate) fn reply(&self, i: usize) -> &[u8] {
        &self.replies[self.range(i)]
    }

    fn range(&self, i: usize) -> Range<usize> {
        let start = if i == 0 { 0 } else { self.ends[i - 1] };
        start..self.ends[i]
    }

    fn argv(&self, i: usize) -> Argv<'_> {
        argv_of(&self.requests, &self.args, &self.bytes, i)
    }

    /// Prefetches the table memory for the requests' keys.
    pub fn prefetch(&self, shard: &Shard, keys: &mut Vec<KeyAt>) {
        keys.clear();
        for (i, request) in self.requests.iter().enumerate() {
            if request.spec.place == Place::Key {
                let key = self.argv(i).get(request.spec.keys.first as usize);
                keys.push(shard.tables.key_at(request.slot, request.database, key));
            }
        }
        shard.prefetch(keys);
    }

    /// Executes as many requests as possible, and checks whether the replies may be sent.
    pub fn advance(
        &mut self,
        shard: &mut Shard,
        now: Now,
        handle: &ShardHandle,
        reserve_log: &ReserveLog<'_>,
    ) -> Progress {
        if self.writes
            && self.ends.len() < self.requests.len()
            && handle.node.pause.kind(now.unix_ms).is_some()
        {
            // The pause began after the batch was forwarded.
            return Progress::Waiting;
        }
        let mut run = Run { at: self.ends.len(), spec: None, count: 0, since_ns: now.mono_ns };
        let mut stopped = None;
        shard.on_behalf_of(self.connection, |shard| {
            while stopped.is_none() && self.ends.len() < self.requests.len() {
                stopped = self.execute_next(shard, now, handle, &mut run, reserve_log);
            }
        });
        self.note_time(&run, handle);
        if let Some(progress) = stopped {
            return progress;
        }
        if self.waits.is_empty() {
            return Progress::Done;
        }
        let has_waited = self.waiting_since.is_some();
        // The commit timeout starts now, because execution may have taken longer than the timeout.
        let since = *self.waiting_since.get_or_insert_with(|| handle.since_now());
        let is_pending = self.waits.iter().any(|(wait, _)| shard.hold_state(*wait) == CommitWaitState::Held);
        if is_pending && !handle.is_overdue(since) {
            return Progress::Waiting;
        }
        if has_waited {
            handle.note_commit_wait(since);
        }
        let failure = |(wait, reply)| Some((outcome_on(shard, wait, true)?.err()?, reply));
        let failed: Vec<_> = self.waits.drain(..).filter_map(failure).collect();
        if !failed.is_empty() {
            let (mut replies, mut ends) = (Vec::new(), Vec::new());
            for i in 0..self.ends.len() {
                match failed.iter().find(|(_, reply)| *reply == i) {
                    Some((error, _)) => replies.extend_from_slice(error),
                    None => replies.extend_from_slice(self.reply(i)),
                }
                ends.push(replies.len());
            }
            (self.replies, self.ends) = (replies, ends);
        }
        Progress::Done
    }

    /// Records the time of an executed run. Returns when it ended.
    fn note_time(&self, run: &Run, handle: &ShardHandle) -> u64 {
        let Some(spec) = run.spec else { return run.since_ns };
        let (now, timing) = (handle.now(), handle.timing());
        let spent_ns = now.mono_ns.saturating_sub(run.since_ns);
        handle.metrics.took(
            spec.entry_for(self.argv(run.at)),
            spent_ns / run.count,
            run.count,
            timing.distribution,
        );
        if timing.is_long(spent_ns / 1000) {
            handle.note_slow(timing, self.connection, (spec, self.argv(run.at)), (now, spent_ns));
        }
        now.mono_ns
    }

    /// Executes the next request, and times it with `run` or a new run. Returns the reason if it cannot execute now.
    fn execute_next(
        &mut self,
        shard: &mut Shard,
        now: Now,
        handle: &ShardHandle,
        run: &mut Run,
        reserve_log: &ReserveLog<'_>,
    ) -> Option<Progress> {
        let reply = self.ends.len();
        let &ForwardedRequest { spec, slot, scope, database, version, consistency, .. } =
            &self.requests[reply];
        if spec.id.group() == Group::Scripting {
            return Some(Progress::Alone);
        }
        if !run.takes(spec, handle) {
            *run = Run { at: reply, spec: None, count: 0, since_ns: self.note_time(run, handle) };
        }
        let metrics = &handle.metrics;
        let argv = argv_of(&self.requests, &self.args, &self.bytes, reply);
        let (start, out) = (self.replies.len(), &mut self.replies);
        let counts_as_use = self.counts_as_use;
        let arrived_ns = *self.arrived_ns.get_or_insert(now.mono_ns);
        let request = Request { spec, slot, argv, database, version, counts_as_use };
        let note = |wait| self.waits.extend((wait != CommitWait::None).then_some((wait, reply)));
        let executed =
            shard.execute_in(now, (scope, request), (consistency, arrived_ns), out, reserve_log, note);
        match executed {
            Ok(()) => metrics.command_answered(spec.entry_for(argv), &out[start..]),
            Err(Refusal::NotAlone) => return Some(Progress::Alone),
            Err(Refusal::Locked) => return Some(Progress::Waiting),
            Err(refusal) => {
                if refusal.is_parked() {
                    if consistency.reads_at_replicas && self.waiting_since.is_none() {
                        for request in self.requests[reply + 1..]
                            .iter()
                            .filter(|request| request.spec.place == Place::Key)
                        {
                            shard.probe_ahead(now, request.slot, (request.consistency, arrived_ns));
                        }
                    }
                    let since = *self.waiting_since.get_or_insert_with(|| handle.since_now());
                    if handle.waited_ns(since) < handle.park_ns_for(&refusal) {
                        return Some(Progress::Waiting);
                    }
                }
                self.refuse_next(refusal, handle);
            }
        }
        self.waiting_since = None;
        self.ends.push(self.replies.len());
        (run.spec, run.count) = (Some(spec), run.count + 1);
        None
    }
}

/// The arguments of request `i`. Not a method, so that the caller can write replies meanwhile.
fn argv_of<'a>(requests: &[ForwardedRequest], args: &'a [ArgRange], bytes: &'a [u8], i: usize) -> Argv<'a> {
    let (args_start, bytes_start) =
        i.checked_sub(1).map_or((0, 0), |before| (requests[before].args_end, requests[before].bytes_end));
    let ForwardedRequest { args_end, bytes_end, .. } = requests[i];
    Argv::new(&bytes[bytes_start..bytes_end], &args[args_start..args_end])
}
