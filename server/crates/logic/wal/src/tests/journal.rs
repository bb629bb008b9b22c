//! The journal, with its threads, on storage that loses power.

use std::path::PathBuf;
use std::time::Duration;

use super::storage::memory::Faults;
use super::*;
use crate::journal::{JournalOptions, replay};
use crate::segment::{segment_name, shard_dir};

const GENERATION: &str = "/data";
const SHARDS: u16 = 3;
/// Writes of up to 2 KiB go through it.
const JOURNAL_BYTES: u64 = 64 << 10;
const LARGE_WRITE_RECORDS: u64 = 40;
const SEGMENTS: LogOptions = LogOptions { segment_bytes: 16 << 10 };

fn dir_of(shard: u16) -> PathBuf {
    shard_dir(Path::new(GENERATION), ShardId(shard))
}

fn identity(shard: u16) -> LogIdentity {
    LogIdentity { shard: ShardId(shard), ..IDENTITY }
}

fn journal_path() -> PathBuf {
    Path::new(GENERATION).join("journal")
}

/// A node's logs. Nothing syncs them but the test, so what is durable beyond that is so by the journal.
struct Node {
    storage: MemoryStorage,
    logs: Vec<Log<MemoryStorage>>,
    /// By shard, the end of each record so far. A record's number is its index.
    ends: Vec<Vec<LogPosition>>,
}

impl Node {
    fn create(seed: u64) -> Self {
        let storage = MemoryStorage::new(seed);
        let create = |shard| Log::create(storage.clone(), &dir_of(shard), identity(shard), SEGMENTS).unwrap();
        let logs = (0..SHARDS).map(create).collect();
        for dir in ["/", GENERATION] {
            storage.sync_dir(Path::new(dir)).unwrap();
        }
        Self { storage, logs, ends: vec![Vec::new(); SHARDS.into()] }
    }

    /// Starts as after a power loss.
    fn recover(storage: &MemoryStorage) -> Result<Self, RecoverError> {
        replay(storage, Path::new(GENERATION))?;
        let mut node = Self { storage: storage.clone(), logs: Vec::new(), ends: Vec::new() };
        for shard in 0..SHARDS {
            let mut seen = Seen::default();
            let mut sink = |header, payload: &[u8]| seen.take(header, payload);
            let dir = dir_of(shard);
            let (log, _) = open_log(
                storage.clone(),
                &dir,
                identity(shard),
                SEGMENTS,
                LastEnd::OtherBoot,
                &[],
                &mut sink,
            )?;
            assert!(
                seen.0.iter().copied().eq(0..seen.0.len() as u64),
                "a prefix of the records: {:?}",
                seen.0
            );
            node.ends.push(vec![log.position(); seen.0.len()]);
            node.logs.push(log);
        }
        Ok(node)
    }

    fn attach_journal(&mut self) {
        let options = JournalOptions {
            storage: self.storage.clone(),
            dir: GENERATION.into(),
            bytes: JOURNAL_BYTES,
            timer: SyncTimer::new(|_| ()),
        };
        Log::share_journal(&mut Vec::from_iter(&mut self.logs), options);
        self.logs.iter().for_each(|log| log.progress().set_policy(SyncPolicy::Always));
    }

    /// Attaches a journal, and waits until it takes writes.
    fn with_journal(mut self) -> Self {
        self.attach_journal();
        // The first write of a new segment does not reach the journal.
        for _ in 0..2 {
            self.write(0, 1);
        }
        wait_until("the journal opens", || self.journal().is_open());
        self.logs[0].sync().unwrap();
        self.submit();
        wait_until("no batch is left", || self.journal().is_idle());
        self
    }

    fn journal(&self) -> &Journal<MemoryStorage> {
        self.logs[0].journal().unwrap()
    }

    fn submit(&self) {
        let later = self.journal().submit(Submitter { thread: ShardId(0), doorbell: None });
        assert_eq!(later, None, "the threads take the batch");
    }

    fn write(&mut self, shard: usize, count: u64) {
        let first = self.ends[shard].len() as u64;
        let end = self.logs[shard].append(&records(first..first + count)).unwrap();
        self.ends[shard].extend((0..count).map(|_| end));
    }

    fn commit(&self) {
        self.submit();
        let is_durable = |log: &Log<_>| log.progress().durable() == log.position();
        wait_until("all writes are durable", || self.logs.iter().all(is_durable));
    }

    /// By shard, the number of durable records.
    fn acknowledged(&self) -> Vec<usize> {
        let count =
            |(log, ends): (&Log<_>, &Vec<_>)| ends.partition_point(|end| *end <= log.progress().durable());
        self.logs.iter().zip(&self.ends).map(count).collect()
    }

    /// Returns the disk after the power has failed, and what was acknowledged before.
    fn lose_power(self, seed: u64) -> (MemoryStorage, Vec<usize>) {
        let acknowledged = self.acknowledged();
        // A copy, because the journal's threads may still write.
        (self.storage.after_power_loss(seed), acknowledged)
    }
}

fn assert_has(node: &Node, acknowledged: &[usize], context: &str) {
    let found = node.acknowledged();
    assert!(
        found.iter().zip(acknowledged).all(|(found, wanted)| found >= wanted),
        "{found:?} < {acknowledged:?}, {context}"
    );
}

/// Three writes to each log that only the journal has, and a disk that has kept nothing else of them.
fn outage_with_writes_only_in_the_journal() -> (MemoryStorage, Vec<usize>) {
    let mut node = Node::create(1).with_journal();
    let segment = |shard| dir_of(shard).join(segment_name(1));
    let synced: Vec<_> =
        (0..SHARDS).map(|shard| node.storage.map(&segment(shard)).unwrap().to_vec()).collect();
    for _ in 0..3 {
        (0..SHARDS.into()).for_each(|shard| node.write(shard, 2));
        node.commit();
    }
    wait_until("an empty batch follows the last", || node.journal().is_quiet());
    let acknowledged = node.acknowledged();
    let storage = node.storage.duplicate(2);
    for (shard, content) in (0..).zip(synced) {
        storage.damage(&segment(shard), |bytes| *bytes = content);
    }
    (storage, acknowledged)
}

#[test]
fn the_writes_of_all_shards_share_one_sync() {
    let mut node = Node::create(1).with_journal();
    node.storage.change_faults(|faults| faults.hold_syncs = true);
    let syncs = node.storage.syncs();
    let before = node.acknowledged();
    (0..SHARDS.into()).for_each(|shard| node.write(shard, 1));
    node.submit();
    assert_eq!(node.acknowledged(), before, "nothing counts before the sync");
    node.storage.change_faults(|faults| faults.hold_syncs = false);
    node.commit();
    // A thread that was just starting may have taken a part, and an empty batch follows the last.
    assert!(node.storage.syncs() - syncs <= 4);
    assert!(node.logs.iter().all(|log| log.progress().synced() < log.position()));
}

#[test]
fn no_power_loss_takes_a_durable_write() {
    for seed in 0..60 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut node = Node::create(seed);
        for outage in 0..3 {
            node = node.with_journal();
            for _ in 0..random.usize(1..150) {
                let shard = random.usize(..usize::from(SHARDS));
                match random.u8(..20) {
                    0 => node.write(shard, LARGE_WRITE_RECORDS),
                    1 | 2 => drop(node.logs[shard].sync().unwrap()),
                    3..8 => {
                        node.submit();
                        std::thread::sleep(Duration::from_micros(random.u64(..100)));
                    }
                    _ => node.write(shard, random.u64(1..4)),
                }
            }
            let (storage, acknowledged) = node.lose_power(seed);
            node = Node::recover(&storage).unwrap();
            assert_has(&node, &acknowledged, &format!("seed {seed}, outage {outage}"));
        }
    }
}

#[test]
fn a_power_loss_at_any_step_of_a_start_loses_nothing() {
    let (disk, acknowledged) = outage_with_writes_only_in_the_journal();
    for changes in 0.. {
        let storage = disk.duplicate(changes);
        storage.set_faults(Faults { die_after_changes: Some(changes), ..Faults::default() });
        let is_complete = Node::recover(&storage).is_ok();
        storage.lose_power();
        assert_has(&Node::recover(&storage).unwrap(), &acknowledged, &format!("after {changes} changes"));
        if is_complete {
            assert!(changes > 9 && !storage.files().contains(&journal_path()));
            break;
        }
    }
}

#[test]
fn a_small_write_waits_for_the_sync_of_a_large_one_before_it() {
    let mut node = Node::create(1).with_journal();
    node.write(1, LARGE_WRITE_RECORDS);
    node.write(1, 1);
    node.write(2, 1);
    node.submit();
    wait_until("the batch is durable", || node.acknowledged()[2] == 1);
    assert_eq!(node.acknowledged()[1], 0);
    node.logs[1].sync().unwrap();
    node.write(1, 1);
    node.commit();
}

#[test]
fn a_full_ring_takes_no_write_until_the_logs_are_synced() {
    let mut node = Node::create(1).with_journal();
    let batches = (JOURNAL_BYTES / 4096) as usize;
    for _ in 0..2 * batches {
        node.write(1, 1);
        node.submit();
        wait_until("the write has a batch of its own, or none", || node.journal().is_idle());
    }
    assert!((batches / 3..batches).contains(&node.acknowledged()[1]), "{:?}", node.acknowledged());
    let recovered = Node::recover(&node.storage.after_power_loss(1)).unwrap();
    assert_has(&recovered, &node.acknowledged(), "no batch was overwritten");
    node.logs[1].sync().unwrap();
    node.write(1, 1);
    node.commit();
}

#[test]
fn a_damaged_batch_stops_the_start_only_if_the_log_lacks_its_writes() {
    let (disk, acknowledged) = outage_with_writes_only_in_the_journal();
    let journal = disk.map(&journal_path()).unwrap().to_vec();
    // The number of batches depends on the threads' timing. The last one with a write is the hardest case.
    let is_write = |block: &usize| journal[block * 4096 + 16] == 1;
    let batches: Vec<_> = (1..journal.len() / 4096).filter(is_write).collect();
    for batch in &batches[batches.len() - 3..] {
        let flip =
            |storage: &MemoryStorage| storage.damage(&journal_path(), |bytes| bytes[batch * 4096 + 50] ^= 1);
        let storage = disk.duplicate(1);
        flip(&storage);
        for _ in 0..2 {
            let error = Node::recover(&storage).err().expect("writes are missing");
            assert!(matches!(error, RecoverError::Damaged { .. }), "{error}");
            storage.lose_power();
        }

        let storage = disk.duplicate(1);
        replay(&storage, Path::new(GENERATION)).unwrap();
        storage::replace_file(&storage, &journal_path(), &journal).unwrap();
        flip(&storage);
        assert_eq!(Node::recover(&storage).unwrap().acknowledged(), acknowledged);
    }
}

#[test]
fn a_damaged_header_stops_the_start_and_names_the_remedy() {
    let (storage, _) = outage_with_writes_only_in_the_journal();
    storage.damage(&journal_path(), |bytes| bytes[10] ^= 1);
    let error = Node::recover(&storage).err().expect("the journal cannot be read");
    assert_eq!(error.damaged_file(), Some(&*journal_path()));
    assert!(error.is_final() && error.to_string().contains("delete that file"), "{error}");
}

#[test]
fn a_segment_that_a_checkpoint_has_removed_does_not_come_back() {
    let (storage, _) = outage_with_writes_only_in_the_journal();
    let removed = dir_of(1).join(segment_name(1));
    storage.remove_file(&removed).unwrap();
    replay(&storage, Path::new(GENERATION)).unwrap();
    assert!(!storage.files().contains(&removed));
}

#[test]
fn a_failed_write_to_the_journal_stops_every_log() {
    let mut node = Node::create(1).with_journal();
    let before = node.acknowledged();
    node.storage.change_faults(|faults| faults.fail_syncs = true);
    node.write(1, 1);
    node.submit();
    wait_until("all logs fail", || node.logs.iter().all(|log| log.progress().has_failed()));
    assert_eq!(node.acknowledged(), before);
}

#[test]
fn the_logs_sync_themselves_without_room_for_a_journal() {
    let mut node = Node::create(1);
    node.storage.set_faults(Faults { space_left: Some(2 * JOURNAL_BYTES), ..Faults::default() });
    node.attach_journal();
    let _syncer = node.logs[0].start_syncer_every(10 * PATIENCE, SyncPolicy::Always, |_| ()).unwrap();
    for _ in 0..20 {
        node.write(0, 1);
        node.commit();
    }
    assert!(!node.storage.files().contains(&journal_path()));
}
