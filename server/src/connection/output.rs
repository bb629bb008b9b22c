//! A client's output.
//!
//! Normally no further request executes while a client does not read its replies. If `client-output-buffer-limit` has a
//! hard limit, execution continues up to that limit. The replies then wait in a backlog, which a separate task writes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use carousel_node::clients::Client;
use carousel_node::limits;
use carousel_runtime::{LocalNotify, Writer, current};
use carousel_tls::ShardWriter;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use crate::worker::ShardHandle;

/// A write that owns its writer and buffer, and returns them.
type Writing = LocalBoxFuture<'static, (ShardWriter, io::Result<()>, Vec<u8>)>;

/// The writing half of a connection.
pub(crate) struct Output {
    /// `None` while the backlog has it.
    writer: Option<ShardWriter>,
    backlog: Option<Rc<Backlog>>,
}

/// Replies that wait until the client has read the earlier ones.
struct Backlog {
    /// Pieces of roughly [`limits::READ_BYTES_MAX`] or more, so that memory is freed as the client reads.
    pieces: RefCell<VecDeque<Vec<u8>>>,
    /// Their total length, including the write in progress.
    bytes: Cell<usize>,
    /// The writer and the result, once everything is written or a write has failed.
    end: Cell<Option<(ShardWriter, io::Result<()>)>>,
    has_ended: LocalNotify,
}

impl Output {
    pub(crate) fn new(writer: ShardWriter) -> Self {
        Self { writer: Some(writer), backlog: None }
    }

    /// The writer, unless the backlog has it.
    #[inline]
    pub(crate) fn writer(&mut self) -> Option<&mut ShardWriter> {
        self.writer.as_mut()
    }

    /// Bytes in the backlog.
    #[inline]
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes.get())
    }

    /// Sends the bytes, or moves them to the backlog if the client does not read them soon. Returns the buffer if it
    /// can be reused.
    pub(crate) async fn send_or_keep(
        &mut self,
        bytes: Vec<u8>,
        client: &Arc<Client>,
        handle: &Rc<ShardHandle>,
    ) -> (io::Result<()>, Vec<u8>) {
        if let Err(error) = self.take_back() {
            return (Err(error), bytes);
        }
        let Some(writer) = self.writer.take() else {
            self.backlog.as_ref().expect("it has the writer").add(bytes);
            return (Ok(()), Vec::new());
        };
        let len = bytes.len();
        let mut writing = write(writer, bytes);
        let mut timer = pin!(None);
        let written = poll_fn(|context| {
            if let Poll::Ready(written) = writing.poll_unpin(context) {
                return Poll::Ready(Some(written));
            }
            if timer.is_none() {
                timer.set(Some(current::sleep(limits::SEND_PATIENCE)));
            }
            let timer = timer.as_mut().as_pin_mut().expect("just set");
            timer.poll(context).map(|()| None)
        })
        .await;
        if let Some((writer, result, bytes)) = written {
            self.writer = Some(writer);
            return (result, bytes);
        }
        let backlog = Rc::new(Backlog {
            pieces: RefCell::default(),
            bytes: Cell::new(len),
            end: Cell::new(None),
            has_ended: LocalNotify::new(),
        });
        self.backlog = Some(backlog.clone());
        current::spawn(backlog.write_all(writing, client.clone(), handle.clone()));
        (Ok(()), Vec::new())
    }

    /// Waits until the backlog is written. Fails if a write failed.
    pub(crate) async fn all_sent(&mut self) -> io::Result<&mut ShardWriter> {
        if let Some(backlog) = &self.backlog {
            backlog.has_ended.wait().await;
        }
        self.take_back()?;
        Ok(self.writer.as_mut().expect("nobody else has it"))
    }

    /// Takes the writer back if the backlog has ended.
    fn take_back(&mut self) -> io::Result<()> {
        let Some((writer, result)) = self.backlog.as_ref().and_then(|backlog| backlog.end.take()) else {
            return Ok(());
        };
        (self.writer, self.backlog) = (Some(writer), None);
        result
    }
}

impl Backlog {
    fn add(&self, bytes: Vec<u8>) {
        self.bytes.set(self.bytes.get() + bytes.len());
        let mut pieces = self.pieces.borrow_mut();
        match pieces.back_mut() {
            Some(piece) if piece.len() + bytes.len() <= limits::READ_BYTES_MAX => {
                piece.extend_from_slice(&bytes);
            }
            _ => pieces.push_back(bytes),
        }
    }

    /// Writes the backlog, including what is added meanwhile.
    async fn write_all(self: Rc<Self>, mut writing: Writing, client: Arc<Client>, handle: Rc<ShardHandle>) {
        loop {
            let (writer, result, piece) = writing.await;
            self.bytes.set(self.bytes.get() - piece.len());
            drop(piece);
            let waiting = self.bytes.get();
            client.set_output(if waiting > 0 { waiting + handle.unsent_in_kernel(&client) } else { 0 });
            let next = self.pieces.borrow_mut().pop_front();
            match next {
                Some(next) if result.is_ok() => writing = write(writer, next),
                _ => {
                    self.end.set(Some((writer, result)));
                    return self.has_ended.set();
                }
            }
        }
    }
}

fn write(mut writer: ShardWriter, bytes: Vec<u8>) -> Writing {
    async move {
        let (result, bytes) = writer.write_all(bytes).await;
        (writer, result, bytes)
    }
    .boxed_local()
}
