use carousel_commands::{Items, NewEntry, RowsBuf, StreamChange};
use carousel_protocol::ShardId;
use carousel_store::{
    ConsumerTimes, Delivery, GroupCursor, Idempotence, KeyTable, ListRef, Message, Release, Scratch, Stream,
    StreamHeader, StreamId, Table,
};
use proptest::prelude::*;

use super::*;

/// What is done to one of the keys. Numbers are taken modulo what there is.
#[derive(Clone, Debug)]
enum Action {
    HashSet {
        first: u16,
        count: u8,
    },
    HashRemove {
        first: u16,
        count: u8,
    },
    SetAdd {
        first: u16,
        count: u8,
    },
    SetRemove {
        first: u16,
        count: u8,
    },
    Score {
        first: u16,
        count: u8,
        score: i8,
    },
    Unscore {
        first: u16,
        count: u8,
    },
    /// From one member with this score to another with a score so much higher.
    UnscoreRange {
        members: (u16, u16),
        score: i8,
        more: u8,
    },
    /// `part` of 256: where in the list.
    Splice {
        part: u8,
        removed: u8,
        added: u8,
    },
    /// As RPUSH: what is at the end.
    Append {
        added: u8,
    },
    /// All elements but the first give way to some.
    Trim {
        added: u8,
    },
    HashExpire {
        first: u16,
        count: u8,
        at: Option<u8>,
    },
    /// `kind` chooses the change, `name` the group and the consumer.
    Stream {
        kind: u8,
        name: u8,
        first: u8,
        count: u8,
    },
    SetText,
    Store {
        members: u8,
    },
    Delete,
    Expire {
        at: Option<u8>,
    },
    /// The key has the name of that one now.
    Rename {
        to: u8,
    },
    /// The key is in the other database now, or comes back from there.
    Move {
        back: bool,
    },
    Clear,
    /// The databases of the keys change places.
    Swap,
}

#[derive(Clone, Debug)]
enum Event {
    /// One record with these changes.
    Write(Vec<(u8, Action)>),
    Step,
}

fn action() -> impl Strategy<Value = Action> {
    let items = || (0..300u16, 0..60u8);
    prop_oneof![
        4 => items().prop_map(|(first, count)| Action::HashSet { first, count }),
        3 => items().prop_map(|(first, count)| Action::HashRemove { first, count }),
        4 => items().prop_map(|(first, count)| Action::SetAdd { first, count }),
        3 => items().prop_map(|(first, count)| Action::SetRemove { first, count }),
        4 => (items(), any::<i8>()).prop_map(|((first, count), score)| Action::Score { first, count, score }),
        3 => items().prop_map(|(first, count)| Action::Unscore { first, count }),
        3 => ((0..300u16, 0..300u16), any::<i8>(), prop_oneof![0..3u8, any::<u8>()])
            .prop_map(|(members, score, more)| Action::UnscoreRange { members, score, more }),
        9 => (any::<u8>(), prop_oneof![4 => 0..8u8, 1 => any::<u8>()], 0..12u8)
            .prop_map(|(part, removed, added)| Action::Splice { part, removed, added }),
        2 => (1..12u8).prop_map(|added| Action::Append { added }),
        1 => (0..3u8).prop_map(|added| Action::Trim { added }),
        3 => (items(), proptest::option::of(1..9u8)).prop_map(|((first, count), at)| Action::HashExpire { first, count, at }),
        3 => stream_action(),
        1 => Just(Action::SetText),
        1 => (1..20u8).prop_map(|members| Action::Store { members }),
        1 => Just(Action::Delete),
        2 => proptest::option::of(any::<u8>()).prop_map(|at| Action::Expire { at }),
        2 => (0..8u8).prop_map(|to| Action::Rename { to }),
        2 => any::<bool>().prop_map(|back| Action::Move { back }),
    ]
}

fn stream_action() -> impl Strategy<Value = Action> {
    (0..21u8, 0..6u8, 0..40u8, 1..12u8).prop_map(|(kind, name, first, count)| Action::Stream {
        kind,
        name,
        first,
        count,
    })
}

fn event() -> impl Strategy<Value = Event> {
    let clear = prop_oneof![60 => action(), 1 => Just(Action::Clear), 1 => Just(Action::Swap)];
    prop_oneof![
        2 => prop::collection::vec((0..8u8, clear), 1..4).prop_map(Event::Write),
        3 => Just(Event::Step),
    ]
}

/// An item so long that what holds it is big from the first one on.
fn item(number: usize) -> Vec<u8> {
    format!("{number:0>80}").into_bytes()
}

/// The source: tables of one slot, and what makes its changes.
struct Source {
    tables: Tables,
    written: usize,
}

fn slot() -> SlotId {
    SlotId::new(7).unwrap()
}

fn tables(seed: u64) -> Tables {
    Tables::new(ShardId(0), 1, KeyHasher::new(seed))
}

/// The databases of the keys.
fn databases() -> [Database; 2] {
    [0, 5].map(|number| Database::new(number).unwrap())
}

impl Source {
    fn new() -> Self {
        Self { tables: tables(11), written: 0 }
    }

    fn database(number: u8) -> Database {
        databases()[usize::from(number % 3 == 2)]
    }

    fn key(number: u8) -> Vec<u8> {
        format!("key {number}").into_bytes()
    }

    fn list_len(&self, database: Database, key: &[u8]) -> usize {
        let hash = self.tables.hasher().hash(key);
        self.tables
            .table(slot(), database)
            .get(hash, key)
            .and_then(|entry| entry.view::<ListRef<'_>>())
            .map_or(0, |list| list.len())
    }

    /// A value that was not there before.
    fn fresh(&mut self) -> Vec<u8> {
        self.written += 1;
        item(1_000_000 + self.written)
    }

    fn some(&mut self, count: usize) -> ItemsBuf {
        let all: Vec<_> = (0..count).map(|_| self.fresh()).collect();
        all.iter().map(Vec::as_slice).collect()
    }

    fn pairs(&mut self, first: u16, count: u8) -> ItemsBuf {
        let mut items = ItemsBuf::new();
        for number in first..first + u16::from(count) {
            items.push(&item(number.into()));
            items.push(&self.fresh());
        }
        items
    }

    /// Does one thing to the table and appends its effect.
    fn act(&mut self, key: u8, action: &Action, record: &mut EffectsBuf) {
        let (database, key) = (Self::database(key), &Self::key(key)[..]);
        let names = |first: u16, count: u8| -> ItemsBuf {
            let all: Vec<_> = (first..first + u16::from(count)).map(|number| item(number.into())).collect();
            all.iter().map(Vec::as_slice).collect()
        };
        let len = self.list_len(database, key);
        let splice = |index: usize, removed: usize, elements| Effect::Splice {
            key,
            index: index as u64,
            removed: removed as u64,
            elements,
        };
        match *action {
            Action::HashSet { first, count } => {
                let pairs = self.pairs(first, count);
                self.apply(database, Effect::HashSet { key, pairs: pairs.items() }, record);
            }
            Action::HashRemove { first, count } => {
                self.apply(database, Effect::HashRemove { key, fields: names(first, count).items() }, record);
            }
            Action::SetAdd { first, count } => {
                self.apply(database, Effect::SetAdd { key, members: names(first, count).items() }, record);
            }
            Action::SetRemove { first, count } => {
                self.apply(database, Effect::SetRemove { key, members: names(first, count).items() }, record);
            }
            Action::Score { first, count, score } => {
                let mut pairs = ItemsBuf::new();
                for number in first..first + u16::from(count) {
                    pairs.push_score(f64::from(score) + f64::from(number % 3));
                    pairs.push(&item(number.into()));
                }
                self.apply(database, Effect::Score { key, pairs: pairs.items() }, record);
            }
            Action::Unscore { first, count } => {
                self.apply(database, Effect::Unscore { key, members: names(first, count).items() }, record);
            }
            Action::UnscoreRange { members, score, more } => {
                let names = (item(members.0.into()), item(members.1.into()));
                let first = carousel_commands::Scored::new(score.into(), &names.0);
                let last = carousel_commands::Scored::new(f64::from(score) + f64::from(more), &names.1);
                self.apply(database, Effect::UnscoreRange { key, first, last }, record);
            }
            Action::Splice { part, removed, added } => {
                let elements = self.some(added.into());
                self.apply(
                    database,
                    splice(len * usize::from(part) / 256, removed.into(), elements.items()),
                    record,
                );
            }
            Action::Append { added } => {
                let elements = self.some(added.into());
                self.apply(database, splice(usize::MAX, 0, elements.items()), record);
            }
            Action::Trim { added } => {
                let elements = self.some(added.into());
                self.apply(database, splice(usize::from(added > 1), usize::MAX, elements.items()), record);
            }
            Action::HashExpire { first, count, at } => {
                let mut pairs = ItemsBuf::new();
                names(first, count)
                    .items()
                    .iter()
                    .for_each(|field| pairs.push_expiry(at.map(u64::from), field));
                self.apply(database, Effect::HashExpire { key, pairs: pairs.items() }, record);
            }
            Action::Stream { kind, name, first, count } => {
                self.change_stream(
                    (database, key),
                    kind,
                    name,
                    first.into()..u64::from(first + count),
                    record,
                );
            }
            Action::SetText => {
                let value = self.fresh();
                self.apply(database, Effect::Set { key, value: &value, expire_at_ms: Some(7) }, record);
            }
            Action::Store { members } => {
                let mut table = Table::new();
                let hasher = *self.tables.hasher();
                let members: ItemsBuf =
                    [b"a", b"b"][..usize::from(members % 2) + 1].iter().map(|m| &m[..]).collect();
                table.set_add(&hasher, hasher.hash(key), key, members.items().iter());
                let packed = table.get(hasher.hash(key), key).unwrap().bytes();
                self.apply(database, Effect::Store { key, packed, expire_at_ms: None }, record);
            }
            Action::Delete => self.apply(database, Effect::Delete { key }, record),
            Action::Expire { at } => {
                let expire_at_ms = at.map(u64::from);
                self.apply(database, Effect::Expire { key, expire_at_ms }, record);
            }
            Action::Rename { to } => {
                self.rename((database, key), (Self::database(to), &Self::key(to)), record);
            }
            Action::Move { back } => {
                let other = databases().into_iter().find(|other| *other != database).expect("two");
                let (from, into) = if back { (other, database) } else { (database, other) };
                self.rename((from, key), (into, key), record);
            }
            Action::Clear => self.apply(database, Effect::Clear, record),
            Action::Swap => self.apply(databases()[0], Effect::Swap { with: databases()[1] }, record),
        }
    }

    /// One change to a stream, about the entries whose ids have these milliseconds.
    fn change_stream(
        &mut self,
        (database, key): (Database, &[u8]),
        kind: u8,
        name: u8,
        range: std::ops::Range<u64>,
        record: &mut EffectsBuf,
    ) {
        let held = self.tables.table(slot(), database).get(self.tables.hasher().hash(key), key);
        let stream = held.and_then(|entry| entry.view::<&Stream>());
        let top_id = stream.and_then(|stream| stream.entries().last()).map_or(StreamId::ZERO, |last| last.id);
        let header = stream.map_or(StreamHeader::default(), |stream| stream.header);
        let id = |ms| StreamId { ms, seq: 0 };
        let group = &[name % 2][..];
        let consumer = &[name / 2][..];
        let value = self.fresh();
        let at_ms = self.written as u64;
        let mut entries = RowsBuf::<NewEntry>::default();
        (1..=range.end - range.start)
            .for_each(|more| entries.push(id(header.last_id.ms + more), [&value, &value].into_iter()));
        let ids: RowsBuf<StreamId> = range.clone().map(id).collect();
        let pending: RowsBuf<Delivery> =
            range.clone().map(|ms| Delivery { id: id(ms), at_ms, count: 1 }).collect();
        let released: RowsBuf<Release> =
            range.clone().map(|ms| Release { id: id(ms), turn: at_ms, count: 2 }).collect();
        let times = ConsumerTimes { seen_ms: at_ms, active_ms: None };
        let change = match kind {
            0 | 1 => StreamChange::Append { entries: entries.rows() },
            2 => StreamChange::Remove { ids: ids.rows() },
            3 => StreamChange::Trim { through: id(range.start) },
            // As XSETID: the last id may become smaller.
            4 => StreamChange::Header(StreamHeader { last_id: top_id, entries_added: at_ms, ..header }),
            5 | 6 => {
                StreamChange::Group { group, cursor: GroupCursor { last_id: id(at_ms), entries_read: None } }
            }
            7 => StreamChange::DropGroup { group },
            8 => StreamChange::DropConsumer { group, consumer },
            9 => StreamChange::Ack { group, ids: ids.rows() },
            14 | 15 => StreamChange::Release { group, releases: released.rows() },
            16 | 17 => {
                StreamChange::Remember(Message { producer: group, name: consumer, id: id(range.start) })
            }
            18 => StreamChange::Forget { ids: ids.rows() },
            19 => StreamChange::Idempotence(Idempotence { added: at_ms, ..Idempotence::default() }),
            20 => StreamChange::DropProducers,
            _ => StreamChange::Consumer { group, consumer, times, is_new: false },
        };
        self.apply(database, Effect::Stream { key, change }, record);
        if (11..14).contains(&kind) {
            let change = StreamChange::Pending { group, consumer, deliveries: pending.rows() };
            self.apply(database, Effect::Stream { key, change }, record);
        }
    }

    /// Gives a key another name or database, if it is there.
    fn rename(
        &mut self,
        (from, key): (Database, &[u8]),
        (database, to): (Database, &[u8]),
        record: &mut EffectsBuf,
    ) {
        let hash = self.tables.hasher().hash(key);
        if self.tables.table(slot(), from).get(hash, key).is_some() {
            self.apply(from, Effect::Rename { key, database, to }, record);
        }
    }

    fn apply(&mut self, database: Database, effect: Effect<'_>, record: &mut EffectsBuf) {
        self.tables.apply(slot(), database, &effect);
        record.push(database, &effect);
    }

    /// Each of the first keys holds a big collection, some of them with an expiry.
    fn fill(&mut self) {
        let mut record = EffectsBuf::default();
        for (number, action) in [
            Action::HashSet { first: 0, count: 200 },
            Action::SetAdd { first: 0, count: 200 },
            Action::Score { first: 0, count: 200, score: 1 },
            Action::Append { added: 200 },
            Action::Append { added: 150 },
            Action::HashSet { first: 100, count: 200 },
        ]
        .iter()
        .enumerate()
        {
            self.act(number as u8, action, &mut record);
            self.act(number as u8, &Action::Expire { at: (number % 2 == 0).then_some(9) }, &mut record);
        }
        self.act(0, &Action::HashExpire { first: 50, count: 100, at: Some(3) }, &mut record);
    }
}

/// What the other side, whose hashes are others, makes of what it is given.
fn apply(copy: &mut Tables, effects: &[u8]) {
    for effect in EffectIter::new(effects) {
        let (database, effect) = effect.expect("effects decode");
        copy.apply(slot(), database, &effect);
    }
}

/// A key's database and name, its expiry, and what it holds.
type Held = (Database, Vec<u8>, Option<u64>, Vec<Vec<u8>>);

/// All keys in order.
fn content(tables: &Tables) -> Vec<Held> {
    let held = |database, entry: KeyRef<'_>| {
        (
            database,
            entry.key().to_vec(),
            entry.expire_at_ms(),
            entry.open(&mut Scratch::new()).value().content(),
        )
    };
    let of_table = |(database, table): (Database, KeyTable<'_>)| {
        table.iter().map(|entry| held(database, entry)).collect::<Vec<_>>()
    };
    let mut all: Vec<_> = tables.tables_of(slot()).flat_map(of_table).collect();
    all.sort_unstable();
    all
}

fn small(chunk_bytes: usize) -> ShardLimits {
    ShardLimits { chunk_bytes, chunk_keys: 3, ..ShardLimits::default() }
}

fn walk_among_writers(events: &[Event], chunk_bytes: usize) -> (Tables, Tables) {
    let mut source = Source::new();
    source.fill();
    walk_over(source, events, chunk_bytes)
}

/// Key 0 holds a stream with two groups of three consumers, which have pending entries.
fn with_a_stream() -> Source {
    let mut source = Source::new();
    let groups = [(0, 0, 30), (5, 0, 1), (5, 1, 1)].into_iter();
    for (kind, name, count) in groups.chain((0..6).map(|name| (11, name, 5))) {
        source.act(0, &Action::Stream { kind, name, first: 1 + name * 4, count }, &mut EffectsBuf::default());
    }
    source
}

fn walk_over(source: Source, events: &[Event], chunk_bytes: usize) -> (Tables, Tables) {
    walk_into(tables(12), Walk::new(), source, events, chunk_bytes)
}

fn walk_into(
    mut copy: Tables,
    mut walk: Walk,
    mut source: Source,
    events: &[Event],
    chunk_bytes: usize,
) -> (Tables, Tables) {
    let step = |walk: &mut Walk, source: &Source, copy: &mut Tables| {
        let chunk = walk.step(&source.tables, slot(), small(chunk_bytes));
        chunk.parts.iter().for_each(|part| apply(copy, part));
    };
    for event in events {
        match event {
            Event::Write(changes) => {
                let mut record = EffectsBuf::default();
                changes.iter().for_each(|(key, action)| source.act(*key, action, &mut record));
                let passed = walk.follow(&record.take(), source.tables.hasher());
                apply(&mut copy, &passed);
            }
            Event::Step => step(&mut walk, &source, &mut copy),
        }
    }
    while !walk.is_done() {
        step(&mut walk, &source, &mut copy);
    }
    (source.tables, copy)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    #[test]
    fn what_a_walk_gives_is_what_is_there_whoever_writes_meanwhile(
        events in prop::collection::vec(event(), 1..90),
        chunk_bytes in prop_oneof![Just(1usize), 100..3000usize],
    ) {
        let (source, copy) = walk_among_writers(&events, chunk_bytes);
        prop_assert_eq!(content(&copy), content(&source));
    }

    #[test]
    fn a_walk_of_the_keys_that_a_copy_has_changed_repairs_it_whoever_writes_meanwhile(
        surplus in prop::collection::vec((0..8u8, action()), 0..8),
        missed in prop::collection::vec(event(), 0..30),
        mut events in prop::collection::vec(event(), 0..30),
        chunk_bytes in prop_oneof![Just(1usize), 100..3000usize],
    ) {
        let [mut source, mut diverged] = [Source::new(), Source::new()];
        source.fill();
        diverged.fill();
        let mut record = EffectsBuf::default();
        surplus.iter().for_each(|(key, action)| diverged.act(*key, action, &mut record));
        let mut stale = KeySet::default();
        for (database, effect) in EffectIter::new(&record.take()).map(Result::unwrap) {
            effect.written_keys(database).for_each(|(database, key)| _ = stale.insert(database, key));
        }
        events.splice(..0, missed.into_iter().filter(|event| matches!(event, Event::Write(_))));
        let (source, copy) = walk_into(diverged.tables, Walk::of_keys(stale), source, &events, chunk_bytes);
        prop_assert_eq!(content(&copy), content(&source));
    }

    #[test]
    fn a_stream_arrives_whole_whatever_its_entries_and_groups_do_meanwhile(
        events in prop::collection::vec(
            prop_oneof![stream_action().prop_map(|action| Event::Write(vec![(0, action)])), Just(Event::Step)],
            1..120,
        ),
        chunk_bytes in prop_oneof![Just(1usize), 100..1500usize],
    ) {
        let (source, copy) = walk_over(with_a_stream(), &events, chunk_bytes);
        prop_assert_eq!(content(&copy), content(&source));
    }
}

#[test]
fn a_list_whose_splices_were_passed_on_uncut_would_be_noticed() {
    let events = [
        vec![Event::Step; 4],
        vec![Event::Write(
            (0..6).map(|key| (key, Action::Splice { part: 200, removed: 3, added: 5 })).collect(),
        )],
    ]
    .concat();
    for (bug, is_equal) in [(None, true), (Some(Bug::UncutSplice), false)] {
        carousel_cluster::planted::plant(bug);
        let (source, copy) = walk_among_writers(&events, 2000);
        carousel_cluster::planted::plant(None);
        assert_eq!(content(&copy) == content(&source), is_equal, "{bug:?}");
    }
}

/// A table with one key of each kind of big collection, of so many items.
fn big_ones(items: usize) -> Source {
    let mut source = Source::new();
    let names: Vec<_> = (0..items).map(|number| format!("item {number}").into_bytes()).collect();
    let all: ItemsBuf = names.iter().map(Vec::as_slice).collect();
    let mut scored = ItemsBuf::new();
    for (rank, name) in names.iter().enumerate() {
        scored.push_score(rank as f64);
        scored.push(name);
    }
    let items: Items<'_> = all.items();
    for effect in [
        Effect::HashSet { key: b"hash", pairs: items },
        Effect::SetAdd { key: b"set", members: items },
        Effect::Score { key: b"sorted set", pairs: scored.items() },
        Effect::Splice { key: b"list", index: 0, removed: 0, elements: items },
    ] {
        source.apply(Database::MAIN, effect, &mut EffectsBuf::default());
    }
    source
}

#[test]
fn long_streams_and_pending_lists_are_given_in_bounded_steps() {
    const ENTRIES: u64 = 10_000;
    const LIMIT: usize = 4096;
    let mut source = Source::new();
    let mut record = EffectsBuf::default();
    // Entries, a group, and all of them pending for one consumer.
    for kind in [0, 5, 11] {
        source.change_stream((Database::MAIN, b"s"), kind, 0, 1..ENTRIES + 1, &mut record);
    }
    let mut walk = Walk::new();
    let mut copy = tables(12);
    while !walk.is_done() {
        let chunk = walk.step(&source.tables, slot(), small(LIMIT));
        let bytes: usize = chunk.parts.iter().map(Vec::len).sum();
        assert!(
            bytes <= LIMIT + 512 && chunk.cost <= LIMIT + 512,
            "{bytes} bytes at a cost of {}",
            chunk.cost
        );
        chunk.parts.iter().for_each(|part| apply(&mut copy, part));
    }
    let given = content(&copy);
    assert!(given == content(&source.tables) && given[0].3.len() as u64 == 2 * ENTRIES + 3);
}

#[test]
fn no_step_does_more_than_it_may_however_large_a_collection_is() {
    const ITEMS: usize = 40_000;
    const LIMIT: usize = 4096;
    let source = big_ones(ITEMS).tables;
    let mut copy = tables(12);
    let mut walk = Walk::new();
    let limits = ShardLimits { chunk_bytes: LIMIT, ..ShardLimits::default() };
    let mut steps = 0;
    while !walk.is_done() {
        let chunk = walk.step(&source, slot(), limits);
        // Items of the same position come together, but few are.
        assert!(chunk.cost < LIMIT + 5 * (ITEM_COST + 40), "{}", chunk.cost);
        let mut items = 0;
        for part in &chunk.parts {
            assert!(part.len() < LIMIT + 100, "{} bytes", part.len());
            apply(&mut copy, part);
            items += EffectIter::new(part).map(|effect| items_of(&effect.unwrap().1)).sum::<usize>();
        }
        assert!(items <= 2 * LIMIT / ITEM_COST + 10, "{items} items in a step");
        steps += 1;
    }
    assert!(steps > 3 * ITEMS * ITEM_COST / LIMIT, "{steps} steps");
    assert_eq!(content(&copy), content(&source));
}

/// Number of byte strings in an effect.
fn items_of(effect: &Effect<'_>) -> usize {
    match effect {
        Effect::HashSet { pairs: items, .. }
        | Effect::SetAdd { members: items, .. }
        | Effect::Score { pairs: items, .. }
        | Effect::Splice { elements: items, .. } => items.iter().count(),
        other => panic!("{other:?} in a walk over big collections"),
    }
}

#[test]
fn a_chunk_of_strings_ends_with_the_key_that_makes_it_full() {
    let mut tables = tables(5);
    let value = |i: u32| vec![b'x'; if i.is_multiple_of(3) { 3000 } else { 10 }];
    let database_of = |i: u32| Database::new((i % 4) as u16 * 5).unwrap();
    for i in 0..20_000u32 {
        let (key, value) = (i.to_string(), value(i));
        let set = Effect::Set { key: key.as_bytes(), value: &value, expire_at_ms: None };
        tables.apply(slot(), database_of(i), &set);
    }
    let limits = ShardLimits { chunk_bytes: 1000, ..ShardLimits::default() };
    let mut walk = Walk::new();
    let mut seen = Vec::new();
    let mut shared = 0;
    while !walk.is_done() {
        let chunk = walk.step(&tables, slot(), limits);
        let before = seen.len();
        for part in &chunk.parts {
            assert!(part.len() < 1000 + 3000 + 50, "{} bytes", part.len());
            for effect in EffectIter::new(part) {
                let (database, effect) = effect.unwrap();
                let i = std::str::from_utf8(effect.key().unwrap()).unwrap().parse::<u32>().unwrap();
                assert_eq!(database, database_of(i));
                seen.push(i);
            }
        }
        assert_eq!(chunk.keys, (seen.len() - before) as u64);
        shared += usize::from(chunk.parts.len() > 1);
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..20_000).collect::<Vec<_>>(), "every key once");
    assert!(shared > 0, "some long keys share a position");
}

#[test]
fn a_rewind_gives_a_derived_key_as_it_is_now() {
    let slot = carousel_protocol::key_slot(b"t");
    let tables = || Tables::for_copies(carousel_store::KeyHasher::new(1));
    let [mut primary, mut copy] = [tables(), tables()];
    let set = |value| Effect::Set { key: b"source", value, expire_at_ms: None };
    primary.apply(slot, Database::MAIN, &set(b"committed"));
    copy.apply(slot, Database::MAIN, &set(b"surplus"));
    let mut stale = crate::key_set::KeySet::default();
    stale.insert(Database::MAIN, b"source");
    let mut walk = Walk::of_keys(stale);

    let sources = ItemsBuf::from_iter([&b"source"[..]]);
    let derivation = carousel_commands::Derivation::Copy;
    let derive = Effect::Derive {
        key: b"to",
        derivation,
        database: Database::MAIN,
        sources: sources.items(),
        padding: 0,
    };
    primary.apply(slot, Database::MAIN, &derive);
    let mut record = Vec::new();
    derive.encode(&mut record);
    let mut parts = vec![walk.follow(&record, primary.hasher())];
    while !walk.is_done() {
        parts.extend(walk.step(&primary, slot, Default::default()).parts);
    }
    for (database, effect) in parts.iter().flat_map(|part| EffectIter::new(part).flatten()) {
        copy.apply(slot, database, &effect);
    }
    let copied = copy.peek(copy.key_at(slot, Database::MAIN, b"to"), b"to", 0).unwrap();
    assert_eq!(copied.string().unwrap(), &b"committed"[..]);
}
