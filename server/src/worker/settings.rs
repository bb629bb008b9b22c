//! Brings the node's settings to a thread, and from there to the shards that it enters.

use std::rc::Rc;

use carousel_cluster::planted::planted_limit;
use carousel_node::limits;
use carousel_settings::{CrossSlot, Settings};
use carousel_shard::read_lease::{LEASE_NS_MAX, LeaseRules, READS_MIN};

use super::timing::TimingSettings;
use super::{ShardGuard, ShardHandle};

/// A thread's copy of the settings that requests need. Reading it touches no memory of other threads.
#[derive(Clone, Copy, Default)]
pub(crate) struct CachedSettings {
    /// The version of the node's settings that it was made from.
    pub(crate) version: u64,
    pub(crate) timing: TimingSettings,
    /// How long a request waits for a slot that is being handed over.
    pub(super) park_ns: u64,
    /// How long a reply waits for its commit.
    pub(crate) commit_timeout_ns: u64,
    /// Most bytes of an argument.
    pub(crate) bulk_bytes_max: usize,
    /// Most bytes of a client's unexecuted input.
    pub(crate) input_bytes_max: usize,
    /// Most bytes of a client's unsent replies.
    pub(crate) output_bytes_max: usize,
    /// `maxmemory-clients`.
    pub(crate) clients_bytes_max: Option<usize>,
    /// `client-output-buffer-limit` has a hard limit for normal clients.
    pub(crate) has_hard_output_limit: bool,
    pub(super) has_soft_output_limit: bool,
    pub(crate) has_password: bool,
    pub(crate) has_local_reads: bool,
    pub(crate) syncs_every_write: bool,
    pub(super) has_memory_limit: bool,
    pub(super) is_cross_slot_strict: bool,
}

impl CachedSettings {
    fn new(version: u64, settings: &Settings) -> Self {
        let output_limit = settings.client_output_buffer_limit.normal;
        Self {
            version,
            timing: TimingSettings::of(settings),
            park_ns: settings.handover_timeout_ms * 1_000_000,
            commit_timeout_ns: settings.write_timeout_ms * 1_000_000,
            bulk_bytes_max: settings.proto_max_bulk_len as usize,
            input_bytes_max: settings.client_query_buffer_limit as usize,
            output_bytes_max: match output_limit.hard_bytes {
                0 => limits::REPLY_BYTES_MAX,
                bytes => bytes as usize,
            },
            clients_bytes_max: settings.clients_bytes_max(),
            has_hard_output_limit: output_limit.hard_bytes > 0,
            has_soft_output_limit: output_limit.has_soft(),
            has_password: settings.has_password(),
            has_local_reads: settings.local_reads,
            syncs_every_write: settings.syncs_every_write(),
            has_memory_limit: settings.maxmemory > 0,
            is_cross_slot_strict: settings.cross_slot == CrossSlot::Strict,
        }
    }
}

impl ShardHandle {
    /// The settings as of the last [`Self::refresh_settings`].
    #[inline(always)]
    pub(crate) fn settings(&self) -> CachedSettings {
        self.settings.get()
    }

    /// Reads the settings again if they have changed, and gives them to this thread's shard. Returns whether they had.
    #[inline]
    pub(crate) fn refresh_settings(&self) -> bool {
        let version = self.node.settings.version();
        let have_changed = self.settings().version != version;
        if have_changed {
            self.read_settings(version);
        }
        have_changed
    }

    #[cold]
    fn read_settings(&self, version: u64) {
        self.settings.set(CachedSettings::new(version, &self.node.settings()));
        self.enter_own().apply_settings();
    }

    /// Makes all shards reload settings that a command has just changed. The client's next command must see them on
    /// every shard, for example after it has raised `maxmemory`.
    pub(crate) fn spread_settings(self: &Rc<Self>) {
        if self.refresh_settings() {
            for shard in self.shards().filter(|shard| *shard != self.id) {
                self.post(shard, |handle| {
                    handle.refresh_settings();
                });
            }
        }
    }
}

impl ShardGuard<'_> {
    /// Gives the shard the settings that this thread has read.
    #[cold]
    pub(super) fn apply_settings(&mut self) {
        let Self { id, handle, .. } = *self;
        let node = &handle.node;
        let settings = node.settings();
        if let Some(log) = &mut self.log {
            log.set_policy(carousel_settings::sync_policy(settings.appendfsync));
        }
        self.core.upkeep().share_memory(node.memory_board.clone(), id);
        self.core.log().share_commits(node.commit_board.clone());
        self.refresh_memory_rules();
        self.hold_invalidations(settings.local_reads);
        self.core.upkeep().set_lease_rules(LeaseRules {
            is_on: settings.local_reads,
            // A write that waits for a dead holder must not time out.
            duration_ns_max: LEASE_NS_MAX.min(settings.write_timeout_ms * 1_000_000 / 2),
            reads_min: planted_limit("CAROUSEL_PLANTED_LEASE_READS", READS_MIN),
        });
        let tracked = node.tracking.table(id);
        tracked.set_keys_max(match settings.tracking_table_max_keys {
            0 => usize::MAX,
            keys => keys as usize,
        });
        let core = &mut self.core;
        core.effects.set_tracker(tracked.clone());
        core.tables.sampler.set_meter(node.slot_meter());
        core.effects.set_event_classes(settings.notify_keyspace_events);
        core.rules.value_bytes_max = handle.settings().bulk_bytes_max;
        core.rules.is_cross_slot_strict = handle.settings().is_cross_slot_strict;
        core.config.refusals.endpoint_type = settings.cluster_preferred_endpoint_type;
        core.rules.version = handle.settings().version;
    }
}
