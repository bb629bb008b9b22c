//! Client-side caching for clients that relay. A client's keys are tracked on its own node. While that node has such clients, it reads
//! the names of all changed keys from every other shard. Whenever it may have missed some, it invalidates everything.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use carousel_node::clients::{Changes, FeedCursor, Following};
use carousel_relay::Target;
use carousel_runtime::current;
use carousel_shard::distributed::Blob;
use futures::future::{join_all, select};

use crate::relay::Router;
use crate::relay::message::{Call, Response};
use crate::worker::ShardHandle;

/// How long a call waits for a change.
const WAIT: Duration = Duration::from_secs(1);
/// The longest delay of a change that wakes nobody on its shard.
const LOOK_PAUSE: Duration = Duration::from_millis(20);
/// How often shards are looked for whose feed is not being read.
const REVIEW_PAUSE: Duration = Duration::from_millis(100);

impl Router {
    /// A client has turned tracking on. Returns when the node hears of the changes on other nodes.
    pub(crate) async fn follow_changes(self: &Rc<Self>) {
        let mut retries = self.retries();
        loop {
            match self.handle.node.tracking.want_following() {
                Following::No => current::spawn(self.clone().follow_all()),
                Following::Starting => {}
                Following::Yes => return,
            }
            if !retries.pause().await {
                return self.handle.node.tracking.invalidate_here();
            }
        }
    }

    /// The cluster has become standalone, so clients that subscribe or track keys on the client port need the other nodes' news.
    pub(crate) async fn adopt_clients(self: Rc<Self>) {
        let node = &self.handle.node;
        if node.pubsub.has_relaying_subscribers() {
            self.listen().await;
        }
        if node.tracking.has_relaying_clients() {
            self.follow_changes().await;
            node.tracking.invalidate_here();
        }
    }

    async fn follow_all(self: Rc<Self>) {
        let targets: Vec<_> = self.routes().remote_shards().collect();
        let first = join_all(targets.iter().map(|target| self.read_feed(*target, None))).await;
        let followed = Rc::new(RefCell::new(BTreeSet::new()));
        let is_over = Rc::new(Cell::new(false));
        let follow = |target, cursor| {
            if followed.borrow_mut().insert(target) {
                let (this, followed, is_over) = (self.clone(), followed.clone(), is_over.clone());
                current::spawn(async move {
                    this.follow(target, cursor, &is_over).await;
                    followed.borrow_mut().remove(&target);
                });
            }
        };
        for (target, response) in targets.into_iter().zip(first) {
            if let Some(Changes { cursor, .. }) = response {
                follow(target, Some(cursor));
            }
        }
        while self.handle.node.tracking.keep_following() {
            self.routes().remote_shards().for_each(|target| follow(target, None));
            current::sleep(REVIEW_PAUSE).await;
        }
        is_over.set(true);
    }

    async fn read_feed(&self, target: Target, cursor: Option<FeedCursor>) -> Option<Changes> {
        let response = self.call(target, Call::AuthoredChanges(cursor)).await.ok()?;
        let Response::AuthoredChanges { keys, cursor } = response else { return None };
        let keys =
            keys.map(|keys| keys.into_iter().map(|(slot, key, author)| (slot, key.0, author)).collect());
        Some(Changes { keys, cursor })
    }

    /// Reads one shard's feed until a call fails.
    async fn follow(&self, target: Target, mut cursor: Option<FeedCursor>, is_over: &Cell<bool>) {
        let tracking = &self.handle.node.tracking;
        loop {
            match self.read_feed(target, cursor).await {
                _ if is_over.get() => return,
                Some(Changes { keys, cursor: next }) => {
                    cursor = Some(next);
                    let Some(keys) = keys else {
                        tracking.invalidate_here();
                        continue;
                    };
                    for (slot, key, author) in keys {
                        tracking.note_report();
                        tracking.table(self.handle.owner(slot)).changed_elsewhere(slot, &key, author);
                    }
                }
                _ if cursor.is_some() => return tracking.invalidate_here(),
                _ => return,
            }
        }
    }
}

/// Answers an `AuthoredChanges` call.
pub(crate) async fn serve(handle: &ShardHandle, cursor: Option<FeedCursor>) -> Response {
    let Changes { keys, cursor } = next_changes(handle, cursor).await;
    let keys =
        keys.map(|keys| keys.into_iter().map(|(slot, key, author)| (slot, Blob(key), author)).collect());
    Response::AuthoredChanges { keys, cursor }
}

async fn next_changes(handle: &ShardHandle, cursor: Option<FeedCursor>) -> Changes {
    let until_ns = handle.now().mono_ns + WAIT.as_nanos() as u64;
    loop {
        let has_lease_holders = handle.node.has_lease_holders(handle.recent_ns());
        let changes = handle.node.tracking.table(handle.id).read_feed(cursor, has_lease_holders);
        if changes.keys.as_ref().is_none_or(|keys| !keys.is_empty()) || handle.now().mono_ns >= until_ns {
            return changes;
        }
        select(pin!(handle.news()), pin!(current::sleep(LOOK_PAUSE))).await;
    }
}
