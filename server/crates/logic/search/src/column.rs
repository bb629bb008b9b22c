//! An array that grows without being copied as a whole.

use std::ops::{Index, IndexMut};

const CHUNK_LEN: usize = 4096;

/// Values by number. Writing to a place beyond the end adds default values up to it.
#[derive(Default)]
pub(crate) struct Column<T> {
    chunks: Vec<Vec<T>>,
    len: u32,
}

impl<T: Default> Column<T> {
    pub(crate) fn len(&self) -> u32 {
        self.len
    }

    #[inline]
    pub(crate) fn get(&self, at: u32) -> Option<&T> {
        self.chunks.get(at as usize / CHUNK_LEN)?.get(at as usize % CHUNK_LEN)
    }
}

impl<T> Index<u32> for Column<T> {
    type Output = T;

    #[inline]
    fn index(&self, at: u32) -> &T {
        &self.chunks[at as usize / CHUNK_LEN][at as usize % CHUNK_LEN]
    }
}

impl<T: Default> IndexMut<u32> for Column<T> {
    #[inline]
    fn index_mut(&mut self, at: u32) -> &mut T {
        while self.len <= at {
            if (self.len as usize).is_multiple_of(CHUNK_LEN) {
                self.chunks.push(Vec::new());
            }
            self.chunks[self.len as usize / CHUNK_LEN].push(T::default());
            self.len += 1;
        }
        &mut self.chunks[at as usize / CHUNK_LEN][at as usize % CHUNK_LEN]
    }
}
