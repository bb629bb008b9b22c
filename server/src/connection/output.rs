//! What a connection writes to.
//!
//! Nothing more is executed for a client that does not take its replies, unless `client-output-buffer-limit` has a hard limit:
//! then that says how much may wait. So such a client's next requests are executed meanwhile, their replies wait here, and a
//! task of their own writes them as the client takes them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use carousel_runtime::{LocalNotify, Runtime, Stream, Writer};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use crate::clients::Client;
use crate::limits;
use crate::worker::ShardHandle;

pub(crate) type WriterOf<R> = <<R as Runtime>::Stream as Stream>::Writer;
/// A write that has its writer and buffer, and gives them back.
type Writing<W> = LocalBoxFuture<'static, (W, io::Result<()>, Vec<u8>)>;

/// See the module.
pub(crate) struct Output<R: Runtime> {
    /// `None` while the backlog has it.
    writer: Option<WriterOf<R>>,
    backlog: Option<Rc<Backlog<WriterOf<R>>>>,
}

/// Replies that wait until the client has taken those before them.
struct Backlog<W> {
    /// In pieces of about [`limits::READ_BYTES_MAX`] or more, so that memory is given back as the client takes them.
    pieces: RefCell<VecDeque<Vec<u8>>>,
    /// Their bytes, with those that are being written.
    bytes: Cell<usize>,
    /// How it ended, with the writer: everything is written, or writing has failed.
    end: Cell<Option<(W, io::Result<()>)>>,
    has_ended: LocalNotify,
}

impl<R: Runtime> Output<R> {
    pub(crate) fn new(writer: WriterOf<R>) -> Self {
        Self { writer: Some(writer), backlog: None }
    }

    /// To write to, unless replies wait.
    #[inline]
    pub(crate) fn writer(&mut self) -> Option<&mut WriterOf<R>> {
        self.writer.as_mut()
    }

    /// Bytes of replies that wait here.
    #[inline]
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.backlog.as_ref().map_or(0, |backlog| backlog.bytes.get())
    }

    /// Sends that, or lets it wait if the client does not take it soon. Returns the buffer, if it is done with.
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
        let mut patience = pin!(None);
        let written = poll_fn(|context| {
            if let Poll::Ready(written) = writing.poll_unpin(context) {
                return Poll::Ready(Some(written));
            }
            if patience.is_none() {
                patience.set(Some(R::sleep(limits::SEND_PATIENCE)));
            }
            let patience = patience.as_mut().as_pin_mut().expect("just set");
            patience.poll(context).map(|()| None)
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
        R::spawn(backlog.write_all(writing, client.clone(), handle.clone()));
        (Ok(()), Vec::new())
    }

    /// Waits until nothing waits any more. An error where it could not be sent.
    pub(crate) async fn all_sent(&mut self) -> io::Result<&mut WriterOf<R>> {
        if let Some(backlog) = &self.backlog {
            backlog.has_ended.wait().await;
        }
        self.take_back()?;
        Ok(self.writer.as_mut().expect("nobody else has it"))
    }

    /// Has the writer again if all is written.
    fn take_back(&mut self) -> io::Result<()> {
        let Some((writer, result)) = self.backlog.as_ref().and_then(|backlog| backlog.end.take()) else {
            return Ok(());
        };
        (self.writer, self.backlog) = (Some(writer), None);
        result
    }
}

impl<W: Writer> Backlog<W> {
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

    /// Writes what waits and what is added meanwhile.
    async fn write_all(
        self: Rc<Self>,
        mut writing: Writing<W>,
        client: Arc<Client>,
        handle: Rc<ShardHandle>,
    ) {
        loop {
            let (writer, result, piece) = writing.await;
            self.bytes.set(self.bytes.get() - piece.len());
            drop(piece);
            let waiting = self.bytes.get();
            client.set_output(if waiting > 0 { waiting + handle.kept_by_system(&client) } else { 0 });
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

fn write<W: Writer>(mut writer: W, bytes: Vec<u8>) -> Writing<W> {
    async move {
        let (result, bytes) = writer.write_all(bytes).await;
        (writer, result, bytes)
    }
    .boxed_local()
}
