//! Executes requests at the primaries of their slots, wherever those are. `proxy-port` and `CO.EXEC ... ANYSLOT` use it.
//!
//! Each shard thread has one [`Proxy`]. It makes *calls* to shards: directly within the node, and otherwise over one link
//! per remote shard, which all its clients share. The calling node checks permissions.
//!
//! | module | job |
//! |---|---|
//! | `kind` | decides how a command is executed |
//! | `pipeline` | commands on one slot |
//! | `transaction` | scripts, `EXEC`, `WATCH`, and commands over several slots |
//! | `one_slot` | executes such a request at its primary, if it has one slot |
//! | `compute` | executes it on copies of its keys otherwise |
//! | `merged` | runs those that wait for the same keys as one |
//! | `blocking` | commands that wait for a key |
//! | `pop` | those of an unsharded database, which wait at their primary |
//! | `settle` | finds out whether a write took effect, after its primary has failed |
//! | `keyspace` | commands on all keys |
//! | `search` | the `FT.*` commands, on the client port too |
//! | `nodes` | commands that every node executes, such as `PUBLISH` |
//! | `tracking` | client-side caching |
//! | `routes`, `link`, `message` | where a call goes, and how |
//! | `serve` | executes a call at its shard |

mod blocking;
mod compute;
mod keyspace;
mod kind;
mod link;
mod merged;
mod message;
mod nodes;
mod one_slot;
mod pipeline;
mod pop;
mod routes;
mod search;
mod serve;
mod settle;
mod stages;
mod tracking;
mod transaction;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use carousel_commands::DirtyFlag;
use carousel_protocol::SlotId;
use carousel_runtime::current;
use carousel_shard::distributed::Undelivered;
use futures::StreamExt as _;
use futures::channel::{mpsc, oneshot};
use futures::future::Either;

pub(crate) use self::kind::{Kind, kind_of};
use self::link::Link;
use self::message::{Call, Response};
pub(crate) use self::pipeline::Pipeline;
use self::routes::{Routes, Target};
use self::serve::Context;
pub(crate) use self::transaction::{RemoteWatch, reply_of_outcome};
use crate::worker::{ShardHandle, Since, ToProxy};

/// The longest pause before a request is sent again.
const PAUSE_MAX: Duration = Duration::from_millis(40);

/// See the module.
pub struct Proxy {
    handle: Rc<ShardHandle>,
    routes: RefCell<Option<Rc<Routes>>>,
    links: RefCell<BTreeMap<Target, Rc<Link>>>,
    /// When the other nodes were last asked for their keyspace events.
    listened_ns: Cell<Option<u64>>,
    /// What its tickets have in common, and the number of the next one.
    origin: u64,
    next_ticket: Cell<u64>,
    lanes: RefCell<merged::Waiting>,
}

impl Proxy {
    /// Starts the proxy of a shard's thread. It also accepts links and runs the shard's recoveries.
    pub(crate) fn start(handle: Rc<ShardHandle>) -> Rc<Self> {
        let (sender, mut inbox) = mpsc::unbounded();
        handle.to_proxy.set(sender).expect("a shard has one proxy");
        let proxy = Rc::new(Self {
            handle,
            routes: RefCell::default(),
            links: RefCell::default(),
            listened_ns: Cell::default(),
            origin: u64::from_le_bytes(carousel_runtime::random::random_bytes()),
            next_ticket: Cell::default(),
            lanes: RefCell::default(),
        });
        let this = proxy.clone();
        current::spawn(async move {
            while let Some(message) = inbox.next().await {
                let this = this.clone();
                match message {
                    ToProxy::Link(hello, socket) => {
                        current::spawn(link::accept(this.handle.clone(), hello, socket))
                    }
                    ToProxy::Recovery(mut recovery) => {
                        current::spawn(async move { drop(this.drive(&mut recovery).await) })
                    }
                }
            }
        });
        if proxy.handle.id.index() == 0 && proxy.handle.node.settings().has_proxy_port() {
            current::spawn(proxy.clone().keep_listening());
        }
        proxy
    }

    /// Makes one call. Dropping the future ends a call that waits for a key, and leaves any other to finish.
    async fn call(&self, target: Target, call: Call) -> Result<Response, Undelivered> {
        let handle = &self.handle;
        if let Some(link) = self.link_to(target) {
            return link.call(&call, handle.now().mono_ns).await;
        }
        let (_is_wanted, cancelled) = oneshot::channel();
        let context = Context { sender: None, is_sender_gone: DirtyFlag::default(), cancelled };
        let (here, execute) = (handle.clone(), move |handle| serve::execute(handle, call, context));
        let response = match handle.start(async move { here.run_on(target.shard, execute).await }) {
            Either::Left(response) => response.ok(),
            Either::Right(running) => running.await.ok().and_then(Result::ok),
        };
        response.ok_or_else(|| lost("the node is shutting down", true))
    }

    /// `None` for a shard of this node.
    fn link_to(&self, target: Target) -> Option<Rc<Link>> {
        target.node?;
        let mut links = self.links.borrow_mut();
        if let Some(link) = links.get(&target).filter(|link| !link.is_closed()) {
            return Some(link.clone());
        }
        let link = Rc::new(Link::default());
        links.retain(|_, link| !link.is_closed());
        links.insert(target, link.clone());
        current::spawn(link::dial(self.handle.clone(), link.clone(), target));
        Some(link)
    }

    /// Starts the retries of one request.
    fn retries(&self) -> Retries<'_> {
        let handle = &*self.handle;
        Retries {
            handle,
            since: handle.since_now(),
            timeout_ns: handle.commit_timeout_ns(),
            pause: Duration::from_millis(1),
        }
    }
}

/// Paces the attempts of a request whose slot is moving or failing over, for at most `write-timeout`.
struct Retries<'a> {
    handle: &'a ShardHandle,
    since: Since,
    timeout_ns: u64,
    pause: Duration,
}

impl Retries<'_> {
    /// Waits before the next attempt. Returns false if the time is over.
    async fn pause(&mut self) -> bool {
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
fn lost(why: &str, is_uncertain: bool) -> Undelivered {
    Undelivered { reason: format!("CLUSTERDOWN {why}"), is_uncertain }
}

/// A response of the wrong kind.
fn garbled() -> Undelivered {
    lost("its primary has sent an invalid response", true)
}

/// The error for a request that could not be executed in time. It is never a redirection.
fn given_up(slot: SlotId, reason: &str) -> String {
    match reason.split_once(' ') {
        Some(("CLUSTERDOWN", why)) if why.starts_with(char::is_lowercase) => {
            format!("CLUSTERDOWN Hash slot {slot} is not served: {why}")
        }
        Some(("MOVED" | "ASK" | "NOQUORUM", _)) | None => {
            format!("CLUSTERDOWN Hash slot {slot} is not served")
        }
        Some(_) => reason.into(),
    }
}

/// The error for a write that may have been executed.
fn outcome_unknown(slot: SlotId) -> String {
    format!("NOQUORUM The primary of slot {slot} has not confirmed the request, outcome unknown")
}
