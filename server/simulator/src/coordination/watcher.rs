//! A client that reads a prefix and then follows its events. It must see each change once and in order.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use carousel_protocol::resp::Reply;

use super::transport::Purpose;
use super::{Actor, Tally, list, number, text};
use crate::scenario::MS;
use crate::world::World;

/// By revision and key: the new value, or `None` for a deletion.
type Changes = BTreeMap<(i64, String), Option<String>>;
/// By key: the version and the value.
type Contents = BTreeMap<String, (i64, String)>;

/// See the module.
#[derive(Default)]
pub struct Watcher {
    /// `None` until it has read the prefix, and after `COMPACTED`.
    cursor: Option<i64>,
    /// The prefix at the cursor.
    mirror: Contents,
    /// The revisions that replies have passed.
    covered: Vec<RangeInclusive<i64>>,
    seen: Changes,
    /// The values that it has seen. No value is written twice.
    values: BTreeSet<String>,
    acknowledged: Changes,
}

impl Watcher {
    /// A writer has the reply to its batch of changes.
    pub fn acknowledged(&mut self, changes: &[(String, Option<String>)], reply: &Reply) {
        let [Reply::Integer(1), revision, replies] = list(reply) else {
            panic!("a batch is answered {reply:?}")
        };
        assert_eq!(list(replies).len(), changes.len());
        for ((key, value), reply) in changes.iter().zip(list(replies)) {
            assert_eq!(reply.as_error(), None, "a change of {key} fails");
            // `SET XX` and `DEL` do nothing to an absent key.
            if !matches!(reply, Reply::Null | Reply::Integer(0)) {
                let earlier = self.acknowledged.insert((number(revision), key.clone()), value.clone());
                assert_eq!(earlier, None, "two changes of {key} have one revision");
            }
        }
    }

    /// Applies the reply of `CO.WATCH`. Returns the keys that it deletes.
    fn advance(&mut self, from: i64, reply: &Reply) -> Vec<String> {
        let to = number(&list(reply)[0]);
        let mut previous = from + 1;
        let mut deleted = Vec::new();
        assert!(to >= from, "the cursor goes back from {from} to {to}");
        for event in list(&list(reply)[1]) {
            let [revision, kind, key, value] = list(event) else { panic!("{event:?} is not an event") };
            let (revision, key) = (number(revision), text(key).to_owned());
            assert!((previous..=to).contains(&revision), "event {revision} of {key} is out of order");
            previous = revision;
            let value = (text(kind) == "put").then(|| text(value).to_owned());
            match &value {
                Some(value) => {
                    assert!(self.values.insert(value.clone()), "a change of {key} is seen twice");
                    self.mirror.insert(key.clone(), (revision, value.clone()));
                }
                None => {
                    assert!(
                        self.mirror.remove(&key).is_some(),
                        "{key} is deleted, but was not seen to exist"
                    );
                    deleted.push(key.clone());
                }
            }
            self.seen.insert((revision, key), value);
        }
        self.covered.push(from + 1..=to);
        self.cursor = Some(to);
        deleted
    }

    /// At rest: it has seen every acknowledged change that its cursor passed, and its events lead to the present keys.
    pub fn check_complete(&self, present: &Reply, tally: &mut Tally) {
        for (change @ (revision, key), value) in &self.acknowledged {
            if self.covered.iter().any(|range| range.contains(revision)) {
                assert!(
                    self.seen.get(change) == Some(value),
                    "the watcher missed change {revision} of {key}"
                );
                tally.add("changes that a watcher saw", true);
            }
        }
        let present = contents(present);
        let differs = |key: &&String| self.mirror.get(*key) != present.get(*key);
        let wrong: Vec<_> = self.mirror.keys().chain(present.keys()).filter(differs).collect();
        assert!(wrong.is_empty(), "the watcher's events do not lead to the present state of {wrong:?}");
    }
}

fn contents(reply: &Reply) -> Contents {
    let rows = list(&list(reply)[1]).iter().map(list);
    rows.map(|row| (text(&row[0]).to_owned(), (number(&row[1]), text(&row[4]).to_owned()))).collect()
}

impl World {
    /// A site's watcher begins its next request.
    pub(super) fn poll_events(&mut self, index: usize) {
        let site = &self.coordination.sites[index];
        let prefix = site.key("watched/");
        let line = match site.watcher.cursor {
            None => format!("CO.GET {prefix} PREFIX"),
            Some(cursor) => {
                let count = if self.healed { 1_000 } else { self.rng.pick(&[1, 5, 100]) };
                let wait = self.rng.pick(&["", " BLOCK 100", " BLOCK 100"]);
                format!("CO.WATCH {prefix} {cursor} PREFIX COUNT {count}{wait}")
            }
        };
        self.begin_call(index, Purpose::Watch, &line);
    }

    /// A site's watcher has its reply.
    pub(super) fn polled(&mut self, index: usize, reply: &Reply) {
        let site = &mut self.coordination.sites[index];
        if site.lost_at.is_some() {
            return;
        }
        let is_bulky = site.is_bulky;
        match (site.watcher.cursor, reply) {
            (_, Reply::Error(error)) => {
                // Only a bulky site fills the history.
                assert!(error.starts_with("COMPACTED") && is_bulky, "a watcher is answered {error}");
                site.watcher.cursor = None;
                self.coordination.tally.add("COMPACTED replies", true);
            }
            (None, _) => {
                site.watcher.cursor = Some(number(&list(reply)[0]));
                site.watcher.mirror = contents(reply);
            }
            (Some(cursor), _) => {
                for key in site.watcher.advance(cursor, reply) {
                    if let Some((_, session)) = key.split_once("member/") {
                        self.session_ended(session.parse().expect("a member's key ends with an index"));
                        self.coordination.tally.add("ephemeral keys seen to go", true);
                    }
                }
            }
        }
        let sleeps =
            is_bulky && !self.healed && self.now + 3_000 * MS < super::FAULTS_LAST && self.rng.one_in(10);
        let pause = if sleeps { 3_000 * MS } else { self.rng.between(0, 80 * MS) };
        self.act_later(Actor::Watcher(index), pause);
    }
}
