//! Carries invalidations to a connection of another node, after `CLIENT TRACKING ... REDIRECT`.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use carousel_node::clients::registry::IDS_PER_RANGE;
use carousel_node::clients::{Client, Invalidations};
use carousel_protocol::NodeId;
use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;
use carousel_runtime::current;
use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};

use crate::relay::message::{Call, Response};
use crate::relay::{ANSWER_TIMEOUT, Router};
use crate::worker::{ShardHandle, either};

/// How often a receiver that gets no invalidations is checked for being connected.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Router {
    /// Looks on the other nodes for the receiver that a `CLIENT TRACKING` names. Its stand-in lasts while the result is held.
    pub(crate) async fn find_receiver(self: &Rc<Self>, argv: Argv<'_>) -> Option<Arc<Client>> {
        let handle = &self.handle;
        let id =
            receiver_of(argv).filter(|id| *id >= IDS_PER_RANGE && handle.node.clients.get(*id).is_none())?;
        let routes = self.routes();
        let mut calls = FuturesUnordered::new();
        for &target in &routes.others {
            calls.push(
                self.call(target, Call::Invalidate(id, Invalidations::default()))
                    .map(move |response| (target, response)),
            );
        }
        let mut node = None;
        let search = async {
            while node.is_none()
                && let Some((target, response)) = calls.next().await
            {
                node = target.node.filter(|_| matches!(response, Ok(Response::IsConnected(true))));
            }
        };
        either(search, handle.time_out_after(ANSWER_TIMEOUT.as_nanos() as u64)).await;
        let node = node?;
        let (stand_in, is_new) = handle.node.tracking.ensure_stand_in(id, handle.id, handle.now());
        if is_new {
            current::spawn(self.clone().forward_invalidations(stand_in.clone(), node));
        }
        Some(stand_in)
    }

    /// Runs until the receiver has closed, or nobody redirects to it.
    async fn forward_invalidations(self: Rc<Self>, stand_in: Arc<Client>, node: NodeId) {
        let tracking = &self.handle.node.tracking;
        while !tracking.retire_stand_in(&stand_in) {
            let has_news = poll_fn(|context| {
                stand_in.attach_task(context.waker());
                if stand_in.has_pushes() { Poll::Ready(()) } else { Poll::Pending }
            });
            either(has_news, current::sleep(CHECK_PAUSE)).await;
            if !self.invalidate_at(node, stand_in.id, stand_in.take_invalidations()).await {
                return tracking.close_stand_in(stand_in.id);
            }
        }
    }

    /// Repeats the call until the node answers, because a node that only hangs keeps its connections. Returns whether the
    /// receiver is still connected.
    async fn invalidate_at(&self, node: NodeId, id: u64, invalidations: Invalidations) -> bool {
        while self.handle.node.map().member(node).is_some() {
            let target = self.routes().others.iter().copied().find(|target| target.node == Some(node));
            if let Some(target) = target
                && let Ok(Response::IsConnected(is_connected)) =
                    self.call(target, Call::Invalidate(id, invalidations.clone())).await
            {
                return is_connected;
            }
            current::sleep(RETRY_PAUSE).await;
        }
        false
    }
}

/// The id after the option `REDIRECT`.
fn receiver_of(argv: Argv<'_>) -> Option<u64> {
    let mut words = argv.iter().skip(3);
    loop {
        let word = words.next()?;
        if word.eq_ignore_ascii_case(b"REDIRECT") {
            return parse_i64(words.next()?)?.try_into().ok();
        }
        if word.eq_ignore_ascii_case(b"PREFIX") {
            words.next();
        }
    }
}

/// Answers an `Invalidate` call.
pub(crate) fn serve(handle: &ShardHandle, id: u64, invalidations: &Invalidations) -> Response {
    let receiver = handle.node.clients.get(id).filter(|client| !client.is_killed());
    if let Some(receiver) = &receiver {
        receiver.push_invalidations(invalidations);
    }
    Response::IsConnected(receiver.is_some())
}
