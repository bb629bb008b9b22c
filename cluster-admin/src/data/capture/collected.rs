//! The changes of all slots, sorted by slot. What does not fit in memory waits in a temporary file.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use carousel_commands::append_payload;
use carousel_protocol::SlotId;

use super::Sink;
use crate::data::storage::temporary_file;

/// Bytes of one slot, and of all slots, after which they go to the file.
const SLOT_BYTES_MAX: usize = 1 << 20;
const MEMORY_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
struct Slot {
    is_reset: bool,
    /// The offset and length of each block in the file.
    blocks: Vec<(u64, usize)>,
    /// What follows them.
    last: Vec<u8>,
}

/// See the module.
pub struct Collected {
    directory: PathBuf,
    slots: Vec<Slot>,
    memory_bytes: usize,
    /// Has no name, so it disappears with the process.
    file: Option<File>,
    file_bytes: u64,
}

impl Collected {
    /// Nothing yet. The file is made in `directory`.
    pub fn new(directory: &Path) -> Self {
        let slots = SlotId::all().map(|_| Slot::default()).collect();
        Self { directory: directory.to_owned(), slots, memory_bytes: 0, file: None, file_bytes: 0 }
    }

    /// The directory for temporary files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether the slot's effects begin with an empty slot.
    pub fn is_reset(&self, slot: SlotId) -> bool {
        self.slots[slot.index()].is_reset
    }

    /// The size of the slot's effects.
    pub fn len_bytes(&self, slot: SlotId) -> usize {
        let Slot { blocks, last, .. } = &self.slots[slot.index()];
        blocks.iter().map(|(_, len)| len).sum::<usize>() + last.len()
    }

    /// The size of all effects.
    pub fn total_bytes(&self) -> u64 {
        SlotId::all().map(|slot| self.len_bytes(slot) as u64).sum()
    }

    /// Forgets the slot's changes, and frees a big slot's disk space if the file system can.
    pub fn discard(&mut self, slot: SlotId) {
        let old = std::mem::take(&mut self.slots[slot.index()]);
        self.memory_bytes -= old.last.len();
        #[cfg(target_os = "linux")]
        if let Some(file) = &self.file {
            use rustix::fs::{FallocateFlags, fallocate};
            // Each hole may wait for the disk, which the short blocks of small slots are not worth.
            for (offset, len) in old.blocks.into_iter().filter(|(_, len)| *len >= SLOT_BYTES_MAX / 4) {
                _ = fallocate(
                    file,
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    offset,
                    len as u64,
                );
            }
        }
    }

    /// The slot's effects, in blocks. The effects of one [`Sink::push`] are in one block.
    pub fn blocks(&self, slot: SlotId) -> impl Iterator<Item = Result<Vec<u8>>> {
        self.blocks_from(slot, 0)
    }

    /// The same from the block with this index on.
    pub fn blocks_from(&self, slot: SlotId, first: usize) -> impl Iterator<Item = Result<Vec<u8>>> {
        let Slot { blocks, last, .. } = &self.slots[slot.index()];
        let read = |&(offset, len): &(u64, usize)| {
            let (file, mut block) = (self.file.as_ref().expect("the block was written to it"), vec![0; len]);
            let read = file.read_exact_at(&mut block, offset).map(|()| block);
            read.with_context(|| format!("cannot read a temporary file in {}", self.directory.display()))
        };
        blocks[first..].iter().map(read).chain((!last.is_empty()).then(|| Ok(last.clone())))
    }

    fn write_out(&mut self, slots: impl Iterator<Item = SlotId>) -> Result<()> {
        let failed = || format!("cannot write a temporary file in {}", self.directory.display());
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(temporary_file(&self.directory)?),
        };
        for slot in slots {
            let slot = &mut self.slots[slot.index()];
            let block = std::mem::take(&mut slot.last);
            if !block.is_empty() {
                file.write_all_at(&block, self.file_bytes).with_context(failed)?;
                slot.blocks.push((self.file_bytes, block.len()));
                self.file_bytes += block.len() as u64;
                self.memory_bytes -= block.len();
            }
        }
        Ok(())
    }
}

impl Sink for Collected {
    fn reset(&mut self, slot: SlotId) -> Result<()> {
        self.discard(slot);
        self.slots[slot.index()].is_reset = true;
        Ok(())
    }

    fn push(&mut self, slot: SlotId, effects: &[u8]) -> Result<()> {
        let last = &mut self.slots[slot.index()].last;
        let before = last.len();
        append_payload(last, effects);
        self.memory_bytes += last.len() - before;
        match () {
            () if last.len() >= SLOT_BYTES_MAX => self.write_out(std::iter::once(slot)),
            () if self.memory_bytes >= MEMORY_BYTES_MAX => self.write_out(SlotId::all()),
            () => Ok(()),
        }
    }
}
