//! Lets idle shards tick less often. Waking a thread costs far more than an idle tick's work.
//!
//! A shard *dozes* once nothing has happened to it for a while. Together, the dozing shards of a big node tick about as often as eight that
//! are awake. Any request, record or new map ends that at once.

use std::cell::Cell;

use carousel_node::limits::TICK;
use carousel_node::{ShardSender, ToShard};
use carousel_protocol::ShardId;
use carousel_runtime::mailbox::Sender;
use carousel_runtime::{LocalNotify, current};

use super::{Cores, Message, ShardHandle, either};

/// Longer than every timeout that a shard counts in ticks.
const IDLE_TICKS: u32 = 40;
const SHARDS_PER_TICK: u32 = 8;
/// The shortest and the longest pause. Expiry in the background is late by this much.
const TICKS_MIN: u32 = 4;
const TICKS_MAX: u32 = 10;

#[derive(Default)]
pub(super) struct Dozing {
    idle_ticks: Cell<u32>,
    /// See [`super::ShardGuard::activity`].
    activity: Cell<[u64; 6]>,
    alarm: LocalNotify,
}

/// How the control thread reaches a shard. A lease is no reason to wake one that sleeps.
pub(crate) fn control_sender(shard: ShardId, mailbox: Sender<Message>, cores: Cores) -> ShardSender {
    ShardSender::new(move |message| {
        if let ToShard::Lease { version, until_ns } = message
            // The mutex of a single shard is never released, so only its own thread may take it.
            && cores.count() > 1
            && let states = cores.clone().for_this_thread()
            && states.take_if_free(shard)
        {
            let mut state = states.lock(shard);
            // The first map, which may still be in the mailbox, drops earlier grants.
            if state.core.cluster().is_some() {
                state.core.control().grant_lease(version, until_ns);
                if !state.core.has_output() {
                    return;
                }
            }
        }
        mailbox.send(Message::Control(message));
    })
}

impl ShardHandle {
    /// Makes this thread tick at the usual rate.
    #[inline]
    pub(crate) fn stay_awake(&self) {
        if self.is_dozing() {
            self.node.liveness.shard(self.id).end_doze();
            self.dozing.alarm.set();
        }
        self.dozing.idle_ticks.set(0);
    }

    /// The same for the thread of a shard that has changed.
    pub(super) fn keep_awake(&self, shard: ShardId) {
        if self.node.liveness.shard(shard).is_dozing() {
            self.leave_to_owner(shard);
        }
    }

    #[inline]
    pub(super) fn is_dozing(&self) -> bool {
        self.dozing.idle_ticks.get() >= IDLE_TICKS
    }

    pub(super) async fn next_tick(&self) {
        let own = &self.dozing;
        let ticks = (u32::from(self.shard_count) / SHARDS_PER_TICK).clamp(TICKS_MIN, TICKS_MAX);
        let is_idle = {
            let shard = self.enter_own();
            let activity = shard.activity();
            own.activity.replace(activity) == activity && shard.core.stats().session_count() == 0
        };
        own.idle_ticks.update(|idle| if is_idle { idle.saturating_add(1) } else { 0 });
        if !self.is_dozing() {
            return current::sleep(TICK).await;
        }
        self.node.liveness.shard(self.id).doze(TICK * ticks);
        either(own.alarm.wait(), current::sleep(TICK * ticks)).await;
        self.node.liveness.shard(self.id).end_doze();
    }
}
