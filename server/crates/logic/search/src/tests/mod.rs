//! A shard for tests, whose keys may change whenever its work pauses.

mod changing;
mod languages;
mod models;
mod replies;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use carousel_cluster::SlotMask;
use carousel_protocol::admin::StoredIndex;
use carousel_protocol::command_table::lookup;
use carousel_protocol::resp::{Reply, ReplyWriter, Version, parse_reply};
use carousel_protocol::{Database, SlotId, key_slot};
use carousel_store::{KeyHasher, KeyTable, Table as Keys};
use futures::executor::block_on;

use crate::{Catalog, Error, Host, Indexes, NoteChange, Pace, Pending, Request, Scheduler, Table, Task};

pub(crate) struct Random(pub(crate) Cell<u64>);

impl Random {
    pub(crate) fn below(&self, end: usize) -> usize {
        self.0.update(|state| state + 1);
        (xxhash_rust::xxh3::xxh3_64(&self.0.get().to_le_bytes()) % end as u64) as usize
    }
}

type Hook = Box<dyn Fn(&Shard)>;

pub(crate) struct Shard {
    hasher: KeyHasher,
    tables: RefCell<BTreeMap<SlotId, Keys>>,
    changes: RefCell<Vec<(SlotId, Option<Vec<u8>>)>>,
    now_ms: Cell<u64>,
    locked: RefCell<SlotMask>,
    is_in_transaction: Cell<bool>,
    on_pause: Option<Hook>,
    pauses_left: Cell<u64>,
    reads: Cell<usize>,
    catalog: Catalog,
    indexes: Indexes,
}

impl Shard {
    /// With one index. `definition` is what follows its name in `FT.CREATE`.
    pub(crate) fn new(definition: &str) -> Self {
        let stored = StoredIndex::new(0, "index".into(), definition.split(' ').map(String::from).collect());
        let shard = Self {
            hasher: KeyHasher::new(1),
            tables: RefCell::default(),
            changes: RefCell::default(),
            now_ms: Cell::new(1),
            locked: RefCell::default(),
            is_in_transaction: Cell::new(false),
            on_pause: None,
            pauses_left: Cell::new(u64::MAX),
            reads: Cell::new(0),
            catalog: Catalog::new(&[stored]),
            indexes: Indexes::default(),
        };
        shard.indexes.follow(&shard.catalog, &shard);
        shard
    }

    /// Replaces a hash, or deletes it if there are no fields.
    fn put(&self, key: &str, fields: &[(&str, &[u8])], expire_at_ms: Option<u64>) {
        let (key, mut tables) = (key.as_bytes(), self.tables.borrow_mut());
        let table = tables.entry(key_slot(key)).or_default();
        let hash = self.hasher.hash(key);
        table.remove(hash, key);
        if !fields.is_empty() {
            table.hash_set(
                &self.hasher,
                hash,
                key,
                fields.iter().map(|(name, value)| (name.as_bytes(), *value)),
            );
            table.set_expire(hash, key, expire_at_ms);
        }
        self.changes.borrow_mut().push((key_slot(key), Some(key.into())));
    }

    /// Executes a command in two parts, as two shards would. Locked slots are asked again.
    fn run(&self, command: &str, arguments: &[&[u8]]) -> Result<Reply, Error> {
        let definition = &self.catalog.definitions()[0];
        let pace = Pace::new(self, 3000);
        let request = Request::parse(definition, lookup(command.as_bytes()).unwrap().id, arguments)?;
        let ask = |task: Task| {
            let mut open = SlotMask::all();
            let mut parts = Vec::new();
            let mut slots: SlotMask = SlotId::all().take(6000).collect();
            while !open.is_empty() {
                let task = (task.clone(), Some(&request));
                match block_on(self.indexes.execute((definition.fingerprint, &slots), task, self, &pace)) {
                    Ok((part, served)) => (open, ()) = (open.difference(&served), parts.push(part)),
                    Err(Error::Retry) => {}
                    Err(error) => return Err(error),
                }
                block_on(self.sleep());
                slots = open.clone();
            }
            Ok(parts)
        };
        let statistics = request.needs_statistics().then(|| ask(Task::Count)).transpose()?;
        let task = Task::least_for(&request, statistics.map(|parts| crate::Statistics::of(&parts)));
        let parts = ask(task.clone())?;
        let mut table = block_on(Table::of(&request, &task, parts, &pace))?;
        let mut out = Vec::new();
        block_on(table.write(usize::MAX, &mut ReplyWriter::new(&mut out, Version::Resp2), &pace))?;
        Ok(parse_reply(&out).unwrap().unwrap().0)
    }
}

impl Scheduler for Shard {
    fn pause(&self) -> Pending<'_> {
        self.pauses_left.update(|left| left.saturating_sub(1));
        self.on_pause.iter().for_each(|hook| hook(self));
        Box::pin(async {})
    }

    fn sleep(&self) -> Pending<'_> {
        self.locked.take();
        self.pauses_left.update(|left| left.saturating_sub(self.is_in_transaction.get().into()));
        Box::pin(async {})
    }

    fn is_late(&self) -> bool {
        self.pauses_left.get() == 0
    }
}

impl Host for Shard {
    fn is_in_transaction(&self) -> bool {
        self.is_in_transaction.get()
    }

    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn read(&self, slot: SlotId, _: Database, read: &mut dyn FnMut(KeyTable<'_>, &KeyHasher)) -> bool {
        self.reads.update(|reads| reads + 1);
        let is_free = !self.locked.borrow().contains(slot);
        is_free
            .then(|| read(self.tables.borrow().get(&slot).unwrap_or(&Keys::new()).keys(), &self.hasher))
            .is_some()
    }

    fn used_slots(&self, _: Database) -> SlotMask {
        self.tables.borrow().keys().copied().collect()
    }

    fn observe(&self, _: Vec<(Database, Vec<u8>)>) {}

    fn take_changes(&self, note: &mut NoteChange<'_>) {
        self.changes.take().into_iter().for_each(|(slot, key)| note(slot, Database::MAIN, key.as_deref()));
    }

    fn admit(&self, slots: &SlotMask) -> SlotMask {
        slots.difference(&self.locked.borrow())
    }

    fn discard(&self, _: Box<dyn Send>) {}
}

/// A reply as one line.
fn text(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => format!("({})", items.iter().map(text).collect::<Vec<_>>().join(" ")),
        Reply::Integer(value) => value.to_string(),
        other => other.as_bytes().map_or("nil".into(), |bytes| String::from_utf8_lossy(bytes).into()),
    }
}
