//! Buffers for direct I/O.

/// The address, offset and length of a direct write are multiples of this. It is the largest block of a disk.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// Zeroed memory that begins at a multiple of a block, as direct I/O needs it.
#[derive(Debug)]
pub(crate) struct Blocks {
    memory: Vec<u8>,
    start: usize,
}

impl Blocks {
    pub(crate) fn new(bytes: usize) -> Self {
        let memory = vec![0; bytes + BLOCK_BYTES];
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        Self { memory, start }
    }

    pub(crate) fn first(&self, bytes: usize) -> &[u8] {
        &self.memory[self.start..][..bytes]
    }

    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        let end = self.memory.len() - BLOCK_BYTES + self.start;
        &mut self.memory[self.start..end]
    }
}
