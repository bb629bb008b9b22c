//! Executes the commands and scripts of a transaction over several slots, on copies of their keys.

use std::collections::BTreeMap;
use std::rc::Rc;

use carousel_commands::Now;
use carousel_node::metrics::UsedPrefixes;
use carousel_protocol::{Database, SlotId};
use carousel_relay::report::Report;
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::distributed::{Action, Answer, BYTES_MAX, Computation, Computed, Workspace};
use futures::future::LocalBoxFuture;

use super::exec::{run_steps, steps_on};
use crate::execute::context::{Context, Keyspace, Restart};
use crate::execute::observe::{Observer, wanted};
use crate::plan::Target;
use crate::worker::ShardHandle;

/// How long the scripts of one transaction may run. Their keys are held meanwhile.
const RUN_NS_MAX: u64 = 1_000_000_000;

/// The same for a run that takes undeclared keys for missing. It may wait for one of them in a loop.
const GUESS_NS_MAX: u64 = 100_000_000;

/// Reads keys at their primaries, and returns the answers that it gets.
pub(crate) type Fetch =
    Box<dyn Fn(Vec<(SlotId, Action)>) -> LocalBoxFuture<'static, BTreeMap<SlotId, Answer>>>;

/// See [`count_copies`].
const HINT_BYTES: u64 = 64 << 20;

const TOO_SLOW: &str = carousel_shard::sharding_error!(
    "LIMIT A script over several slots may run for at most 1 s. Nothing was changed"
);
const REPLIES_TOO_LONG: &str = "LIMIT The replies exceed client-output-buffer-limit. Nothing was changed";
const MESSAGES_TOO_LONG: &str = carousel_shard::sharding_error!(
    "LIMIT A script over several slots may publish at most 64 MiB. Nothing was changed"
);

/// The copied keys, and what has been done to them.
pub(crate) struct Copies {
    pub(crate) workspace: Workspace,
    /// The prefixes of the keys that scripts have used, declared or not.
    pub(crate) prefixes: UsedPrefixes,
    /// See [`Computation::time`].
    pub(crate) time: Option<Now>,
    /// The seed of the next script's `math.random`.
    seed: u64,
    messages: Vec<OwnedCommand>,
    message_bytes: usize,
    until_ns: u64,
    fetch: Fetch,
}

/// What counts only if the transaction commits.
#[derive(Default)]
pub(crate) struct Tentative {
    /// The scripts' `PUBLISH` commands.
    pub(crate) messages: Vec<OwnedCommand>,
    /// Each command with its nanoseconds, and the report on the commands inside it.
    pub(crate) commands: Vec<(OwnedCommand, u64, Report)>,
    /// See [`Copies::prefixes`].
    pub(crate) prefixes: UsedPrefixes,
}

pub(crate) async fn compute(
    handle: &Rc<ShardHandle>,
    (caller, observer): (Caller, &Observer),
    mut computation: Computation,
    fetch: Fetch,
) -> (Computed, Tentative) {
    count_copies(handle, &computation.commands, computation.copied_bytes());
    let workspace = handle.enter_own().core.transactions().workspace(handle.now(), &mut computation);
    let copies = Copies {
        workspace,
        prefixes: UsedPrefixes::default(),
        time: computation.time,
        seed: computation.seed,
        messages: Vec::new(),
        message_bytes: 0,
        until_ns: handle.now().mono_ns + RUN_NS_MAX,
        fetch,
    };
    let client = (Caller { version: computation.version, ..caller }, &observer.reporting(wanted(handle)));
    let context = Context::new(handle, client, Keyspace::Copied(Box::new(copies)), Restart::ByRelay);
    let mut replies = Vec::new();
    let mut commands = Vec::new();
    let mut reply_bytes = 0;
    let keep = |context: &mut Context, command, (out, _): (&mut Vec<u8>, usize), spent_ns| {
        reply_bytes += out.len();
        if let Keyspace::Copied(copies) = &mut context.keyspace
            && reply_bytes > handle.settings().output_bytes_max
        {
            copies.workspace.refuse(REPLIES_TOO_LONG);
        }
        replies.push(std::mem::take(out));
        commands.push((command, spent_ns, context.observer.take_report()));
    };
    let steps = steps_on(computation.commands, Target::Several);
    let Keyspace::Copied(mut copies) =
        run_steps(context, steps, (None, None), &mut Vec::new(), keep).await.keyspace
    else {
        unreachable!("it stays")
    };
    // After a change of mode, the keys are not where they were looked for. A change waits only for the requests of its databases.
    let modes = &handle.node.map().state.databases;
    // A frozen piece may already be switched on other nodes.
    let has_changed =
        |database: &Database| modes.route(*database) != *database || modes.is_frozen(database.get());
    if let Some(database) = copies.workspace.databases().iter().copied().find(has_changed) {
        copies.workspace.refuse(&Refusal::ModeChange(database).into_text());
    }
    let tentative = Tentative { messages: copies.messages, commands, prefixes: copies.prefixes };
    (copies.workspace.finish(replies), tentative)
}

impl Copies {
    /// The first state of a script's `math.random`.
    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.rotate_left(17).wrapping_add(1);
        self.seed
    }

    /// Keeps a script's message for the commit.
    pub(crate) fn publish(&mut self, command: OwnedCommand) {
        self.message_bytes += command.memory_bytes();
        if self.message_bytes > BYTES_MAX {
            self.workspace.refuse(MESSAGES_TOO_LONG)
        } else {
            self.messages.push(command)
        }
    }

    /// Fetches the undeclared keys of a script's next command, if the workspace wants their values.
    pub(crate) async fn fetch_for(&mut self, handle: &ShardHandle, command: &OwnedCommand) {
        let steps = self.workspace.keys_to_fetch(command);
        if !steps.is_empty() {
            for (slot, answer) in (self.fetch)(steps).await {
                self.workspace.add_fetched(slot, &answer);
            }
            self.check_time(handle.now().mono_ns);
        }
    }

    pub(crate) fn check_time(&mut self, now_ns: u64) {
        if self.workspace.is_guessing() {
            self.until_ns = self.until_ns.min(now_ns + GUESS_NS_MAX);
        }
        if now_ns > self.until_ns {
            self.workspace.refuse(TOO_SLOW);
        }
    }
}

/// Counts the copied bytes, and logs a hint when their total reaches [`HINT_BYTES`] and each time it has doubled.
pub(crate) fn count_copies(handle: &ShardHandle, commands: &[OwnedCommand], bytes: usize) {
    let counter = &handle.metrics.transaction_copied_bytes;
    let bytes = bytes as u64;
    let before = counter.get();
    counter.add(bytes);
    if let Some(command) = commands.first()
        && (before + bytes) / HINT_BYTES > 0
        && (before / HINT_BYTES).checked_ilog2() != ((before + bytes) / HINT_BYTES).checked_ilog2()
    {
        tracing::warn!(
            "Scripts and commands over several slots have copied {} MiB of values, most recently {} in database {}. \
             To avoid copies, give their keys the same hash tag, or use an unsharded database (cluster-admin database unshard)",
            (before + bytes) >> 20,
            command.spec.name.to_uppercase(),
            command.database,
        );
    }
}
