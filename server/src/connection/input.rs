//! A client's input. It is read when the next request is needed, or early to detect a disconnect.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll, ready};

use carousel_node::limits;
use carousel_runtime::Reader;
use carousel_shard::limits::SHARED_BYTES_MIN;
use carousel_tls::ShardReader;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use super::buffers::grow;

/// A read that owns its reader and buffer, and returns them.
type Reading = LocalBoxFuture<'static, (ShardReader, io::Result<usize>, Vec<u8>)>;

/// The reading half of a connection, and what it has read.
pub(super) struct Input {
    buffer: Vec<u8>,
    /// The bytes of `buffer` that are consumed.
    done: usize,
    /// The size of the next read. It grows for a client that fills the buffer, to save reads.
    read_size: usize,
    /// `None` while `reading` has it.
    reader: Option<ShardReader>,
    /// An early read in progress. It is never dropped, because that could lose bytes.
    reading: Option<Reading>,
    /// Bytes that were read early, in pieces of at most one full read.
    early: VecDeque<Vec<u8>>,
    /// Total length of `early`.
    early_bytes: usize,
    is_over: bool,
}

impl Input {
    /// `buffer` has what another thread has read and not executed.
    pub(super) fn new(reader: ShardReader, buffer: Vec<u8>) -> Self {
        Self {
            buffer,
            done: 0,
            read_size: limits::READ_BYTES_MIN,
            reader: Some(reader),
            reading: None,
            early: VecDeque::new(),
            early_bytes: 0,
            is_over: false,
        }
    }

    /// The length of the buffer, with the requests that have been consumed.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.buffer.len()
    }

    /// The bytes of the buffer that have not been consumed.
    #[inline]
    pub(super) fn unconsumed_bytes(&self) -> usize {
        self.buffer.len() - self.done
    }

    /// The buffer, and the position of its next request. Whoever consumes a request advances that.
    #[inline]
    pub(super) fn requests(&mut self) -> (&[u8], &mut usize) {
        (&self.buffer, &mut self.done)
    }

    /// Frees the memory of a long request that has been consumed.
    #[inline]
    pub(super) fn free_consumed(&mut self) {
        if self.done >= SHARED_BYTES_MIN && self.unconsumed_bytes() < self.done {
            self.buffer = self.buffer[std::mem::take(&mut self.done)..].to_vec();
        }
    }

    /// Takes the buffer, with space for `more` bytes or for a part of them. A request that announces hundreds of megabytes gets memory
    /// only as it sends them.
    pub(super) fn take_buffer(&mut self, more: usize, bytes_max: impl FnOnce() -> usize) -> Vec<u8> {
        let mut buffer = std::mem::take(&mut self.buffer);
        if self.done == buffer.len() {
            buffer.clear();
            if buffer.capacity() > limits::CONNECTION_BUFFER_BYTES_KEPT {
                buffer = Vec::new();
            }
        } else if self.done > 0 {
            buffer.drain(..self.done);
        }
        self.done = 0;
        if buffer.capacity() - buffer.len() < self.read_size {
            let bytes_max = bytes_max();
            let room = more.min(bytes_max.saturating_sub(buffer.len()));
            let room = room.clamp(self.read_size, limits::READ_BYTES_MAX.max(buffer.len()));
            grow(&mut buffer, room, bytes_max);
        }
        buffer
    }

    /// Takes the buffer back after a read of `bytes`, and adjusts the size of the next read.
    #[inline]
    pub(super) fn put_buffer(&mut self, buffer: Vec<u8>, bytes: usize) {
        if buffer.len() == buffer.capacity() {
            self.read_size = (2 * self.read_size).min(limits::CONNECTION_BUFFER_BYTES_KEPT);
        } else if bytes < limits::READ_BYTES_MIN / 2 {
            self.read_size = limits::READ_BYTES_MIN;
        }
        self.buffer = buffer;
    }

    /// As [`Reader::read`], but bytes that were read early may make `buf` grow.
    pub(super) async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        if self.early.is_empty()
            && let Some(reader) = &mut self.reader
        {
            return reader.read(buf).await;
        }
        while self.early.is_empty() && !self.is_over {
            let Some(reading) = self.reading.take() else {
                let reader = self.reader.as_mut().expect("it is here while nobody reads");
                return reader.read(buf).await;
            };
            let read = reading.await;
            self.keep(read);
        }
        // No piece means the end of the input.
        let piece = self.early.pop_front().unwrap_or_default();
        self.early_bytes -= piece.len();
        buf.extend_from_slice(&piece);
        (Ok(piece.len()), buf)
    }

    /// As [`ShardReader::stop_reading_ahead`].
    pub(super) async fn stop_reading_ahead(&mut self) -> bool {
        match &mut self.reader {
            Some(reader) if self.early.is_empty() => reader.stop_reading_ahead().await,
            _ => false,
        }
    }

    /// The reader, and the bytes that have not been consumed. Call this after [`Self::stop_reading_ahead`] has returned true.
    pub(super) fn into_parts(mut self) -> (ShardReader, Vec<u8>) {
        self.buffer.drain(..self.done);
        (self.reader.expect("it is here while nobody reads"), self.buffer)
    }

    /// Number of bytes that were read early.
    pub(super) fn early_bytes(&self) -> usize {
        self.early_bytes
    }

    /// Ready when the client has disconnected, or has sent more than `bytes_max`. The end of the stream comes after all
    /// its data, so this reads that data and keeps it for the next read.
    pub(super) fn poll_gone(&mut self, context: &mut Context<'_>, bytes_max: usize) -> Poll<()> {
        while !self.is_over && self.early_bytes <= bytes_max {
            ready!(self.poll_early(context));
        }
        Poll::Ready(())
    }

    /// Buffers up to `bytes_max` of input for the next read. The rest stays in the kernel or with the client.
    pub(super) fn read_ahead(&mut self, context: &mut Context<'_>, bytes_max: usize) {
        let is_room = |early_bytes| early_bytes + limits::READ_BYTES_MIN <= bytes_max;
        while !self.is_over && is_room(self.early_bytes) && self.poll_early(context).is_ready() {}
    }

    /// One read of at most [`limits::READ_BYTES_MIN`].
    fn poll_early(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let reader = &mut self.reader;
        let reading = self.reading.get_or_insert_with(|| {
            let mut reader = reader.take().expect("it is here while nobody reads");
            let buffer = Vec::with_capacity(limits::READ_BYTES_MIN);
            async move {
                let (result, buffer) = reader.read(buffer).await;
                (reader, result, buffer)
            }
            .boxed_local()
        });
        let read = ready!(reading.poll_unpin(context));
        self.reading = None;
        self.keep(read);
        Poll::Ready(())
    }

    fn keep(&mut self, (reader, result, buffer): (ShardReader, io::Result<usize>, Vec<u8>)) {
        self.reader = Some(reader);
        match result {
            Ok(1..) => {
                self.early_bytes += buffer.len();
                match self.early.back_mut() {
                    Some(piece) if piece.len() + buffer.len() <= limits::READ_BYTES_MAX => {
                        piece.extend_from_slice(&buffer);
                    }
                    _ => self.early.push_back(buffer),
                }
            }
            Ok(0) | Err(_) => self.is_over = true,
        }
    }
}
