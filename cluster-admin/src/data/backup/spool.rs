//! The effects that make one slot, replayed in partitions that fit in memory.
//!
//! A slot arrives as effects, and a later one may change or rename any key that came before. So no key is final until the
//! last one. A small slot is one partition in memory. A big one is split by key into a temporary file.

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use carousel_commands::{Effect, EffectIter, EffectsBuf};
use carousel_protocol::{Database, SlotId};

use crate::data::capture::Collected;
use crate::data::storage::temporary_file;

/// Bytes of effects in a partition. Their keys take up to eight times as much memory.
pub const PARTITION_BYTES: usize = 8 << 20;
/// The least that a partition writes at once while a slot is split.
const BLOCK_BYTES_MIN: usize = 16 << 10;

/// Encoded effects.
enum Block {
    Memory(Vec<u8>),
    File { offset: u64, len: usize },
}

/// Gives the name that decides an entry's partition, or `None` to leave the entry out of a slot that is split.
pub type Subject = fn(Database, &[u8]) -> Option<&[u8]>;

/// Assigns the keys of a slot to partitions.
pub struct Placement {
    count: usize,
    block_bytes: usize,
    subject: Subject,
    hasher: RandomState,
    /// A rename joins the histories of two names, so the keys with these hashes share the first partition.
    renamed: HashSet<u64>,
}

impl Placement {
    /// A placement that suits all these copies of the slot. Their partitions of one number have about `partition_bytes` together.
    ///
    /// # Errors
    /// A temporary file fails, or the effects are malformed.
    pub fn new(
        copies: &[&Collected],
        slot: SlotId,
        partition_bytes: usize,
        subject: Subject,
    ) -> Result<Self> {
        let bytes: usize = copies.iter().map(|copy| copy.len_bytes(slot)).sum();
        let count = bytes.div_ceil(partition_bytes).max(1);
        let hasher = RandomState::new();
        let mut renamed = HashSet::new();
        if count > 1 {
            for block in copies.iter().flat_map(|copy| copy.blocks(slot)) {
                for effect in EffectIter::new(&block?) {
                    if let (_, Effect::Rename { key, to, .. }) = effect.context(MALFORMED)? {
                        renamed.extend([key, to].map(|name| hasher.hash_one(name)));
                    }
                }
            }
        }
        Ok(Self {
            count,
            block_bytes: (partition_bytes / count).max(BLOCK_BYTES_MIN),
            subject,
            hasher,
            renamed,
        })
    }

    /// The number of partitions.
    pub fn count(&self) -> usize {
        self.count
    }

    fn partitions_of(&self, database: Database, effect: &Effect<'_>) -> Range<usize> {
        let Some(name) = effect.key() else { return 0..self.count };
        let Some(key) = (self.subject)(database, name) else { return 0..0 };
        let hash = self.hasher.hash_one(key);
        let place = if self.renamed.contains(&hash) { 0 } else { (hash % self.count as u64) as usize };
        place..place + 1
    }
}

/// A slot in partitions. Each has some of the keys, with all the effects on them in order.
pub struct Spool {
    directory: PathBuf,
    partitions: Vec<Vec<Block>>,
    /// Has no name, so it disappears with the process.
    file: Option<File>,
    file_bytes: u64,
}

impl Spool {
    /// Copies the effects of one slot.
    ///
    /// # Errors
    /// A temporary file fails, or the effects are malformed.
    pub fn split(slots: &Collected, slot: SlotId, placement: &Placement) -> Result<Self> {
        let directory = slots.directory().to_owned();
        let mut spool = Self { directory, partitions: Vec::new(), file: None, file_bytes: 0 };
        if placement.count == 1 {
            spool
                .partitions
                .push(slots.blocks(slot).map(|block| block.map(Block::Memory)).collect::<Result<_>>()?);
            return Ok(spool);
        }
        let mut partitions: Vec<_> =
            (0..placement.count).map(|_| (EffectsBuf::default(), Vec::new())).collect();
        for block in slots.blocks(slot) {
            for effect in EffectIter::new(&block?) {
                let (database, effect) = effect.context(MALFORMED)?;
                for (open, blocks) in &mut partitions[placement.partitions_of(database, &effect)] {
                    open.push(database, &effect);
                    if open.len_bytes() >= placement.block_bytes {
                        blocks.push(spool.write(&open.take())?);
                    }
                }
            }
        }
        for (mut open, mut blocks) in partitions {
            blocks.push(spool.write(&open.take())?);
            spool.partitions.push(blocks);
        }
        Ok(spool)
    }

    /// Calls `visit` with each effect of a partition, in order.
    ///
    /// # Errors
    /// As [`Self::split`].
    pub fn replay(&self, partition: usize, mut visit: impl FnMut(Database, Effect<'_>)) -> Result<()> {
        let mut buffer = Vec::new();
        for block in &self.partitions[partition] {
            for effect in EffectIter::new(self.read(block, &mut buffer)?) {
                let (database, effect) = effect.context(MALFORMED)?;
                visit(database, effect);
            }
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<Block> {
        let failed = || format!("cannot write a temporary file in {}", self.directory.display());
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(temporary_file(&self.directory)?),
        };
        let offset = self.file_bytes;
        file.write_all_at(bytes, offset).with_context(failed)?;
        self.file_bytes += bytes.len() as u64;
        Ok(Block::File { offset, len: bytes.len() })
    }

    fn read<'a>(&self, block: &'a Block, buffer: &'a mut Vec<u8>) -> Result<&'a [u8]> {
        match block {
            Block::Memory(bytes) => Ok(bytes),
            Block::File { offset, len } => {
                buffer.resize(*len, 0);
                let file = self.file.as_ref().expect("the block was written to it");
                file.read_exact_at(buffer, *offset).with_context(|| {
                    format!("cannot read a temporary file in {}", self.directory.display())
                })?;
                Ok(buffer)
            }
        }
    }
}

const MALFORMED: &str = "the node sent data that this version does not understand; upgrade cluster-admin";

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use carousel_commands::{Tables, backup_subject};
    use carousel_store::KeyHasher;

    use super::*;
    use crate::data::capture::Sink as _;

    type Keys = BTreeMap<(u16, Vec<u8>), Vec<u8>>;

    /// The keys that a long, fixed history of writes leaves, and the number of partitions.
    fn keys_after_history(partition_bytes: usize) -> (Keys, usize) {
        let directory = tempfile::tempdir().unwrap();
        let mut slots = Collected::new(directory.path());
        let slot = SlotId::new(0).unwrap();
        let databases = [Database::MAIN, Database::new(3).unwrap()];
        for i in 0..6000_usize {
            let key = format!("k{}", i * 7 % 1500);
            let to = format!("k{}", i * 11 % 1500);
            let (key, to, value) = (key.as_bytes(), to.as_bytes(), i.to_string());
            let database = databases[i % 7 % 2];
            let mut effects = EffectsBuf::default();
            effects.push(database, &Effect::Patch { key, offset: i as u64 % 9, bytes: value.as_bytes() });
            match i % 40 {
                _ if i == 3000 => effects.push(databases[1], &Effect::Clear),
                0 => effects.push(database, &Effect::Delete { key: to }),
                1 => effects.push(database, &Effect::Rename { key, database: databases[i % 3 % 2], to }),
                _ => {}
            }
            slots.push(slot, &effects.take()).unwrap();
        }
        let mut keys = BTreeMap::new();
        let placement = Placement::new(&[&slots], slot, partition_bytes, backup_subject).unwrap();
        let spool = Spool::split(&slots, slot, &placement).unwrap();
        for partition in 0..placement.count() {
            let mut tables = Tables::for_copies(KeyHasher::new(1));
            spool.replay(partition, |database, effect| tables.apply(slot, database, &effect)).unwrap();
            for (database, table) in tables.tables_of(slot) {
                for entry in table.iter().map(carousel_store::KeyRef::expect_plain) {
                    let earlier = keys.insert((database.get(), entry.key().to_vec()), entry.bytes().to_vec());
                    assert_eq!(earlier, None, "a key is in one partition");
                }
            }
        }
        assert_eq!(directory.path().read_dir().unwrap().count(), 0, "the file has no name");
        (keys, placement.count())
    }

    #[test]
    fn a_slot_that_is_split_has_the_keys_of_one_that_is_not() {
        let (whole, one) = keys_after_history(PARTITION_BYTES);
        let (split, many) = keys_after_history(4000);
        assert!(one == 1 && many > 10 && whole.len() > 1000, "{one}, {many}, {}", whole.len());
        assert_eq!(whole, split);
    }
}
