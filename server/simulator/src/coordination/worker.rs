//! The clients that use sessions: what they ask for, how they fail, and what their replies must be.

use std::fmt::Write as _;

use carousel_protocol::resp::Reply;

use super::ledger::{LockKind, Mode, PERMITS, Session};
use super::transport::{Call, Purpose};
use super::{Actor, TTL_MS_MAX, list, number, text};
use crate::events::At;
use crate::scenario::MS;
use crate::world::World;

/// One step in so many begins with a failure of the client.
const STEPS_PER_MISHAP: u64 = 50;

/// A worker's request. The numbers are indices of sessions and of entries.
#[derive(Clone, Debug)]
pub enum Task {
    /// With this ttl.
    Open(u64),
    Close,
    Lock {
        entry: usize,
        is_try: bool,
    },
    Unlock(usize),
    /// Writes under `HELD`.
    Write(usize),
    Increment(usize),
    /// Gives watched keys these values, or deletes them.
    Change(Vec<(String, Option<String>)>),
}

/// A client with one session at a time.
pub struct Worker {
    site: usize,
    session: Option<usize>,
    /// The entry that it waits or holds with.
    entry: Option<usize>,
    /// An exclusive entry that it has lost or released, and will still try to write with.
    former: Option<usize>,
}

impl Worker {
    pub fn new(site: usize) -> Self {
        Self { site, session: None, entry: None, former: None }
    }
}

impl World {
    /// A worker begins its next request.
    pub(super) fn work(&mut self, worker: usize) {
        let Worker { site, session, entry, .. } = self.coordination.workers[worker];
        if self.coordination.is_over || self.coordination.sites[site].lost_at.is_some() {
            return;
        }
        if let Some(former) = self.coordination.workers[worker].former.take() {
            return self.write_guarded(worker, former);
        }
        let Some(session) = session else {
            let ttl_ms = self.rng.between(1_000, TTL_MS_MAX);
            return self.ask(worker, Task::Open(ttl_ms), "CO.OPEN", &ttl_ms.to_string());
        };
        if self.coordination.sessions[session].requests == 0 {
            return self.join_group(worker, session);
        }
        if self.rng.one_in(STEPS_PER_MISHAP) {
            return self.suffer_mishap(worker, session);
        }
        let Some(index) = entry else {
            return match self.rng.below(5) {
                0 | 1 => self.begin_lock(worker, session),
                2 => self.change_watched(worker, session),
                _ => self.increment(worker, session),
            };
        };
        let entry = &self.coordination.sites[site].ledger.entries[index];
        let is_held = entry.grant.is_some();
        let is_exclusive = entry.mode == Mode::Exclusive;
        match (is_held, self.rng.below(10)) {
            (false, 0) | (true, 0..5) => self.unlock(worker, index),
            (false, 1..5) | (true, 5) => self.increment(worker, session),
            (false, _) => self.lock(worker, index, " BLOCK 200"),
            (true, _) if is_exclusive => self.write_guarded(worker, index),
            (true, _) => self.change_watched(worker, session),
        }
    }

    /// Sends a command whose first argument is the site's lock.
    fn ask(&mut self, worker: usize, task: Task, command: &str, rest: &str) {
        let site = self.coordination.workers[worker].site;
        let line = format!("{command} {} {rest}", self.coordination.sites[site].key("lock"));
        self.begin_call(site, Purpose::Work(worker, task), &line);
    }

    /// Sends a `CO.EXEC` under the session's next request number.
    fn ask_once(&mut self, worker: usize, session: usize, task: Task, commands: &str) {
        let session = &mut self.coordination.sessions[session];
        session.requests += 1;
        let ack = if session.requests > 1 { format!(" ACK {}", session.requests - 1) } else { String::new() };
        let rest = format!("ONCE {} {}{ack}{commands}", session.id, session.requests);
        self.ask(worker, task, "CO.EXEC", &rest);
    }

    fn suffer_mishap(&mut self, worker: usize, index: usize) {
        let all = &mut self.coordination;
        let session = &mut all.sessions[index];
        let mut pause = MS;
        match self.rng.below(5) {
            // It dies, and another takes its place.
            0 => {
                session.silent_until = u64::MAX;
                all.workers[worker] = Worker::new(session.site);
                all.tally.add("dead clients", true);
            }
            // It pauses, usually for longer than its session lasts.
            1 | 2 => {
                pause = self.rng.between(session.ttl_ms / 2, 2 * session.ttl_ms) * MS;
                session.silent_until = session.silent_until.max(self.now + pause);
            }
            // Only its heartbeats stop.
            3 => session.silent_until = u64::MAX,
            _ => {
                session.valid_until = 0;
                session.is_closing = true;
                let id = session.id.clone();
                return self.ask(worker, Task::Close, "CO.CLOSE", &id);
            }
        }
        self.act_later(Actor::Worker(worker), pause);
    }

    fn begin_lock(&mut self, worker: usize, index: usize) {
        let session = &mut self.coordination.sessions[index];
        session.requests += 1;
        let ledger = &mut self.coordination.sites[session.site].ledger;
        let mode = match ledger.kind {
            LockKind::Mutex => Mode::Exclusive,
            LockKind::ReadWrite => self.rng.pick(&[Mode::Exclusive, Mode::Shared, Mode::Shared]),
            LockKind::Semaphore => Mode::Permit,
        };
        let entry = ledger.ask(index, session.requests, mode, self.now);
        self.coordination.workers[worker].entry = Some(entry);
        let wait = self.rng.pick(&["", " QUEUE", " QUEUE", " QUEUE", " BLOCK 200"]);
        self.lock(worker, entry, wait);
    }

    fn lock(&mut self, worker: usize, index: usize, wait: &str) {
        let all = &self.coordination;
        let entry = &all.sites[all.workers[worker].site].ledger.entries[index];
        let mode = match entry.mode {
            Mode::Exclusive => String::new(),
            Mode::Shared => " SHARED".into(),
            Mode::Permit => format!(" PERMITS {PERMITS}"),
        };
        let rest = format!("{} {}{mode} LABEL {index}{wait}", all.sessions[entry.session].id, entry.number);
        self.ask(worker, Task::Lock { entry: index, is_try: wait.is_empty() }, "CO.LOCK", &rest);
    }

    fn unlock(&mut self, worker: usize, index: usize) {
        let all = &mut self.coordination;
        let entry = &mut all.sites[all.workers[worker].site].ledger.entries[index];
        entry.is_unlocking = true;
        let rest = format!("{} {}", all.sessions[entry.session].id, entry.number);
        self.ask(worker, Task::Unlock(index), "CO.UNLOCK", &rest);
    }

    fn write_guarded(&mut self, worker: usize, entry: usize) {
        let site = &self.coordination.sites[self.coordination.workers[worker].site];
        let (token, _) = site.ledger.entries[entry].grant.expect("only a holder writes");
        let rest = format!("IF {} HELD {token} DO 3 RPUSH {} {token}", site.key("lock"), site.key("guarded"));
        self.ask(worker, Task::Write(entry), "CO.EXEC", &rest);
    }

    fn increment(&mut self, worker: usize, index: usize) {
        let session = &mut self.coordination.sessions[index];
        session.is_incrementing = true;
        let commands = format!(" DO 2 INCR {}counter/{index}", self.coordination.sites[session.site].name);
        self.ask_once(worker, index, Task::Increment(index), &commands);
    }

    fn join_group(&mut self, worker: usize, index: usize) {
        let session = &self.coordination.sessions[index];
        let key = self.coordination.sites[session.site].key(format_args!("watched/member/{index}"));
        let commands = format!(" DO 6 CO.PUT {key} VALUE m{index} SESSION {}", session.id);
        self.ask_once(worker, index, Task::Change(vec![(key, Some(format!("m{index}")))]), &commands);
    }

    fn change_watched(&mut self, worker: usize, session: usize) {
        let site = self.coordination.workers[worker].site;
        let (keys, width) = match self.coordination.sites[site].is_bulky {
            true => (24, 1_000),
            false => (self.rng.between(1, 3), 1),
        };
        let first = self.rng.below(4);
        let mut commands = String::new();
        let mut changes = Vec::new();
        for key in first..first + keys {
            let key = self.coordination.sites[site].key(format_args!("watched/{key}"));
            let value = format!("{:0width$}", self.new_id());
            let choice = self.rng.below(4);
            match choice {
                0 => write!(commands, " DO 2 DEL {key}"),
                // An ordinary write of a tracked key is an event too.
                1 => write!(commands, " DO 4 SET {key} {value} XX"),
                _ => write!(commands, " DO 4 CO.PUT {key} VALUE {value}"),
            }
            .expect("a string grows");
            changes.push((key, (choice > 0).then_some(value)));
        }
        self.ask_once(worker, session, Task::Change(changes), &commands);
    }

    /// A worker has its reply.
    pub(super) fn worked(&mut self, worker: usize, task: &Task, call: &Call, reply: &Reply) {
        let all = &mut self.coordination;
        let now = self.now;
        let site = &mut all.sites[call.site];
        let me = &mut all.workers[worker];
        if site.lost_at.is_some() {
            return;
        }
        let ledger = &mut site.ledger;
        match (task, reply) {
            (_, Reply::Error(error)) => {
                assert!(error.starts_with("NOSESSION"), "{task:?} is answered {error}");
                all.tally.add("waits ended by NOSESSION", matches!(task, Task::Lock { is_try: false, .. }));
                self.leave_session(worker);
            }
            (Task::Open(ttl_ms), _) => self.opened(worker, *ttl_ms, call, text(reply)),
            (Task::Close, _) => self.leave_session(worker),
            (Task::Lock { entry, is_try }, Reply::Null) => {
                assert!(is_try, "entry {entry} is refused a place in the queue");
                assert_eq!(ledger.entries[*entry].grant, None, "entry {entry} is refused after its grant");
                ledger.entries[*entry].removed_at = Some(now);
                me.entry = None;
            }
            (Task::Lock { entry, .. }, Reply::Integer(0)) => {
                ledger.entries[*entry].placed_at.get_or_insert(now);
            }
            (Task::Lock { entry, .. }, _) => {
                ledger.granted(*entry, number(reply), now, &all.sessions, &mut all.tally);
            }
            (Task::Unlock(entry), _) => {
                ledger.entries[*entry].removed_at = Some(now);
                self.leave_entry(worker, 4);
            }
            (Task::Write(entry), _) => {
                ledger.wrote(*entry, reply, (call.sent, now), &all.sessions, &mut all.tally)
            }
            (Task::Increment(index), _) => {
                let session = &mut all.sessions[*index];
                (session.increments, session.is_incrementing) = (session.increments + 1, false);
                assert_eq!(
                    number(&list(&list(reply)[2])[0]),
                    session.increments,
                    "counter {index} is not exact"
                );
                all.tally.add("increments", true);
                all.tally.add("increments that were executed and repeated", call.was_in_doubt);
            }
            (Task::Change(changes), _) => site.watcher.acknowledged(changes, reply),
        }
        let pause = self.rng.between(0, 60 * MS);
        self.act_later(Actor::Worker(worker), pause);
    }

    fn opened(&mut self, worker: usize, ttl_ms: u64, call: &Call, id: &str) {
        let all = &mut self.coordination;
        let index = all.sessions.len();
        let is_new =
            all.sessions.iter().all(|other| other.id != id || all.sites[other.site].lost_at.is_some());
        assert!(is_new, "session id {id} is given twice");
        all.workers[worker].session = Some(index);
        all.sessions.push(Session {
            site: call.site,
            id: id.into(),
            ttl_ms,
            valid_until: valid_until(call, ttl_ms),
            is_closing: false,
            ended_at: None,
            silent_until: 0,
            pinged_at: None,
            requests: 0,
            increments: 0,
            is_incrementing: false,
        });
        self.act_later(Actor::Heartbeat(index), ttl_ms / 3 * MS);
    }

    /// The worker has no entry any more. One former holder in `writers` tries another write.
    fn leave_entry(&mut self, worker: usize, writers: u64) {
        let me = &mut self.coordination.workers[worker];
        let entries = &self.coordination.sites[me.site].ledger.entries;
        let was_writer =
            |entry: &usize| entries[*entry].grant.is_some() && entries[*entry].mode == Mode::Exclusive;
        me.former = me.entry.take().filter(was_writer).filter(|_| self.rng.one_in(writers));
    }

    fn leave_session(&mut self, worker: usize) {
        let session = self.coordination.workers[worker].session.take().expect("its request named a session");
        self.session_ended(session);
        self.leave_entry(worker, 1);
    }

    /// A reply or an event says that a session has ended.
    pub(super) fn session_ended(&mut self, index: usize) {
        let session = &mut self.coordination.sessions[index];
        let left_ms = session.valid_until.saturating_sub(self.now) / MS;
        assert!(!session.is_valid(self.now), "session {index} has ended {left_ms} ms too early");
        session.ended_at.get_or_insert(self.now);
    }

    /// Sends a session's next heartbeat.
    pub(super) fn ping(&mut self, index: usize) {
        let session = &self.coordination.sessions[index];
        if self.coordination.is_over || session.ended_at.is_some() || session.silent_until == u64::MAX {
            return;
        }
        if self.now < session.silent_until {
            return self.act_later(Actor::Heartbeat(index), session.silent_until - self.now);
        }
        let line = format!("CO.PING {} {}", self.coordination.sites[session.site].key("lock"), session.id);
        self.begin_call(session.site, Purpose::Ping(index), &line);
    }

    /// A heartbeat has its reply.
    pub(super) fn pinged(&mut self, index: usize, call: &Call, from: At, reply: &Reply) {
        let all = &mut self.coordination;
        let session = &mut all.sessions[index];
        let lost_at = all.sites[call.site].lost_at;
        if let Some(error) = reply.as_error() {
            assert!(error.starts_with("NOSESSION"), "a ping is answered {error}");
            all.tally.add("sessions ended by a loss", lost_at.is_some());
            if lost_at.is_none() {
                self.session_ended(index);
            }
            return;
        }
        assert_eq!(number(reply), session.ttl_ms as i64);
        assert!(session.ended_at.is_none_or(|ended| call.sent <= ended), "session {index} is alive again");
        assert!(lost_at.is_none_or(|lost| call.sent <= lost), "session {index} outlives a loss of writes");
        if !session.is_closing {
            session.valid_until = valid_until(call, session.ttl_ms);
        }
        if let Some(before) = session.pinged_at.replace(from).filter(|before| *before != from) {
            let is_alive =
                self.nodes[before.node].process.as_ref().is_some_and(|old| old.life == before.life);
            all.tally.add("sessions that survived their primary's death", !is_alive);
            all.tally.add("sessions that changed from one live primary to another", is_alive);
        }
        let next = (call.begun + session.ttl_ms / 3 * MS).saturating_sub(self.now);
        self.act_later(Actor::Heartbeat(index), next);
    }

    /// Each session's counter has its acknowledged increments, and at most the one that got no reply.
    pub(super) fn check_counters(&mut self, site: usize) {
        let slot = self.coordination.sites[site].slot;
        let name = self.coordination.sites[site].name.clone();
        for index in 0..self.coordination.sessions.len() {
            let Session { site: own, increments, is_incrementing, .. } = self.coordination.sessions[index];
            if own == site {
                let stored = self.read_at_rest(slot, &format!("GET {name}counter/{index}"));
                let stored: i64 = stored.as_str().map_or(0, |value| value.parse().expect("a number"));
                let allowed = increments..=increments + i64::from(is_incrementing);
                assert!(allowed.contains(&stored), "counter {index} is {stored}, not in {allowed:?}");
            }
        }
    }
}

/// The ttl from the sending of an answered request, less a tenth for a clock that runs fast.
fn valid_until(call: &Call, ttl_ms: u64) -> u64 {
    call.sent + ttl_ms * MS * 9 / 10
}
