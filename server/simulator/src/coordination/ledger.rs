//! What clients know of their sessions and of one lock, and the grants that would contradict it.
//!
//! An entry is *certainly present* from its first reply until its client sends the unlock or can no longer rely on the
//! session. No entry may be granted past one that is certainly present.

use std::collections::BTreeMap;

use carousel_protocol::resp::Reply;

use super::{Tally, list, number, text};
use crate::events::At;

/// Permits of a semaphore.
pub const PERMITS: usize = 2;

/// A session, as its client knows it.
pub struct Session {
    pub site: usize,
    pub id: String,
    pub ttl_ms: u64,
    /// It cannot expire before this time. Zero once its client has asked to close it.
    pub valid_until: u64,
    /// Its client has asked to close it.
    pub is_closing: bool,
    /// When its client learned that it had ended.
    pub ended_at: Option<u64>,
    /// Its client sends no ping before this time.
    pub silent_until: u64,
    /// The shard that answered its last ping.
    pub pinged_at: Option<At>,
    /// The last request number.
    pub requests: u64,
    /// Acknowledged increments of its counter.
    pub increments: i64,
    /// One more increment was sent, and has no reply.
    pub is_incrementing: bool,
}

impl Session {
    /// It is certainly alive.
    pub fn is_valid(&self, now: u64) -> bool {
        now < self.valid_until
    }
}

/// The modes in which a lock is used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockKind {
    Mutex,
    ReadWrite,
    Semaphore,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Exclusive,
    Shared,
    Permit,
}

/// A request for the lock. Its index is its label.
#[derive(Debug)]
pub struct Entry {
    pub session: usize,
    /// Its request number.
    pub number: u64,
    pub mode: Mode,
    /// When its request was first sent.
    asked_at: u64,
    /// The highest token that had been granted by then.
    floor: i64,
    /// When it was first known to be in the queue.
    pub placed_at: Option<u64>,
    /// Its token, and when its grant became known.
    pub grant: Option<(i64, u64)>,
    /// Its client has sent the unlock.
    pub is_unlocking: bool,
    /// When the unlock or a refusal was acknowledged.
    pub removed_at: Option<u64>,
}

impl Entry {
    fn is_certainly_present(&self, now: u64, sessions: &[Session]) -> bool {
        self.placed_at.is_some() && !self.is_unlocking && sessions[self.session].is_valid(now)
    }

    fn was_gone(&self, time: u64, sessions: &[Session]) -> bool {
        self.removed_at.into_iter().chain(sessions[self.session].ended_at).any(|gone| gone < time)
    }

    fn token(&self) -> Option<i64> {
        self.grant.map(|(token, _)| token)
    }

    /// The two cannot hold together, whatever else is in the queue.
    fn excludes(&self, other: &Self) -> bool {
        self.mode == Mode::Exclusive || other.mode == Mode::Exclusive
    }

    fn is_ahead_of(&self, other: &Self) -> bool {
        self.placed_at.is_some_and(|placed_at| placed_at < other.asked_at)
            || self.token().zip(other.token()).is_some_and(|(mine, theirs)| mine < theirs)
    }
}

/// See the module.
pub struct Ledger {
    pub kind: LockKind,
    pub entries: Vec<Entry>,
    /// Its slot has lost writes, so the server's guard may hold the lock for a while.
    pub follows_loss: bool,
    /// The entry of each token that was granted.
    tokens: BTreeMap<i64, usize>,
    /// The token at each acknowledged position of the guarded list.
    guarded: BTreeMap<i64, i64>,
}

impl Ledger {
    pub fn new(kind: LockKind) -> Self {
        Self {
            kind,
            entries: Vec::new(),
            follows_loss: false,
            tokens: BTreeMap::new(),
            guarded: BTreeMap::new(),
        }
    }

    /// A client is about to ask for the lock. Returns the entry's index.
    pub fn ask(&mut self, session: usize, number: u64, mode: Mode, now: u64) -> usize {
        self.entries.push(Entry {
            session,
            number,
            mode,
            asked_at: now,
            floor: self.tokens.last_key_value().map_or(0, |(token, _)| *token),
            placed_at: None,
            grant: None,
            is_unlocking: false,
            removed_at: None,
        });
        self.entries.len() - 1
    }

    /// A reply or a committed state shows that the entry holds the lock.
    pub fn granted(&mut self, index: usize, token: i64, now: u64, sessions: &[Session], tally: &mut Tally) {
        let entry = &mut self.entries[index];
        if let Some(known) = entry.token() {
            return assert_eq!(token, known, "entry {index} has two tokens");
        }
        assert!(
            token > entry.floor,
            "entry {index} has token {token}, but {} was granted earlier",
            entry.floor
        );
        assert_eq!(
            self.tokens.insert(token, index),
            None,
            "token {token} is granted again, to entry {index}"
        );
        tally.add("grants", true);
        tally.add("grants after a wait in the queue", entry.placed_at.is_some());
        entry.grant = Some((token, now));
        entry.placed_at.get_or_insert(now);

        let entry = &self.entries[index];
        let mut permits = 1;
        for (at, other) in self.entries.iter().enumerate().filter(|(at, _)| *at != index) {
            if other.is_ahead_of(entry) && other.is_certainly_present(now, sessions) {
                permits += usize::from(other.mode == Mode::Permit);
                assert!(
                    !entry.excludes(other),
                    "entry {index} is granted past entry {at}: {entry:?}, {other:?}"
                );
                assert!(permits <= PERMITS, "entry {index} gets permit number {permits}");
            }
            if other.grant.is_some() && entry.is_ahead_of(other) {
                assert!(
                    entry.token() < other.token(),
                    "the tokens of entries {index} and {at} are not in queue order"
                );
                let is_overtaken = entry.excludes(other) && entry.is_certainly_present(now, sessions);
                assert!(!is_overtaken, "entry {at} was granted past entry {index}: {other:?}, {entry:?}");
            }
        }
    }

    /// Checks the reply of a `CO.GET` of the lock, which was executed at `read_at` and has just been committed.
    pub fn committed(
        &mut self,
        reply: &Reply,
        read_at: u64,
        now: u64,
        sessions: &[Session],
        tally: &mut Tally,
    ) {
        let holders = list(&list(reply)[1]).first().map_or(&[][..], |row| list(&list(row)[4]));
        let mut present = Vec::new();
        for holder in holders {
            let [token, session, mode, label] = list(holder) else { panic!("{holder:?} is not a holder") };
            let Ok(index) = text(label).parse::<usize>() else {
                assert!(self.follows_loss && holders.len() == 1, "no client has asked for {holder:?}");
                return tally.add("committed states with a guard", true);
            };
            let entry = &self.entries[index];
            let (name, most) = match entry.mode {
                Mode::Exclusive => ("exclusive", 1),
                Mode::Shared => ("shared", usize::MAX),
                Mode::Permit => ("permits", PERMITS),
            };
            assert_eq!((text(session), text(mode)), (&sessions[entry.session].id[..], name));
            assert!(holders.len() <= most, "a committed state has too many holders: {holders:?}");
            assert!(
                !entry.was_gone(read_at, sessions),
                "entry {index} holds after its unlock or its session's end"
            );
            self.granted(index, number(token), now, sessions, tally);
            present.push(index);
        }
        for index in 0..self.entries.len() {
            let is_due = self.holds(index, read_at, now, sessions);
            assert!(
                !is_due || present.contains(&index),
                "the grant of entry {index} is not in the committed state"
            );
        }
        tally.add("committed states of a lock", true);
        tally.add("committed states with several holders", holders.len() > 1);
    }

    /// The entry has certainly held the lock from `since` until now.
    fn holds(&self, index: usize, since: u64, now: u64, sessions: &[Session]) -> bool {
        let entry = &self.entries[index];
        entry.grant.is_some_and(|(_, known_at)| known_at < since) && entry.is_certainly_present(now, sessions)
    }

    /// Checks the reply to an exclusive holder's `RPUSH` under `HELD`, whose last attempt was sent at `sent`.
    pub fn wrote(
        &mut self,
        index: usize,
        reply: &Reply,
        (sent, now): (u64, u64),
        sessions: &[Session],
        tally: &mut Tally,
    ) {
        let entry = &self.entries[index];
        let token = entry.token().expect("only a holder writes");
        if number(&list(reply)[0]) == 0 {
            assert!(
                !self.holds(index, sent, now, sessions),
                "the write of entry {index}, which holds, is refused"
            );
            tally.add("writes refused after an unlock", entry.is_unlocking);
            return tally.add("writes refused after a lost session", !entry.is_unlocking);
        }
        let mut later = self.tokens.range(token + 1..).filter_map(|(_, later)| self.entries[*later].grant);
        let is_former = entry.was_gone(sent, sessions) || later.any(|(_, known_at)| known_at < sent);
        assert!(!is_former, "the write of entry {index}, a former holder, is accepted");
        let length = number(&list(&list(reply)[2])[0]);
        assert_eq!(self.guarded.insert(length - 1, token), None, "a write under the lock was lost");
        tally.add("writes under the lock", true);
    }

    /// The guarded list has every acknowledged write, and its tokens never fall.
    pub fn check_guarded(&self, reply: &Reply) {
        let tokens: Vec<i64> =
            list(reply).iter().map(|token| text(token).parse().expect("a token")).collect();
        assert!(tokens.is_sorted(), "a former holder wrote after its successor: {tokens:?}");
        for (position, token) in &self.guarded {
            assert_eq!(tokens.get(*position as usize), Some(token), "a write under the lock was lost");
        }
    }
}
