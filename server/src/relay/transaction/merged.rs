//! Runs transactions over several slots that wait for the same keys as one. See [`Lanes`].

use std::rc::Rc;

use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::{Entered, LaneId, Lanes, Outcome, Traits, Transaction};
use futures::channel::oneshot;

use super::across::{Ended, SHUTTING_DOWN};
use crate::execute::observe::Observer;
use crate::relay::Router;
use crate::worker::Since;

/// The lanes of one thread.
pub(crate) type Waiting = Lanes<Member>;

/// A transaction in a lane.
pub(crate) struct Member {
    caller: Caller,
    commands: Vec<OwnedCommand>,
    since: Since,
    reply: oneshot::Sender<Ended>,
}

impl Router {
    /// Coordinates a transaction without conditions.
    pub(super) async fn coordinate_merged(
        self: &Rc<Self>,
        client: &(Caller, Observer),
        commands: Vec<OwnedCommand>,
    ) -> Ended {
        let handle = &self.handle;
        let caller = client.0;
        let traits = (commands.iter().any(|command| command.spec.may_write())
            && self.are_served(&commands)
            && !client.1.is_tracking()
            // A merged transaction has the author of its first member.
            && caller.client == 0)
            .then(|| {
                Traits::of(&commands, (caller.user, caller.version), handle.enter_own().core.tables.hasher())
            });
        let Some(traits) = traits.flatten() else {
            let transaction = Transaction::new(commands, Vec::new(), caller.version);
            return self.coordinate(client, transaction, None, 0).await;
        };
        let (reply, outcome) = oneshot::channel();
        let member = Member { caller, commands, since: handle.since_now(), reply };
        let entered = self.lanes.borrow_mut().enter(traits, member);
        if let Entered::Runs(lane, member) = entered {
            handle.start(self.clone().run_lane(lane, member));
        }
        outcome.await.unwrap_or_else(|_| Outcome::Unknown(SHUTTING_DOWN.into()).into())
    }

    /// A transaction on a slot without a primary would hold up the others of its lane.
    fn are_served(&self, commands: &[OwnedCommand]) -> bool {
        let routes = self.routes();
        routes.are_complete
            || commands.iter().flat_map(OwnedCommand::slots).all(|slot| routes.target(slot).is_ok())
    }

    async fn run_lane(self: Rc<Self>, lane: LaneId, first: Member) {
        let mut members = vec![first];
        while !members.is_empty() {
            if !self.run_as_one(members).await {
                let waiting = self.lanes.borrow_mut().close(lane);
                return waiting.into_iter().for_each(|member| self.run_alone(member));
            }
            members = self.lanes.borrow_mut().next(lane);
        }
    }

    /// Returns whether they were executed.
    async fn run_as_one(self: &Rc<Self>, mut members: Vec<Member>) -> bool {
        let caller = members[0].caller;
        let waited_ns = self.handle.waited_ns(members[0].since);
        let commands = match &mut members[..] {
            [only] => std::mem::take(&mut only.commands),
            several => several.iter().flat_map(|member| member.commands.clone()).collect(),
        };
        let transaction = Transaction::new(commands, Vec::new(), caller.version);
        let Ended { outcome, aborts_exec, observed, slots, mut on_copies } =
            self.coordinate(&(caller, Observer::default()), transaction, None, waited_ns).await;
        let is_executed = matches!(outcome, Outcome::Executed(_));
        match outcome {
            outcome if members.len() == 1 => {
                _ = members.swap_remove(0).reply.send(Ended {
                    outcome,
                    aborts_exec,
                    observed,
                    slots,
                    on_copies,
                })
            }
            Outcome::Executed(replies) => {
                let mut results = replies.into_iter().zip(observed);
                on_copies.copied_bytes /= members.len() as u64;
                for Member { commands, reply, .. } in members {
                    let (replies, observed) = results.by_ref().take(commands.len()).unzip();
                    let on_copies = on_copies.clone();
                    let _ = reply.send(Ended {
                        aborts_exec,
                        observed,
                        on_copies,
                        ..Outcome::Executed(replies).into()
                    });
                }
            }
            Outcome::Unknown(text) => {
                members
                    .into_iter()
                    .for_each(|member| _ = member.reply.send(Outcome::Unknown(text.clone()).into()));
            }
            // Nothing was executed, perhaps because of one member, or because together they exceed a limit.
            Outcome::Refused(_) | Outcome::Failed | Outcome::Batch(_) => {
                members.into_iter().for_each(|member| self.run_alone(member));
            }
        }
        is_executed
    }

    fn run_alone(self: &Rc<Self>, Member { caller, commands, since, reply }: Member) {
        let this = self.clone();
        let transaction = Transaction::new(commands, Vec::new(), caller.version);
        self.handle.start(async move {
            let _ = reply.send(
                this.coordinate(
                    &(caller, Observer::default()),
                    transaction,
                    None,
                    this.handle.waited_ns(since),
                )
                .await,
            );
        });
    }
}
