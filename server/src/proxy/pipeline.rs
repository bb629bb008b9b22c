//! Commands on one slot each: a client's pipeline is divided among the primaries, and sent to each in one call.
//!
//! The commands of a slot execute in order, also across retries. Those of different slots may overtake each other,
//! except as [`super::stages`] describes.
//!
//! | bytes | request | | bytes | result |
//! |---|---|---|---|---|
//! | 2 | slot | | 1 | [`Status`] |
//! | 2 | database | | 4 | length |
//! | 1 | 1: RESP3; 2: counts as a use; 4: unsharded | | | the reply, or the text of a refusal |
//! | 4 | number of arguments | | | |
//! | 4 each | their lengths; then their bytes | | | |
//!
//! Numbers are little endian.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use carousel_commands::KeyAt;
use carousel_node::limits;
use carousel_protocol::command_table::{CommandSpec, EntryId, Flags, Place, lookup};
use carousel_protocol::resp::{ArgRange, Argv, ReplyWriter, Version};
use carousel_protocol::{Database, SlotId};
use carousel_shard::command::{Caller, OwnedCommand, Scope};
use carousel_shard::distributed::Blob;
use carousel_shard::receipts::{Receipt, Ticket};
use carousel_shard::{CommitWait, CommitWaitState, Consistency, Refusal, Request, Shard};
use futures::future::join_all;

use super::message::{Call, Response};
use super::routes::Target;
use super::serve::{self, WAIT_NS_MAX, refusal_of_node};
use super::settle::REPLY_LOST;
use super::stages::{Role, stages};
use super::{Proxy, Retries, given_up, outcome_unknown};
use crate::dispatch::{execute_locked, hooks};
use crate::worker::ShardHandle;

/// A call's further requests are deferred once its replies are this long.
const REPLY_BYTES_PER_CALL: usize = 16 << 20;
const RESULT_HEADER_BYTES: usize = 5;
const REPLY_TOO_LONG: &str =
    "ERR the command was executed, but its reply is beyond client-output-buffer-limit";
const NOT_EXECUTED: &str = "ERR not executed: earlier replies are beyond client-output-buffer-limit";

/// What became of a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Answered,
    /// It was not executed, and its slot may be served later or elsewhere.
    Refused,
    /// It was not executed, and can be sent again at once.
    Deferred,
    /// It may have been executed.
    Uncertain,
}

/// The requests of one batch of a connection, and then their replies. Its buffers are reused.
#[derive(Default)]
pub(crate) struct Pipeline {
    requests: Vec<Queued>,
    encoded: Vec<u8>,
    replies: Vec<u8>,
}

struct Queued {
    slot: SlotId,
    entry: EntryId,
    writes: bool,
    role: Role,
    encoded: Range<usize>,
    reply: Range<usize>,
}

impl Pipeline {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Adds a request, and returns the index of its reply.
    pub(crate) fn add(&mut self, request: Request<'_>) -> usize {
        let Request { spec, slot, argv, database, version, counts_as_use } = request;
        let (out, start) = (&mut self.encoded, self.requests.last().map_or(0, |last| last.encoded.end));
        out.extend(slot.get().to_le_bytes());
        out.extend(database.get().to_le_bytes());
        out.push(
            u8::from(version == Version::Resp3)
                | u8::from(counts_as_use) << 1
                | u8::from(database.home().is_some()) << 2,
        );
        out.extend((argv.len() as u32).to_le_bytes());
        argv.iter().for_each(|arg| out.extend((arg.len() as u32).to_le_bytes()));
        argv.iter().for_each(|arg| out.extend_from_slice(arg));
        let (entry, writes) = (spec.entry_for(argv), spec.flags.contains(Flags::WRITE));
        let role = Role::of(spec);
        self.requests.push(Queued { slot, entry, writes, role, encoded: start..out.len(), reply: 0..0 });
        self.requests.len() - 1
    }

    pub(crate) fn reply(&self, index: usize) -> &[u8] {
        &self.replies[self.requests[index].reply.clone()]
    }

    /// Forgets everything. Returns the length of the replies.
    pub(crate) fn clear(&mut self) -> usize {
        let bytes = self.replies.len();
        self.requests.clear();
        for buffer in [&mut self.encoded, &mut self.replies] {
            buffer.clear();
            buffer.shrink_to(limits::CONNECTION_BUFFER_BYTES_KEPT);
        }
        bytes
    }

    fn answer(&mut self, index: usize, reply: &[u8]) {
        self.requests[index].reply = self.replies.len()..self.replies.len() + reply.len();
        self.replies.extend_from_slice(reply);
    }

    fn fail(&mut self, index: usize, text: &str) {
        let start = self.replies.len();
        ReplyWriter::new(&mut self.replies, Version::Resp2).error(text);
        self.requests[index].reply = start..self.replies.len();
    }

    /// Gets a reply for every request.
    pub(crate) async fn execute(&mut self, proxy: &Proxy) {
        let mut retries = proxy.retries();
        for stage in stages(self.requests.iter().map(|request| (request.slot, request.role))) {
            self.execute_stage(proxy, stage, &mut retries).await;
        }
        for (index, request) in self.requests.iter().enumerate() {
            proxy.handle.metrics.command_answered(request.entry, self.reply(index));
        }
    }

    async fn execute_stage(&mut self, proxy: &Proxy, mut open: Vec<usize>, retries: &mut Retries<'_>) {
        loop {
            if self.replies.len() > proxy.handle.output_bytes_max() {
                return open.into_iter().for_each(|index| self.fail(index, NOT_EXECUTED));
            }
            let mut left = self.attempt(proxy, &open, retries).await;
            if left.is_empty() {
                break;
            }
            left.sort_unstable();
            if left.iter().all(|(_, reason)| reason.is_some()) && !retries.pause().await {
                for (index, reason) in left {
                    self.fail(index, &given_up(self.requests[index].slot, &reason.unwrap_or_default()));
                }
                break;
            }
            open = left.into_iter().map(|(index, _)| index).collect();
        }
    }

    /// Sends these requests once. Returns those to send again, each with its refusal unless it was only deferred.
    async fn attempt(
        &mut self,
        proxy: &Proxy,
        open: &[usize],
        retries: &mut Retries<'_>,
    ) -> Vec<(usize, Option<String>)> {
        let (routes, mut left) = (proxy.routes(), Vec::new());
        open.iter().for_each(|index| routes.prefetch(self.requests[*index].slot));
        let mut groups: Vec<(Target, Vec<usize>, Vec<u8>)> = Vec::new();
        for &index in open {
            let target = match routes.target(self.requests[index].slot) {
                Ok(target) => target,
                Err(undelivered) => {
                    left.push((index, Some(undelivered.reason.clone())));
                    continue;
                }
            };
            let at = groups.iter().position(|group| group.0 == target).unwrap_or_else(|| {
                let bytes = self.encoded.len().min(4096);
                groups.push((target, Vec::with_capacity(open.len().min(64)), Vec::with_capacity(bytes)));
                groups.len() - 1
            });
            groups[at].1.push(index);
            groups[at].2.extend_from_slice(&self.encoded[self.requests[index].encoded.clone()]);
        }
        let has_writes = |indices: &[usize]| indices.iter().any(|index| self.requests[*index].writes);
        let sent = has_writes(open).then(|| proxy.tickets(&routes, open.len())).flatten();
        let mut position = 0;
        let calls = groups.iter_mut().map(|(to, indices, bytes)| {
            let ticket = sent.as_ref().filter(|_| has_writes(indices)).map(|sent| sent.ticket(position));
            position += indices.len();
            proxy.call(*to, Call::Pipeline(Blob(std::mem::take(bytes))).with(ticket))
        });
        let responses = join_all(calls).await;
        // Each with its position among the tickets.
        let (mut uncertain, mut written) = (Vec::new(), BTreeSet::new());
        let results = groups.iter().zip(&responses).flat_map(|((_, indices, _), response)| {
            let (mut encoded, otherwise) = match response {
                Ok(Response::Pipeline(encoded)) => (&encoded[..], (Status::Uncertain, &b""[..])),
                Err(lost) if !lost.is_uncertain => (&b""[..], (Status::Refused, lost.reason.as_bytes())),
                _ => (&b""[..], (Status::Uncertain, &b""[..])),
            };
            indices.iter().map(move |index| (*index, next_result(&mut encoded).unwrap_or(otherwise)))
        });
        for (position, (index, (status, bytes))) in results.enumerate() {
            match status {
                Status::Answered => self.answer(index, bytes),
                Status::Deferred => left.push((index, None)),
                Status::Uncertain => uncertain.push((index, position)),
                Status::Refused => left.push((index, Some(String::from_utf8_lossy(bytes).into_owned()))),
            }
            // A repeated read must not see the writes that the client has sent after it.
            if !uncertain.is_empty()
                && self.requests[index].writes
                && matches!(status, Status::Answered | Status::Uncertain)
            {
                written.insert(self.requests[index].slot);
            }
        }
        let mut fates = match sent.filter(|_| !written.is_empty()) {
            Some(sent) => Box::pin(proxy.settle(&sent, written.clone(), retries)).await,
            None => BTreeMap::new(),
        };
        for (index, position) in uncertain {
            let slot = self.requests[index].slot;
            let fate = fates.get_mut(&slot);
            let may_repeat = !written.contains(&slot) || fate.as_ref().is_some_and(|fate| fate.is_certain);
            match fate.and_then(|fate| fate.replies.remove(&position)) {
                Some(reply) if reply.is_empty() => self.fail(index, REPLY_LOST),
                Some(reply) => self.answer(index, &reply),
                None if may_repeat => left.push((index, Some(String::new()))),
                None => self.fail(index, &outcome_unknown(slot)),
            }
        }
        left
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

fn next_result<'a>(bytes: &mut &'a [u8]) -> Option<(Status, &'a [u8])> {
    let ([status], len) = (take(bytes)?, u32::from_le_bytes(take(bytes)?));
    let status =
        [Status::Answered, Status::Refused, Status::Deferred, Status::Uncertain].get(usize::from(status))?;
    Some((*status, bytes.split_off(..len as usize)?))
}

/// A request as its primary has decoded it.
struct Received<'a> {
    spec: &'static CommandSpec,
    slot: SlotId,
    caller: Caller,
    bytes: &'a [u8],
    /// Its part of the list of all arguments.
    args: Range<usize>,
}

fn next_request<'a>(input: &mut &'a [u8], args: &mut Vec<ArgRange>) -> Option<Received<'a>> {
    let slot = SlotId::new(u16::from_le_bytes(take(input)?))?;
    let database = Database::new(u16::from_le_bytes(take(input)?))?;
    let ([flags], first, mut end) = (take(input)?, args.len(), 0_u32);
    for _ in 0..u32::from_le_bytes(take(input)?) {
        let start = end;
        end = end.checked_add(u32::from_le_bytes(take(input)?))?;
        args.push(ArgRange { start, end });
    }
    let bytes = input.split_off(..end as usize)?;
    let spec = lookup(Argv::new(bytes, &args[first..]).iter().next()?)
        .filter(|spec| spec.arity_ok(args.len() - first))?;
    let version = if flags & 1 == 0 { Version::Resp2 } else { Version::Resp3 };
    let database = database.with_home((flags & 4 != 0).then_some(slot));
    let caller = Caller { database, counts_as_use: flags & 2 != 0, ..serve::caller(version) };
    Some(Received { spec, slot, caller, bytes, args: first..args.len() })
}

/// Executes the requests of a call, and returns their results once they may be sent.
pub(super) async fn serve(handle: &Rc<ShardHandle>, mut input: &[u8], first: Option<Ticket>) -> Blob {
    let (mut args, mut requests) = (Vec::with_capacity(64), Vec::with_capacity(16));
    while let Some(request) = next_request(&mut input, &mut args) {
        if handle.owner(request.slot) == handle.id {
            handle.core.borrow().prefetch_slot(request.slot, request.caller.database);
        }
        requests.push(request);
    }
    prefetch(handle, &requests, &args);
    let (mut out, mut waits) = (Vec::with_capacity(128 * requests.len()), Vec::new());
    let (mut now, mut refused_slots) = (handle.now(), BTreeSet::new());
    let until_ns = now.mono_ns + WAIT_NS_MAX;
    let writes = |request: &Received<'_>| request.spec.flags.contains(Flags::WRITE);
    let last_write = first.and(requests.iter().rposition(writes));
    // By slot, the numbers and replies of the requests since its last receipt. The next one must have them too.
    let mut unrecorded = BTreeMap::<SlotId, Vec<(u64, Range<usize>)>>::new();
    for (position, &Received { spec, slot, caller, bytes, args: ref own }) in requests.iter().enumerate() {
        let ticket = first.map(|first| Ticket { number: first.number + position as u64, ..first });
        let mut has_receipt = false;
        let (request, at) = (caller.request(spec, slot, Argv::new(bytes, &args[own.clone()])), out.len());
        let is_deferred = out.len() > REPLY_BYTES_PER_CALL;
        out.extend([0; RESULT_HEADER_BYTES]);
        let start = out.len();
        let refusal = loop {
            if is_deferred || refused_slots.contains(&slot) {
                break Some(Refusal::Locked);
            }
            let consistency = (Consistency::default(), now.mono_ns);
            let wait = |wait| waits.extend((wait != CommitWait::None).then_some((wait, at)));
            let executed =
                refusal_of_node(handle, now, slot, spec.flags.contains(Flags::WRITE)).and_then(|()| {
                    let (mut core, room) = (handle.core.borrow_mut(), |bytes| handle.reserve_log(bytes));
                    let Some(ticket) = ticket.filter(|_| spec.flags.contains(Flags::WRITE)) else {
                        return core.execute_in(
                            now,
                            (Scope::Slot, request),
                            consistency,
                            &mut out,
                            room,
                            wait,
                        );
                    };
                    let earlier = unrecorded.get(&slot).into_iter().flatten();
                    let out = RefCell::new(&mut out);
                    let add = |receipt: &mut Receipt| {
                        earlier
                            .for_each(|(number, reply)| receipt.add(*number, &out.borrow()[reply.clone()]));
                    };
                    let execute = |core: &mut Shard| {
                        core.execute_in(
                            now,
                            (Scope::Slot, request),
                            consistency,
                            &mut out.borrow_mut(),
                            room,
                            wait,
                        )
                    };
                    core.with_receipt((slot, ticket), add, execute).map(|((), has)| has_receipt = has)
                });
            match executed {
                Err(refusal) if refusal.waits() && now.mono_ns < until_ns => {
                    handle.end_batch();
                    handle.news().await;
                    now = handle.now();
                }
                Err(Refusal::NotAlone) => {
                    let command = OwnedCommand::of_caller(caller, spec, request.argv);
                    break match Box::pin(execute_locked(handle, caller, &command)).await {
                        Ok((executed, _)) => {
                            out.extend(handle.when_released(executed).await);
                            None
                        }
                        Err(refusal) => Some(refusal),
                    };
                }
                other => break other.err(),
            }
        };
        let status = match refusal {
            // Beyond the limit, the shard cuts a reply off.
            None if out.len() <= handle.output_bytes_max() => Status::Answered,
            None => write_error(&mut out, start, REPLY_TOO_LONG),
            Some(_) if is_deferred => Status::Deferred,
            Some(refusal) if !refusal.is_transient() => write_error(&mut out, start, &refusal.into_text()),
            Some(refusal) => {
                // The slot's later requests must not overtake this one.
                refused_slots.insert(slot);
                out.extend_from_slice(refusal.into_text().as_bytes());
                Status::Refused
            }
        };
        if has_receipt {
            unrecorded.remove(&slot);
        } else if let Some(ticket) =
            ticket.filter(|_| status == Status::Answered && Some(position) < last_write)
        {
            unrecorded.entry(slot).or_default().push((ticket.number, start..out.len()));
        }
        hooks::note_flush(handle, spec);
        let len = (out.len() - start) as u32;
        out[at] = status as u8;
        out[at + 1..start].copy_from_slice(&len.to_le_bytes());
    }
    handle.end_batch();
    serve::wait_for_commits(handle, waits.iter().map(|(wait, _)| *wait)).await;
    for (_, at) in
        waits.iter().filter(|(wait, _)| handle.core.borrow().hold_state(*wait) != CommitWaitState::Released)
    {
        out[*at] = Status::Uncertain as u8;
    }
    Blob(out)
}

/// Replaces the reply that begins at `start`.
fn write_error(out: &mut Vec<u8>, start: usize, text: &str) -> Status {
    out.truncate(start);
    ReplyWriter::new(out, Version::Resp2).error(text);
    Status::Answered
}

fn prefetch(handle: &ShardHandle, requests: &[Received<'_>], args: &[ArgRange]) {
    let core = handle.core.borrow();
    let key_of = |request: &Received<'_>| {
        let argv = Argv::new(request.bytes, &args[request.args.clone()]);
        let has_key = request.spec.place == Place::Key && handle.owner(request.slot) == handle.id;
        let key = argv.iter().nth(request.spec.keys.first as usize).filter(|_| has_key)?;
        Some(core.tables.key_at(request.slot, request.caller.database, key))
    };
    let mut keys: Vec<KeyAt> = Vec::with_capacity(requests.len().min(32));
    keys.extend(requests.iter().take(32).filter_map(key_of));
    core.prefetch(&keys);
}
