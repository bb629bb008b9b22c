//! A connection that carries one thread's calls to a shard of another node.
//!
//! It uses the peer port, with its secret and TLS. The listener first sends an empty frame. Nothing is written before that
//! arrives, so a call to a node that refuses the link is known not to have been executed. It also lets the
//! listener [fence](carousel_relay::Fence) the older links of that thread. Responses come in any order.
//!
//! | bytes | field of a frame |
//! |---|---|
//! | 0..4 | length of the body, `u32` little endian |
//! | 4..12 | number of the call, `u64` little endian |
//! | 12.. | body: a [`Call`] or a [`Response`] in postcard |

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use carousel_node::limits::{CONNECTION_BUFFER_BYTES_KEPT, PEER_READ_BYTES};
use carousel_peer::hello::{LinkKind, ShardLinkHello};
use carousel_relay::Target;
use carousel_runtime::{LocalNotify, Reader, Writer, clock, current};
use carousel_tls::Socket;
use futures::FutureExt as _;
use futures::channel::oneshot;
use serde::Serialize;

use super::message::{Call, Response};
use super::receive::{Inbound, Serving};
use super::serve::{self, Origin};
use super::{Lost, Proxy};
use crate::worker::ShardHandle;
use crate::worker::either;
use crate::worker::peer::{Protection, connect, is_from_member, notice_silence, supervise};

const HEADER_BYTES: usize = 12;
/// How often a link with open calls looks at its node.
const REVIEW_PAUSE: Duration = Duration::from_millis(100);
/// A link is closed after this long without a response, if its node is also unreachable or has lost its slots.
const SILENCE_NS_MAX: u64 = 300_000_000;

/// Frames that wait to be written.
#[derive(Default)]
struct Outgoing {
    bytes: RefCell<Vec<u8>>,
    more: LocalNotify,
}

impl Outgoing {
    fn send(&self, number: u64, body: &impl Serialize) {
        let mut bytes = self.bytes.take();
        let start = bytes.len();
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&number.to_le_bytes());
        let mut bytes = postcard::to_extend(body, bytes).expect("numbers and bytes always encode");
        let len =
            u32::try_from(bytes.len() - start - HEADER_BYTES).expect("requests and replies are below 4 GiB");
        bytes[start..start + 4].copy_from_slice(&len.to_le_bytes());
        self.bytes.replace(bytes);
        self.more.set();
    }

    /// Writes until that fails. It runs after the tasks that were ready, so one write carries the frames of them all.
    async fn write_to(&self, writer: &mut impl Writer, handle: &ShardHandle, before_write: impl Fn()) {
        let mut spare = Vec::new();
        loop {
            if self.bytes.borrow().is_empty() {
                self.more.wait().await;
                continue;
            }
            let bytes = self.bytes.replace(spare);
            before_write();
            handle.metrics.peer_out_bytes.add(bytes.len() as u64);
            handle.release_mutex();
            let (Ok(()), mut bytes) = writer.write_all(bytes).await else { return };
            bytes.clear();
            spare = if bytes.capacity() > CONNECTION_BUFFER_BYTES_KEPT { Vec::new() } else { bytes };
        }
    }
}

/// Reads frames until the connection ends or `take` returns `None`.
async fn read_frames(
    reader: &mut impl Reader,
    handle: &ShardHandle,
    mut take: impl FnMut(u64, &[u8]) -> Option<()>,
) {
    let mut buffer = Vec::new();
    loop {
        buffer.reserve(PEER_READ_BYTES);
        let (Ok(bytes @ 1..), filled) = reader.read(buffer).await else { return };
        handle.metrics.peer_in_bytes.add(bytes as u64);
        let mut rest = &filled[..];
        while let Some((len, after)) = rest.split_first_chunk()
            && let Some((number, after)) = after.split_first_chunk()
            && let Some((body, after)) = after.split_at_checked(u32::from_le_bytes(*len) as usize)
        {
            if take(u64::from_le_bytes(*number), body).is_none() {
                return tracing::error!("closing a proxy link: a frame does not decode");
            }
            rest = after;
        }
        let done = filled.len() - rest.len();
        buffer = filled;
        buffer.drain(..done);
        if done > 0 {
            buffer.shrink_to(4 * PEER_READ_BYTES);
        }
    }
}

/// The calling end.
#[derive(Default)]
pub(super) struct Link {
    out: Outgoing,
    calls: RefCell<BTreeMap<u64, oneshot::Sender<Response>>>,
    last_number: Cell<u64>,
    /// The calls up to this one may have reached the other node.
    written_number: Cell<u64>,
    /// Since when a response is awaited in vain.
    silent_since_ns: Cell<u64>,
    has_calls: LocalNotify,
    is_closed: Cell<bool>,
    closed: LocalNotify,
}

/// Withdraws a call whose caller stops waiting.
struct OpenCall {
    link: Rc<Link>,
    number: u64,
    is_await: bool,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        if self.link.calls.borrow_mut().remove(&self.number).is_some() && self.is_await {
            self.link.out.send(self.number, &Call::Cancel);
        }
    }
}

impl Link {
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Fails the open calls, and sends nothing more.
    pub(super) fn close(&self) {
        self.is_closed.set(true);
        self.calls.take();
        self.out.bytes.take();
        self.closed.set();
    }

    pub(super) fn call(self: Rc<Self>, call: &Call) -> impl Future<Output = Result<Response, Lost>> + use<> {
        let (number, (sender, response)) = (self.last_number.get() + 1, oneshot::channel());
        self.last_number.set(number);
        if self.calls.borrow().is_empty() {
            self.silent_since_ns.set(clock::now_ns());
            self.has_calls.set();
        }
        if !self.is_closed() {
            self.calls.borrow_mut().insert(number, sender);
            self.out.send(number, call);
        }
        let open = OpenCall { link: self, number, is_await: call.awaits() };
        async move { response.await.map_err(|_| Lost { is_uncertain: number <= open.link.written_number.get() }) }
    }

    /// Completes when the cluster has given up on the node. Its machine may still acknowledge what it is sent.
    async fn until_abandoned(&self, handle: &ShardHandle, target: Target) {
        loop {
            if self.calls.borrow().is_empty() {
                self.has_calls.wait().await;
            }
            current::sleep(REVIEW_PAUSE).await;
            let is_silent = handle.now().mono_ns > self.silent_since_ns.get() + SILENCE_NS_MAX;
            if let Some(node) = target.node.filter(|_| is_silent && !self.calls.borrow().is_empty()) {
                let map = handle.node.map();
                let serves =
                    map.state.slots.runs().iter().any(|run| run.primary() == node && !run.recovering);
                if !serves || map.unreachable.contains(&node) {
                    return;
                }
            }
        }
    }

    async fn carry(&self, handle: &ShardHandle, target: Target) {
        let Some(node) = target.node else { return };
        let Some((stream, protection)) = connect(handle, LinkKind::Proxy, node, target.shard).await else {
            return;
        };
        let is_accepted = LocalNotify::default();
        let take = |number, body: &[u8]| {
            self.silent_since_ns.set(handle.now().mono_ns);
            if number == 0 {
                is_accepted.set();
            } else if let Some(caller) = self.calls.borrow_mut().remove(&number) {
                let _ = caller.send(postcard::from_bytes(body).ok()?);
            }
            Some(())
        };
        supervise(handle, (node, protection), stream, async |reader, writer| {
            let write = async {
                is_accepted.wait().await;
                self.out.write_to(writer, handle, || self.written_number.set(self.last_number.get())).await;
            };
            either(read_frames(reader, handle, take), write).await;
        })
        .await;
    }
}

/// Connects a link and runs it. When it ends, its open calls fail.
pub(super) async fn dial(handle: Rc<ShardHandle>, link: Rc<Link>, target: Target) {
    either(
        link.closed.wait(),
        either(Box::pin(link.carry(&handle, target)), link.until_abandoned(&handle, target)),
    )
    .await;
    link.close();
}

/// Serves a link that another node has dialled, until it ends or is fenced.
pub(super) async fn accept(proxy: Rc<Proxy>, hello: ShardLinkHello, socket: Socket) {
    let handle = &proxy.handle;
    let protection = Protection { is_proven: hello.has_secret, is_encrypted: socket.is_encrypted() };
    let Some(Ok(stream)) = is_from_member(&handle.enter_own(), &hello).then(|| socket.adopt()) else {
        return;
    };
    if notice_silence(&stream).is_err() {
        return;
    }
    let is_fenced = proxy.fence.borrow_mut().accept((hello.from, hello.from_shard));
    let (out, inbound) = (Rc::new(Outgoing::default()), Inbound::new(handle.id, is_fenced.clone()));
    // Dropping one of these cancels its call.
    let awaits = Rc::new(RefCell::new(BTreeMap::new()));
    let batches = RefCell::new(Vec::<(u64, Serving)>::new());
    // It is polled after each read, and before the write.
    let respond = poll_fn(|context| {
        batches.borrow_mut().retain_mut(|(number, batch)| {
            let Poll::Ready(response) = batch.poll(handle, context) else { return true };
            out.send(*number, &response);
            handle.metrics.open_batches.sub(1);
            false
        });
        Poll::Pending
    });
    out.send(0, &());
    let take = |number, body: &[u8]| {
        let out = out.clone();
        let call = postcard::from_bytes(body).ok()?;
        if matches!(call, Call::Batch(_) | Call::Steps { .. } | Call::AuthoredSteps { .. } | Call::Search(_))
        {
            handle.metrics.relayed_calls.add(1);
            handle.stay_awake();
        }
        match call {
            _ if is_fenced.is_set() => {}
            Call::Cancel => drop(awaits.borrow_mut().remove(&number)),
            Call::Batch(_) if handle.node.ignores_relayed.load(Ordering::Relaxed) => {}
            Call::Batch(relayed) => {
                handle.metrics.open_batches.add(1);
                batches.borrow_mut().push((number, inbound.serve(handle, relayed)));
            }
            call => {
                let ((is_wanted, cancelled), awaits) = (oneshot::channel(), awaits.clone());
                awaits.borrow_mut().extend(call.awaits().then_some((number, is_wanted)));
                let origin = Origin { sender: Some(hello.from), is_fenced: is_fenced.clone(), cancelled };
                handle.start(serve::execute(handle.clone(), call, origin).map(move |response| {
                    out.send(number, &response);
                    awaits.borrow_mut().remove(&number);
                }));
            }
        }
        Some(())
    };
    supervise(handle, (hello.from, protection), stream, async |reader, writer| {
        let traffic =
            either(read_frames(reader, handle, take), either(respond, out.write_to(writer, handle, || ())));
        either(traffic, inbound.until_fenced()).await;
    })
    .await;
    is_fenced.set();
    awaits.take();
    handle.metrics.open_batches.sub(batches.take().len() as u64);
}
