//! Which transactions of several slots or shards a restart finds complete.
//!
//! Between a transaction's [`Note::Begin`] in a log and its [`Note::Commit`] nobody else writes to its slots there. So a
//! transaction that is not complete is taken out by passing over the records of its slots from its `Begin` on. It is
//! complete where each shard that it wrote on has its `Commit`, or any says that it [counts](Note::SettledBefore).
//!
//! A process that dies leaves all that it wrote, and gave back the slots of no transaction that was not complete: then
//! nothing is passed over but the transaction itself. A power loss may take the end of one log and leave that of another.
//! Then others may have written to the slots, and that goes with the transaction; a later transaction that was executed
//! upon it is taken out too, on all of its shards, and so on. All of it was written after something that the disk had not
//! been told to keep, so none of it was promised to survive.
//!
//! That a transaction counts is written to a log only when every shard has its `Commit` on stable storage. Otherwise a
//! power loss could leave one log that says so, and another without its part.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use carousel_protocol::{Epoch, Seq, ShardId, SlotId};
use serde::{Deserialize, Serialize};

use crate::record::{RecordHeader, RecordKind};

/// Names a transaction for ever.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct TransactionId {
    /// A random number of the process.
    pub process: u64,
    /// The shard that coordinates it.
    pub shard: ShardId,
    /// Its number there.
    pub number: u64,
}

/// What a log says of a transaction. Its encoding is that of `postcard`: numbers as LEB128 varints, lists preceded by
/// their length, the variant first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Note {
    /// From here on the records of these slots are the transaction's.
    Begin {
        /// Which.
        transaction: TransactionId,
        /// The slots, all of this log's shard; none are all of them.
        slots: Vec<SlotId>,
    },
    /// It has run; it counts once all these shards have said so.
    Commit {
        /// Which.
        transaction: TransactionId,
        /// The shards that it has written on.
        shards: Vec<ShardId>,
    },
    /// What has become of it.
    Settled {
        /// Which.
        transaction: TransactionId,
        /// Whether its records count.
        counts: bool,
    },
    /// What has become of all that began in this log before that position: they count, but those of which a log says that
    /// they don't.
    SettledBefore {
        /// Bytes of records before it.
        position: u64,
    },
}

impl Note {
    /// Appends it.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        *out = postcard::to_extend(self, std::mem::take(out)).expect("lists of numbers always encode");
    }

    /// The header of its record, which is of no slot.
    pub fn header(&self) -> RecordHeader {
        let kind = match self {
            Self::Begin { .. } => RecordKind::Begin,
            Self::Commit { .. } => RecordKind::Commit,
            Self::Settled { .. } | Self::SettledBefore { .. } => RecordKind::Settled,
        };
        RecordHeader { kind, slot: const { SlotId::new(0).unwrap() }, epoch: Epoch(0), seq: Seq(0) }
    }

    /// The note of a payload.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        postcard::from_bytes(payload).ok()
    }
}

/// Records to pass over: those of the slots, from one position of the log up to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Void {
    /// The slots; none are all of the log.
    pub slots: Vec<SlotId>,
    /// The position of the first record to be passed over.
    pub from: u64,
    /// The position of the first record behind.
    pub to: u64,
}

/// Voids by slot: a power loss can leave thousands, and each record of the log is looked up.
#[derive(Debug)]
pub(super) struct VoidsBySlot {
    slots: BTreeMap<SlotId, Ranges>,
    /// Those of all slots.
    all: Ranges,
}

/// Positions from one up to another; ascending, none of which meet.
type Ranges = Vec<Range<u64>>;

impl VoidsBySlot {
    pub(super) fn new(voids: &[Void]) -> Self {
        let mut slots = BTreeMap::<_, Ranges>::new();
        let mut all = Ranges::new();
        for void in voids {
            if void.slots.is_empty() {
                all.push(void.from..void.to);
            }
            for slot in &void.slots {
                slots.entry(*slot).or_default().push(void.from..void.to);
            }
        }
        slots.values_mut().for_each(join);
        join(&mut all);
        Self { slots, all }
    }

    /// Whether the record at that position, of that slot, is to be passed over.
    pub(super) fn has(&self, position: u64, slot: SlotId) -> bool {
        let has = |ranges: &Ranges| {
            let next = ranges.partition_point(|range| range.end <= position);
            ranges.get(next).is_some_and(|range| range.contains(&position))
        };
        has(&self.all) || self.slots.get(&slot).is_some_and(has)
    }
}

/// Puts in order, and makes one of those that meet.
fn join(ranges: &mut Ranges) {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let meets = next.start <= last.end;
        if meets {
            last.end = last.end.max(next.end);
        }
        meets
    });
}

/// What one log says of transactions. A start may find millions of them, nearly all complete: of each it keeps less than
/// a hundred bytes.
#[derive(Default, Debug)]
pub struct LogNotes {
    /// Those that have begun, in the order of the log.
    begun: Vec<Begun>,
    /// The slots of all of them, one after the other.
    slots: Vec<SlotId>,
    /// Those that have a `Commit`, with the number of shards that they wrote on, without those whose logs are cut.
    committed: Vec<(TransactionId, u16)>,
    /// What has become of single ones, and where the log says so.
    settled: BTreeMap<TransactionId, (u64, bool)>,
    /// All that began before this position count, but those of which a log says that they don't.
    settled_before: u64,
    /// How many entries of `begun` a transaction has: one for each time that a script locked more slots. A count of one is
    /// dropped at the `Commit`.
    begins: BTreeMap<TransactionId, usize>,
    /// How many of `begun` are open.
    open: usize,
    /// See [`Self::beside`].
    cut: Arc<BTreeSet<ShardId>>,
    /// See [`LogReport`](crate::recover::LogReport::ends_before_checkpoint).
    pub(super) ends_before_checkpoint: bool,
}

/// The beginning of a transaction in a log.
#[derive(Debug)]
struct Begun {
    transaction: TransactionId,
    at: u64,
    /// The end of its slots, which begin where those of the one before end. None are all of the log.
    slots_end: usize,
    /// This log does not say yet what has become of it.
    is_open: bool,
}

impl LogNotes {
    /// Of a log among others of which an operator has given up the ends of those that are `cut`. A `Commit` that is missing there may have
    /// been there, and is not asked for: else what others have written behind the transaction would go, too, and they were told that
    /// it stays.
    pub fn beside(cut: Arc<BTreeSet<ShardId>>) -> Self {
        Self { cut, ..Self::default() }
    }

    /// Takes the note at that position of the log of `shard`.
    pub fn push(&mut self, shard: ShardId, at: u64, note: Note) {
        match note {
            Note::Begin { transaction, slots } => {
                self.slots.extend(slots);
                let slots_end = self.slots.len();
                self.begun.push(Begun { transaction, at, slots_end, is_open: true });
                self.open += 1;
                *self.begins.entry(transaction).or_default() += 1;
            }
            Note::Commit { transaction, shards } => {
                if shards != [shard] || !self.forget(transaction) {
                    let whole = shards.iter().filter(|shard| !self.cut.contains(shard)).count();
                    self.committed.push((transaction, whole as u16));
                }
                if self.begins.get(&transaction) == Some(&1) {
                    self.begins.remove(&transaction);
                }
            }
            Note::Settled { transaction, counts } => {
                self.settled.insert(transaction, (at, counts));
                self.close(transaction);
            }
            Note::SettledBefore { position } => {
                let begun_before = |position| self.begun.partition_point(|begun| begun.at < position);
                let from = begun_before(self.settled_before);
                let to = begun_before(position);
                for begun in self.begun.get_mut(from..to).unwrap_or_default() {
                    self.open -= usize::from(std::mem::take(&mut begun.is_open));
                }
                self.settled_before = position.max(self.settled_before);
            }
        }
    }

    /// What a shard did alone needs nobody to say that it counts, and nobody to remember it, unless it may have been built on
    /// one that is open. Returns whether it is forgotten.
    fn forget(&mut self, transaction: TransactionId) -> bool {
        self.close(transaction);
        let count = self.begins.remove(&transaction).unwrap_or(1);
        let last = self.begun.iter().rev().take_while(|begun| begun.transaction == transaction).count();
        let is_forgotten = self.open == 0 && last >= count;
        if is_forgotten {
            self.begun.truncate(self.begun.len() - count);
            self.slots.truncate(self.begun.last().map_or(0, |last| last.slots_end));
        }
        is_forgotten
    }

    /// The log says what has become of a transaction. (Which is among the last, or began before what there is of the log.)
    fn close(&mut self, transaction: TransactionId) {
        let count = self.begins.get(&transaction).copied().unwrap_or(1);
        for begun in self.begun.iter_mut().rev().filter(|begun| begun.transaction == transaction).take(count)
        {
            self.open -= usize::from(std::mem::take(&mut begun.is_open));
        }
    }

    /// Those that have begun, with their slots.
    fn begun(&self) -> impl Iterator<Item = (&Begun, &[SlotId])> {
        let starts = std::iter::once(0).chain(self.begun.iter().map(|begun| begun.slots_end));
        self.begun.iter().zip(starts).map(|(begun, start)| (begun, &self.slots[start..begun.slots_end]))
    }
}

/// What all logs together say about transactions: what does not count, and what each log is to be told.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Verdict {
    /// Per shard, what to pass over.
    pub voids: BTreeMap<ShardId, Vec<Void>>,
    /// Per shard, the notes that say for ever what was decided now.
    pub settle: BTreeMap<ShardId, Vec<Note>>,
    /// A log [ends before its checkpoint](crate::recover::LogReport::ends_before_checkpoint), so that others must take their place.
    pub needs_new_logs: bool,
}

/// What all logs say of one transaction.
#[derive(Clone, Copy, Default)]
struct Known {
    /// How many of the shards that it wrote on lack its `Commit`, where any log says which they are.
    missing: Option<u16>,
    /// What a log says has become of it.
    counts: Option<bool>,
}

impl Known {
    fn does_count(self) -> bool {
        self.counts.unwrap_or(self.missing == Some(0))
    }
}

/// Decides from the notes of all logs.
pub fn decide(logs: impl IntoIterator<Item = (ShardId, LogNotes)>) -> Verdict {
    let logs: Vec<_> = logs.into_iter().collect();
    let known = gather(&logs);
    let incomplete = known.iter().filter(|(_, known)| !known.does_count());
    let mut void: BTreeSet<_> = incomplete.map(|(id, _)| *id).collect();
    while !void.is_empty() && add_built_on_void(&logs, &known, &mut void) {}
    let needs_new_logs = logs.iter().any(|(_, notes)| notes.ends_before_checkpoint);
    let mut verdict = Verdict { needs_new_logs, ..Verdict::default() };
    for (shard, notes) in &logs {
        let mut voids = Vec::new();
        let mut settle = Vec::new();
        let mut last_counting = None;
        for (begun, slots) in notes.begun() {
            let transaction = begun.transaction;
            if void.contains(&transaction) {
                let settled = notes.settled.get(&transaction);
                let to = settled.map_or(u64::MAX, |(at, _)| *at);
                voids.push(Void { slots: slots.to_vec(), from: begun.at, to });
                if settled.is_none() {
                    settle.push(Note::Settled { transaction, counts: false });
                }
            } else if begun.is_open {
                last_counting = Some(begun.at);
            }
        }
        // The last ones first, as a power loss may leave only some of these notes: one that is void because it was built on another is still
        // known to be while that one is open.
        settle.reverse();
        // (Behind those that do not count, which it would cover.)
        settle.extend(last_counting.map(|last| Note::SettledBefore { position: last + 1 }));
        if !voids.is_empty() {
            verdict.voids.insert(*shard, voids);
        }
        if !settle.is_empty() {
            verdict.settle.insert(*shard, settle);
        }
    }
    verdict
}

/// Puts together what the logs say of each transaction.
fn gather(logs: &[(ShardId, LogNotes)]) -> BTreeMap<TransactionId, Known> {
    let mut all: BTreeMap<TransactionId, Known> = BTreeMap::new();
    for (shard, notes) in logs {
        // One that was cut is not asked.
        let said = u16::from(!notes.cut.contains(shard));
        for begun in &notes.begun {
            let known = all.entry(begun.transaction).or_default();
            if begun.at < notes.settled_before {
                known.counts.get_or_insert(true);
            }
        }
        for (transaction, shards) in &notes.committed {
            let known = all.entry(*transaction).or_default();
            known.missing = Some(known.missing.unwrap_or(*shards).saturating_sub(said));
        }
    }
    // What is said of one alone goes before what is said of many.
    for (transaction, (_, counts)) in logs.iter().flat_map(|(_, notes)| &notes.settled) {
        all.entry(*transaction).or_default().counts = Some(*counts);
    }
    all
}

/// Adds those that are not settled and began in a log behind a void one on the same slots. Returns whether there were any:
/// then there may be more, in the logs of other shards that those wrote on.
fn add_built_on_void(
    logs: &[(ShardId, LogNotes)],
    known: &BTreeMap<TransactionId, Known>,
    void: &mut BTreeSet<TransactionId>,
) -> bool {
    let before = void.len();
    for (_, notes) in logs {
        let mut touched = Touched::default();
        for (begun, slots) in notes.begun() {
            let id = begun.transaction;
            if !void.contains(&id) {
                if !touched.meets(slots) || known[&id].counts == Some(true) {
                    continue;
                }
                void.insert(id);
            }
            // (What was built on one that an earlier start took out went with it.)
            if !notes.settled.contains_key(&id) {
                touched.add(slots);
            }
        }
    }
    void.len() > before
}

/// Slots of a log that void transactions have written to.
#[derive(Default)]
struct Touched {
    slots: BTreeSet<SlotId>,
    has_all: bool,
}

impl Touched {
    /// No slots are all of them.
    fn add(&mut self, slots: &[SlotId]) {
        self.has_all |= slots.is_empty();
        self.slots.extend(slots);
    }

    fn meets(&self, slots: &[SlotId]) -> bool {
        let has_any = self.has_all || !self.slots.is_empty();
        has_any && (self.has_all || slots.is_empty() || slots.iter().any(|slot| self.slots.contains(slot)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> TransactionId {
        TransactionId { process: 7, shard: ShardId(0), number }
    }

    fn slots(slots: &[u16]) -> Vec<SlotId> {
        slots.iter().map(|slot| SlotId::new(*slot).unwrap()).collect()
    }

    fn begin(shard: u16, at: u64, number: u64, of: &[u16]) -> (ShardId, u64, Note) {
        (ShardId(shard), at, Note::Begin { transaction: id(number), slots: slots(of) })
    }

    fn commit(shard: u16, at: u64, number: u64, of: &[u16]) -> (ShardId, u64, Note) {
        let shards = of.iter().map(|shard| ShardId(*shard)).collect();
        (ShardId(shard), at, Note::Commit { transaction: id(number), shards })
    }

    fn settled(shard: u16, at: u64, number: u64, counts: bool) -> (ShardId, u64, Note) {
        (ShardId(shard), at, Note::Settled { transaction: id(number), counts })
    }

    fn void(of: &[u16], from: u64, to: u64) -> Void {
        Void { slots: slots(of), from, to }
    }

    #[test]
    fn notes_read_back_and_nonsense_does_not() {
        for (_, _, note) in [
            begin(0, 0, 1, &[1, 16383]),
            commit(0, 0, 2, &[0, 5]),
            settled(0, 0, 3, false),
            settled_before(0, 0, 1 << 40),
        ] {
            let mut bytes = Vec::new();
            note.encode(&mut bytes);
            assert_eq!(Note::decode(&bytes), Some(note));
            assert_eq!(Note::decode(&bytes[..bytes.len() - 1]), None);
        }
        assert_eq!(Note::decode(b"\x09"), None);
    }

    /// Decides from notes in the order of each log.
    fn decide(notes: impl IntoIterator<Item = (ShardId, u64, Note)>) -> Verdict {
        let mut logs: BTreeMap<ShardId, LogNotes> = BTreeMap::new();
        for (shard, position, note) in notes {
            logs.entry(shard).or_default().push(shard, position, note);
        }
        super::decide(logs)
    }

    fn settled_before(shard: u16, at: u64, position: u64) -> (ShardId, u64, Note) {
        (ShardId(shard), at, Note::SettledBefore { position })
    }

    #[test]
    fn what_every_shard_has_committed_counts() {
        let notes = [
            begin(0, 10, 1, &[1]),
            commit(0, 20, 1, &[0, 1]),
            begin(1, 5, 1, &[16]),
            commit(1, 9, 1, &[0, 1]),
        ];
        let verdict = decide(notes);
        assert_eq!(verdict.voids, BTreeMap::new());
        // And from now on the logs say so by themselves.
        let all_before = |position| vec![Note::SettledBefore { position }];
        assert_eq!(
            verdict.settle,
            BTreeMap::from([(ShardId(0), all_before(11)), (ShardId(1), all_before(6))])
        );
    }

    #[test]
    fn what_began_before_a_position_counts_though_another_log_was_cut() {
        let notes = [
            begin(0, 10, 1, &[1]),
            commit(0, 20, 1, &[0, 1]),
            begin(0, 30, 2, &[2]),
            commit(0, 40, 2, &[0, 1]),
            settled_before(0, 50, 25),
        ];
        let verdict = decide(notes);
        assert_eq!(verdict.voids, BTreeMap::from([(ShardId(0), vec![void(&[2], 30, u64::MAX)])]));
        assert_eq!(verdict.settle[&ShardId(0)], [Note::Settled { transaction: id(2), counts: false }]);
    }

    #[test]
    fn what_one_log_says_does_not_count_stays_out_whatever_is_settled_before_a_position() {
        let notes = [
            begin(0, 10, 1, &[1]),
            settled(0, 20, 1, false),
            settled_before(0, 22, 15),
            begin(1, 10, 1, &[16]),
            commit(1, 12, 1, &[0, 1]),
            settled_before(1, 14, 11),
        ];
        let verdict = decide(notes);
        let expected =
            [(ShardId(0), vec![void(&[1], 10, 20)]), (ShardId(1), vec![void(&[16], 10, u64::MAX)])];
        assert_eq!(verdict.voids, BTreeMap::from(expected));
    }

    #[test]
    fn what_one_shard_lacks_counts_on_none() {
        let notes = [begin(0, 10, 1, &[1, 2]), commit(0, 20, 1, &[0, 1]), begin(1, 5, 1, &[16])];
        let verdict = decide(notes);
        let expected =
            [(ShardId(0), vec![void(&[1, 2], 10, u64::MAX)]), (ShardId(1), vec![void(&[16], 5, u64::MAX)])];
        assert_eq!(verdict.voids, BTreeMap::from(expected));
        let void = Note::Settled { transaction: id(1), counts: false };
        assert_eq!(verdict.settle[&ShardId(1)], [void]);
    }

    #[test]
    fn a_transaction_that_locked_more_slots_later_counts_or_is_void_as_a_whole() {
        let begins = [begin(0, 10, 1, &[1]), begin(0, 20, 1, &[2])];
        assert_eq!(
            decide(begins.clone()).voids[&ShardId(0)],
            [void(&[1], 10, u64::MAX), void(&[2], 20, u64::MAX)]
        );
        assert_eq!(decide(begins.into_iter().chain([commit(0, 30, 1, &[0])])), Verdict::default());
    }

    #[test]
    fn a_log_that_is_cut_does_not_take_back_what_another_says_counts() {
        let notes = [begin(0, 10, 1, &[1]), commit(0, 20, 1, &[0, 1]), settled(0, 30, 1, true)];
        assert_eq!(decide(notes), Verdict::default());
    }

    #[test]
    fn what_was_taken_out_once_stays_out_and_hides_nothing_that_came_later() {
        let notes =
            [begin(0, 10, 1, &[1]), settled(0, 50, 1, false), begin(0, 60, 2, &[1]), commit(0, 70, 2, &[0])];
        let verdict = decide(notes);
        assert_eq!(verdict.voids, BTreeMap::from([(ShardId(0), vec![void(&[1], 10, 50)])]));
        assert_eq!(verdict.settle, BTreeMap::new());
        let one = VoidsBySlot::new(&verdict.voids[&ShardId(0)]);
        assert!(one.has(10, slots(&[1])[0]) && !one.has(50, slots(&[1])[0]) && !one.has(10, slots(&[2])[0]));
    }

    #[test]
    fn what_is_built_on_a_transaction_that_is_taken_out_goes_with_it() {
        // The power failed: shard 1 has lost its end, and with it its part of the first.
        let notes = [
            begin(0, 10, 1, &[1]),
            commit(0, 20, 1, &[0, 1]),
            begin(0, 30, 2, &[1]),
            commit(0, 40, 2, &[0, 2]),
            begin(2, 10, 2, &[32]),
            commit(2, 20, 2, &[0, 2]),
            begin(2, 30, 3, &[32]),
            commit(2, 40, 3, &[2]),
            begin(2, 50, 4, &[33]),
            commit(2, 60, 4, &[2]),
        ];
        let verdict = decide(notes);
        let on = |shard| verdict.voids[&ShardId(shard)].iter().map(|void| void.from).collect::<Vec<_>>();
        assert_eq!((on(0), on(2)), (vec![10, 30], vec![10, 30]));
        assert_eq!(verdict.settle[&ShardId(2)].len(), 2, "the fourth has nothing to do with them");
    }

    /// The power fails while what was decided is being written: any of the logs may have only the first few of its notes.
    #[test]
    fn what_was_taken_out_stays_out_where_only_some_of_the_notes_survive() {
        // Shard 1 has lost its part of the first; the others are built on it, one on the other.
        let notes = [
            begin(0, 10, 1, &[1]),
            commit(0, 20, 1, &[0, 1]),
            begin(0, 30, 2, &[1]),
            commit(0, 40, 2, &[0, 2]),
            begin(0, 50, 5, &[2]),
            commit(0, 60, 5, &[0, 2]),
            begin(2, 10, 2, &[32]),
            commit(2, 20, 2, &[0, 2]),
            begin(2, 30, 3, &[32]),
            commit(2, 40, 3, &[2]),
            begin(2, 50, 5, &[33]),
            commit(2, 60, 5, &[0, 2]),
        ];
        let taken_out = |verdict: &Verdict| {
            let from = |voids: &Vec<Void>| voids.iter().map(|void| void.from).collect::<Vec<_>>();
            [0, 2].map(|shard| from(&verdict.voids[&ShardId(shard)]))
        };
        let verdict = decide(notes.clone());
        assert_eq!(taken_out(&verdict), [vec![10, 30], vec![10, 30]]);
        let settle = [0, 2].map(|shard| &verdict.settle[&ShardId(shard)]);
        for survive in (0..=settle[0].len()).flat_map(|a| (0..=settle[1].len()).map(move |b| [a, b])) {
            let survivors =
                [0, 2].into_iter().zip(settle).zip(survive).flat_map(|((shard, notes), count)| {
                    let at = (100..).step_by(10);
                    at.zip(&notes[..count]).map(move |(at, note)| (ShardId(shard), at, note.clone()))
                });
            let verdict = decide(notes.iter().cloned().chain(survivors));
            assert_eq!(taken_out(&verdict), [vec![10, 30], vec![10, 30]], "{survive:?}");
        }
    }

    #[test]
    fn what_a_shard_did_alone_is_remembered_only_behind_what_is_not_clear() {
        let mut notes = LogNotes::default();
        let push = |notes: &mut LogNotes, (shard, position, note)| notes.push(shard, position, note);
        for number in 0..3 {
            push(&mut notes, begin(0, 2 * number, number, &[1, 2]));
            push(&mut notes, commit(0, 2 * number + 1, number, &[0]));
        }
        push(&mut notes, begin(0, 6, 3, &[1]));
        push(&mut notes, commit(0, 7, 3, &[0, 1]));
        push(&mut notes, begin(0, 8, 4, &[1, 2]));
        push(&mut notes, commit(0, 9, 4, &[0]));
        push(&mut notes, settled_before(0, 10, 8));
        push(&mut notes, begin(0, 11, 5, &[1, 2]));
        push(&mut notes, commit(0, 12, 5, &[0]));
        let positions: Vec<_> = notes.begun.iter().map(|begun| begun.at).collect();
        assert_eq!((positions, notes.committed.len(), notes.slots.len()), (vec![6, 8], 2, 3));
    }

    #[test]
    fn one_that_begins_before_a_settled_position_and_ends_behind_hides_nothing_that_is_open() {
        let notes = [
            begin(0, 5, 0, &[9]),
            commit(0, 8, 0, &[0, 1]),
            begin(0, 10, 1, &[5]),
            commit(0, 25, 1, &[0]),
            // The power loss took the part of this one on shard 1, and the next is built on it.
            begin(0, 30, 2, &[1]),
            commit(0, 40, 2, &[0, 1]),
            settled_before(0, 50, 20),
            begin(0, 60, 3, &[1, 2]),
            commit(0, 70, 3, &[0]),
        ];
        let expected = [void(&[1], 30, u64::MAX), void(&[1, 2], 60, u64::MAX)];
        assert_eq!(decide(notes).voids[&ShardId(0)], expected);
    }

    #[test]
    fn one_whose_beginning_was_cut_hides_nothing_that_is_open() {
        let notes = [
            begin(0, 30, 2, &[1]),
            commit(0, 35, 1, &[0]),
            commit(0, 40, 2, &[0, 1]),
            begin(0, 60, 3, &[1, 2]),
            commit(0, 70, 3, &[0]),
        ];
        let expected = [void(&[1], 30, u64::MAX), void(&[1, 2], 60, u64::MAX)];
        assert_eq!(decide(notes).voids[&ShardId(0)], expected);
    }

    #[test]
    fn what_lacks_its_commit_in_a_log_that_was_cut_counts_elsewhere() {
        // The log of shard 0 had more; in that of shard 1 others have written behind the first. The third was not over, and the
        // fourth has no commit in a log that is whole.
        let notes = [
            begin(0, 0, 1, &[1]),
            begin(1, 0, 1, &[16]),
            commit(1, 1, 1, &[0, 1]),
            begin(1, 2, 2, &[16]),
            commit(1, 3, 2, &[0, 1]),
            begin(1, 4, 3, &[17]),
            begin(1, 5, 4, &[18]),
            commit(1, 6, 4, &[0, 1, 2]),
        ];
        let mut logs = BTreeMap::new();
        let cut = Arc::new([ShardId(0)].into());
        for (shard, at, note) in notes {
            logs.entry(shard).or_insert_with(|| LogNotes::beside(Arc::clone(&cut))).push(shard, at, note);
        }
        let verdict = super::decide(logs);
        let taken_out = vec![void(&[17], 4, u64::MAX), void(&[18], 5, u64::MAX)];
        assert_eq!(verdict.voids, [(ShardId(1), taken_out)].into());
        let counts = |position| Note::SettledBefore { position };
        assert_eq!(verdict.settle[&ShardId(0)], [counts(1)]);
        let taken_out = |number| Note::Settled { transaction: id(number), counts: false };
        assert_eq!(verdict.settle[&ShardId(1)], [taken_out(4), taken_out(3), counts(3)]);
    }

    /// Unlike elapsed time, this does not grow while other programs run.
    fn processor_time() -> std::time::Duration {
        carousel_runtime::clock::ThreadClock::of_this_thread().used().expect("this thread runs")
    }

    #[test]
    fn a_record_is_looked_up_among_the_voids_of_its_slot() {
        const VOIDS: u64 = 100_000;
        let before = processor_time();
        // Of slot n % 500 from 10 n on, until the fifth record after, and one of all slots.
        let mut voids: Vec<_> =
            (0..VOIDS).rev().map(|n| void(&[(n % 500) as u16], 10 * n, 10 * n + 5)).collect();
        voids.push(void(&[], 7, 9));
        let voids = VoidsBySlot::new(&voids);
        for position in 0..10 * VOIDS {
            let [own, other] =
                [position / 10 % 500, (position / 10 + 1) % 500].map(|n| slots(&[n as u16])[0]);
            let is_of_all = (7..9).contains(&position);
            assert_eq!(voids.has(position, own), position % 10 < 5 || is_of_all, "{position}");
            assert_eq!(voids.has(position, other), is_of_all, "{position}");
        }
        let overlapping = [void(&[1], 10, 30), void(&[1], 12, 20), void(&[1], 30, 40), void(&[1], 50, 60)];
        let voids = VoidsBySlot::new(&overlapping);
        let found: Vec<_> = (0..70).filter(|position| voids.has(*position, slots(&[1])[0])).collect();
        assert!(found.into_iter().eq((10..40).chain(50..60)));
        // Comparing each with all would take minutes.
        let used = processor_time() - before;
        assert!(used.as_secs() < 5, "{used:?}");
    }

    #[test]
    fn those_that_are_taken_out_are_not_each_compared_with_all_others() {
        const COMPLETE: u64 = 50_000;
        const INCOMPLETE: u64 = 4_000;
        let before = processor_time();
        let notes = (0..COMPLETE + INCOMPLETE).flat_map(|number| {
            let slot = |shard| [(number % 500) as u16 * 32 + shard * 16];
            let of_both = [0, 1].map(|shard| begin(shard, 2 * number, number, &slot(shard)));
            let committed = if number < COMPLETE { 2 } else { 1 };
            of_both
                .into_iter()
                .chain((0..committed).map(move |shard| commit(shard, 2 * number + 1, number, &[0, 1])))
        });
        let verdict = decide(notes);
        assert_eq!(verdict.voids[&ShardId(0)].len() as u64, INCOMPLETE);
        // It takes some hundredths of a second; comparing them took half a minute.
        let used = processor_time() - before;
        assert!(used.as_secs() < 5, "{used:?}");
    }
}
