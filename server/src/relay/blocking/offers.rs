//! Waits for keys of other nodes. The client waits in their queues at the primaries until it gets an
//! [offer](carousel_shard::view::Blocking::await_ready), and then sends its command again. So it takes exactly one element from keys of any nodes,
//! and only while it is still there.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use carousel_commands::{DirtyFlag, awaited_keys, is_move, must_wait, stays_at_home, with_keys_at};
use carousel_protocol::resp::Version;
use carousel_protocol::{NodeId, ShardId, SlotId};
use carousel_relay::{Routes, Target};
use carousel_runtime::current;
use carousel_shard::Refusal;
use carousel_shard::blocking::{Claim, Waiter};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{Action, Answer, check_divisible};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::{FutureExt as _, StreamExt as _};

use crate::execute::attempt::admit_relayed;
use crate::execute::blocking::sleep_until;
use crate::relay::Router;
use crate::relay::link::Link;
use crate::relay::message::Call;
use crate::worker::blocking::Wakeup;
use crate::worker::{ShardGuard, ShardHandle, either};

/// A command with other arguments, and the database and options of `command`.
fn like(command: &OwnedCommand, args: &[&[u8]]) -> OwnedCommand {
    OwnedCommand::command(command.database, args).counting_as_use(command.counts_as_use)
}

/// The indices of the keys that a command waits on, and the same by slot.
fn awaited_by_slot(command: &OwnedCommand) -> (Vec<usize>, BTreeMap<SlotId, Vec<usize>>) {
    let argv = command.argv();
    let mut by_slot = BTreeMap::<_, Vec<_>>::new();
    let awaited: Vec<_> = awaited_keys(command.spec, argv).collect();
    for &index in &awaited {
        let slot = command.database.slot_of(argv.get(index));
        by_slot.entry(slot).or_default().push(index);
    }
    (awaited, by_slot)
}

/// For each slot that a command waits on, a command that waits only there.
fn parts(command: &OwnedCommand) -> Vec<(SlotId, OwnedCommand)> {
    let argv = command.argv();
    let (awaited, by_slot) = awaited_by_slot(command);
    let part = |own: &[usize]| match is_move(command.spec) {
        // In an unsharded database, commands on the destination wait for the offer too.
        true if command.home().is_some() => command.clone(),
        true => like(command, &[b"BLPOP", argv.get(1), b"0"]),
        false => {
            let args = with_keys_at(command.spec, argv, &awaited, own);
            like(command, &args.iter().map(Vec::as_slice).collect::<Vec<_>>())
        }
    };
    by_slot.iter().map(|(slot, own)| (*slot, part(own))).collect()
}

impl Router {
    /// Whether a change of rule leaves all keys of a command in the home, also with the piece that it is about to switch. The command
    /// may then be tried during a pause, because a frozen shard refuses it.
    pub(crate) fn leaves_at_home(&self, command: &OwnedCommand) -> bool {
        let map = self.handle.node.map();
        let modes = &map.state.databases;
        let database = command.database;
        let stays_in = |layout| stays_at_home(command.spec, command.argv(), database, layout);
        let division = modes.division_of(database.get());
        // A standby pauses without freezing its shards.
        modes.change.as_ref().is_none_or(|change| !change.is_followed)
            && division.is_some_and(|it| stays_in(it.route(database)) && stays_in(it.other_route(database)))
    }

    /// An `XREAD` with `$` or `+`, for the attempts after the first: those then stand for the last ids as of now.
    ///
    /// # Errors
    /// The text of the error reply.
    pub(crate) async fn with_fixed_ids(
        &self,
        command: &OwnedCommand,
    ) -> Result<Option<OwnedCommand>, String> {
        let argv = command.argv();
        if !argv.iter().any(|arg| matches!(arg, b"$" | b"+")) {
            return Ok(None);
        }
        check_divisible(command)?;
        let answers = self
            .ask_slots(parts(command).into_iter().map(|(slot, part)| (slot, Action::FixIds(part))))
            .await?;
        let (keys, by_slot) = awaited_by_slot(command);
        let mut args = argv.iter().collect::<Vec<_>>();
        for (slot, answer) in &answers {
            let Answer::Replies(fixed) = answer else { continue };
            // The ids are the last arguments, in the order of the keys.
            let own = by_slot[slot].iter().rev();
            for (index, id) in own.zip(fixed.iter().rev()) {
                args[index + keys.len()] = id;
            }
        }
        Ok(Some(like(command, &args)))
    }
}

/// A blocked client's places in the queues of its slots. Dropping it gives them up, so that no other client waits for an offer to expire.
pub(crate) struct Places<'a> {
    router: &'a Rc<Router>,
    places: Vec<Place>,
    wakeups: Option<(UnboundedSender<Wakeup>, UnboundedReceiver<Wakeup>)>,
    /// The routes by which the last attempt has queued the client, unless that has been refused.
    queued_by: Option<Rc<Routes>>,
    has_offer: bool,
}

/// A blocked client's place in the queues of one slot.
struct Place {
    slot: SlotId,
    waiter: u64,
    target: Target,
    source: OfferSource,
}

/// How a place's offer comes.
enum OfferSource {
    Here,
    Link(Rc<Link>),
}

impl<'a> Places<'a> {
    pub(crate) fn new(router: &'a Rc<Router>) -> Self {
        Self { router, places: Vec::new(), wakeups: None, queued_by: None, has_offer: false }
    }

    /// See [`carousel_relay::Options::waiter`].
    pub(crate) fn waiter_in(&self, slot: SlotId) -> Option<u64> {
        self.places.iter().find(|place| place.slot == slot).map(|place| place.waiter)
    }

    /// Whether an offer has come, and no attempt has followed yet.
    pub(crate) fn has_offer(&self) -> bool {
        self.has_offer
    }

    /// Returns whether the next attempt on the only slot can queue the client by itself.
    pub(crate) fn expect_offer(&mut self, slot: SlotId) -> bool {
        let routes = self.router.routes();
        let target = routes.target(slot).ok().filter(|target| target.node.is_some());
        self.forget_wakeups();
        if let Some(target) = target {
            self.take_place(slot, target, None);
        }
        self.queued_by = target.map(|_| routes);
        target.is_some()
    }

    /// Records the reply to an attempt. If that has an element, the primary has removed the waiter.
    pub(crate) fn note_reply(&mut self, command: &OwnedCommand, reply: &[u8], version: Version) {
        self.has_offer = false;
        if !must_wait(command.spec, reply, version)
            && !reply.starts_with(b"-")
            && let Some(at) = self.places.iter().position(|place| Some(place.slot) == command.only_slot())
        {
            self.places.swap_remove(at).leave(self.router, false);
        }
    }

    /// Gives up all places, and their offers.
    pub(crate) fn give_up(&mut self) {
        *self = Self::new(self.router);
    }

    /// Gives up the places in other slots, until the next [`Self::next_offer`].
    pub(crate) fn keep_only(&mut self, slot: Option<SlotId>) {
        self.places
            .extract_if(.., |place| Some(place.slot) != slot)
            .for_each(|place| place.leave(self.router, true));
    }

    /// Completes when a key of the returned slot may be ready, or without a slot when one has moved.
    ///
    /// # Errors
    /// The client has no place in one of its slots.
    pub(crate) async fn next_offer(
        &mut self,
        command: &OwnedCommand,
        pause: Duration,
    ) -> Result<Option<SlotId>, Refusal> {
        let router = self.router;
        if !pause.is_zero() {
            self.queued_by = None;
            Box::pin(current::sleep(pause)).await;
        }
        let routes = router.routes();
        if self.queued_by.take().is_none_or(|own| !Rc::ptr_eq(&own, &routes)) {
            self.forget_wakeups();
            for (slot, part) in parts(command) {
                let target = routes.target(slot).map_err(|why| Refusal::Unavailable(why.into()))?;
                self.take_place(slot, target, Some(part));
            }
        }
        let places = &self.places;
        let mut next_map = router.next_map();
        let (_, wakeups) = self.wakeups.as_mut().expect("a command that blocks has a key");
        let offer = poll_fn(|context| {
            while let Poll::Ready(Some(Wakeup { waiter, refusal, .. })) = wakeups.poll_next_unpin(context) {
                if let Some(place) = places.iter().find(|place| place.waiter == waiter) {
                    return Poll::Ready(refusal.map_or(Ok(Some(place.slot)), Err));
                }
            }
            while next_map.poll_unpin(context).is_ready() {
                let has_moved = |place: &Place| router.routes().target(place.slot) != Ok(place.target);
                let is_closed = || !router.is_open(command.database) && !router.leaves_at_home(command);
                if places.iter().any(has_moved) || is_closed() {
                    return Poll::Ready(Ok(None));
                }
                next_map = router.next_map();
            }
            Poll::Pending
        });
        offer.await.inspect(|slot| self.has_offer = slot.is_some())
    }

    /// Drops the earlier offers, which the next attempt or [`Call::Queue`] makes void.
    fn forget_wakeups(&mut self) {
        self.has_offer = false;
        while self.wakeups.as_mut().is_some_and(|(_, wakeups)| wakeups.try_recv().is_ok()) {}
    }

    /// Awaits an offer for a slot. Without a `command`, the next attempt queues the client. At the same primary it keeps its place.
    fn take_place(&mut self, slot: SlotId, target: Target, command: Option<OwnedCommand>) {
        let router = self.router;
        let wakeup = self.wakeups.get_or_insert_with(unbounded).0.clone();
        let earlier =
            self.places.iter().position(|place| place.slot == slot).map(|at| self.places.swap_remove(at));
        let waiter = match earlier {
            Some(earlier) if earlier.target == target => earlier.waiter,
            earlier => {
                if let Some(place) = earlier {
                    place.leave(router, true);
                }
                router.unique_number()
            }
        };
        let source = match (router.link_to(target), command) {
            (None, Some(command)) => {
                let waiters = Waiters { node: None, is_fenced: DirtyFlag::default(), wakeup };
                router
                    .handle
                    .post(target.shard, move |handle| waiters.admit(handle, handle.id, waiter, command));
                OfferSource::Here
            }
            (link, command) => {
                let link = link.expect("only another node queues a client after its attempt");
                link.await_offer(waiter, wakeup, command);
                OfferSource::Link(link)
            }
        };
        self.places.push(Place { slot, waiter, target, source });
    }
}

impl Drop for Places<'_> {
    fn drop(&mut self) {
        self.keep_only(None);
    }
}

impl Place {
    fn leave(self, router: &Router, may_be_queued: bool) {
        match self.source {
            OfferSource::Link(link) => link.withdraw(self.waiter, may_be_queued),
            OfferSource::Here => drop(router.call(self.target, Call::Withdraw(self.waiter))),
        }
    }
}

/// The blocked clients whose offers go the same way, at their primary.
pub(crate) struct Waiters {
    /// The clients' node. `None` for this node.
    pub(crate) node: Option<NodeId>,
    pub(crate) is_fenced: DirtyFlag,
    pub(crate) wakeup: UnboundedSender<Wakeup>,
}

impl Waiters {
    /// Queues a waiter on a shard, or tells it why not.
    pub(crate) fn admit(&self, handle: &ShardHandle, shard: ShardId, waiter: u64, command: OwnedCommand) {
        let admit = |slot| admit_relayed(handle, handle.now(), shard, slot, false);
        let admitted = command.slots().into_iter().try_for_each(admit);
        match admitted.and_then(|()| handle.enter(shard).core.admit_database(command.database, false)) {
            Ok(()) => {
                self.add(handle.enter(shard), waiter, command);
            }
            Err(refusal) => Wakeup::refused(waiter, refusal).send(&self.wakeup),
        }
    }

    pub(crate) fn add(&self, mut shard: ShardGuard<'_>, connection: u64, request: OwnedCommand) {
        let claim = claim_of(shard.handle, self.node, self.is_fenced.clone());
        let waiter = Waiter { connection, claim, request, whole: None, version: Version::Resp2 };
        shard.blocked_clients.insert(connection, self.wakeup.clone());
        shard.core.blocking().await_ready(waiter, self.node);
        shard.serve_blocked();
    }
}

/// The claim of a waiter that is there as long as its node and its link are.
pub(super) fn claim_of(handle: &ShardHandle, sender: Option<NodeId>, is_fenced: DirtyFlag) -> Claim {
    let node = handle.node.clone();
    Claim::new(move || {
        !is_fenced.is_set() && sender.is_none_or(|sender| !node.map().unreachable.contains(&sender))
    })
}

/// Waits until these offers have ended. Later ones do not count, or a busy queue would keep a request waiting for ever.
pub(crate) async fn await_offers(handle: &ShardHandle, shard: ShardId, mut offers: Vec<u64>, until_ns: u64) {
    while let Some(&last) = offers.last().filter(|_| handle.now().mono_ns < until_ns) {
        handle.await_news_of(shard);
        if handle.try_enter(shard).is_some_and(|shard| !shard.core.blocked.holds_up(last)) {
            offers.pop();
        } else {
            either(handle.woken(), sleep_until(handle, Some(until_ns))).await;
        }
    }
}
