//! When a voter stands for election, and all other times of elections and heartbeats.
//!
//! Each voter waits according to its rank, so two rarely stand at once. It waits less when the leader's port refuses
//! connections, and not at all when the leader has announced that it stepped down. These times affect only how fast a leader
//! is replaced. Safety does not depend on them.

use std::time::{Duration, Instant};

/// How often the timer is checked.
pub(super) const TICK: Duration = Duration::from_millis(50);
/// Time between a leader's heartbeats.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(100);
/// How long a round of heartbeats or pre-votes waits for answers. These answers never wait for a disk.
pub(super) const ROUND: Duration = Duration::from_millis(300);
/// A voter refuses pre-votes for this long after it heard its leader or voted for another candidate.
pub(super) const LOYALTY: Duration = Duration::from_millis(400);
/// A leader that no quorum has confirmed for this long sends no more entries, and steps down.
pub(super) const QUORUM_LOSS: Duration = Duration::from_millis(600);
/// The longest disk commit that a candidate waits for, and that a leader stays in office with.
pub(super) const DISK_PATIENCE: Duration = Duration::from_secs(5);
/// Silence of the leader after which the first voter stands.
const SILENCE: Duration = Duration::from_millis(700);
/// Silence after which a learner forgets its leader, if it expects only one heartbeat a second.
const SPARSE_SILENCE: Duration = Duration::from_secs(3);
/// As [`SILENCE`], when the leader's port refuses connections.
const REFUSED: Duration = Duration::from_millis(250);
/// Time from the start of the process, or from a lost election, to the next attempt.
const RETRY: Duration = Duration::from_millis(200);
/// Each further rank waits this much longer, which lets the voter before it ask for votes first.
const STEP: Duration = Duration::from_millis(150);
/// A tick this late means that this process was paused. The pause does not count as silence of the leader.
const STALL: Duration = Duration::from_millis(250);

const _: () = assert!(STEP.as_millis() > 2 * TICK.as_millis(), "voters must not stand in the same tick");
const _: () = assert!(
    SILENCE.as_millis() > LOYALTY.as_millis() + HEARTBEAT.as_millis(),
    "a voter that got one more heartbeat must grant the first pre-vote"
);

/// Decides when to stand. It has no clock of its own.
#[derive(Debug)]
pub(super) struct Timer {
    /// Start of the present wait.
    since: Instant,
    /// The last contact seen.
    contact: Option<Instant>,
    /// There was no contact since the start, or since this node last stood.
    is_retry: bool,
    has_stood: bool,
    last_tick: Instant,
}

/// What the timer goes by.
#[derive(Clone, Copy)]
pub(super) struct View {
    /// Position among the voters; `None` if this node must not stand now.
    pub(super) rank: Option<u32>,
    /// No other node votes.
    pub(super) is_alone: bool,
    /// When this node last heard a leader or gave a vote.
    pub(super) contact: Option<Instant>,
    pub(super) leader: LeaderState,
}

/// What is known of the last leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LeaderState {
    /// It may be running.
    Unknown,
    /// Its port refuses connections.
    Refusing,
    /// It has said that it leads no longer.
    SteppedDown,
}

impl Timer {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, contact: None, is_retry: true, has_stood: false, last_tick: now }
    }

    /// Called every [`TICK`]; true if this node stands now.
    pub(super) fn tick(&mut self, now: Instant, view: &View) -> bool {
        if now - self.last_tick > STALL {
            self.since = now;
        }
        self.last_tick = now;
        if let Some(contact) = view.contact.filter(|_| view.contact > self.contact) {
            self.contact = view.contact;
            self.since = self.since.max(contact);
            self.is_retry = false;
        }
        let Some(rank) = view.rank else { return false };
        let wait = match (self.is_retry, view.leader) {
            (true, _) => RETRY,
            (false, LeaderState::SteppedDown) => Duration::ZERO,
            (false, LeaderState::Refusing) => REFUSED,
            (false, LeaderState::Unknown) => SILENCE,
        };
        let at_once = view.is_alone && !self.has_stood;
        if !at_once && now < self.since + wait + STEP * rank {
            return false;
        }
        self.since = now;
        self.is_retry = true;
        self.has_stood = true;
        true
    }

    /// The leader has been silent for as long as a voter would wait, or has missed several sparse heartbeats.
    pub(super) fn is_leader_overdue(&self, now: Instant, has_sparse_heartbeats: bool) -> bool {
        now >= self.since + if has_sparse_heartbeats { SPARSE_SILENCE } else { SILENCE }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter(rank: u32, contact: Instant) -> View {
        View { rank: Some(rank), is_alone: false, contact: Some(contact), leader: LeaderState::Unknown }
    }

    /// How long after `from` the timer stands, if nothing more is heard.
    fn stands_after(timer: &mut Timer, from: Instant, view: &View) -> Option<Duration> {
        (0..100).map(|ticks| TICK * ticks).find(|after| timer.tick(from + *after, view))
    }

    #[test]
    fn voters_stand_one_after_the_other() {
        let start = Instant::now();
        for rank in 0..5 {
            let after = stands_after(&mut Timer::new(start), start, &voter(rank, start));
            assert_eq!(after, Some(SILENCE + STEP * rank));
        }
    }

    #[test]
    fn a_leader_that_is_heard_is_left_alone() {
        let start = Instant::now();
        let mut timer = Timer::new(start);
        for ticks in 0..1_200 {
            let heartbeat = start + HEARTBEAT * (ticks / 2);
            assert!(!timer.tick(start + TICK * ticks, &voter(0, heartbeat)), "tick {ticks}");
        }
    }

    #[test]
    fn a_leader_that_is_known_to_be_gone_is_replaced_sooner() {
        let start = Instant::now();
        for (leader, wait) in [(LeaderState::Refusing, REFUSED), (LeaderState::SteppedDown, Duration::ZERO)] {
            let view = View { leader, ..voter(0, start) };
            assert_eq!(stands_after(&mut Timer::new(start), start, &view), Some(wait));
        }
    }

    #[test]
    fn a_lost_election_is_tried_again() {
        let start = Instant::now();
        let mut timer = Timer::new(start);
        let view = voter(1, start);
        let first = stands_after(&mut timer, start, &view).unwrap();
        assert_eq!(stands_after(&mut timer, start + first, &view), Some(RETRY + STEP));
    }

    #[test]
    fn a_process_that_was_paused_listens_first() {
        let start = Instant::now();
        let mut timer = Timer::new(start);
        let view = voter(0, start);
        assert!(!timer.tick(start + TICK, &view));
        assert_eq!(stands_after(&mut timer, start + Duration::from_secs(60), &view), Some(SILENCE));
    }

    #[test]
    fn a_learner_never_stands_and_a_lone_voter_stands_at_once() {
        let start = Instant::now();
        let learner = View { rank: None, ..voter(0, start) };
        assert_eq!(stands_after(&mut Timer::new(start), start, &learner), None);
        let alone = View { is_alone: true, contact: None, ..voter(0, start) };
        assert_eq!(stands_after(&mut Timer::new(start), start, &alone), Some(Duration::ZERO));
    }
}
