//! What is known of the uses of one database's prefixes.
//!
//! Knowledge only grows, so nodes can merge theirs in any order, and more than once. The exception is a full table: it forgets its
//! oldest prefixes, and remembers only which of those must not be called safe.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::prefixes::{PrefixUses, TaggedScripts};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::first_part_of;

/// The prefixes of one database.
const PREFIXES_MAX: usize = 256;
/// What a full table keeps. It makes room for many prefixes at once, because it must be sorted for that.
const PREFIXES_KEPT: usize = 192;
/// The names of each kind that a prefix keeps.
pub(super) const NAMES_MAX: usize = 32;
/// The size of [`Forgotten`], in words of 64 bits.
const FORGOTTEN_WORDS: usize = 256;
/// A rare request that copies no more than this costs next to nothing.
const NEGLIGIBLE_BYTES: u64 = 4 << 10;

/// What is known of one database.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Watched {
    /// For how long the primaries of its home have watched.
    pub watched_ms: u64,
    /// By [`prefix_of`](super::prefix_of).
    prefixes: BTreeMap<String, Known>,
    /// Some prefix has been displaced.
    is_incomplete: bool,
    forgotten: Forgotten,
}

/// What is known of one prefix.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Known {
    /// Its requests.
    pub uses: PrefixUses,
    /// Its scripts that stay in one slot.
    pub tagged: TaggedScripts,
    /// The largest size of the keys of a command that cannot be divided by key.
    pub(super) command_bytes: u64,
    /// A request that would slow down was [frequent](super::Pace::Frequent).
    pub(super) is_frequent: bool,
    /// The [`Watched::watched_ms`] of its last request.
    seen_ms: u64,
}

/// A Bloom filter of the displaced prefixes that were [tied](Known::is_tied). It has no words until the first.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
struct Forgotten(Vec<u64>);

/// The two ways in which [`Forgotten`] has a prefix.
#[derive(Clone, Copy)]
enum Part {
    Both,
    First,
}

impl Forgotten {
    fn bits_of(name: &str, part: Part) -> [usize; 2] {
        let hash = xxh3_64_with_seed(name.as_bytes(), part as u64);
        [hash as u32, (hash >> 32) as u32].map(|half| half as usize % (64 * FORGOTTEN_WORDS))
    }

    fn insert(&mut self, prefix: &str) {
        self.0.resize(FORGOTTEN_WORDS, 0);
        let bits = [Self::bits_of(prefix, Part::Both), Self::bits_of(first_part_of(prefix), Part::First)];
        for bit in bits.into_iter().flatten() {
            self.0[bit / 64] |= 1 << (bit % 64);
        }
    }

    fn may_have(&self, name: &str, part: Part) -> bool {
        let is_set = |bit: usize| self.0.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1);
        Self::bits_of(name, part).into_iter().all(is_set)
    }

    fn merge(&mut self, other: &Self) {
        self.0.resize(self.0.len().max(other.0.len()), 0);
        self.0.iter_mut().zip(&other.0).for_each(|(own, other)| *own |= other);
    }
}

/// Adds names while there is room.
pub(super) fn add_names(names: &mut BTreeSet<String>, more: impl IntoIterator<Item = impl AsRef<str>>) {
    for name in more {
        if names.len() >= NAMES_MAX {
            return;
        }
        if !names.contains(name.as_ref()) {
            names.insert(name.as_ref().into());
        }
    }
}

impl Known {
    /// Whether a script, a lock or a hash tag ties its keys to the home.
    pub fn is_tied(&self) -> bool {
        !self.uses.scripts.is_empty() || self.uses.has_locks || !self.uses.shares_tag_with.is_empty()
    }

    /// Whether its requests were all rare and small.
    pub fn is_cost_negligible(&self) -> bool {
        let bytes = self.uses.copied_bytes.max(self.tagged.copied_bytes).max(self.command_bytes);
        !self.is_frequent && bytes <= NEGLIGIBLE_BYTES
    }

    /// Adds what is known of another prefix, or of the same one elsewhere.
    pub fn merge(&mut self, other: &Self) {
        self.uses.merge(&other.uses);
        let PrefixUses { scripts, shares_tag_with, .. } = &mut self.uses;
        for names in [scripts, shares_tag_with] {
            while names.len() > NAMES_MAX {
                names.pop_last();
            }
        }
        add_names(&mut self.tagged.scripts, &other.tagged.scripts);
        self.tagged.copied_bytes = self.tagged.copied_bytes.max(other.tagged.copied_bytes);
        self.command_bytes = self.command_bytes.max(other.command_bytes);
        self.is_frequent |= other.is_frequent;
        self.seen_ms = self.seen_ms.max(other.seen_ms);
    }

    /// A number that grows whenever something is learnt.
    fn extent(&self) -> u64 {
        let uses = &self.uses;
        let names = [&uses.scripts, &uses.shares_tag_with, &self.tagged.scripts];
        let flags = [uses.uses_all_keys, uses.has_locks, self.is_frequent];
        let name_count = uses.commands.len() + names.into_iter().map(BTreeSet::len).sum::<usize>();
        let flag_count: u64 = flags.into_iter().map(u64::from).sum();
        name_count as u64 + flag_count + uses.copied_bytes + self.tagged.copied_bytes + self.command_bytes
    }
}

impl Watched {
    /// Nothing but the time.
    pub fn for_ms(watched_ms: u64) -> Self {
        Self { watched_ms, ..Self::default() }
    }

    /// From the uses alone. They may have any cost, and any prefix may be missing from incomplete ones.
    pub fn of_uses(watched_ms: u64, uses: BTreeMap<String, PrefixUses>, is_incomplete: bool) -> Self {
        let known = |(prefix, uses)| (prefix, Known { uses, is_frequent: true, ..Known::default() });
        let forgotten = Forgotten(if is_incomplete { vec![u64::MAX; FORGOTTEN_WORDS] } else { Vec::new() });
        Self { watched_ms, prefixes: uses.into_iter().map(known).collect(), is_incomplete, forgotten }
    }

    /// The prefixes with uses.
    pub fn prefixes(&self) -> &BTreeMap<String, Known> {
        &self.prefixes
    }

    /// Whether any prefix has been displaced.
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Whether a tie of exactly this prefix may have been displaced.
    pub fn may_have_forgotten(&self, prefix: &str) -> bool {
        self.forgotten.may_have(prefix, Part::Both)
    }

    /// The same for any prefix with this first part.
    pub fn may_have_forgotten_below(&self, first_part: &str) -> bool {
        self.forgotten.may_have(first_part, Part::First)
    }

    /// Records a request on these prefixes. Returns whether that was news.
    pub(super) fn record(
        &mut self,
        prefixes: impl IntoIterator<Item = impl AsRef<str>>,
        change: impl Fn(&mut Known),
    ) -> bool {
        let mut is_news = false;
        for prefix in prefixes {
            let known = self.prefixes.entry(prefix.as_ref().into()).or_default();
            let extent = known.extent();
            change(known);
            known.seen_ms = self.watched_ms;
            is_news |= known.extent() != extent;
        }
        self.make_room();
        is_news
    }

    /// Adds what another node knows.
    pub fn merge(&mut self, other: &Self) {
        self.watched_ms = self.watched_ms.max(other.watched_ms);
        for (prefix, known) in &other.prefixes {
            self.prefixes.entry(prefix.clone()).or_default().merge(known);
        }
        self.is_incomplete |= other.is_incomplete;
        self.forgotten.merge(&other.forgotten);
        self.make_room();
    }

    /// A full table forgets the prefixes without a tie first, and the oldest of each sort.
    fn make_room(&mut self) {
        if self.prefixes.len() <= PREFIXES_MAX {
            return;
        }
        let mut all = Vec::from_iter(std::mem::take(&mut self.prefixes));
        all.sort_by_key(|(_, known)| (known.is_tied(), known.seen_ms));
        let kept = all.split_off(all.len() - PREFIXES_KEPT);
        self.prefixes = kept.into_iter().collect();
        self.is_incomplete = true;
        for (prefix, _) in all.iter().filter(|(_, known)| known.is_tied()) {
            self.forgotten.insert(prefix);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(known: &mut Known) {
        known.uses.has_locks = true;
    }

    fn transaction(known: &mut Known) {
        known.uses.commands.insert("EXEC".into(), true);
    }

    fn many(count: usize) -> impl Iterator<Item = String> {
        (0..count).map(|number| format!("customer{number}:"))
    }

    #[test]
    fn prefixes_without_a_tie_displace_each_other_and_no_tied_one() {
        let mut watched = Watched::default();
        watched.record(["cron:"], lock);
        for prefix in many(1000) {
            watched.watched_ms += 1;
            watched.record([&prefix], transaction);
            assert!(watched.prefixes.contains_key(&prefix) && watched.prefixes.len() <= PREFIXES_MAX);
        }
        assert!(watched.prefixes["cron:"].is_tied() && watched.is_incomplete);
        assert!(!watched.may_have_forgotten("customer0:"));
    }

    #[test]
    fn a_displaced_tie_is_still_suspected_also_on_another_node() {
        let mut watched = Watched::default();
        watched.record(["app:cron:"], lock);
        watched.watched_ms = 1;
        watched.record(many(PREFIXES_MAX), lock);
        let mut other = Watched::default();
        other.merge(&watched);
        assert_eq!(other, watched);
        assert!(!other.prefixes.contains_key("app:cron:"));
        assert!(other.may_have_forgotten("app:cron:") && other.may_have_forgotten_below("app:"));
        assert!(!other.may_have_forgotten("app:page:") && !other.may_have_forgotten_below("cache:"));
    }

    #[test]
    fn only_a_new_fact_is_news() {
        let mut watched = Watched::default();
        assert!(watched.record(["a:"], lock));
        watched.watched_ms = 5;
        assert!(!watched.record(["a:"], lock));
        assert!(watched.record(["a:"], transaction));
    }
}
