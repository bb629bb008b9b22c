//! A client's input. It is read when the next request is needed, or early to detect a disconnect.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll, ready};

use carousel_node::limits;
use carousel_runtime::Reader;
use carousel_tls::ShardReader;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

/// A read that owns its reader and buffer, and returns them.
type Reading = LocalBoxFuture<'static, (ShardReader, io::Result<usize>, Vec<u8>)>;

/// The reading half of a connection.
pub(crate) struct Input {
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
    pub(crate) fn new(reader: ShardReader) -> Self {
        Self { reader: Some(reader), reading: None, early: VecDeque::new(), early_bytes: 0, is_over: false }
    }

    /// As [`Reader::read`], but bytes that were read early may make `buf` grow.
    pub(crate) async fn read(&mut self, mut buf: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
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

    /// Call this after [`Self::stop_reading_ahead`] has returned true.
    pub(super) fn into_reader(self) -> ShardReader {
        self.reader.expect("it is here while nobody reads")
    }

    /// Number of bytes that were read early.
    pub(crate) fn early_bytes(&self) -> usize {
        self.early_bytes
    }

    /// Ready when the client has disconnected, or has sent more than `bytes_max`. The end of the stream comes after all
    /// its data, so this reads that data and keeps it for the next read.
    pub(crate) fn poll_gone(&mut self, context: &mut Context<'_>, bytes_max: usize) -> Poll<()> {
        while !self.is_over && self.early_bytes <= bytes_max {
            ready!(self.poll_early(context));
        }
        Poll::Ready(())
    }

    /// Buffers up to `bytes_max` of input for the next read. The rest stays in the kernel or with the client.
    pub(crate) fn read_ahead(&mut self, context: &mut Context<'_>, bytes_max: usize) {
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
