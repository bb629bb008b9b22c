//! Keeps search indexes on every shard while faults happen. In the end each must equal one that is built from its keys.

use std::cell::RefCell;
use std::collections::BTreeMap;

use carousel_cluster::SlotMask;
use carousel_protocol::admin::StoredIndex;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_protocol::{Database, SlotId};
use carousel_search::{Catalog, Host, Indexes, NoteChange, Pace, Pending, Request, Scheduler, Table, Task};
use carousel_shard::Shard;
use carousel_shard::slot::Serve;
use carousel_store::{KeyHasher, KeyTable};
use futures::executor::block_on;

use crate::events::At;
use crate::world::World;

/// The first has the documents of [`crate::stir::on_extension`], and the second all hashes.
const SCHEMAS: [&str; 2] = [
    "ON JSON SCHEMA $.n AS n NUMERIC SORTABLE $.list[*] AS list TAG $.text AS text TEXT",
    "SCHEMA n NUMERIC",
];
const QUERIES: [[&str; 3]; 2] =
    [["* WITHSCORES", "@n:[5,+inf]|@list:{1*} SORTBY n", "1* WITHSCORES"], ["*"; 3]];

pub struct Indexing {
    catalog: Catalog,
    by_shard: BTreeMap<At, Indexes>,
}

struct Seat<'a> {
    core: RefCell<&'a mut Shard>,
    now_ms: u64,
}

impl Indexing {
    pub fn new() -> Self {
        let index = |(database, at): (u16, usize)| {
            StoredIndex::new(database, at.to_string(), SCHEMAS[at].split(' ').map(String::from).collect())
        };
        let all: Vec<_> = (0..3).flat_map(|database| [(database, 0), (database, 1)]).map(index).collect();
        Self { catalog: Catalog::new(&all), by_shard: BTreeMap::new() }
    }

    /// Gives each live shard one turn of background work.
    pub fn work(&mut self, world: &mut World) {
        self.each(world, |_, indexes, seat| {
            block_on(indexes.work(seat, &Pace::new(seat, u64::MAX / 2)));
            seat.core.borrow_mut().upkeep().set_index_lag(None, indexes.unindexed_slots());
        });
    }

    /// Returns the number of documents in all indexes.
    pub fn check(&mut self, world: &mut World) -> u64 {
        let mut documents = 0;
        self.each(world, |catalog, indexes, seat| {
            let kept = answers(catalog, indexes, seat);
            let rebuilt = Indexes::default();
            rebuilt.follow(catalog, seat);
            assert_eq!(kept, answers(catalog, &rebuilt, seat), "an index differs from its keys");
            documents += indexes.usage().values().map(|usage| usage.documents).sum::<u64>();
        });
        documents
    }

    fn each(&mut self, world: &mut World, mut visit: impl FnMut(&Catalog, &Indexes, &Seat<'_>)) {
        let now_ms = world.unix_ms();
        for (node, process) in
            world.nodes.iter_mut().enumerate().filter_map(|(at, node)| Some((at, node.process.as_mut()?)))
        {
            for (at, seat) in process.seats.iter_mut().enumerate() {
                let seat = Seat { core: RefCell::new(&mut seat.core), now_ms };
                let indexes = self.by_shard.entry(At { node, life: process.life, seat: at }).or_default();
                if indexes.is_empty() {
                    indexes.follow(&self.catalog, &seat);
                }
                visit(&self.catalog, indexes, &seat);
            }
        }
    }
}

fn answers(catalog: &Catalog, indexes: &Indexes, seat: &Seat<'_>) -> String {
    let pace = Pace::new(seat, u64::MAX / 2);
    let mut out = Vec::new();
    for index in catalog.definitions() {
        for query in QUERIES[usize::from(index.name == "1")] {
            let arguments: Vec<_> =
                query.split(' ').chain(["NOCONTENT", "LIMIT", "0", "9999"]).map(str::as_bytes).collect();
            let request = Request::parse(index, CommandId::FtSearch, &arguments).expect("it is valid");
            let slots = SlotMask::all();
            let task = (Task::Find(None), Some(&request));
            let (part, _) = block_on(indexes.execute((index.fingerprint, &slots), task, seat, &pace))
                .expect("nothing changes");
            let mut table =
                block_on(Table::of(&request, &Task::Find(None), vec![part], &pace)).expect("it is small");
            block_on(table.write(usize::MAX, &mut ReplyWriter::new(&mut out, Version::Resp2), &pace))
                .expect("it is small");
        }
    }
    out.escape_ascii().to_string()
}

impl Scheduler for Seat<'_> {
    fn pause(&self) -> Pending<'_> {
        Box::pin(async {})
    }

    fn sleep(&self) -> Pending<'_> {
        unreachable!("no row is loaded")
    }

    fn is_late(&self) -> bool {
        false
    }
}

impl Host for Seat<'_> {
    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn read(&self, slot: SlotId, database: Database, read: &mut dyn FnMut(KeyTable<'_>, &KeyHasher)) -> bool {
        let core = self.core.borrow();
        (core.serve(slot) != Serve::Locked)
            .then(|| read(core.tables.table(slot, database), core.tables.hasher()))
            .is_some()
    }

    fn used_slots(&self, database: Database) -> SlotMask {
        let tables = &self.core.borrow().tables;
        tables.slots().filter(|slot| !tables.table(*slot, database).is_empty()).collect()
    }

    fn observe(&self, prefixes: Vec<(Database, Vec<u8>)>) {
        self.core.borrow_mut().tables.observe(prefixes);
    }

    fn take_changes(&self, note: &mut NoteChange<'_>) {
        let changes = self.core.borrow_mut().upkeep().take_changes_to_index();
        changes.iter().for_each(|changed| note(changed.slot, changed.database, changed.key.as_deref()));
    }

    /// Also the slots of which it is a replica.
    fn admit(&self, slots: &SlotMask) -> SlotMask {
        slots.clone()
    }

    fn discard(&self, _: Box<dyn Send>) {}
}
