//! A value that a command changes in many small places, without copying it.

use std::collections::BTreeMap;

use crate::{EditsBuf, Write};

const WORD_BYTES: usize = 8;

/// The little-endian words at the start of a value. `None` if it is too short.
pub(crate) fn words<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    Some(bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes))
}

/// Reads show the changes. A number must lie within one word, and the changed part is a multiple of words.
pub(crate) struct Draft<'a> {
    stored: &'a [u8],
    /// By index, the changed words of `stored`.
    changed: BTreeMap<usize, [u8; WORD_BYTES]>,
    /// What follows `stored`.
    added: Vec<u8>,
}

impl<'a> Draft<'a> {
    /// An empty `stored` makes a new value.
    pub(crate) fn new(stored: &'a [u8]) -> Self {
        Self { stored, changed: BTreeMap::new(), added: Vec::new() }
    }

    /// A new value of zeros after these words.
    pub(crate) fn zeroed(header: &[u64], len: usize) -> Self {
        let mut draft = Self { added: vec![0; len], ..Self::new(&[]) };
        draft.put_words(header);
        draft
    }

    pub(crate) fn len(&self) -> usize {
        self.stored.len() + self.added.len()
    }

    /// Appends zeros.
    pub(crate) fn grow_to(&mut self, len: usize) {
        self.added.reserve_exact(len - self.len());
        self.added.resize(len - self.stored.len(), 0);
    }

    #[inline]
    pub(crate) fn get<const N: usize>(&self, at: usize) -> [u8; N] {
        let from = match at.checked_sub(self.stored.len()) {
            Some(at) => &self.added[at..],
            None => self
                .changed
                .get(&(at / WORD_BYTES))
                .map_or(&self.stored[at..], |word| &word[at % WORD_BYTES..]),
        };
        *from.first_chunk().expect("a number lies within the value and one word")
    }

    #[inline]
    pub(crate) fn put<const N: usize>(&mut self, at: usize, bytes: [u8; N]) {
        let to = match at.checked_sub(self.stored.len()) {
            Some(at) => &mut self.added[at..],
            None => {
                let index = at / WORD_BYTES;
                &mut self.changed.entry(index).or_insert(self.stored.as_chunks().0[index])[at % WORD_BYTES..]
            }
        };
        to[..N].copy_from_slice(&bytes);
    }

    /// The words at the start.
    pub(crate) fn words<const N: usize>(&self) -> [u64; N] {
        std::array::from_fn(|index| u64::from_le_bytes(self.get(index * WORD_BYTES)))
    }

    pub(crate) fn put_words(&mut self, words: &[u64]) {
        for (index, word) in words.iter().enumerate() {
            if self.get(index * WORD_BYTES) != word.to_le_bytes() {
                self.put(index * WORD_BYTES, word.to_le_bytes());
            }
        }
    }

    /// `None` if nothing has changed.
    pub(crate) fn finish(mut self) -> Option<Write> {
        let added = std::mem::take(&mut self.added);
        let end = self.stored.len();
        if end == 0 { Some(Write::Store(added)) } else { self.finish_with_tail(end, &added) }
    }

    /// As [`Self::finish`] for a stored value, whose bytes from `at` on are replaced.
    pub(crate) fn finish_with_tail(self, at: usize, tail: &[u8]) -> Option<Write> {
        let mut edits = EditsBuf::default();
        for (index, word) in &self.changed {
            edits.push_difference(index * WORD_BYTES, &self.stored[index * WORD_BYTES..][..WORD_BYTES], word);
        }
        edits.push_difference(at, &self.stored[at..], tail);
        (!edits.edits().bytes().is_empty()).then_some(Write::Edit(edits))
    }
}
