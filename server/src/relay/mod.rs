//! Executes requests at the primaries of their slots, wherever those are. A standalone cluster, `proxy-port` and
//! `CO.EXEC ... ANYSLOT` use it.
//!
//! Each shard thread has one [`Router`]. It makes *calls* to shards: by function call within the node, and otherwise over one link
//! per shard of another node, which all its clients share. The links use the connections between [lanes](carousel_lane). The calling node checks permissions.
//!
//! | module | job |
//! |---|---|
//! | `describe` | which slots a script or transaction uses |
//! | `driver` | drives a client's [`carousel_relay::Sender`] |
//! | `receive`, `execution` | execute its batches at their shards |
//! | `replicas` | `WAIT`, `WAITAOF` and a connection's own W |
//! | `mode_change` | moves the keys of a database that changes its mode |
//! | `link`, `served_link`, `frames`, `message`, `serve` | how a call travels, and its execution |
//! | `blocking` | waits for keys of other nodes |
//! | `transaction` | two-phase commit |
//! | `pubsub` | carries messages between nodes |
//! | `search` | asks the primaries for the parts of a query's result |
//! | `all_nodes` | commands on all keys or all nodes, and client-side caching |

pub(crate) mod all_nodes;
pub(crate) mod blocking;
mod describe;
pub(crate) mod driver;
mod execution;
mod frames;
pub(crate) mod link;
pub(crate) mod message;
mod mode_change;
pub(crate) mod pubsub;
mod receive;
pub(crate) mod replicas;
pub(crate) mod search;
pub(crate) mod serve;
mod served_link;
pub(crate) mod transaction;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use carousel_commands::DirtyFlag;
use carousel_protocol::{Database, SlotId};
use carousel_relay::{Fence, NO_ANSWER, Routes, Target, not_served};
use carousel_runtime::current;
use carousel_runtime::random::random_bytes;
use carousel_shard::distributed::{Delivery, Undelivered};
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, Shared, select};
use futures::{FutureExt as _, StreamExt as _};

pub(crate) use self::describe::describe;
pub(crate) use self::driver::{Relay, RelayedReply};
pub(crate) use self::execution::{caller_of, cut_off_reply};
use self::link::Link;
pub(crate) use self::message::Copies;
use self::message::{Call, Response};
pub(crate) use self::replicas::{QuorumCheck, ReplicaPolls};
use self::serve::Origin;
use self::served_link::ServedLink;
use crate::relay::pubsub::ordered::Publications;
use crate::relay::pubsub::transport::Peers;
use crate::relay::transaction::merged::Waiting;
use crate::worker::{ShardHandle, Since, ToRouter};

/// The longest pause before a request is sent again.
pub(crate) const PAUSE_MAX: Duration = Duration::from_nanos(carousel_relay::PAUSE_NS_MAX);
/// How long the other nodes may take to answer a call that goes to all of them. A node that takes longer is left out.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shard that has lost a slot may take to say so. One that hangs never does.
const REROUTE_GRACE_NS: u64 = 300_000_000;

type NextMap = Shared<oneshot::Receiver<()>>;

/// The routes and links that the clients of one thread share.
pub struct Router {
    pub(crate) handle: Rc<ShardHandle>,
    /// With the version of their map.
    routes: RefCell<Option<(u64, Rc<Routes>)>>,
    /// Completes when its sender is dropped, at the next map.
    next_map: RefCell<Option<(oneshot::Sender<()>, NextMap)>>,
    fence: RefCell<Fence>,
    links: RefCell<BTreeMap<Target, Rc<Link>>>,
    /// The links of other nodes to this thread's shard.
    served_links: RefCell<Vec<Arc<ServedLink>>>,
    /// When the other nodes were last asked for their keyspace events.
    pub(crate) listened_ns: Cell<Option<u64>>,
    /// See [`Self::unique_number`].
    last_number: Cell<u64>,
    /// Each `CO.LOCK` or `CO.WATCH` that pauses before its next attempt holds a clone.
    pub(crate) paused_waits: Rc<()>,
    pub(crate) lanes: RefCell<Waiting>,
    pub(crate) publications: Publications,
    pub(crate) peers: Peers,
}

impl Router {
    /// Starts the router of a shard's thread. It also accepts links and runs the shard's recoveries.
    pub(crate) fn start(handle: Rc<ShardHandle>) -> Rc<Self> {
        let (sender, mut inbox) = mpsc::unbounded();
        handle.to_router.set(sender).expect("a shard has one router");
        let router = Rc::new(Self {
            handle,
            routes: RefCell::default(),
            links: RefCell::default(),
            served_links: RefCell::default(),
            listened_ns: Cell::default(),
            last_number: Cell::new(u64::from_le_bytes(random_bytes())),
            next_map: RefCell::default(),
            fence: RefCell::default(),
            paused_waits: Rc::default(),
            lanes: RefCell::default(),
            publications: RefCell::default(),
            peers: RefCell::default(),
        });
        if router.handle.id.index() == 0 {
            current::spawn(router.clone().carry_for_node());
        }
        let this = router.clone();
        current::spawn(async move {
            let mut duties = NodeDuties::default();
            duties.review(&this);
            while let Some(message) = inbox.next().await {
                let this = this.clone();
                match message {
                    ToRouter::Link(wire) => current::spawn(this.accept(wire)),
                    ToRouter::Stall => this.take_links_back(),
                    ToRouter::Publish(publication) => this.queue_publication(publication),
                    ToRouter::NewMap => {
                        this.next_map.take();
                        duties.review(&this);
                    }
                    ToRouter::ChangeMode(work, reply) => {
                        current::spawn(async move { drop(reply.send(this.work_for_mode_change(work).await)) })
                    }
                    ToRouter::Recovery(mut recovery) => current::spawn(async move {
                        drop(this.drive(&mut recovery, &mut Default::default()).await)
                    }),
                }
            }
        });
        router
    }

    /// Whether a database has this mode, and is not changing it.
    pub(crate) fn is_open(&self, database: Database) -> bool {
        self.handle.node.map().state.databases.is_open_as(database)
    }

    /// The database in its present mode.
    pub(crate) fn route(&self, database: Database) -> Database {
        self.handle.node.map().state.databases.route(database)
    }

    /// Completes when the database is not changing its mode.
    pub(crate) async fn until_open(&self, database: Database) {
        while !self.is_open(self.route(database)) {
            let _ = self.next_map().await;
        }
    }

    /// A number that no other thread or process uses, because each counts from a random one.
    pub(crate) fn unique_number(&self) -> u64 {
        self.last_number.replace(self.last_number.get().wrapping_add(1))
    }

    #[inline]
    pub(crate) fn routes(&self) -> Rc<Routes> {
        let version = self.handle.node.map.version();
        let known = self
            .routes
            .borrow()
            .as_ref()
            .filter(|(own, _)| *own == version)
            .map(|(_, routes)| routes.clone());
        known.unwrap_or_else(|| self.make_routes(version))
    }

    #[cold]
    fn make_routes(&self, version: u64) -> Rc<Routes> {
        let handle = &self.handle;
        let routes = match handle.node.map() {
            // A removed node still has to complete the transactions that it has begun.
            map if map.joined() || map.has_left() => {
                Routes::new(&map.state, (map.me, handle.id, handle.shard_count), &map.unreachable)
            }
            _ => Routes::alone(handle.shard_count),
        };
        self.routes.borrow_mut().insert((version, Rc::new(routes))).1.clone()
    }

    /// Completes within a tick after the routes have changed.
    pub(crate) fn next_map(&self) -> NextMap {
        let new = || {
            let (sender, receiver) = oneshot::channel();
            (sender, receiver.shared())
        };
        self.next_map.borrow_mut().get_or_insert_with(new).1.clone()
    }

    /// Completes a little after a slot has left a shard.
    pub(crate) async fn until_rerouted(&self, slot: SlotId, target: Target) {
        while self.routes().target(slot) == Ok(target) {
            let _ = self.next_map().await;
        }
        self.handle.time_out_after(REROUTE_GRACE_NS).await;
    }

    /// Makes one call now, so calls to one shard keep their order. Dropping the future ends a call that waits for a key, and leaves
    /// any other to finish.
    pub(crate) fn call(
        &self,
        target: Target,
        call: Call,
    ) -> impl Future<Output = Result<Response, Lost>> + use<> {
        let handle = &self.handle;
        if let Some(link) = self.link_to(target) {
            return Either::Left(link.call(&call));
        }
        let (is_wanted, cancelled) = oneshot::channel();
        let origin = Origin { sender: None, is_fenced: DirtyFlag::default(), cancelled };
        let here = handle.clone();
        let thread = if call.is_brief() { handle.id } else { target.shard };
        let execute = move |handle| serve::execute(handle, target.shard, call, origin);
        let started = handle.start(async move { here.run_on(thread, execute).await });
        Either::Right(Box::pin(async move {
            let response = match started {
                Either::Left(response) => response.ok(),
                Either::Right(running) => running.await.ok().and_then(Result::ok),
            };
            drop(is_wanted);
            response.ok_or(Lost { is_uncertain: true })
        }))
    }

    /// As [`Self::call`], for a call that may be repeated. It is given up when this slot leaves the shard.
    pub(crate) async fn call_for(&self, slot: SlotId, target: Target, call: Call) -> Result<Response, Lost> {
        match select(pin!(self.call(target, call)), pin!(self.until_rerouted(slot, target))).await {
            Either::Left((response, _)) => response,
            Either::Right(_) => Err(Lost { is_uncertain: true }),
        }
    }

    /// Makes a call that may be repeated, and whose response is `One`.
    pub(crate) async fn call_primary(&self, slot: SlotId, call: Call) -> Delivery {
        let target = self
            .routes()
            .target(slot)
            .map_err(|why| Undelivered { reason: not_served(slot, why), is_uncertain: false })?;
        match self.call_for(slot, target, call).await.map_err(|lost| lost.on(slot))? {
            Response::One(delivery) => delivery,
            _ => serve::unconfirmed(slot),
        }
    }

    /// The bytes that wait to be sent to a slot's primary.
    pub(crate) fn unsent_bytes_for(&self, slot: SlotId) -> usize {
        let Ok(target) = self.routes().target(slot) else { return 0 };
        self.links.borrow().get(&target).map_or(0, |link| link.unsent_bytes())
    }

    /// `None` for a shard of this node.
    pub(crate) fn link_to(&self, target: Target) -> Option<Rc<Link>> {
        target.node?;
        let mut links = self.links.borrow_mut();
        if let Some(link) = links.get(&target).filter(|link| !link.is_closed()) {
            return Some(link.clone());
        }
        let link = Rc::new(Link::new(self.handle.clone()));
        links.retain(|_, link| !link.is_closed());
        links.insert(target, link.clone());
        current::spawn(link.clone().run(target));
        Some(link)
    }

    /// Starts the retries of one request.
    pub(crate) fn retries(&self) -> Retries<'_> {
        let handle = &*self.handle;
        Retries {
            handle,
            since: handle.since_now(),
            timeout_ns: handle.settings().commit_timeout_ns,
            pause: Duration::from_millis(1),
        }
    }
}

/// The tasks that the first thread runs once a port of the node stands for the whole cluster.
#[derive(Default)]
struct NodeDuties {
    has_started: bool,
    is_standalone: bool,
}

impl NodeDuties {
    fn review(&mut self, router: &Rc<Router>) {
        if router.handle.id.index() != 0 {
            return;
        }
        let settings = router.handle.node.settings();
        let is_standalone = router.handle.node.map().state.databases.is_standalone;
        if !self.has_started && (is_standalone || settings.has_proxy_port() || settings.replica_port != 0) {
            self.has_started = true;
            current::spawn(router.clone().keep_listening());
            current::spawn(router.clone().poll_key_counts());
        }
        if is_standalone && !self.is_standalone {
            current::spawn(router.clone().adopt_clients());
        }
        self.is_standalone = is_standalone;
    }
}

/// Paces the attempts of a request whose slot is moving or failing over, for at most `write-timeout`.
pub(crate) struct Retries<'a> {
    handle: &'a ShardHandle,
    since: Since,
    pub(crate) timeout_ns: u64,
    pause: Duration,
}

impl Retries<'_> {
    /// Waits before the next attempt. Returns false if the time is over.
    pub(crate) async fn pause(&mut self) -> bool {
        let pause = self.pause;
        self.pause = (2 * pause).min(PAUSE_MAX);
        if self.handle.waited_ns(self.since) + pause.as_nanos() as u64 >= self.timeout_ns {
            return false;
        }
        current::sleep(pause).await;
        true
    }
}

/// A call has got no response.
#[derive(Clone, Copy)]
pub(crate) struct Lost {
    /// The call may have arrived.
    pub(crate) is_uncertain: bool,
}

impl Lost {
    pub(crate) fn on(self, slot: SlotId) -> Undelivered {
        Undelivered { reason: not_served(slot, NO_ANSWER), is_uncertain: self.is_uncertain }
    }
}

/// The error for a slot that could not be asked in time. `refusal` is the last one of a primary, or empty.
pub(crate) fn given_up(slot: SlotId, routes: &Routes, refusal: String) -> String {
    match routes.target(slot) {
        Ok(_) if !refusal.is_empty() => refusal,
        target => not_served(slot, target.err().unwrap_or(NO_ANSWER)),
    }
}
