//! Carries requests to the shards, and serves them as a connection does.
//!
//! A client repeats a request until it gets a definite reply. Earlier attempts and duplicates are still executed when
//! they arrive. After each change of a slot, its primary also reads the lock, and the ledger gets that state once it is
//! committed.

use std::collections::BTreeMap;

use carousel_commands::must_wait;
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_protocol::{Database, Seq, SlotId};
use carousel_shard::blocking::{Claim, Waiter};
use carousel_shard::command::OwnedCommand;
use carousel_shard::{CommitWait, CommitWaitState, Refusal};

use super::Step;
use super::worker::Task;
use crate::events::{At, Event};
use crate::scenario::MS;
use crate::world::World;

/// How long a node parks a request, or holds a reply for its commit.
const KEEP: u64 = 250 * MS;
/// How long a client waits for a reply, in addition to the time of `BLOCK`.
const PATIENCE: u64 = 150 * MS;

/// One sending of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attempt {
    call: u64,
    number: u32,
}

/// Why a request was sent.
#[derive(Clone, Debug)]
pub enum Purpose {
    /// For the worker with this index.
    Work(usize, Task),
    /// A heartbeat of the session with this index.
    Ping(usize),
    /// For the site's watcher.
    Watch,
}

/// A request, from its first attempt to its definite reply.
pub struct Call {
    pub site: usize,
    pub purpose: Purpose,
    /// When the first attempt was sent.
    pub begun: u64,
    /// When the latest attempt was sent.
    pub sent: u64,
    /// An attempt got no definite reply, and may have been executed.
    pub was_in_doubt: bool,
    words: Vec<String>,
    attempts: u32,
}

/// A request that a shard keeps.
struct Kept {
    deadline: u64,
    state: State,
}

enum State {
    Parked(Attempt, OwnedCommand),
    /// With the number of its connection.
    Blocked(Attempt, u64),
    Held(Recipient, Vec<CommitWait>, Vec<u8>),
}

#[derive(Clone, Copy)]
enum Recipient {
    Client(Attempt),
    Ledger { site: usize, read_at: u64 },
}

/// The requests on their way.
#[derive(Default)]
pub struct Transport {
    calls: BTreeMap<u64, Call>,
    kept: BTreeMap<At, Vec<Kept>>,
    /// Where clients believe each slot's primary to be.
    primaries: BTreeMap<SlotId, usize>,
    /// The position at which each shard last read each site's lock.
    audited: BTreeMap<(At, usize), Seq>,
}

impl World {
    /// Begins a call. The words of `line` are separated by spaces.
    pub(super) fn begin_call(&mut self, site: usize, purpose: Purpose, line: &str) {
        let id = self.new_id();
        let words = line.split(' ').map(String::from).collect();
        self.say(format_args!("call {id}: {line:.160}"));
        let begun = self.now;
        let sent = self.now;
        let call = Call { site, purpose, begun, sent, was_in_doubt: false, words, attempts: 0 };
        self.coordination.transport.calls.insert(id, call);
        self.retry(Attempt { call: id, number: 0 }, None);
    }

    fn current_call(&mut self, attempt: Attempt) -> Option<&mut Call> {
        self.coordination
            .transport
            .calls
            .get_mut(&attempt.call)
            .filter(|call| call.attempts == attempt.number)
    }

    /// Sends the attempt after `previous`, if that is still the latest.
    pub(super) fn retry(&mut self, previous: Attempt, node: Option<usize>) {
        let now = self.now;
        let Some(call) = self.current_call(previous) else { return };
        call.attempts += 1;
        call.sent = now;
        let site = call.site;
        let words = call.words.clone();
        let attempt = Attempt { number: previous.number + 1, ..previous };
        let slot = self.coordination.sites[site].slot;
        let known = node.or_else(|| self.coordination.transport.primaries.get(&slot).copied());
        let node = known.unwrap_or_else(|| self.rng.index(self.nodes.len()));
        if !self.healed && self.rng.one_in(12) {
            let late = self.rng.between(MS, 400 * MS);
            let duplicate = Attempt { number: 0, ..attempt };
            let step = Step::Arrive { attempt: duplicate, node, slot, words: words.clone() };
            self.after(late, Event::Coordination(step));
        }
        let patience = PATIENCE + block_ns(&words).unwrap_or(0);
        let delay = self.delay();
        let other = self.rng.index(self.nodes.len());
        self.after(delay, Event::Coordination(Step::Arrive { attempt, node, slot, words }));
        self.retry_later(attempt, patience, Some(other));
    }

    fn retry_later(&mut self, attempt: Attempt, delay: u64, node: Option<usize>) {
        self.after(delay, Event::Coordination(Step::Retry { attempt, node }));
    }

    /// The client of this attempt finds its connection refused or broken.
    fn disconnect(&mut self, attempt: Attempt) {
        let pause = self.rng.between(MS, 30 * MS);
        let other = self.rng.index(self.nodes.len());
        self.retry_later(attempt, pause, Some(other));
    }

    /// A node has died, with the requests that it kept.
    pub fn break_calls(&mut self, node: usize) {
        let kept = &mut self.coordination.transport.kept;
        let lost: Vec<_> = kept.extract_if(.., |at, _| at.node == node).flat_map(|(_, kept)| kept).collect();
        for kept in lost {
            match kept.state {
                State::Parked(attempt, _)
                | State::Blocked(attempt, _)
                | State::Held(Recipient::Client(attempt), ..) => self.disconnect(attempt),
                State::Held(Recipient::Ledger { .. }, ..) => {}
            }
        }
    }

    pub(super) fn arrive(&mut self, attempt: Attempt, node: usize, slot: SlotId, words: &[String]) {
        let Some(seat) = self.seat_of(node, slot) else { return self.disconnect(attempt) };
        let at = At { node, life: self.nodes[node].process.as_ref().expect("it has a seat").life, seat };
        self.execute_call(at, attempt, command(words), self.now + KEEP);
        self.wake_waiting(at);
    }

    fn execute_call(&mut self, at: At, attempt: Attempt, request: OwnedCommand, park_until: u64) {
        let now = self.clock(at.node);
        let mut out = Vec::new();
        let core = &mut self.live_seat(at.node, at.seat).core;
        match request.execute(core, now, Version::Resp2, &mut out, &|_| Ok(())) {
            Ok(waits) => match block_ns(&request.argv().iter().collect::<Vec<_>>())
                .filter(|_| must_wait(request.spec, &out, Version::Resp2))
            {
                Some(wait_ns) => {
                    let connection = self.new_id();
                    let claim = Claim::new(|| true);
                    let waiter = Waiter { connection, claim, request, whole: None, version: Version::Resp2 };
                    self.live_seat(at.node, at.seat).core.blocking().block(waiter);
                    self.keep(at, self.now + wait_ns, State::Blocked(attempt, connection));
                }
                None => {
                    if let Some(call) = self.coordination.transport.calls.get_mut(&attempt.call) {
                        call.was_in_doubt |= call.attempts != attempt.number;
                    }
                    self.keep(at, self.now + KEEP, State::Held(Recipient::Client(attempt), waits, out));
                }
            },
            Err(refusal) if refusal.waits() && self.now < park_until => {
                self.keep(at, park_until, State::Parked(attempt, request));
            }
            Err(Refusal::Locked) => self.disconnect(attempt),
            Err(refusal) => self.send_reply(at, attempt, Reply::Error(refusal.into_text().into())),
        }
    }

    fn keep(&mut self, at: At, deadline: u64, state: State) {
        self.coordination.transport.kept.entry(at).or_default().push(Kept { deadline, state });
    }

    /// Executes, serves and answers what a shard keeps, as far as it now can.
    pub fn wake_calls(&mut self, at: At) {
        if self.coordination.sites.is_empty() {
            return;
        }
        let now = self.clock(at.node);
        for kept in self.coordination.transport.kept.remove(&at).unwrap_or_default() {
            match kept.state {
                State::Parked(attempt, request) => self.execute_call(at, attempt, request, kept.deadline),
                State::Blocked(_, connection) if self.now >= kept.deadline => {
                    self.live_seat(at.node, at.seat).core.blocking().time_out(now, connection, &|_| Ok(()));
                    self.keep(at, kept.deadline, kept.state);
                }
                state => self.keep(at, kept.deadline, state),
            }
        }
        self.audit(at);
        let core = &mut self.live_seat(at.node, at.seat).core;
        if core.has_to_serve() && core.may_serve_blocked() {
            core.serve_blocked(now, &|_| Ok(()));
        }
        let mut served: BTreeMap<_, _> =
            core.blocked.take_served().into_iter().map(|one| (one.connection, one)).collect();
        for kept in self.coordination.transport.kept.remove(&at).unwrap_or_default() {
            match kept.state {
                State::Blocked(attempt, connection) => match served.remove(&connection) {
                    Some(one) => {
                        self.coordination.tally.add("blocked calls woken", self.now < kept.deadline);
                        self.hold(at, self.now + KEEP, Recipient::Client(attempt), one.holds, one.reply);
                    }
                    None => self.keep(at, kept.deadline, kept.state),
                },
                State::Held(recipient, waits, out) => self.hold(at, kept.deadline, recipient, waits, out),
                State::Parked(..) => self.keep(at, kept.deadline, kept.state),
            }
        }
    }

    /// Reads the locks of the slots that have changed here.
    fn audit(&mut self, at: At) {
        for index in 0..self.coordination.sites.len() {
            let site = &self.coordination.sites[index];
            if site.lost_at.is_some() || self.seat_of(at.node, site.slot) != Some(at.seat) {
                continue;
            }
            let slot = site.slot;
            let key = site.key("lock");
            let now = self.clock(at.node);
            let audited = self.coordination.transport.audited.get(&(at, index)).copied();
            let core = &mut self.live_seat(at.node, at.seat).core;
            let seq = core.slot(slot).last_seq;
            let mut out = Vec::new();
            if core.slot(slot).lead().is_none() || audited == Some(seq) {
                continue;
            }
            let read = command(&["CO.GET", &key]);
            if let Ok(waits) = read.execute(core, now, Version::Resp2, &mut out, &|_| Ok(())) {
                self.coordination.transport.audited.insert((at, index), seq);
                let recipient = Recipient::Ledger { site: index, read_at: self.now };
                self.keep(at, self.now + 10 * KEEP, State::Held(recipient, waits, out));
            }
        }
    }

    /// Delivers a reply if what it saw is committed, and otherwise keeps it until the deadline.
    fn hold(&mut self, at: At, deadline: u64, recipient: Recipient, waits: Vec<CommitWait>, out: Vec<u8>) {
        let core = &mut self.live_seat(at.node, at.seat).core;
        let state =
            waits.iter().map(|wait| core.hold_state(*wait)).find(|state| *state != CommitWaitState::Released);
        match (state, recipient) {
            (Some(CommitWaitState::Held), _) if self.now < deadline => {
                self.keep(at, deadline, State::Held(recipient, waits, out));
            }
            (Some(_), Recipient::Client(attempt)) => {
                self.send_reply(at, attempt, Reply::Error("NOQUORUM".into()))
            }
            (Some(_), Recipient::Ledger { .. }) => {}
            (None, Recipient::Client(attempt)) => self.send_reply(at, attempt, parse(&out)),
            (None, Recipient::Ledger { site, read_at }) => {
                let all = &mut self.coordination;
                let now = self.now;
                if all.sites[site].lost_at.is_none() {
                    all.sites[site].ledger.committed(
                        &parse(&out),
                        read_at,
                        now,
                        &all.sessions,
                        &mut all.tally,
                    );
                }
            }
        }
    }

    fn send_reply(&mut self, from: At, attempt: Attempt, reply: Reply) {
        if !self.healed && self.rng.one_in(25) {
            if let Some(call) = self.current_call(attempt) {
                call.was_in_doubt |= reply.as_error().is_none();
            }
            return self.disconnect(attempt);
        }
        let delay = self.delay();
        self.after(delay, Event::Coordination(Step::Reply { attempt, from, reply }));
    }

    pub(super) fn receive(&mut self, attempt: Attempt, from: At, reply: Reply) {
        let Some(call) = self.current_call(attempt) else { return };
        let error = reply.as_error().unwrap_or_default();
        match error.split(' ').next().expect("a text has a first word") {
            "MOVED" | "ASK" => {
                let port = error.rsplit(':').next().and_then(|port| port.parse::<usize>().ok());
                let pause = self.delay();
                self.retry_later(attempt, pause, Some(port.expect("a redirect names a port") - 7000));
            }
            "NOQUORUM" => {
                call.was_in_doubt = true;
                self.disconnect(attempt);
            }
            "CLUSTERDOWN" | "TRYAGAIN" | "NOREPLICAS" => self.disconnect(attempt),
            _ => {
                let call = self.coordination.transport.calls.remove(&attempt.call).expect("it is current");
                self.say(format_args!("call {} at n{}: {:.300}", attempt.call, from.node, Shown(&reply)));
                let slot = self.coordination.sites[call.site].slot;
                self.coordination.transport.primaries.insert(slot, from.node);
                match &call.purpose {
                    Purpose::Work(worker, task) => self.worked(*worker, task, &call, &reply),
                    Purpose::Ping(session) => self.pinged(*session, &call, from, &reply),
                    Purpose::Watch => self.polled(call.site, &reply),
                }
            }
        }
    }

    /// Executes a read at the primary of a slot that has nothing uncommitted.
    pub fn read_at_rest(&mut self, slot: SlotId, line: &str) -> Reply {
        let primary = self.group.latest().slots.run_of(slot).expect("every slot is placed").primary();
        let node = self.node_of(primary).expect("a simulated node");
        let seat = self.seat_of(node, slot).expect("alive");
        let now = self.clock(node);
        let mut out = Vec::new();
        let request = command(&line.split(' ').collect::<Vec<_>>());
        let core = &mut self.live_seat(node, seat).core;
        request.execute(core, now, Version::Resp2, &mut out, &|_| Ok(())).expect("the slot is served");
        parse(&out)
    }
}

fn command(words: &[impl AsRef<str>]) -> OwnedCommand {
    let args: Vec<_> = words.iter().map(|word| word.as_ref().as_bytes()).collect();
    OwnedCommand::command(Database::new(0).expect("the first database"), &args)
}

fn parse(bytes: &[u8]) -> Reply {
    parse_reply(bytes).expect("a reply").expect("a whole one").0
}

/// The time of the option `BLOCK`, which this workload puts last.
fn block_ns(words: &[impl AsRef<[u8]>]) -> Option<u64> {
    let [.., option, ms] = words else { return None };
    let ms = (option.as_ref() == b"BLOCK").then(|| String::from_utf8_lossy(ms.as_ref()))?;
    Some(ms.parse::<u64>().expect("a time") * MS)
}

/// A reply in the trace.
struct Shown<'a>(&'a Reply);

impl std::fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Reply::Array(items) => {
                let items: Vec<_> = items.iter().map(|item| format!("{:.60}", Shown(item))).collect();
                f.pad(&format!("[{}]", items.join(" ")))
            }
            Reply::Integer(number) => write!(f, "{number}"),
            other => f.pad(other.as_str().or(other.as_error()).unwrap_or("nil")),
        }
    }
}
