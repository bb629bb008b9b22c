//! Proxy links, and the execution of their calls.
//!
//! Like a TCP connection, a link delivers calls in order, and may go on with that long after its sender has given it up. Responses may be
//! lost, overtake each other or come twice.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use carousel_commands::{DirtyFlag, Now};
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{ShardId, SlotId};
use carousel_relay::{Batch, CallId, Fence, Receiver, Requests, Results, Status, Target};
use carousel_shard::command::OwnedCommand;
use carousel_shard::receipts::{Inquiry, Replies, Settled, Stamp};
use carousel_shard::testing::room;
use carousel_shard::{CommitWait, CommitWaitState, Refusal, Request, Shard};

use super::{Client, RelayEvent};
use crate::events::{At, Life};
use crate::scenario::{MS, US};
use crate::world::World;

pub enum Call {
    Batch(Batch),
    Settle(Vec<Inquiry>),
}

#[derive(Clone, Debug)]
pub enum Response {
    Results(Vec<u8>),
    Settled(Vec<Option<Settled>>),
    Lost { is_uncertain: bool },
}

/// A call that waits for commits.
enum Executed {
    Batch(Results),
    Settle(Vec<Option<(Settled, CommitWait)>>),
}

/// A client, and one of its calls.
type Caller = (usize, CallId);

#[derive(Default)]
pub struct Links {
    all: Vec<Link>,
    /// The link that a process uses for a target.
    current: BTreeMap<(usize, Life, Target), usize>,
    fences: BTreeMap<At, Fence>,
}

struct Link {
    from: usize,
    to: At,
    is_fenced: DirtyFlag,
    /// The calls whose responses the sender awaits.
    open: BTreeSet<Caller>,
    in_transit: VecDeque<(Caller, Call)>,
    /// By client.
    receivers: BTreeMap<usize, Receiver>,
    /// Each with its deadline.
    committing: Vec<(Caller, Executed, u64)>,
}

impl Links {
    pub fn are_idle(&self) -> bool {
        self.all.iter().all(|link| link.in_transit.is_empty() && link.committing.is_empty())
    }
}

impl World {
    fn proxy_link(&mut self, link: usize) -> &mut Link {
        &mut self.bank.relay.links.all[link]
    }

    /// `slot` is one of the target's.
    pub(super) fn send_call(
        &mut self,
        (client, call): Caller,
        (target, slot): (Target, SlotId),
        content: Call,
    ) {
        let Client { node, life, .. } = self.bank.relay.clients[client];
        let to = target
            .node
            .map_or(Some(node), |id| self.node_of(id))
            .filter(|to| !self.is_cut(node, *to) && !self.is_cut(*to, node));
        let to = to.and_then(|to| self.shard_at(to, slot)).filter(|at| {
            self.nodes[at.node]
                .process
                .as_ref()
                .is_some_and(|process| ShardId::of_slot(slot, process.shards) == target.shard)
        });
        let Links { all, current, fences } = &mut self.bank.relay.links;
        let link = match (current.get(&(node, life, target)), to) {
            (Some(link), _) => *link,
            (None, None) => {
                return self.after_relay(
                    MS,
                    node,
                    RelayEvent::Respond { client, call, response: Response::Lost { is_uncertain: false } },
                );
            }
            (None, Some(to)) => {
                let is_fenced = fences.entry(to).or_default().accept((self.nodes[node].id, ShardId(0)));
                let (open, in_transit, receivers, committing) = Default::default();
                all.push(Link { from: node, to, is_fenced, open, in_transit, receivers, committing });
                *current.entry((node, life, target)).or_insert(all.len() - 1)
            }
        };
        all[link].open.insert((client, call));
        all[link].in_transit.push_back(((client, call), content));
        if let (1, to) = (all[link].in_transit.len(), all[link].to.node) {
            let delay = self.delay();
            self.after_relay(delay, to, RelayEvent::Deliver(link));
        }
    }

    pub(super) fn abandon_target(&mut self, client: usize, target: Target) {
        let Client { node, life, .. } = self.bank.relay.clients[client];
        self.bank.tally.add("abandoned shards", true);
        if let Some(&link) = self.bank.relay.links.current.get(&(node, life, target)) {
            self.close_proxy_link(link);
        }
    }

    pub(super) fn close_proxy_link(&mut self, link: usize) {
        self.bank.relay.links.current.retain(|_, own| *own != link);
        let from = self.proxy_link(link).from;
        for (client, call) in std::mem::take(&mut self.proxy_link(link).open) {
            self.after_relay(
                US,
                from,
                RelayEvent::Respond { client, call, response: Response::Lost { is_uncertain: true } },
            );
        }
    }

    fn close_soon(&mut self, link: usize) {
        let from = self.proxy_link(link).from;
        let delay = self.rng.between(100 * US, 20 * MS);
        self.after_relay(delay, from, RelayEvent::Close(link));
    }

    pub(super) fn deliver_call(&mut self, link: usize) {
        let Link { from, to, .. } = *self.proxy_link(link);
        if self.process(to.node, to.life).is_none() || self.is_message_fault(300) {
            self.proxy_link(link).in_transit.clear();
            return self.close_proxy_link(link);
        }
        if self.is_message_fault(2_000) {
            // The shard hangs, so its slots fail over, and nothing tells the sender.
            self.strand(to.node, 3_500 * MS);
            return self.after_relay(3_500 * MS, to.node, RelayEvent::Deliver(link));
        }
        if self.is_cut(from, to.node) || self.is_message_fault(80) {
            let delay = self.lateness();
            self.close_soon(link);
            return self.after_relay(delay, to.node, RelayEvent::Deliver(link));
        }
        let ((client, call), content) =
            self.proxy_link(link).in_transit.pop_front().expect("one event stands for all calls");
        let now = self.clock(to.node);
        let deadline = self.now + self.bank.timeout_ns;
        let executed = match content {
            Call::Batch(batch) => Executed::Batch(self.execute_batch(link, client, batch)),
            Call::Settle(inquiries) => {
                Executed::Settle(self.live_seat(to.node, to.seat).core.settle(now, &inquiries))
            }
        };
        self.proxy_link(link).committing.push(((client, call), executed, deadline));
        // Random faults rarely hit the short time between a write and its commit.
        if self.is_message_fault(1_000) {
            let lasts = self.rng.between(100 * MS, 1_800 * MS);
            self.strand(to.node, lasts);
        }
        self.touch_if_needed(to);
        if !self.proxy_link(link).in_transit.is_empty() {
            self.after_relay(20 * US, to.node, RelayEvent::Deliver(link));
        }
        if self.proxy_link(link).committing.len() == 1 {
            self.review_calls(link);
        }
    }

    fn execute_batch(&mut self, link: usize, client: usize, batch: Batch) -> Results {
        let is_forgotten = self.is_message_fault(100);
        let Link { to, is_fenced, receivers, .. } = &mut self.bank.relay.links.all[link];
        self.bank.tally.add("batches on fenced links", is_fenced.is_set());
        let (to, mut receiver) =
            (*to, Receiver::new(receivers.remove(&client).filter(|_| !is_forgotten), &batch, is_fenced));
        let requests = Requests::decode(batch.requests);
        let mut results = Results::default();
        let now = self.clock(to.node);
        for (request, queued) in
            (0..requests.count()).map(|index| (requests.get(index), requests.queued(index)))
        {
            if !receiver.begin(request.slot, queued.len(), &mut results) {
                continue;
            }
            let executed =
                match self.seat_of(to.node, request.slot) != Some(to.seat) || self.is_message_fault(100) {
                    true => Err(Refusal::Held),
                    false => execute(
                        &mut self.live_seat(to.node, to.seat).core,
                        now,
                        (request, queued),
                        &mut receiver.stamp,
                        &mut results.out,
                    ),
                };
            let status = if executed.is_ok() { Status::Answered } else { Status::Refused };
            match executed {
                Ok(waits) => waits.into_iter().for_each(|wait| results.wait_for(wait)),
                Err(refusal) => results.out.extend(refusal.into_relayed_text().bytes()),
            }
            receiver.end(request, status, &mut results);
        }
        receiver.finish(&results);
        self.proxy_link(link).receivers.insert(client, receiver);
        results
    }

    pub(super) fn review_calls(&mut self, link: usize) {
        let to = self.proxy_link(link).to;
        let committing = std::mem::take(&mut self.proxy_link(link).committing);
        if self.process(to.node, to.life).is_none() {
            return self.close_soon(link);
        }
        for (caller, mut executed, deadline) in committing {
            let is_overdue = self.now >= deadline;
            let core = &self.live_seat(to.node, to.seat).core;
            let is_committed = |wait| {
                Some(core.hold_state(wait))
                    .filter(|state| *state != CommitWaitState::Held || is_overdue)
                    .map(|state| state == CommitWaitState::Released)
            };
            let response = match &mut executed {
                Executed::Batch(results) => {
                    results.are_settled(is_committed).then(|| Response::Results(results.out.clone()))
                }
                Executed::Settle(answers) => {
                    let confirmed = |answer: &Option<(Settled, _)>| {
                        answer.clone().map_or(Some(None), |(settled, wait)| {
                            Some(is_committed(wait)?.then_some(settled))
                        })
                    };
                    answers.iter().map(confirmed).collect::<Option<_>>().map(Response::Settled)
                }
            };
            match response {
                Some(response) => self.respond_to_call(link, caller, response),
                None => self.proxy_link(link).committing.push((caller, executed, deadline)),
            }
        }
        if !self.proxy_link(link).committing.is_empty() {
            self.after_relay(MS, to.node, RelayEvent::Review(link));
        }
    }

    fn respond_to_call(&mut self, link: usize, (client, call): Caller, response: Response) {
        let Link { from, to, .. } = *self.proxy_link(link);
        if self.is_cut(to.node, from) || self.is_message_fault(80) {
            return self.close_soon(link);
        }
        if !self.proxy_link(link).open.remove(&(client, call)) {
            return;
        }
        for settled in
            if let Response::Settled(answers) = &response { &answers[..] } else { &[] }.iter().flatten()
        {
            self.bank.tally.add(
                if settled.replies.is_empty() {
                    "slots settled without receipts"
                } else {
                    "slots settled with receipts"
                },
                true,
            );
        }
        for delay in
            [Some(self.delay()), self.is_message_fault(50).then(|| self.lateness())].into_iter().flatten()
        {
            self.after_relay(delay, from, RelayEvent::Respond { client, call, response: response.clone() });
        }
    }
}

/// Executes a command, or an `EXEC` that writes.
fn execute(
    core: &mut Shard,
    now: Now,
    (request, queued): (Request<'_>, &[OwnedCommand]),
    stamp: &mut Stamp,
    out: &mut Vec<u8>,
) -> Result<Vec<CommitWait>, Refusal> {
    if queued.is_empty() {
        let stamp = carousel_relay::Traits::of(request.spec).writes.then_some(stamp);
        return core
            .with_stamp(request.slot, stamp, |core| core.execute(now, request, out, room))
            .map(|wait| vec![wait]);
    }
    core.slots.admit_stamp(request.slot, stamp)?;
    let run = |core: &mut Shard| {
        let start = out.len();
        ReplyWriter::new(out, request.version).array(queued.len());
        queued.iter().for_each(|command| out.extend(command.reply(core, now, request.version, &room).0));
        core.record_stamp(
            request.slot,
            stamp,
            Replies { reply: &out[start..], is_exec: true, ..Replies::default() },
        );
    };
    core.transact(now, (&[request.slot], false), true, room, run).map(|((), waits)| waits)
}
