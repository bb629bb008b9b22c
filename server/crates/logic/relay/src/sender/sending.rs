//! Starts the requests that need not wait any longer.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use super::responses::Response;
use super::{
    Action, Call, CallId, Content, Fate, PAUSE_NS_MAX, REROUTED_NS_MAX, RequestId, RequestIds, Sender, State,
    Time,
};
use crate::order::{Earlier, Reach};
use crate::routes::{Routes, Target, not_served};
use crate::wire::Batch;

/// With so many bytes of replies that the client has not taken, only the requests before the first of them are sent.
const REPLY_BYTES_MAX: usize = 16 << 20;
const CLIENT_GONE: &str = "TRYAGAIN The client has closed its connection";

/// The requests for each shard.
type Batches = smallvec::SmallVec<[(Target, RequestIds); 1]>;

impl Sender {
    /// Adds what must be done now to `actions`. Returns after how many nanoseconds to call this again, if that does not depend on an
    /// event. New routes are an event too.
    pub fn advance(
        &mut self,
        time: Time,
        routes: &Rc<Routes>,
        is_client_gone: &dyn Fn() -> bool,
        actions: &mut Vec<Action>,
    ) -> Option<u64> {
        // A request that starts on arrival executes even if its client has closed its sending side.
        let new_from = std::mem::replace(&mut self.new_from, self.first + self.entries.len());
        let is_unwanted = &|id: RequestId| id.0 < new_from && is_client_gone();
        if self.direct.is_rerouted(routes) {
            return None;
        }
        if !self.calls.is_empty() && !self.routes.as_ref().is_some_and(|own| Rc::ptr_eq(own, routes)) {
            let left_ns = self.abandon_rerouted(time, routes, actions);
            if !self.calls.is_empty() {
                return left_ns;
            }
        }
        if self.entries.is_empty() || !self.calls.is_empty() && self.is_draining {
            return None;
        }
        if let Some(left_ns) = self.pause(time) {
            return Some(left_ns);
        }
        self.routes = Some(routes.clone());
        self.rerouted_ns = None;
        self.is_draining = false;
        if !self.doubts.is_empty() {
            self.inquire(time, routes, actions);
        }
        let mut batches = Batches::new();
        let is_summary_old = self.started.is_some();
        self.start_all(time, routes, is_unwanted, (&mut batches, actions));
        if is_summary_old && self.started.is_none() {
            self.start_all(time, routes, is_unwanted, (&mut batches, actions));
        }
        for (target, requests) in &mut batches {
            actions.push(self.send(time, routes, *target, std::mem::take(requests)));
        }
        self.pause(time)
    }

    /// Whether all requests have been started, and nothing has gone wrong. A response then needs no [`Self::advance`].
    #[inline]
    pub fn has_started_all(&self) -> bool {
        self.started.as_ref().is_some_and(|(end, _)| *end == self.first + self.entries.len())
            && !(self.is_draining || self.is_pause_due || self.rerouted_ns.is_some() || self.is_full())
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.reply_bytes > REPLY_BYTES_MAX
    }

    /// Begins a pause if one is due, and returns what is left of it.
    #[inline]
    fn pause(&mut self, time: Time) -> Option<u64> {
        if std::mem::take(&mut self.is_pause_due) {
            self.paused_until_ns = time.mono_ns + self.pause_ns;
            self.pause_ns = (2 * self.pause_ns).min(PAUSE_NS_MAX);
        }
        self.paused_until_ns.checked_sub(time.mono_ns).filter(|left_ns| *left_ns > 0)
    }

    /// Gives up the shards that have lost a slot and do not answer, because they hang. Returns the time until then.
    #[cold]
    fn abandon_rerouted(&mut self, time: Time, routes: &Routes, actions: &mut Vec<Action>) -> Option<u64> {
        loop {
            let is_rerouted = |call: &&Call| {
                let has_left = |slot| routes.target(slot) != Ok(call.target);
                match &call.content {
                    Content::Batch { requests, .. } => {
                        requests.iter().any(|id| has_left(self.entries[id.0 - self.first].slot()))
                    }
                    Content::Inquiries(slots) => slots.iter().copied().any(has_left),
                }
            };
            let target = self.calls.iter().find(is_rerouted)?.target;
            let until_ns = *self.rerouted_ns.get_or_insert(time.counted_ns) + REROUTED_NS_MAX;
            if time.counted_ns < until_ns {
                return Some(until_ns - time.counted_ns);
            }
            actions.push(Action::Abandon(target));
            for call in self.calls.iter_mut().filter(|call| call.target == target) {
                call.response.get_or_insert(Response::Lost { is_uncertain: true });
            }
            self.use_responses(time, target);
        }
    }

    /// Asks for the receipts of the requests in doubt. No batch is in flight.
    #[cold]
    fn inquire(&mut self, time: Time, routes: &Routes, actions: &mut Vec<Action>) {
        let mut by_target = BTreeMap::<_, Vec<_>>::new();
        let mut ended = Vec::new();
        for (&slot, doubt) in &mut self.doubts {
            let is_over = std::mem::replace(&mut doubt.was_asked, true) && time.is_overdue(doubt.since_ns);
            match (
                doubt.inquiry.as_ref().filter(|_| doubt.last_write.is_some() && !is_over),
                routes.target(slot),
            ) {
                (None, _) => ended.push((slot, None)),
                (Some(inquiry), Ok(target)) => {
                    by_target.entry((target, doubt.write_quorum)).or_default().push(inquiry.clone())
                }
                (Some(_), Err(_)) => self.is_pause_due = true,
            }
        }
        self.end_doubts(time, ended);
        self.is_draining = !self.doubts.is_empty();
        for ((target, write_quorum), inquiries) in by_target {
            let call =
                self.add_call(target, Content::Inquiries(inquiries.iter().map(|one| one.slot).collect()));
            actions.push(Action::AskReceipts { call, target, inquiries, write_quorum });
        }
    }

    /// Goes through the requests that may be waiting, and starts those that the earlier ones allow.
    fn start_all(
        &mut self,
        time: Time,
        routes: &Routes,
        is_unwanted: &dyn Fn(RequestId) -> bool,
        (batches, actions): (&mut Batches, &mut Vec<Action>),
    ) {
        let (from, mut earlier) = self
            .started
            .take()
            .filter(|_| !self.is_full())
            .unwrap_or_else(|| (0, Earlier::new(self.several_end > self.first)));
        let end = self.first + self.entries.len();
        let mut are_all_started = true;
        for id in (from.max(self.first)..end).map(RequestId) {
            let entry = &mut self.entries[id.0 - self.first];
            match entry.state {
                _ if earlier.allows_nothing() => return,
                State::Waiting if earlier.allows(&entry.reach, entry.traits, self.has_lease_holders) => {
                    entry.since_ns.get_or_insert(if id.0 < self.timed_out.1 {
                        self.timed_out.0
                    } else {
                        time.counted_ns
                    });
                    // The sequel of a transaction that has run is part of it.
                    match self.is_cancelled && entry.reply.is_none()
                        || entry.traits.needs_client && is_unwanted(id)
                    {
                        true => self.fail(id, Fate::NotExecuted, CLIENT_GONE),
                        false => self.start(id, time, routes, (batches, actions)),
                    }
                }
                State::Answered(_) if self.reply_bytes > REPLY_BYTES_MAX => {
                    // The wait for the client does not count towards the timeouts.
                    return self
                        .entries
                        .range_mut(id.0 - self.first..)
                        .for_each(|entry| entry.since_ns = None);
                }
                _ => {}
            }
            let entry = &self.entries[id.0 - self.first];
            if self.has_widened && entry.traits.may_widen && entry.state == State::Started {
                return;
            }
            are_all_started &= entry.state != State::Waiting;
            entry
                .progress()
                .into_iter()
                .for_each(|progress| earlier.add(&entry.reach, entry.traits, progress));
        }
        self.started = are_all_started.then_some((end, earlier));
    }

    #[inline]
    fn start(
        &mut self,
        id: RequestId,
        time: Time,
        routes: &Routes,
        (batches, actions): (&mut Batches, &mut Vec<Action>),
    ) {
        let entry = &self.entries[id.0 - self.first];
        let run = || Action::Run { id, request: self.encoded_of(entry).to_vec() };
        let state = match entry.reach {
            Reach::Slot(slot) if self.doubts.contains_key(&slot) => return,
            Reach::Slot(slot) => {
                let target = match routes.target(slot) {
                    Ok(target) => target,
                    Err(why) => return self.retry_or_fail(id, time, || not_served(slot, why)),
                };
                let is_short = |id: RequestId| self.entries[id.0 - self.first].long.is_none();
                let last = batches.iter().rposition(|(own, _)| *own == target);
                let at = last.filter(|at| is_short(id) && is_short(batches[*at].1[0])).unwrap_or_else(|| {
                    batches.push((target, RequestIds::new()));
                    batches.len() - 1
                });
                batches[at].1.push(id);
                State::Started
            }
            Reach::Message => {
                actions.push(if entry.reply.is_some() {
                    Action::Continue { id, reply: entry.reply().to_vec() }
                } else {
                    run()
                });
                State::Executed
            }
            Reach::Slots(_) | Reach::Any if self.tasks >= self.tasks_max => return,
            Reach::Slots(_) | Reach::Any => {
                actions.push(run());
                self.tasks += 1;
                State::Started
            }
        };
        self.entry(id).state = state;
    }

    fn send(&mut self, time: Time, routes: &Routes, target: Target, requests: RequestIds) -> Action {
        let entries = requests.iter().map(|id| &self.entries[id.0 - self.first]);
        let mut bytes = Vec::with_capacity(entries.clone().map(|entry| entry.bytes.len()).sum());
        let mut long = None;
        let mut tickets = 0;
        let mut needs_sources = false;
        for entry in entries {
            match &entry.long {
                Some(own) => long = Some(Bytes::clone(own)),
                None => bytes.extend_from_slice(self.encoded_of(entry)),
            }
            tickets += 1 + u64::from(entry.traits.queued);
            needs_sources |= entry.traits.needs_sources;
        }
        let first = self.take_tickets(tickets, routes);
        let oldest = self.calls.iter().find_map(|call| match call.content {
            Content::Batch { first, .. } if call.target == target => Some(first),
            Content::Batch { .. } | Content::Inquiries(_) => None,
        });
        let has_receipts = routes.receipts_by.is_some();
        let open_from = oldest.unwrap_or(first).number;
        let call = self.add_call(target, Content::Batch { first, requests, sent_ns: time.mono_ns });
        Action::Send {
            call,
            target,
            batch: Batch { first, has_receipts, open_from, requests: long.unwrap_or_else(|| bytes.into()) },
            needs_sources,
        }
    }

    fn add_call(&mut self, target: Target, content: Content) -> CallId {
        self.next_call += 1;
        self.calls.push_back(Call { id: CallId(self.next_call), target, content, response: None });
        CallId(self.next_call)
    }
}
