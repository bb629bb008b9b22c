//! Admits, executes and retries a request, for the clients of this node and for other nodes.

use carousel_commands::{Now, reply_nothing};
use carousel_node::LOADING;
use carousel_node::clients::PauseKind;
use carousel_protocol::command_table::Flags;
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::command::Scope;
use carousel_shard::receipts::Stamp;
use carousel_shard::{CommitWait, Consistency, Refusal, Request, Shard};

use super::command::may_visit;
use super::observe::note_flush;
use crate::worker::{Parked, ShardGuard, ShardHandle};

pub(super) const CANNOT_SAVE: &str = "MISCONF The last checkpoint has failed, and without a log a restart finds nothing newer: writes are refused \
until one succeeds. The server's log says why (setting stop-writes-on-bgsave-error)";

/// What decides whether the node admits a request.
#[derive(Clone, Copy)]
pub(crate) struct Needs {
    /// The flags of the request's command.
    pub(crate) flags: Flags,
    pub(crate) writes: bool,
    /// The mildest kind of `CLIENT PAUSE` that holds the request up.
    pub(crate) paused_by: Option<PauseKind>,
    /// The client's node will send the request again, maybe to another primary. So it waits here only for a while.
    pub(crate) is_relayed: bool,
}

impl Needs {
    /// The needs of a request on keys. A pause of all commands holds up only the reads of this node's clients, before they come here.
    #[inline]
    fn on_keys(flags: Flags, writes: bool, is_relayed: bool) -> Self {
        Self { flags, writes, paused_by: writes.then_some(PauseKind::Writes), is_relayed }
    }
}

/// Refuses a request if the node as a whole cannot execute it now.
#[inline]
pub(crate) fn admit(handle: &ShardHandle, now: Now, needs: Needs) -> Result<(), Refusal> {
    let node = &handle.node;
    let unavailable = |text: &str| Refusal::Unavailable(text.into());
    let is_paused =
        |mildest| node.pause.kind(now.unix_ms).is_some_and(|kind| kind == mildest || kind == PauseKind::All);
    if handle.is_node_loading() && !needs.flags.contains(Flags::LOADING) {
        let text = if needs.is_relayed { "LOADING The slot's primary is loading its data" } else { LOADING };
        return Err(unavailable(node.loading.obstacle().as_deref().unwrap_or(text)));
    }
    if node.scripts.running.is_busy() && !needs.flags.contains(Flags::ALLOW_BUSY) {
        return Err(unavailable(node.scripts.running.busy_error()));
    }
    if needs.paused_by.is_some_and(is_paused) {
        return Err(match needs.is_relayed {
            true => Refusal::Park("TRYAGAIN The slot's primary has paused writes".into()),
            false => Refusal::Locked,
        });
    }
    if needs.writes && node.cannot_save() {
        return Err(Refusal::NoStorage(CANNOT_SAVE.into()));
    }
    Ok(())
}

/// As [`admit`], for a request that has been relayed to this shard.
#[inline]
pub(crate) fn admit_relayed(
    handle: &ShardHandle,
    now: Now,
    shard: ShardId,
    slot: SlotId,
    writes: bool,
) -> Result<(), Refusal> {
    if handle.owner(slot) != shard {
        return Err(Refusal::Unavailable(
            "TRYAGAIN The primary has restarted with another number of shards".into(),
        ));
    }
    admit(handle, now, Needs::on_keys(Flags::NONE, writes, true))
}

/// What a command must respect, beside the state of its slot.
#[derive(Default)]
pub(crate) struct Terms<'a> {
    /// See [`carousel_shard::command::Caller::client`].
    pub(crate) client: u64,
    /// The client's own quorums.
    pub(crate) consistency: Consistency,
    /// Identifies a direct or relayed write, so that a retry takes effect once.
    pub(crate) stamp: Option<&'a mut Stamp>,
    /// See [`Needs::is_relayed`].
    pub(crate) is_relayed: bool,
    /// The command is refused while it should [wait for an offer](carousel_shard::blocking::Blocked::offers_before).
    pub(crate) follows_offers: bool,
    /// See [`carousel_shard::blocking::Blocked::would_overtake`].
    pub(crate) waiter: Option<u64>,
}

/// Executes a command on keys if nothing holds it up. Appends its reply, and gives `wait` what that waits for. Returns the shard as the
/// command has left it.
///
/// # Errors
/// Nothing was executed. [`Refusal::NotAlone`] also means that the command is too slow for another thread's shard. If the refusal
/// waits, [`ShardHandle::woken`] completes when it is worth trying again.
#[inline]
#[expect(clippy::too_many_arguments, reason = "callers have these apart, and each has a type of its own")]
pub(crate) fn attempt<'a>(
    handle: &'a ShardHandle,
    now: Now,
    shard: ShardId,
    scope: Scope,
    request: Request<'_>,
    terms: Terms<'_>,
    out: &mut Vec<u8>,
    wait: impl FnMut(CommitWait),
) -> Result<ShardGuard<'a>, Refusal> {
    let Terms { client, consistency, stamp, is_relayed, follows_offers, waiter } = terms;
    let spec = request.spec;
    let command = request.command();
    let needs_primary = scope == Scope::Slot && !consistency.reads_at_replicas;
    let mut shard = handle.enter_for(shard, needs_primary.then_some(request.slot))?;
    // The request is admitted under the mutex, because a pause that begins meanwhile checks each shard only once.
    match is_relayed {
        true => admit_relayed(handle, now, shard.id, request.slot, spec.may_write())?,
        false => admit(handle, now, Needs::on_keys(spec.flags, spec.may_write(), false))?,
    }
    if !shard.is_own() && !may_visit(&shard, command) {
        return Err(Refusal::NotAlone);
    }
    let (core, log) = shard.core_and_log();
    let has_offers = core.blocked.has_offers();
    let executed = if has_offers && follows_offers && !core.blocked.offers_before(command, waiter).is_empty()
    {
        Err(Refusal::Locked)
    } else if has_offers && core.blocked.would_overtake(&core.tables, now, command, waiter) {
        reply_nothing(spec, &mut ReplyWriter::new(out, request.version));
        Ok(())
    } else {
        let reserve_log = |bytes| log.reserve(bytes);
        let execute =
            |core: &mut Shard| core.execute_in(now, scope, request, consistency, out, reserve_log, wait);
        core.on_behalf_of(client, |core| core.with_stamp(request.slot, stamp, execute))
    };
    match &executed {
        Ok(()) => note_flush(handle, spec),
        Err(refusal) if refusal.waits() => shard.await_news(),
        Err(_) => {}
    }
    executed.map(|()| shard)
}

/// For how long a refused request waits.
pub(crate) enum Patience {
    /// For as long as its refusal allows. The value is the wait so far.
    OfClient(Option<Parked>),
    /// Until this time. The request then goes back to its client's node.
    Until(u64),
}

impl Patience {
    /// Returns the refusal if it is final.
    pub(crate) fn check(&mut self, handle: &ShardHandle, refusal: Refusal) -> Result<(), Refusal> {
        let waits = match self {
            Self::OfClient(parked) => handle.may_wait(parked, &refusal),
            Self::Until(until_ns) => refusal.waits() && handle.now().mono_ns < *until_ns,
        };
        if waits { Ok(()) } else { Err(refusal) }
    }

    /// Repeats an attempt whenever that is worth it, until it succeeds or its refusal is final. No attempt is made after the deadline,
    /// except the first.
    pub(crate) async fn retry<T>(
        mut self,
        handle: &ShardHandle,
        mut attempt: impl FnMut() -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        loop {
            let refusal = match attempt() {
                Ok(result) => return Ok(result),
                Err(refusal) => refusal,
            };
            self.check(handle, refusal.clone())?;
            handle.woken().await;
            if matches!(self, Self::Until(_)) {
                self.check(handle, refusal)?;
            }
        }
    }
}
