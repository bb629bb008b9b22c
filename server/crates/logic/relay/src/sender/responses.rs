//! Takes responses, in any order. A second response to a call, or one to an abandoned call, is ignored.

use std::collections::BTreeMap;
use std::rc::Rc;

use carousel_protocol::SlotId;
use carousel_shard::receipts::{Inquiry, Settled, Ticket};

use super::{
    BUFFER_BYTES_KEPT, CallId, Content, Fate, RequestId, Sender, State, TASKS, Time, outcome_unknown,
};
use crate::order::Reach;
use crate::routes::{NO_ANSWER, Routes, Target, not_served};
use crate::settle::{Doubt, Verdict};
use crate::wire::{Status, next_result};

pub(super) enum Response {
    Results(Vec<u8>),
    /// The first request has this reply, and the others no result.
    Reply(Vec<u8>),
    Settled(Vec<Option<Settled>>),
    Lost {
        is_uncertain: bool,
    },
}

/// Results from a link's buffer. A reply that comes alone has a buffer to itself, which can [go on](Sender::pop_answer_to) to the socket.
pub struct CopiedResults(Response);

impl From<&[u8]> for CopiedResults {
    #[inline]
    fn from(results: &[u8]) -> Self {
        let mut rest = results;
        Self(match next_result(&mut rest) {
            Some((Status::Answered, reply)) if rest.is_empty() => Response::Reply(reply.into()),
            _ => Response::Results(results.into()),
        })
    }
}

impl Sender {
    /// This node has executed all requests of a batch. Their results will follow.
    pub fn on_executed(&mut self, call: CallId) {
        let call = self.calls.iter().rfind(|own| own.id == call);
        if let Some(Content::Batch { requests, .. }) = call.map(|call| &call.content) {
            requests.iter().for_each(|id| self.entries[id.0 - self.first].state = State::Executed);
        }
    }

    /// The response to a batch.
    #[inline]
    pub fn on_results(&mut self, time: Time, call: CallId, results: Vec<u8>) {
        self.on_response(time, call, Response::Results(results));
    }

    /// As [`Self::on_results`].
    #[inline]
    pub fn on_copied_results(&mut self, time: Time, call: CallId, results: CopiedResults) {
        self.on_response(time, call, results.0);
    }

    /// The response to inquiries.
    pub fn on_receipts(&mut self, time: Time, call: CallId, answers: Vec<Option<Settled>>) {
        self.on_response(time, call, Response::Settled(answers));
    }

    /// A call's link has been closed. With `is_uncertain`, the call may have arrived, or may still arrive.
    pub fn on_lost(&mut self, time: Time, call: CallId, is_uncertain: bool) {
        self.on_response(time, call, Response::Lost { is_uncertain });
    }

    /// The driver has executed a request, or its sequel.
    pub fn on_finished(&mut self, id: RequestId, reply: Vec<u8>) {
        self.entry(id).is_unpublished = false;
        if self.entry(id).reach != Reach::Message {
            self.tasks -= 1;
            self.tasks_max = if reply.len() > BUFFER_BYTES_KEPT {
                TASKS.start
            } else {
                (self.tasks_max + 1).min(TASKS.end)
            };
        }
        self.answer_with(id, Fate::Replied, reply);
    }

    /// A request may have been executed with this ticket, which is from these routes, and not before `sent_ns`.
    pub fn doubt(&mut self, time: Time, id: RequestId, ticket: Ticket, routes: &Routes, sent_ns: u64) {
        self.set_back(id, State::Uncertain(ticket.number));
        let entry = &self.entries[id.0 - self.first];
        let slot = entry.slot();
        let since_ns = entry.since_ns.unwrap_or(time.counted_ns);
        let doubt = self.doubts.entry(slot).or_insert_with(|| {
            let run = routes.receipts_by.as_ref().and_then(|state| state.slots.run_of(slot));
            let inquiry = run.map(|run| Inquiry { slot, epoch: run.epoch, first: ticket, count: 0 });
            Doubt { inquiry, last_write: None, write_quorum: None, sent_ns, since_ns, was_asked: false }
        });
        if let Some(inquiry) = &mut doubt.inquiry {
            inquiry.count = ticket.number - inquiry.first.number + 1 + u64::from(entry.traits.queued);
        }
        doubt.last_write = doubt.last_write.max(entry.traits.writes.then_some(ticket.number));
        doubt.write_quorum = doubt.write_quorum.max(entry.traits.write_quorum);
        self.is_draining = true;
    }

    fn on_response(&mut self, time: Time, call: CallId, response: Response) {
        let Some(call) = self.calls.iter_mut().find(|own| own.id == call) else { return };
        call.response.get_or_insert(response);
        let target = call.target;
        self.use_responses(time, target);
    }

    pub(super) fn use_responses(&mut self, time: Time, target: Target) {
        while self.direct.count == 0
            && let Some(at) = self.calls.iter().position(|call| call.target == target)
            && let Some(response) = self.calls[at].response.take()
        {
            let call = if at == 0 { self.calls.pop_front() } else { self.calls.remove(at) };
            match (call.expect("just found").content, response) {
                (Content::Batch { first, requests, sent_ns }, response) => {
                    self.use_results(time, (first, sent_ns), &requests, response)
                }
                (Content::Inquiries(slots), Response::Settled(answers)) => {
                    self.end_doubts(
                        time,
                        slots.into_iter().zip(answers).filter(|(_, answer)| answer.is_some()),
                    );
                    self.is_pause_due |= !self.doubts.is_empty();
                }
                (
                    Content::Inquiries(_),
                    Response::Results(_) | Response::Reply(_) | Response::Lost { .. },
                ) => self.is_pause_due = true,
            }
        }
    }

    fn use_results(
        &mut self,
        time: Time,
        (mut ticket, sent_ns): (Ticket, u64),
        requests: &[RequestId],
        response: Response,
    ) {
        let mut is_bare = matches!(response, Response::Reply(_));
        let (results, otherwise) = match response {
            Response::Results(results) | Response::Reply(results) => (Rc::new(results), Status::Uncertain),
            Response::Lost { is_uncertain: false } => (Rc::default(), Status::Refused),
            Response::Lost { is_uncertain: true } | Response::Settled(_) => {
                (Rc::default(), Status::Uncertain)
            }
        };
        let mut rest = &results[..];
        for &id in requests {
            let (status, bytes) = match std::mem::take(&mut is_bare) {
                true => (Status::Answered, std::mem::take(&mut rest)),
                false => next_result(&mut rest).unwrap_or((otherwise, &[])),
            };
            let slot = self.entry(id).slot();
            let queued = self.entry(id).traits.queued;
            let end = results.len() - rest.len();
            self.is_draining |= status != Status::Answered;
            match status {
                Status::Answered if !self.doubts.contains_key(&slot) => {
                    self.answer(id, Fate::Replied, (results.clone(), end - bytes.len()..end))
                }
                // A reply does not count while an earlier request of its slot may have to be sent again.
                Status::Answered | Status::Uncertain => {
                    let routes = self.routes.clone().expect("a call has routes");
                    self.doubt(time, id, ticket, &routes, sent_ns);
                }
                Status::Refused if bytes.is_empty() => {
                    self.retry_or_fail(id, time, || not_served(slot, NO_ANSWER))
                }
                Status::Refused => self.retry_or_fail(id, time, || String::from_utf8_lossy(bytes).into()),
                Status::Deferred => {
                    self.entry(id).since_ns = Some(time.counted_ns);
                    self.set_back(id, State::Waiting);
                }
                Status::NeedsOtherSlots => {
                    (self.entry(id).reach, self.has_widened) = (Reach::Any, true);
                    self.set_back(id, State::Waiting);
                }
            }
            ticket.number += 1 + u64::from(queued);
        }
    }

    /// Decides on the requests of these slots, each with its primary's answer if there is one.
    pub(super) fn end_doubts(
        &mut self,
        time: Time,
        ended: impl IntoIterator<Item = (SlotId, Option<Settled>)>,
    ) {
        let end = |(slot, settled)| Some((slot, self.doubts.remove(&slot)?.end(settled, time.mono_ns)));
        let findings: BTreeMap<_, _> = ended.into_iter().filter_map(end).collect();
        for id in (self.first..self.first + self.entries.len()).map(RequestId) {
            let entry = self.entry(id);
            let State::Uncertain(number) = entry.state else { continue };
            let slot = entry.slot();
            match findings.get(&slot).map(|finding| finding.verdict(number, entry.traits.queued)) {
                None => {}
                Some(Verdict::Reply(reply)) => {
                    entry.is_unpublished = entry.traits.carries_messages;
                    self.answer_with(id, Fate::Replied, reply);
                }
                Some(Verdict::SendAgain) => self.retry_or_fail(id, time, || not_served(slot, NO_ANSWER)),
                Some(Verdict::Unknown) => self.fail(id, Fate::Unknown, &outcome_unknown(slot)),
            }
        }
    }
}
