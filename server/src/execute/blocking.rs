//! Executes a blocking command on this node. If it finds nothing, it waits in the queues of its keys, which their shards serve.

use std::collections::BTreeSet;
use std::future::{Future, pending};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use carousel_commands::{Now, awaited_keys, must_wait, reply_still_waiting};
use carousel_node::clients::Client;
use carousel_protocol::ShardId;
use carousel_protocol::resp::Version;
use carousel_runtime::current;
use carousel_shard::blocking::{Claim, Waiter};
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::{CommitWait, Refusal};
use futures::StreamExt as _;
use futures::channel::mpsc::{UnboundedReceiver, unbounded};
use futures::future::{Either, select};

use super::attempt::{Terms, attempt};
use super::transaction::Transaction;
use super::transaction::footprint::Footprint;
use super::{Executed, reply_of};
use crate::plan::OneShard;
use crate::worker::blocking::Wakeup;
use crate::worker::{KeptShard, ShardHandle, Waits};

/// A command that was delayed for at most this long, by locks or earlier requests, counts as executed on arrival.
pub(crate) const AT_ONCE_NS: u64 = 10_000_000;

/// A reply's buffer starts with room for a short element.
const REPLY_BYTES: usize = 320;

/// Whether the client of a delayed command has disconnected, and so must not take an element. A command that runs on
/// arrival executes even if the client has closed its side.
pub(crate) fn has_gone(client: &Client, since_ns: u64, now: Now) -> bool {
    now.mono_ns > since_ns + AT_ONCE_NS && !client.is_there()
}

/// When a timeout that begins now ends.
pub(crate) fn deadline_ns(now: Now, timeout_ms: Option<u64>) -> Option<u64> {
    timeout_ms?.checked_mul(1_000_000)?.checked_add(now.mono_ns)
}

/// Completes at a monotonic time, or never.
pub(crate) async fn sleep_until(handle: &ShardHandle, until_ns: Option<u64>) {
    match until_ns {
        Some(ns) => current::sleep(Duration::from_nanos(ns.saturating_sub(handle.now().mono_ns))).await,
        None => pending().await,
    }
}

/// The reply to a command whose time is over.
pub(crate) fn timeout_reply(command: &OwnedCommand, version: Version) -> Vec<u8> {
    // Also for a move, although its non-blocking nil is a null string.
    reply_of(version, |out| {
        if command.spec.is_coordination() {
            reply_still_waiting(command.spec, command.argv(), out)
        } else {
            out.null_array()
        }
    })
}

/// The result of executing a blocking command.
pub(crate) enum Began {
    Served(Executed),
    Blocked(Wait),
}

/// Executes a command on one shard, or blocks its client.
///
/// # Errors
/// As [`attempt`].
pub(crate) fn try_begin(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    claim: &Claim,
    command: &OwnedCommand,
    OneShard { shard: owner, scope, slot }: OneShard,
    terms: Terms<'_>,
) -> Result<Began, Refusal> {
    let stamp = terms.stamp.as_deref().cloned();
    let mut reply = Vec::with_capacity(REPLY_BYTES);
    let mut waits = Waits::new();
    let request = caller.request(command.spec, slot, command.argv());
    let terms = Terms { client: caller.client, ..terms };
    let add_wait = |wait| {
        if wait != CommitWait::None {
            waits.push((owner, wait));
        }
    };
    let shard = attempt(handle, handle.now(), owner, scope, request, terms, &mut reply, add_wait)?;
    if !must_wait(command.spec, &reply, caller.version) {
        return Ok(Began::Served(Executed { reply, waits }));
    }
    let kept = KeptShard::new(handle, shard);
    let mut wait = Wait::new(handle, claim, command, caller.version, vec![owner]);
    wait.seen = waits;
    if let Some(stamp) = stamp {
        kept.enter().core.blocked.set_stamp(wait.id, stamp);
    }
    Ok(Began::Blocked(wait))
}

/// As [`try_begin`], under the locks of the command's slots. `None` if the client has left during the wait for them.
pub(crate) async fn begin(
    handle: &Rc<ShardHandle>,
    caller: Caller,
    claim: &Claim,
    command: &OwnedCommand,
    is_gone: impl Fn() -> bool,
) -> Result<Option<Began>, Refusal> {
    let footprint = Footprint::of_command(handle, command.spec, command.argv()).with_locks();
    let mut transaction = Transaction::begin(handle, caller, footprint).await?;
    let argv = command.argv();
    let keys =
        awaited_keys(command.spec, argv).take(if command.spec.is_coordination() { 1 } else { usize::MAX });
    let shards: BTreeSet<_> =
        keys.map(|index| handle.owner(command.database.slot_of(argv.get(index)))).collect();
    if is_gone() {
        drop(transaction.finish());
        return Ok(None);
    }
    let reply = transaction.reply_to(command);
    if !must_wait(command.spec, &reply, caller.version) {
        return Ok(Some(Began::Served(Executed { reply, waits: transaction.finish() })));
    }
    let wait = Wait::new(handle, claim, command, caller.version, Vec::from_iter(shards));
    drop(transaction.finish());
    Ok(Some(Began::Blocked(wait)))
}

/// A blocked client's places in the queues of its keys. Dropping it takes the client out of them.
pub(crate) struct Wait {
    handle: Rc<ShardHandle>,
    id: u64,
    pub(crate) claim: Claim,
    /// The commits of the state in which [`try_begin`] has found nothing.
    seen: Waits,
    wakeups: UnboundedReceiver<Wakeup>,
    /// The shards in whose queues the client still is.
    shards: Vec<ShardId>,
    is_coordination: bool,
}

impl Wait {
    /// Queues the client. The caller has kept the keys' shard, or has had their slots locked, since the command found nothing.
    fn new(
        handle: &Rc<ShardHandle>,
        claim: &Claim,
        command: &OwnedCommand,
        version: Version,
        shards: Vec<ShardId>,
    ) -> Self {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let id = LAST_ID.fetch_add(1, Ordering::Relaxed);
        let is_coordination = command.spec.is_coordination();
        let whole = (shards.len() > 1).then(|| Arc::new(command.clone()));
        let (wakeup, wakeups) = unbounded();
        for &shard in &shards {
            let is_own = |key: &[u8]| handle.owner(command.database.slot_of(key)) == shard;
            let request = if whole.is_some() { command.waiting_on(is_own) } else { command.clone() };
            let waiter =
                Waiter { connection: id, claim: claim.clone(), request, whole: whole.clone(), version };
            let mut shard = handle.enter(shard);
            shard.blocked_clients.insert(id, wakeup.clone());
            shard.core.blocking().block(waiter);
        }
        let (handle, claim) = (handle.clone(), claim.clone());
        Self { handle, id, claim, seen: Waits::new(), wakeups, shards, is_coordination }
    }

    /// Takes the client out of the queues. Returns the commits that the reply of a timeout must wait for.
    pub(crate) fn end(mut self) -> Waits {
        std::mem::take(&mut self.seen)
    }

    /// Waits until the client is served. `None` if `end` completes first. It never returns once `CLIENT UNBLOCK` has the claim.
    pub(crate) async fn served(
        &mut self,
        end: impl Future<Output = ()>,
    ) -> Option<Result<Executed, Refusal>> {
        let wakeup = match (select(self.wakeups.next(), pin!(end)).await, self.shards.first()) {
            (Either::Left((wakeup, _)), _) => wakeup,
            // The reply depends on the slot's state and waits for its commit, so the shard makes it.
            (Either::Right((_, wakeup)), Some(&shard)) if self.is_coordination => {
                self.handle.enter_when_free(shard).await.time_out(self.id);
                wakeup.await
            }
            (Either::Right(_), _) if self.claim.take() => None,
            (Either::Right((_, wakeup)), _) => wakeup.await,
        };
        if wakeup.is_some() && self.shards.len() == 1 {
            self.shards.clear();
        }
        let Wakeup { reply, waits, refusal, .. } = wakeup?;
        Some(match refusal {
            Some(refusal) => Err(refusal),
            None => Ok(Executed { reply, waits }),
        })
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.shards.iter().for_each(|shard| self.handle.unblock(*shard, self.id));
    }
}
