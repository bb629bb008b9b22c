//! The workload of the proxy port: clients keep deep pipelines going through the production [`Sender`], receivers and fences.
//!
//! Each client appends the numbers of its writes to a log of its own in each slot. The final logs show whether a write was lost, repeated
//! or reordered, and what each reply should have been. With leases, a client's node answers the reads that the sender allows.

mod links;
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use carousel_cluster::planted::Bug;
use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::{Reply, Version};
use carousel_protocol::{Database, NodeId, ShardId, SlotId};
use carousel_relay::{Action, CallId, Fate, Options, Reach, Requests, Routes, Sender, Time, Traits};
use carousel_shard::command::Caller;
use carousel_shard::read_lease::{LEASE_NS_MAX, LeaseRules};
use carousel_shard::testing::request;

use self::links::{Call, Links, Response};
use super::{BankEvent, FAULTS_LAST, SETTLED_WITHIN, parse};
use crate::coordination::Tally;
use crate::events::{At, Event, Life};
use crate::plant::Plant;
use crate::run::{Violation, catch_violation};
use crate::scenario::{MS, US, tag_of};
use crate::world::World;

const CLIENTS: usize = 4;
/// A client has at most so many requests without a reply, and leaves after so many in all.
const DEPTH_MAX: usize = 48;
const REQUESTS_MAX: usize = 400;

#[derive(Clone, Debug)]
pub enum RelayEvent {
    /// A client makes further requests.
    Act(usize),
    /// The next call of a link arrives.
    Deliver(usize),
    /// The shard of a link looks at its commit waits.
    Review(usize),
    /// The sender of a link gives it up.
    Close(usize),
    Respond {
        client: usize,
        call: CallId,
        response: Response,
    },
}

#[derive(Default)]
pub struct Pipelines {
    clients: Vec<Client>,
    links: Links,
}

/// The version of a node's map, and the nodes that it does not reach.
type View = (u64, BTreeSet<NodeId>);

struct Client {
    node: usize,
    life: Life,
    sender: Sender,
    routes: Option<(View, Rc<Routes>)>,
    /// When the sender has last asked to be called again.
    timer_ns: Option<u64>,
    requests: Vec<(SlotId, Kind)>,
    replies: Vec<(Fate, Reply)>,
    /// The replies of local reads, by their numbers, until those of all earlier requests have come.
    local_replies: BTreeMap<usize, Reply>,
    has_left: bool,
    is_done: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Append,
    Read,
    /// Both, in an `EXEC`.
    Exec,
    /// A write that changes nothing, and so makes no record.
    EmptyPop,
    /// It waits for the earlier appends to other slots.
    Push,
}

fn log_of(client: usize, slot: SlotId) -> String {
    format!("{{{}}}log{client}", tag_of(slot))
}

/// Runs a seed. Returns the hash of its trace, and what happened.
fn run(seed: u64, bug: Option<Bug>) -> Result<(u64, Tally), Violation> {
    run_with(seed, bug, false)
}

fn run_with(seed: u64, bug: Option<Bug>, has_leases: bool) -> Result<(u64, Tally), Violation> {
    catch_violation(bug, || {
        let mut world = World::new(seed, Plant::Nothing, false);
        if has_leases {
            world.lease_rules = LeaseRules { is_on: true, duration_ns_max: LEASE_NS_MAX, reads_min: 0 };
        }
        world.shape_for_bank();
        world.begin_bank_cluster();
        world.open_accounts(world.scenario.hot_slots.clone());
        world.come_to_rest();
        world.bank.has_message_faults = true;
        world.after(100 * MS, Event::Fault);
        for _ in 0..FAULTS_LAST / (50 * MS) {
            if world.bank.relay.clients.iter().filter(|client| !client.is_done).count() < CLIENTS {
                world.connect_to_proxy();
            }
            world.run_for(50 * MS);
        }
        world.bank.has_message_faults = false;
        world.bank.is_closed = true;
        world.heal();
        let deadline = world.now + SETTLED_WITHIN;
        while !world.bank.relay.clients.iter().all(|client| client.is_done)
            || !world.bank.relay.links.are_idle()
        {
            assert!(world.now < deadline, "long after the last fault, a request has no reply");
            world.run_for(100 * MS);
        }
        world.close_bank();
        for (client, slot) in (0..world.bank.relay.clients.len())
            .flat_map(|client| world.scenario.hot_slots.iter().map(move |slot| (client, *slot)))
            .collect::<Vec<_>>()
        {
            if !world.bank.has_lost_writes {
                let log = world.read_at_rest(slot, &format!("GET {}", log_of(client, slot)));
                world.bank.relay.clients[client].check(
                    slot,
                    log.as_bytes().unwrap_or_default(),
                    &mut world.bank.tally,
                );
            }
        }
        (world.trace.hash(), world.bank.tally)
    })
}

impl World {
    pub(super) fn handle_relay_event(&mut self, event: RelayEvent) {
        match event {
            RelayEvent::Act(client) => self.make_requests(client),
            RelayEvent::Deliver(link) => self.deliver_call(link),
            RelayEvent::Review(link) => self.review_calls(link),
            RelayEvent::Close(link) => self.close_proxy_link(link),
            RelayEvent::Respond { client, call, response } => {
                let Some(time) = self.time_of(client) else { return };
                let sender = &mut self.bank.relay.clients[client].sender;
                match response {
                    Response::Results(results) => sender.on_results(time, call, results),
                    Response::Settled(answers) => sender.on_receipts(time, call, answers),
                    Response::Lost { is_uncertain } => sender.on_lost(time, call, is_uncertain),
                }
                self.advance_sender(client, time);
            }
        }
    }

    fn after_relay(&mut self, delay: u64, node: usize, event: RelayEvent) {
        self.after_bank(delay, BankEvent::Relay(node, event));
    }

    fn connect_to_proxy(&mut self) {
        let node = self.rng.index(self.nodes.len());
        let sender = Sender::new(self.rng.next());
        let Some(life) =
            self.nodes[node].process.as_ref().filter(|process| process.begun).map(|process| process.life)
        else {
            return;
        };
        self.after_relay(0, node, RelayEvent::Act(self.bank.relay.clients.len()));
        let (routes, requests, replies, has_left, is_done) = Default::default();
        self.bank.relay.clients.push(Client {
            node,
            life,
            sender,
            routes,
            timer_ns: None,
            requests,
            replies,
            local_replies: BTreeMap::new(),
            has_left,
            is_done,
        });
    }

    /// `None` once the client's node has died.
    fn time_of(&mut self, client: usize) -> Option<Time> {
        let Client { node, life, .. } = self.bank.relay.clients[client];
        self.process(node, life)?;
        let mono_ns = self.clock(node).mono_ns;
        Some(Time { mono_ns, counted_ns: mono_ns, timeout_ns: self.bank.timeout_ns })
    }

    /// It comes often enough to stand in for the sender's timer and for the news of a map.
    fn make_requests(&mut self, index: usize) {
        let time = self.time_of(index);
        let client = &mut self.bank.relay.clients[index];
        client.has_left |= self.bank.is_closed || client.requests.len() >= REQUESTS_MAX;
        client.is_done = time.is_none() || client.has_left && client.sender.is_idle();
        let Some(time) = time.filter(|_| !client.is_done) else { return };
        let count = if client.has_left {
            0
        } else {
            self.rng.index(6).min(DEPTH_MAX + client.replies.len() - client.requests.len())
        };
        let node = client.node;
        for _ in 0..count {
            use Kind::{Append, EmptyPop, Exec, Push, Read};
            let slot = self.rng.pick(&self.scenario.hot_slots);
            let kind = self
                .rng
                .pick(&[Append, Append, Append, Append, Read, Read, Read, Exec, Exec, EmptyPop, Push]);
            if kind != Read || !self.read_on_own_node(index, slot) {
                self.bank.relay.clients[index].add(index, slot, kind);
            }
        }
        let most = self.rng.pick(&[200 * US, 200 * US, 30 * MS]);
        let delay = self.rng.between(10 * US, most);
        self.after_relay(delay, node, RelayEvent::Act(index));
        self.advance_sender(index, time);
    }

    /// Answers a client's read under a lease. Returns false if it must be relayed.
    fn read_on_own_node(&mut self, index: usize, slot: SlotId) -> bool {
        let client = &mut self.bank.relay.clients[index];
        let node = client.node;
        let may_read =
            self.lease_rules.is_on && client.sender.may_overtake(slot, carousel_protocol::Database::MAIN);
        let Some(seat) = self.seat_of(node, slot).filter(|_| may_read) else { return false };
        let read = request(&format!("GET {}", log_of(index, slot)));
        let now = self.clock(node);
        let mut out = Vec::new();
        let is_answered =
            self.live_seat(node, seat).core.read_locally(now, read.request(slot, Version::Resp2), &mut out);
        self.touch(At { node, life: self.bank.relay.clients[index].life, seat });
        let client = &mut self.bank.relay.clients[index];
        if is_answered {
            self.bank.tally.add("local reads behind open requests", !client.sender.is_idle());
            client.local_replies.insert(client.requests.len(), parse(&out));
            client.requests.push((slot, Kind::Read));
            client.take_local_replies();
        }
        is_answered
    }

    fn advance_sender(&mut self, index: usize, time: Time) {
        let client = &mut self.bank.relay.clients[index];
        let mut actions = Vec::new();
        let node = &self.nodes[client.node];
        let has_left = client.has_left;
        let process = node.process.as_ref().expect("it runs");
        let view = (process.view, process.unreachable.clone());
        client.routes.take_if(|(own, _)| *own != view);
        let new = || {
            Routes::new(
                &self.group.state(process.view),
                (node.id, ShardId(0), process.shards),
                &process.unreachable,
            )
        };
        // A server leaves out the call in this case, unless the routes have changed.
        let has_nothing_to_do = client.sender.has_started_all() && client.routes.is_some();
        let pause_ns = client.sender.advance(
            time,
            &client.routes.get_or_insert_with(|| (view, Rc::new(new()))).1,
            &|| has_left,
            &mut actions,
        );
        let timer_ns = pause_ns.map(|pause_ns| time.mono_ns + pause_ns);
        if has_nothing_to_do {
            assert!(actions.is_empty(), "{actions:?} would be missed");
            assert!(timer_ns.is_none() || timer_ns == client.timer_ns, "a new timer would be missed");
        }
        client.timer_ns = timer_ns;
        while let Some(answered) = client.sender.first_answer() {
            client.replies.push((answered.fate, parse(answered.reply)));
            client.sender.pop_answer();
            client.take_local_replies();
        }
        for action in actions {
            match action {
                Action::Send { call, target, batch, .. } => {
                    let requests = Requests::decode(batch.requests.to_vec());
                    let pops = (0..requests.count()).any(|at| requests.get(at).spec.id == CommandId::BLPop);
                    assert!(!(pops && has_left), "a pop is sent for a client that has left");
                    self.bank.tally.add("batches behind others", batch.follows());
                    self.send_call((index, call), (target, requests.get(0).slot), Call::Batch(batch));
                }
                Action::AskReceipts { call, target, inquiries, .. } => {
                    self.send_call((index, call), (target, inquiries[0].slot), Call::Settle(inquiries))
                }
                Action::Abandon(target) => self.abandon_target(index, target),
                Action::Run { .. } | Action::Continue { .. } => unreachable!("all requests have one slot"),
            }
        }
    }
}

impl Client {
    fn take_local_replies(&mut self) {
        while let Some(reply) = self.local_replies.remove(&self.replies.len()) {
            self.replies.push((Fate::Replied, reply));
        }
    }

    fn add(&mut self, index: usize, slot: SlotId, kind: Kind) {
        let log = log_of(index, slot);
        let number = self.requests.len();
        let append = request(&format!("APPEND {log} {number},"));
        let read = request(&format!("GET {log}"));
        let (command, queued) = match kind {
            Kind::Append => (append, Vec::new()),
            Kind::Read => (read, Vec::new()),
            Kind::Exec => (request("EXEC"), vec![append, read]),
            Kind::EmptyPop => (request(&format!("BLPOP {log}.none 0")), Vec::new()),
            Kind::Push => (request(&format!("RPUSHX {log}.none job")), Vec::new()),
        };
        let mut traits = Traits {
            queued: queued.len() as u32,
            needs_client: kind == Kind::EmptyPop,
            ..Traits::of(command.spec)
        };
        queued.iter().for_each(|command| traits.add(command.spec));
        let request =
            Caller::internal(Database::MAIN, Version::Resp2).request(command.spec, slot, command.argv());
        self.sender.add(Reach::Slot(slot), traits, request, Some(&Options { queued, ..Options::default() }));
        self.requests.push((slot, kind));
    }

    fn check(&self, slot: SlotId, log: &[u8], tally: &mut Tally) {
        let log: Vec<usize> = std::str::from_utf8(log)
            .expect("numbers")
            .split_terminator(',')
            .map(|number| number.parse().expect("a number"))
            .collect();
        assert_eq!(BTreeSet::from_iter(&log).len(), log.len(), "a write took effect twice: {log:?}");
        assert!(log.is_sorted(), "writes took effect out of order: {log:?}");
        let mut value = String::new();
        for (number, (&(_, kind), (fate, reply))) in
            self.requests.iter().zip(&self.replies).enumerate().filter(|(_, (request, _))| request.0 == slot)
        {
            let has_effect = log.binary_search(&number).is_ok();
            value.extend(has_effect.then(|| format!("{number},")));
            tally.add("unknown outcomes", *fate == Fate::Unknown);
            tally.add("requests that were given up", *fate == Fate::NotExecuted);
            assert!(
                !(has_effect && *fate == Fate::NotExecuted),
                "write {number} took effect, but got {reply:?}"
            );
            let (length, read) = match (kind, reply.as_array()) {
                _ if *fate != Fate::Replied => continue,
                (Kind::Append, _) => (Some(reply), None),
                (Kind::Read, _) => (None, Some(reply)),
                (Kind::Exec, Some([length, read])) => (Some(length), Some(read)),
                (Kind::Exec, _) => panic!("EXEC {number} got {reply:?}"),
                (Kind::EmptyPop | Kind::Push, _) => continue,
            };
            assert!(has_effect || length.is_none(), "write {number} is lost");
            assert!(
                length.is_none_or(|length| length.as_integer() == Some(value.len() as i64)),
                "write {number} got {reply:?}"
            );
            assert!(
                read.is_none_or(|read| read.as_bytes().unwrap_or_default() == value.as_bytes()),
                "read {number} is out of order: {reply:?}"
            );
            tally.add("checked replies", true);
        }
    }
}
