//! A write on one slot as the proxy port sends it: with a ticket, and again only if it is known to have taken no effect.

use carousel_protocol::{Epoch, SlotId};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::{Answer, Blob, Delivery, Outcome};
use carousel_shard::receipts::{Inquiry, Settled, Ticket};

use super::transport::Request;
use crate::coordination::Tally;

/// What its driver does next.
pub enum Move {
    Send(Request),
    Pause,
    End(Outcome),
}

/// See the module.
pub struct SettledWrite {
    command: OwnedCommand,
    until_ns: u64,
    sends: u64,
    /// The last sending and its time, until its fate is known.
    open: Option<(Inquiry, u64)>,
    is_asking: bool,
}

/// The transport carries an inquiry's answer as replies: how far back it reaches, and the write's reply if there is one.
pub fn answer_of(settled: Settled) -> Answer {
    let replies = settled.replies.into_iter().map(|(_, reply)| reply);
    Answer::Replies([Blob(settled.covered_ns.to_le_bytes().into())].into_iter().chain(replies).collect())
}

impl SettledWrite {
    pub fn new(command: OwnedCommand, until_ns: u64) -> Self {
        Self { command, until_ns, sends: 0, open: None, is_asking: false }
    }

    pub fn slot(&self) -> SlotId {
        self.command.slots()[0]
    }

    /// `result` is that of its last request, if it has just made one. `epochs` are the slot's and the last, by its node's map.
    pub fn next(
        &mut self,
        (origin, now_ns): (u64, u64),
        result: Option<Option<Delivery>>,
        epochs: (Epoch, Epoch),
        tally: &mut Tally,
    ) -> Move {
        match (result, self.is_asking) {
            (Some(Some(Ok(Answer::Replies(mut replies)))), true) => {
                let covered_ns = u64::from_le_bytes(replies.remove(0).0.try_into().expect("a time"));
                let (_, sent_ns) = self.open.as_ref().expect("it has asked");
                if let Some(reply) = replies.pop() {
                    tally.add("writes settled as executed", true);
                    return Move::End(Outcome::Executed(vec![reply.0]));
                }
                if !(Settled { replies: Vec::new(), covered_ns }).is_complete(now_ns - sent_ns) {
                    return Move::End(Outcome::Unknown("its receipt may be forgotten".into()));
                }
                tally.add("writes settled as not executed", true);
                self.open = None;
                Move::Pause
            }
            (Some(Some(Ok(Answer::Replies(replies)))), false) => {
                Move::End(Outcome::Executed(replies.into_iter().map(|reply| reply.0).collect()))
            }
            (Some(Some(Ok(Answer::Refused(text)))), false) => Move::End(Outcome::Refused(text)),
            (Some(Some(Err(lost))), false) if !lost.is_uncertain => {
                self.open = None;
                Move::Pause
            }
            (Some(_), _) => Move::Pause,
            (None, _) if now_ns >= self.until_ns => Move::End(match self.open {
                Some(_) => Outcome::Unknown("no answer".into()),
                None => Outcome::Refused("TRYAGAIN no primary".into()),
            }),
            (None, _) => Move::Send(self.request((origin, now_ns), epochs)),
        }
    }

    fn request(&mut self, (origin, now_ns): (u64, u64), (epoch, last_epoch): (Epoch, Epoch)) -> Request {
        self.is_asking = self.open.is_some();
        if let Some((inquiry, _)) = &self.open {
            return Request::Settle(inquiry.clone());
        }
        self.sends += 1;
        let first = Ticket { origin, number: self.sends, epoch: last_epoch };
        self.open = Some((Inquiry { slot: self.slot(), epoch, first, count: 1 }, now_ns));
        Request::Ticketed(first, self.command.clone())
    }
}
