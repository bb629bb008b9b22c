//! The effects of a command on their way into records.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use carousel_protocol::{Database, SlotId};

use super::changes::{self, Cause, Change};
use super::codec::put_database;
use super::held::NewsItem;
use super::{Effect, EffectIter, HeldNews, Interest};
use crate::event_classes::EventClasses;

/// Makes one payload of several on the same slot, in their order: each begins with database 0.
pub fn join_payloads(payloads: &[&[u8]]) -> Vec<u8> {
    let mut joined = Vec::with_capacity(payloads.iter().map(|payload| payload.len() + 2).sum());
    payloads.iter().for_each(|payload| append_payload(&mut joined, payload));
    joined
}

/// Appends the effects of `payload` to those in `joined`.
pub fn append_payload(joined: &mut Vec<u8>, payload: &[u8]) {
    if !joined.is_empty() && !payload.is_empty() {
        put_database(joined, None, Database::MAIN);
    }
    joined.extend_from_slice(payload);
}

/// Effects on one slot, encoded: a payload, or a part of one that can stand alone.
#[derive(Default)]
pub struct EffectsBuf {
    bytes: Vec<u8>,
    database: Database,
}

impl EffectsBuf {
    /// Adds an effect on `database`.
    pub fn push(&mut self, database: Database, effect: &Effect<'_>) {
        put_database(&mut self.bytes, Some(self.database), database);
        self.database = database;
        effect.encode(&mut self.bytes);
    }

    /// Bytes so far.
    #[inline]
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Takes what was added, and begins anew.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(self).bytes
    }
}

/// The client tracking of one shard.
pub trait KeyTracker: Send + Sync {
    /// The flags through which the tracker says whether any client tracks keys.
    fn audience(&self) -> Arc<Audience>;

    /// The client `author` changed a key; 0 stands for the server.
    fn changed(&self, slot: SlotId, key: &[u8], author: u64);

    /// Another node serves the slot from now on.
    fn slot_gone(&self, slot: SlotId);
}

/// Who wants to hear of a shard's changes: looked at with each of them, and set by whoever wants to, on any thread.
#[derive(Default, Debug)]
pub struct Audience(AtomicU8);

impl Audience {
    /// A log, a replica or a checkpoint.
    const RECORDS: u8 = 1;
    /// Clients that wait for a change, or a transaction that must know of it: [`Interest`].
    const WAITERS: u8 = 2;
    /// Clients that track keys: [`KeyTracker`].
    pub const TRACKING: u8 = 4;
    /// Keyspace events.
    const EVENTS: u8 = 8;

    /// All who do, together.
    #[inline]
    pub fn get(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }

    /// One of them begins or ends.
    #[inline]
    pub fn set(&self, who: u8, listens: bool) {
        if (self.get() & who != 0) != listens {
            if listens {
                self.0.fetch_or(who, Ordering::Relaxed)
            } else {
                self.0.fetch_and(!who, Ordering::Relaxed)
            };
        }
    }
}

/// Takes the effects of one command to those who want to hear of them. While nobody does, pushing one costs a branch.
#[derive(Default)]
pub struct EffectSink {
    is_recording: bool,
    /// See [`Self::allow_ranges`].
    allows_ranges: bool,
    /// Whether the running command may record an [`Effect::Derive`] in the place of its result.
    pub allows_derivations: bool,
    interest: Interest,
    audience: Arc<Audience>,
    tracker: Option<Arc<dyn KeyTracker>>,
    /// The client whose command is executed, if it is of interest; else 0.
    author: u64,
    cause: Cause,
    event_classes: EventClasses,
    /// Changes that have not been turned into events yet.
    changes: Vec<Change>,
    /// Effects pushed since the start, kept or not.
    pushed: u64,
    kept: Kept,
    held: Option<HeldNews>,
}

/// Effects to be recorded, encoded, grouped by slot in the order they came.
///
/// A command that changes keys of several slots alternately (a lone node allows it) makes several groups for a slot.
#[derive(Default)]
pub struct Kept {
    bytes: Vec<u8>,
    groups: Vec<Group>,
}

struct Group {
    slot: SlotId,
    /// Where it ends in the bytes.
    end: usize,
    /// The database of its last effect, if that is known.
    database: Option<Database>,
}

impl Kept {
    /// Takes the only group, if it has at least so many bytes.
    #[inline]
    pub fn take_long_group(&mut self, bytes_min: usize) -> Option<(SlotId, Vec<u8>)> {
        if self.bytes.len() < bytes_min || self.groups.len() != 1 {
            return None;
        }
        Some((self.groups.pop()?.slot, std::mem::take(&mut self.bytes)))
    }

    /// The groups: a slot and its effects, encoded; read them with [`EffectIter`](super::EffectIter).
    #[inline]
    pub fn groups(&self) -> impl Iterator<Item = (SlotId, &[u8])> + Clone {
        let mut start = 0;
        self.groups.iter().map(move |&Group { slot, end, .. }| {
            let bytes = &self.bytes[start..end];
            start = end;
            (slot, bytes)
        })
    }
}

impl EffectSink {
    /// A sink that does not record.
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether pushed effects are kept: where a log or a replica wants them.
    #[inline]
    pub fn set_recording(&mut self, is_recording: bool) {
        self.is_recording = is_recording;
        self.audience.set(Audience::RECORDS, is_recording);
    }

    /// Whether all readers of the records can do with [`Effect::UnscoreRange`] in the place of the removed members.
    pub fn allow_ranges(&mut self, is_allowed: bool) {
        self.allows_ranges = is_allowed;
    }

    /// See [`Self::allow_ranges`].
    pub fn allows_ranges(&self) -> bool {
        self.allows_ranges
    }

    /// Whose changes are waited for.
    #[inline]
    pub fn interest(&self) -> &Interest {
        &self.interest
    }

    /// Changes whose changes are waited for.
    pub fn change_interest<T>(&mut self, change: impl FnOnce(&mut Interest) -> T) -> T {
        let result = change(&mut self.interest);
        self.audience.set(Audience::WAITERS, !self.interest.is_empty());
        result
    }

    /// Wakes the calls that wait on this name in the slot's coordination state, or on any name.
    pub(crate) fn wake_coordination(&mut self, slot: SlotId, name: Option<&[u8]>) {
        match name {
            _ if self.interest.is_empty() => {}
            Some(name) => self.interest.wake((slot, Database::RESERVED, name.into())),
            None => self.interest.tell_where(slot, |database, _| database == Database::RESERVED),
        }
    }

    /// Adds to `held` what waiting and tracking clients would hear from now on, until [`Self::take_news`].
    pub fn hold_news(&mut self, held: HeldNews) {
        self.held = Some(held);
    }

    /// Ends [`Self::hold_news`].
    pub fn take_news(&mut self) -> HeldNews {
        self.held.take().unwrap_or_default()
    }

    /// Tells the clients what was held.
    pub fn tell_news(&mut self, held: &HeldNews) {
        let author = std::mem::take(&mut self.author);
        for (NewsItem { slot, database, audience }, effect) in held.iter() {
            self.tell(audience, slot, database, &effect);
        }
        self.author = author;
    }

    /// Tells those who wait for a key that it goes with all keys of its database.
    pub(crate) fn tell_waiters(&mut self, slot: SlotId, database: Database, key: &[u8]) {
        self.tell(Audience::WAITERS, slot, database, &Effect::Delete { key });
    }

    /// Tells `tracker` of changes from now on, while its audience says that clients track keys.
    pub fn set_tracker(&mut self, tracker: Arc<dyn KeyTracker>) {
        self.audience = tracker.audience();
        self.tracker = Some(tracker);
        self.set_recording(self.is_recording);
        self.set_event_classes(self.event_classes);
        self.change_interest(|_| ());
    }

    /// Which keyspace events are wanted.
    #[inline]
    pub fn event_classes(&self) -> EventClasses {
        self.event_classes
    }

    /// Changes are noted for keyspace events while `classes` enables any.
    #[inline]
    pub fn set_event_classes(&mut self, classes: EventClasses) {
        self.event_classes = classes;
        self.audience.set(Audience::EVENTS, classes.is_enabled());
    }

    /// Whether changes wait to be turned into events.
    #[inline]
    pub fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// The slot is served elsewhere from now on.
    pub fn slot_gone(&self, slot: SlotId) {
        if self.audience.get() & Audience::TRACKING != 0
            && let Some(tracker) = &self.tracker
        {
            tracker.slot_gone(slot);
        }
    }

    /// What is pushed from now on is done by that client, or by nobody who need know: 0.
    #[inline]
    pub fn set_author(&mut self, author: u64) {
        self.author = author;
    }

    /// What `change` pushes is the expiry of keys or fields, and no client's write.
    pub(crate) fn by_nobody<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        self.caused_by(Cause::Expiry, change)
    }

    /// What `change` pushes is an eviction, and no client's write.
    pub(crate) fn by_eviction<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        self.caused_by(Cause::Eviction, change)
    }

    fn caused_by<T>(&mut self, cause: Cause, change: impl FnOnce(&mut Self) -> T) -> T {
        let before = (std::mem::take(&mut self.author), std::mem::replace(&mut self.cause, cause));
        let result = change(self);
        (self.author, self.cause) = before;
        result
    }

    /// How many effects there were since the start, recorded or not.
    #[inline]
    pub fn pushed(&self) -> u64 {
        self.pushed
    }

    /// Whether nothing was kept since the last [`Self::clear`].
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.kept.groups.is_empty()
    }

    /// Whether all that was kept is one group.
    #[inline]
    pub fn is_one_group(&self) -> bool {
        self.kept.groups.len() == 1
    }

    /// Whether pushed effects are kept for a log or a replica.
    #[inline]
    pub fn is_recording(&self) -> bool {
        self.is_recording
    }

    /// Bytes of what was kept.
    #[inline]
    pub fn len_bytes(&self) -> usize {
        self.kept.bytes.len()
    }

    /// What was kept: a slot and its effects, encoded, in the order they came.
    #[inline]
    pub fn groups(&self) -> impl Iterator<Item = (SlotId, &[u8])> {
        self.kept.groups()
    }

    /// Takes out what was kept, until it is [given back](Self::reuse).
    #[inline]
    pub fn take(&mut self) -> Kept {
        std::mem::take(&mut self.kept)
    }

    /// Effects on so many further slots are about to be kept.
    pub fn expect(&mut self, slots: usize) {
        if self.is_recording {
            self.kept.groups.reserve(slots);
        }
    }

    /// Forgets what was kept, and uses its memory for the next command.
    #[inline]
    pub fn reuse(&mut self, kept: Kept) {
        self.kept = kept;
        self.clear();
    }

    /// Forgets what was kept; the memory stays for the next command, unless it was a huge one.
    #[inline]
    pub fn clear(&mut self) {
        const KEEP_BYTES: usize = 1 << 20;
        let Kept { bytes, groups } = &mut self.kept;
        bytes.clear();
        groups.clear();
        if bytes.capacity() > KEEP_BYTES {
            bytes.shrink_to(KEEP_BYTES);
        }
    }

    /// Keeps an effect on keys of `slot` and `database`, if recording, and tells those who wait for it.
    #[inline]
    pub fn push(&mut self, slot: SlotId, database: Database, effect: Effect<'_>) {
        self.push_as(slot, database, &effect, &effect);
    }

    /// As [`Self::push`], for an effect that has removed a collection's last item. It is kept as a deletion, because a reader of
    /// the change feed cannot know that no item is left.
    pub(crate) fn push_last_removal(&mut self, slot: SlotId, database: Database, effect: &Effect<'_>) {
        let deletion = effect.key().map_or(*effect, |key| Effect::Delete { key });
        self.push_as(slot, database, effect, &deletion);
    }

    /// As [`Self::push`], where clients hear of another effect than the one that is kept.
    #[inline]
    pub(crate) fn push_as(&mut self, slot: SlotId, database: Database, told: &Effect<'_>, kept: &Effect<'_>) {
        self.pushed += 1;
        let audience = self.audience.get();
        if audience == 0 {
            return;
        }
        if audience != Audience::RECORDS {
            self.tell(audience, slot, database, told);
        }
        if !self.is_recording {
            return;
        }
        let Kept { bytes, groups } = &mut self.kept;
        if groups.last().is_none_or(|last| last.slot != slot) {
            groups.push(Group { slot, end: 0, database: Some(Database::MAIN) });
        }
        let group = groups.last_mut().expect("there is one");
        put_database(bytes, group.database, database);
        kept.encode(bytes);
        group.end = bytes.len();
        group.database = Some(database);
    }

    /// Adds a receipt to the slot's record, after its effects.
    #[inline]
    pub fn push_receipt(&mut self, slot: SlotId, receipt: &[u8]) {
        let Kept { bytes, groups } = &mut self.kept;
        super::codec::put_receipt(bytes, receipt);
        match groups.last_mut().filter(|last| last.slot == slot) {
            Some(last) => last.end = bytes.len(),
            None => groups.push(Group { slot, end: bytes.len(), database: Some(Database::MAIN) }),
        }
    }

    /// As [`Self::push`], for encoded effects that another sink has kept. That one has made their keyspace events, and
    /// [counts](Self::count) them.
    pub fn adopt(&mut self, slot: SlotId, payload: &[u8]) {
        let audience = self.audience.get() & (Audience::WAITERS | Audience::TRACKING);
        if audience != 0 {
            for effect in EffectIter::new(payload) {
                let (database, effect) = effect.expect("own effects decode");
                self.tell(audience, slot, database, &effect);
            }
        }
        if self.is_recording {
            let Kept { bytes, groups } = &mut self.kept;
            bytes.extend_from_slice(payload);
            groups.push(Group { slot, end: bytes.len(), database: None });
        }
    }

    /// Adds to [`Self::pushed`].
    #[inline]
    pub fn count(&mut self, effects: u64) {
        self.pushed += effects;
    }

    /// See [`Audience::get`].
    #[inline]
    pub fn audience(&self) -> u8 {
        self.audience.get()
    }

    #[cold]
    fn tell(&mut self, audience: u8, slot: SlotId, database: Database, effect: &Effect<'_>) {
        if let Effect::Rename { database: into, to, .. } = *effect
            && database == Database::RESERVED
        {
            // A partial copy is complete. To clients, that is a write of the whole key.
            return self.tell(audience, slot, into, &Effect::Set { key: to, value: &[], expire_at_ms: None });
        }
        // Coordination state has no keyspace events, and no client caches it.
        let mut audience =
            if database == Database::RESERVED { audience & Audience::WAITERS } else { audience };
        if audience & Audience::EVENTS != 0 {
            changes::note(&mut self.changes, slot, database, self.cause, effect);
        }
        if let Some(held) = &mut self.held {
            // An author hears nothing of its own change. Told later, the tracker would also forget the author's reads since.
            let later =
                audience & (Audience::WAITERS | if self.author == 0 { Audience::TRACKING } else { 0 });
            if later != 0 {
                held.push(NewsItem { slot, database, audience: later }, effect);
            }
            audience &= !later;
        }
        if audience & Audience::WAITERS != 0 {
            self.interest.tell(slot, database, effect);
        }
        // Whoever flushes databases tells of that when it is done on all shards.
        if audience & Audience::TRACKING != 0
            && let Some(tracker) = &self.tracker
            && let Some(key) = effect.key()
            && !matches!(effect, Effect::Stream { change, .. } if change.is_bookkeeping())
        {
            tracker.changed(slot, key, self.author);
            if let Effect::Rename { to, .. } = effect {
                tracker.changed(slot, to, self.author);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_may_stand_anywhere_in_a_joined_payload() {
        let mut effects = EffectsBuf::default();
        let mut receipt = Vec::new();
        let database = Database::new(3).unwrap();
        let delete = Effect::Delete { key: b"key" };
        effects.push(database, &delete);
        super::super::codec::put_receipt(&mut receipt, b"reply");
        let effects = effects.take();
        let joined = join_payloads(&[&receipt, &effects, &receipt, &effects, &receipt]);
        let mut found = EffectIter::new(&joined);
        assert_eq!(found.by_ref().collect::<Vec<_>>(), [Ok((database, delete)); 2]);
        assert_eq!(found.receipts().collect::<Vec<_>>(), [b"reply"; 3]);
    }
}
