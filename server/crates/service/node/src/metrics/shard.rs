//! What each shard counts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use carousel_commands::DatabaseKeys;
use carousel_protocol::NodeId;
use carousel_protocol::command_table::{ENTRY_COUNT, EntryId};
use carousel_shard::replication::progress::Lag;

use super::errors;
use super::histogram::{Histogram, Times};

/// A number that one thread writes and any thread reads. Writing costs a load and a store, no locked instruction.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `n`. Only its one writer may call it.
    #[inline]
    pub fn add(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(n), Ordering::Relaxed);
    }

    /// Takes `n` away. Only its one writer may call it.
    #[inline]
    pub fn sub(&self, n: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_sub(n), Ordering::Relaxed);
    }

    /// Stores `n`. Only its one writer may call it.
    #[inline]
    pub fn set(&self, n: u64) {
        self.0.store(n, Ordering::Relaxed);
    }

    /// The number, perhaps a moment old.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The greatest of what its one writer notes; any thread may read it and start it over.
#[derive(Default)]
pub struct Greatest(AtomicU64);

impl Greatest {
    /// Notes a number.
    pub fn note(&self, n: u64) {
        self.0.fetch_max(n, Ordering::Relaxed);
    }

    /// The greatest so far.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Starts over.
    pub fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

macro_rules! metrics {
    (gauges { $($(#[$gauge_doc:meta])* $gauge:ident),* $(,)? } totals { $($(#[$total_doc:meta])* $total:ident),* $(,)? }) => {
        /// What one shard counts; written by its thread alone, on cache lines of its own.
        #[derive(Default)]
        #[repr(align(128))]
        pub struct ShardMetrics {
            $($(#[$gauge_doc])* pub $gauge: Counter,)*
            $($(#[$total_doc])* pub $total: Counter,)*
            /// Nanoseconds of the longest turn of its event loop.
            pub longest_turn: Greatest,
            /// Nanoseconds of processor time of the turn that took most of it.
            pub busiest_turn: Greatest,
            /// Where its log ends.
            pub log_written: Counter,
            /// Where what is on stable storage of its log ends.
            pub log_synced: Counter,
            /// How long batches of replies waited for their commit.
            pub commit_waits: Histogram,
            /// How long the requests of its thread's clients took, from their arrival until their replies could leave.
            pub request_times: Histogram,
            /// Its part in the running move.
            pub running_move: parking_lot::Mutex<super::MoveFigures>,
            commands_by_id: ByCommand,
            databases: Mutex<Vec<DatabaseKeys>>,
            replica_lag: Mutex<BTreeMap<NodeId, Lag>>,
            error_prefixes: Mutex<BTreeMap<String, u64>>,
        }

        /// Sums of the shards' metrics, perhaps a moment old.
        #[derive(Clone, PartialEq, Eq, Debug, Default)]
        pub struct Totals {
            $($(#[$gauge_doc])* pub $gauge: u64,)*
            $($(#[$total_doc])* pub $total: u64,)*
            /// Per command and subcommand, in the order of [`EntryId`].
            pub by_command: Vec<CommandTotals>,
            /// The keys that clients see, by database; without those that have none.
            pub databases: Vec<DatabaseKeys>,
            /// How far the copies of slots led here are behind, by their node.
            pub replica_lag: BTreeMap<NodeId, Lag>,
            /// Error replies by their first word.
            pub error_prefixes: BTreeMap<String, u64>,
        }

        impl Totals {
            /// Strong reads at this node that have needed another node's primary, while `local-reads` was on.
            pub fn reads_via_primary(&self) -> u64 {
                self.remote_reads + self.untried_reads
            }

            /// Sums over `shards`.
            pub fn of(shards: &[Arc<ShardMetrics>]) -> Self {
                Self {
                    by_command: (0..ENTRY_COUNT).map(|i| CommandTotals::of(shards, i)).collect(),
                    databases: databases_of(shards),
                    replica_lag: replica_lag_of(shards),
                    error_prefixes: error_prefixes(shards),
                    ..Self::of_counters(shards)
                }
            }

            /// As [`Self::of`], but much cheaper: the tables stay empty.
            pub fn of_counters(shards: &[Arc<ShardMetrics>]) -> Self {
                Self {
                    $($gauge: shards.iter().map(|shard| shard.$gauge.get()).sum(),)*
                    $($total: shards.iter().map(|shard| shard.$total.get()).sum(),)*
                    ..Self::default()
                }
            }

            /// What was added to the totals since `earlier`; gauges are as they are.
            #[must_use]
            pub fn since(&self, earlier: &Self) -> Self {
                let before = |i: usize| earlier.by_command.get(i).copied().unwrap_or_default();
                Self {
                    $($gauge: self.$gauge,)*
                    $($total: self.$total.wrapping_sub(earlier.$total),)*
                    by_command: self.by_command.iter().enumerate().map(|(i, now)| now.since(before(i))).collect(),
                    databases: self.databases.clone(),
                    replica_lag: self.replica_lag.clone(),
                    error_prefixes: self
                        .error_prefixes
                        .iter()
                        .map(|(word, now)| (word.clone(), now - earlier.error_prefixes.get(word).unwrap_or(&0)))
                        .filter(|(_, count)| *count > 0)
                        .collect(),
                }
            }
        }
    };
}

metrics! {
    gauges {
        /// Keys of all copies that it holds.
        keys,
        /// Copies that lack something which the node has acknowledged, as far as known.
        copies_not_whole,
        /// Copies that have not caught up with their primary. All of them, until the shard knows that its process is registered.
        copies_behind,
        /// Primary slots with fewer current copies than the cluster wants.
        slots_lacking_copy,
        /// Keys in the slots that it leads: what clients see.
        keys_led,
        /// Bytes of memory of all copies that it holds.
        used_bytes,
        /// What `used_bytes` would be with nothing compressed.
        full_bytes,
        /// The part of `used_bytes` that its dictionaries take.
        dictionary_bytes,
        /// Values that it holds compressed.
        compressed_values,
        /// Bytes that compression saves of its keys, including the runs of lists.
        saved_bytes,
        /// About how many keys it has yet to look at, since compression was turned on.
        keys_to_compress,
        /// Bytes of records that it keeps for replicas that fall behind.
        backlog_bytes,
        /// Bytes that wait to be sent to replicas, or to be acknowledged by them.
        link_bytes,
        /// Bytes of records that it has received as a replica and not applied.
        pending_bytes,
        /// Bytes of copies under construction.
        incoming_bytes,
        /// Bytes of the replication state of its slots.
        slot_state_bytes,
        /// Links to replicas that are at their `maxmemory`.
        full_replicas,
        /// The last pass of defragmentation that it has finished.
        defrag_pass,
        /// 1 while writes are refused because its log finds no room on the disk.
        log_full,
        /// 1 once a script has added data although its log or a replica's was full, until there is space again.
        script_used_reserve,
        /// 1 once its log has failed for good, or that of a shard whose log counts only together with its own: it acknowledges no
        /// write any more.
        log_lost,
        /// Pieces of memory that were dropped and wait to be freed.
        freeing,
        /// Bytes of the log that the last checkpoint does not stand for.
        log_bytes,
        /// Records in them.
        log_records,
        /// Bytes of the last checkpoint.
        checkpoint_bytes,
        /// Bytes of the disk that its next checkpoint will need, about, beside what the present one has taken and will give back.
        checkpoint_needed,
        /// 1 while a checkpoint waits for what other shards' logs keep and need not.
        wants_room,
        /// Bytes of the log's files that hold records.
        log_kept_bytes,
        /// Changes to keys since the start.
        changes,
        /// Clients connected.
        connections,
        /// On the first shard: the threads that serve the node's connections.
        client_threads,
        /// Clients whose request waits for something.
        blocked_clients,
        /// Batches of other nodes that this thread has taken.
        begun_batches,
        /// Batches of other nodes that this thread has responded to, or dropped. Another thread may have taken them.
        ended_batches,
        /// Keys that clients wait for.
        blocking_keys,
        /// Coordination sessions that are timed here.
        sessions,
        /// Locks that those sessions hold.
        held_locks,
        /// Entries that wait for those locks.
        lock_waiters,
        /// 1 while the shard's lease is valid.
        has_lease,
        /// Links on which it holds a read lease.
        read_leases_held,
        /// Links on which it has granted a read lease.
        read_leases_granted,
        /// Keys sent in transfers since the rebalance in progress began.
        plan_keys,
        /// Bytes sent in transfers since the rebalance in progress began.
        plan_bytes,
    }
    totals {
        /// Clients accepted.
        connections_accepted,
        /// Requests executed.
        commands,
        /// Error replies.
        errors,
        /// Error replies that are redirections or `LOADING`.
        deferrals,
        /// Keys that were removed because their time had come.
        expired_keys,
        /// Keys that were removed because memory was short.
        evicted_keys,
        /// Allocations that defragmentation has moved.
        defrag_hits,
        /// Those that it has left.
        defrag_misses,
        /// Keys of which it has moved something.
        defrag_key_hits,
        /// Those that it has left.
        defrag_key_misses,
        /// Copies that have caught up from this node's log.
        log_catch_ups,
        /// Diverged copies to which this node has sent only what differs.
        rewinds,
        /// Links that were closed because too much waited for their replica.
        replicas_dropped,
        /// Strong reads that its copies have answered under a read lease.
        local_reads,
        /// Strong reads for which its copies have needed the primary, while `local-reads` was on.
        remote_reads,
        /// Reads of its thread's clients that have gone to the primary without a look at the copy, while `local-reads` was on.
        untried_reads,
        /// Times that writes had their quorum and waited for the holder of a read lease.
        holder_waits,
        /// Nanoseconds of those waits.
        holder_wait_ns,
        /// Read leases that it has taken from slow holders.
        read_lease_revocations,
        /// Reads that found their key.
        keyspace_hits,
        /// Reads that did not.
        keyspace_misses,
        /// Bytes of values that were copied here for scripts and commands over several slots.
        transaction_copied_bytes,
        /// Bytes read from clients.
        net_in_bytes,
        /// Bytes written to clients.
        net_out_bytes,
        /// Bytes read from other nodes.
        peer_in_bytes,
        /// Bytes written to other nodes.
        peer_out_bytes,
        /// Sends to replicas. One may carry the records of several shards.
        replica_sends,
        /// Records sent to replicas, once for each replica.
        replica_records,
        /// Writes to logs.
        log_writes,
        /// The records in those writes.
        log_write_records,
        /// Connections passed on to another thread.
        clients_moved,
        /// Reads of clients' sockets.
        reads,
        /// Writes to clients' sockets.
        writes,
        /// Clients that were cut off for replies that they did not read.
        clients_cut_for_output,
        /// Clients that were cut off for a request that was too long.
        clients_cut_for_input,
        /// Rounds of the work that is done from time to time: a shard that stands still makes none.
        ticks,
        /// Turns of its event loop that had work.
        turns,
        /// Nanoseconds that they took.
        turn_ns,
        /// Keys sent in transfers of slots.
        transfer_keys,
        /// Requests and other calls that this thread has taken for the clients of other nodes. Their commands are counted there.
        relayed_calls,
        /// Bytes sent in transfers of slots.
        transfer_bytes,
        /// Nanoseconds that batches of replies waited for their commit.
        commit_wait_ns,
        /// The sum of [`ShardMetrics::request_times`], in nanoseconds.
        request_ns,
        /// Requests that have waited for a hand-over, a failover or a transaction across nodes.
        parked_requests,
        /// Nanoseconds of those waits.
        parked_ns,
        /// Nanoseconds of processor time that the scheduler has given to background work.
        background_ns,
    }
}

impl Totals {
    /// Bytes of replication's buffers.
    pub fn replication_buffer_bytes(&self) -> u64 {
        self.backlog_bytes + self.link_bytes + self.pending_bytes
    }

    /// Bytes of everything that replication takes besides the keys.
    pub fn replication_bytes(&self) -> u64 {
        self.replication_buffer_bytes() + self.incoming_bytes + self.slot_state_bytes
    }
}

struct ByCommand {
    calls: [Counter; ENTRY_COUNT],
    failed: [Counter; ENTRY_COUNT],
    rejected: [Counter; ENTRY_COUNT],
    nanos: [Counter; ENTRY_COUNT],
    /// Made when the command is first timed.
    times: [OnceLock<Box<Histogram>>; ENTRY_COUNT],
}

impl Default for ByCommand {
    fn default() -> Self {
        let counters = || std::array::from_fn(|_| Counter::default());
        Self {
            calls: counters(),
            failed: counters(),
            rejected: counters(),
            nanos: counters(),
            times: std::array::from_fn(|_| OnceLock::new()),
        }
    }
}

fn error_prefixes(shards: &[Arc<ShardMetrics>]) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for shard in shards {
        for (word, count) in shard.error_prefixes.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            *sums.entry(word.clone()).or_default() += count;
        }
    }
    sums
}

impl ShardMetrics {
    /// Counts executed requests, in the total and for their command.
    #[inline]
    pub fn command(&self, entry: EntryId, calls: u64) {
        self.commands.add(calls);
        self.commands_by_id.calls[entry.index()].add(calls);
    }

    /// Stores the numbers of keys that clients see, by database.
    pub fn set_databases(&self, databases: Vec<DatabaseKeys>) {
        *self.databases.lock().unwrap_or_else(PoisonError::into_inner) = databases;
    }

    /// Stores how far the replicas of this shard's slots are behind.
    pub fn set_replica_lag(&self, lag: BTreeMap<NodeId, Lag>) {
        *self.replica_lag.lock().unwrap_or_else(PoisonError::into_inner) = lag;
    }

    /// Counts a request that executed and answered with this error.
    #[cold]
    pub fn command_failed(&self, entry: EntryId, error: &[u8]) {
        self.error(error);
        self.commands_by_id.failed[entry.index()].add(1);
    }

    /// Counts a request that was refused with this error before it executed.
    #[cold]
    pub fn command_rejected(&self, entry: EntryId, error: &[u8]) {
        self.error(error);
        self.commands_by_id.rejected[entry.index()].add(1);
    }

    /// Counts an error reply, given with or without the `-` of the protocol.
    #[cold]
    pub fn error(&self, error: &[u8]) {
        self.errors.add(1);
        let word = errors::first_word(error);
        self.deferrals.add(errors::is_deferral(&word).into());
        errors::count(&mut self.error_prefixes.lock().unwrap_or_else(PoisonError::into_inner), word);
    }

    /// Notes how long each of so many requests of a command took, in all and, where that is wanted, for its distribution.
    #[inline]
    pub fn took(&self, entry: EntryId, ns: u64, count: u64, distribution: bool) {
        self.commands_by_id.nanos[entry.index()].add(ns * count);
        if distribution {
            self.commands_by_id.times[entry.index()].get_or_init(Box::default).record(ns, count);
        }
    }

    /// Time in all that a command's calls took, in ns.
    pub fn nanos(&self, entry: EntryId) -> u64 {
        self.commands_by_id.nanos[entry.index()].get()
    }

    /// How long a command's calls took.
    pub fn times(&self, entry: EntryId) -> Times {
        self.commands_by_id.times[entry.index()].get().map_or_else(Times::default, |times| times.counts())
    }
}

/// Sums over shards, by database.
fn replica_lag_of(shards: &[Arc<ShardMetrics>]) -> BTreeMap<NodeId, Lag> {
    let mut sums: BTreeMap<NodeId, Lag> = BTreeMap::new();
    for shard in shards {
        for (node, lag) in shard.replica_lag.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            sums.entry(*node).or_default().add(*lag);
        }
    }
    sums
}

/// The keys of each database in the slots that these shards lead, as they have last published them.
pub fn databases_of(shards: &[Arc<ShardMetrics>]) -> Vec<DatabaseKeys> {
    let published =
        |shard: &Arc<ShardMetrics>| shard.databases.lock().unwrap_or_else(PoisonError::into_inner).clone();
    super::key_counts::sum_by_database(shards.iter().flat_map(published))
}

/// What is counted per command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CommandTotals {
    /// Requests executed.
    pub calls: u64,
    /// Those that answered with an error.
    pub failed: u64,
    /// Requests refused before they executed.
    pub rejected: u64,
    /// Time that their execution took, in ns.
    pub nanos: u64,
}

impl CommandTotals {
    fn of(shards: &[Arc<ShardMetrics>], i: usize) -> Self {
        let sum = |of: fn(&ByCommand) -> &[Counter; ENTRY_COUNT]| {
            shards.iter().map(|shard| of(&shard.commands_by_id)[i].get()).sum()
        };
        Self {
            calls: sum(|c| &c.calls),
            failed: sum(|c| &c.failed),
            rejected: sum(|c| &c.rejected),
            nanos: sum(|c| &c.nanos),
        }
    }

    fn since(&self, earlier: Self) -> Self {
        Self {
            calls: self.calls.wrapping_sub(earlier.calls),
            failed: self.failed.wrapping_sub(earlier.failed),
            rejected: self.rejected.wrapping_sub(earlier.rejected),
            nanos: self.nanos.wrapping_sub(earlier.nanos),
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::CommandId;

    use super::*;

    #[test]
    fn totals_add_up_over_shards_and_start_over_at_a_reset() {
        let shards: [Arc<ShardMetrics>; 2] = Default::default();
        let [get, set] = [CommandId::Get, CommandId::Set].map(EntryId::from);
        shards[0].command(get, 1);
        shards[1].command(get, 1);
        shards[1].command_failed(set, b"-WRONGTYPE Operation\r\n");
        shards[0].command_rejected(set, b"ERR wrong number of arguments");
        shards[0].error(b"-ERR unknown command\r\n");
        shards[0].took(get, 1500, 1, true);
        shards[1].took(get, 500, 1, false);
        shards[0].keys.set(3);
        let before = Totals::of(&shards);
        assert_eq!((before.commands, before.errors, before.keys), (2, 3, 3));
        let gets = before.by_command[get.index()];
        assert_eq!((gets.calls, gets.nanos, shards[0].times(get).total()), (2, 2000, 1));
        let prefixes: Vec<_> =
            before.error_prefixes.iter().map(|(word, count)| (word.as_str(), *count)).collect();
        assert_eq!(prefixes, [("ERR", 2), ("WRONGTYPE", 1)]);
        shards[0].command(get, 1);
        shards[0].error(b"OOM command not allowed");
        shards[0].keys.sub(1);
        let since = Totals::of(&shards).since(&before);
        assert_eq!((since.commands, since.errors, since.keys), (1, 1, 2));
        assert_eq!(since.error_prefixes.into_iter().collect::<Vec<_>>(), [("OOM".to_string(), 1)]);
        assert_eq!(since.by_command[get.index()].calls, 1);
        assert_eq!(Totals::of(&shards).since(&Totals::default()), Totals::of(&shards));
    }

    #[test]
    fn shards_do_not_share_cache_lines() {
        assert_eq!(align_of::<ShardMetrics>() % 128, 0);
        assert_eq!(size_of::<ShardMetrics>() % 128, 0);
    }
}
