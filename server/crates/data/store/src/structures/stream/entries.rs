//! The entries of a stream, in blocks.

use std::ops::ControlFlow;

use super::super::sorted::{At, Sorted};
use super::block::{Block, StreamEntry};
use super::id::StreamId;
use crate::Defrag;

/// The entries of a stream in the order of their ids.
#[derive(Default)]
pub struct Entries {
    blocks: Sorted<Block>,
    len: usize,
    block_bytes: usize,
}

impl Entries {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The entry with the smallest id.
    pub fn first(&self) -> Option<StreamEntry<'_>> {
        self.blocks.first()?.iter().next()
    }

    /// The entry with the greatest id.
    pub fn last(&self) -> Option<StreamEntry<'_>> {
        self.blocks.last().map(Block::last)
    }

    /// The entry of that id.
    pub fn get(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        let block = self.blocks.get(self.block_of(id)?)?;
        block.iter().find(|entry| entry.id >= id).filter(|entry| entry.id == id)
    }

    /// The entries from an id on.
    pub fn iter_from(&self, id: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        self.blocks_from(id).flat_map(Block::iter).skip_while(move |entry| entry.id < id)
    }

    /// The entries up to an id, backwards.
    pub fn iter_back_from(&self, id: StreamId) -> impl Iterator<Item = StreamEntry<'_>> {
        let blocks = self.blocks.iter_before(self.blocks.seek(|block| block.base() <= id));
        blocks.flat_map(move |block| {
            block.iter().take_while(|entry| entry.id <= id).collect::<Vec<_>>().into_iter().rev()
        })
    }

    /// The number of blocks.
    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// The blocks that have an entry from that id on.
    pub fn blocks_from(&self, id: StreamId) -> impl Iterator<Item = &Block> {
        let at = if id == StreamId::ZERO { None } else { self.block_of(id) };
        self.blocks.iter_from(at.unwrap_or(At::START)).skip_while(move |block| block.last_id() < id)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.blocks.heap_bytes() + self.block_bytes
    }

    /// Appends an entry; false if its id is not greater than the last entry's.
    pub(super) fn append<'v>(
        &mut self,
        id: StreamId,
        pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone,
    ) -> bool {
        let mut expected_bytes = 0;
        if let Some(last) = self.blocks.last_mut() {
            if id <= last.last_id() {
                return false;
            }
            self.block_bytes -= last.heap_bytes();
            let fits = last.append(id, pairs.clone());
            if !fits {
                last.fit();
            }
            expected_bytes = last.heap_bytes();
            self.block_bytes += expected_bytes;
            if fits {
                self.len += 1;
                return true;
            }
        }
        let block = Block::new(id, pairs, expected_bytes);
        self.block_bytes += block.heap_bytes();
        self.blocks.insert(self.blocks.end(), block);
        self.len += 1;
        true
    }

    /// Adds an entry at any place. The stream must have none of that id.
    pub(super) fn insert<'v>(
        &mut self,
        id: StreamId,
        pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone,
    ) {
        // A block grows only at its end, so its later entries leave it and come back.
        let block = self.block_of(id).and_then(|at| self.blocks.get(at)).filter(|block| block.last_id() > id);
        let copy =
            |entry: StreamEntry<'_>| Vec::from_iter(entry.items().map(|item| item.as_bytes().to_vec()));
        let later = block.into_iter().flat_map(Block::iter).filter(|entry| entry.id > id);
        let later: Vec<_> = later.map(|entry| (entry.id, copy(entry))).collect();
        for (id, _) in &later {
            self.remove(*id);
        }
        self.insert_behind_block(id, pairs);
        for (id, items) in &later {
            let pairs = items.as_chunks().0.iter().map(|[field, value]| (&field[..], &value[..]));
            self.insert_behind_block(*id, pairs);
        }
    }

    /// Adds an entry whose id is greater than all of [its block](Self::block_of).
    fn insert_behind_block<'v>(
        &mut self,
        id: StreamId,
        pairs: impl Iterator<Item = (&'v [u8], &'v [u8])> + Clone,
    ) {
        self.len += 1;
        if let Some(block) = self.block_of(id).and_then(|at| self.blocks.get_mut(at)) {
            self.block_bytes -= block.heap_bytes();
            let fits = block.append(id, pairs.clone());
            self.block_bytes += block.heap_bytes();
            if fits {
                return;
            }
        }
        let block = Block::new(id, pairs, 0);
        self.block_bytes += block.heap_bytes();
        self.blocks.insert(self.blocks.seek(|block| block.base() <= id), block);
    }

    /// Removes an entry; returns whether it was there.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        let Some(at) = self.block_of(id) else { return false };
        let block = self.blocks.get_mut(at).expect("just found");
        self.block_bytes -= block.heap_bytes();
        let was_there = block.remove(id);
        if block.is_empty() {
            self.blocks.remove(at);
        } else {
            self.block_bytes += block.heap_bytes();
        }
        self.len -= usize::from(was_there);
        was_there
    }

    /// Removes the entries up to an id; returns how many.
    pub(super) fn trim(&mut self, through: StreamId) -> usize {
        let before = self.len;
        if self.blocks.first().is_some_and(|block| block.last_id() <= through) {
            self.blocks.remove_before(self.blocks.seek(|block| block.last_id() <= through), |block| {
                self.len -= block.len();
                self.block_bytes -= block.heap_bytes();
            });
        }
        if let Some(first) = self.blocks.get_mut(At::START) {
            self.len -= first.trim(through);
        }
        before - self.len
    }

    /// The only block that can have the id.
    fn block_of(&self, id: StreamId) -> Option<At> {
        self.blocks.before(self.blocks.seek(|block| block.base() <= id))
    }

    pub(super) fn defrag(&mut self, step: &mut Defrag<'_>) -> ControlFlow<()> {
        self.blocks.defrag(step, Block::defrag)
    }
}
