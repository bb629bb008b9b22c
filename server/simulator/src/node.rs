//! A node: its process, which drives its shards as `worker` does, and its end.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use carousel_cluster::config::SlotRange;
use carousel_cluster::controller::{self, Controller, SealReply, SlotReport};
use carousel_cluster::successor::Gap;
use carousel_protocol::{Epoch, Incarnation, NodeId, ShardId, SlotId};
use carousel_shard::checkpoint::{CheckpointExtent, CheckpointStep};
use carousel_shard::slot::{LinkId, PeerIndex};
use carousel_shard::{ReadyChange, Reservation, Shard, ShardOptions};

use super::client::Waiting;
use super::clock::Clock;
use super::control::Call;
use super::disk::{Checkpoint, Disk, packing_of};
use super::events::{At, Event, Life};
use super::healing::Defect;
use super::links::{ConnId, Side};
use super::plant::Plant;
use super::scenario::{Logging, MS, US};
use super::world::World;

/// A shard of a process.
pub struct Seat {
    /// Its number.
    pub id: ShardId,
    /// The state machine.
    pub core: Shard,
    /// Its turn is to be ended.
    pub touched: bool,
    /// The deadline of its lazy frames.
    pub lazy_due_ns: Option<u64>,
    pub can_send_bulk: bool,
    pub can_grant: bool,
    /// Connections to shards that follow.
    pub links_out: BTreeMap<PeerIndex, ConnId>,
    /// Connections from shards that lead.
    pub links_in: BTreeMap<LinkId, ConnId>,
    /// The number of the next of those.
    pub next_link: u64,
    /// Requests that are parked or whose replies are held.
    pub waiting: Vec<Waiting>,
    /// Turns that are not durable enough: what may leave then.
    unsynced: VecDeque<Unsynced>,
    /// Promises of this turn.
    seals: Vec<Sealed>,
    /// Turns that wait until the log is synced up to there.
    sync_waits: VecDeque<(usize, u64)>,
    /// An fdatasync of the log up to there is under way.
    syncing: Option<usize>,
    /// The state that the shard was given last.
    pub map: u64,
    /// A checkpoint under way: what it has so far, and once all is walked, what of the log belongs to it.
    checkpoint: Option<(Vec<u8>, Option<CheckpointExtent>)>,
}

struct Unsynced {
    turn: u64,
    to_primaries: Vec<(LinkId, Vec<u8>)>,
    seals: Vec<Sealed>,
}

struct Sealed {
    id: u64,
    reports: Vec<SlotReport>,
}

/// A running node.
pub struct Process {
    /// Names it.
    pub life: Life,
    /// The random number that it registers with.
    pub number: u64,
    /// Its number of shards.
    pub shards: u16,
    /// Those simulated.
    pub seats: Vec<Seat>,
    /// Version of the cluster's state that its control thread has.
    pub view: u64,
    /// Its part has begun: what it may claim of its copies is settled.
    pub begun: bool,
    /// Its control logic.
    pub controller: Controller,
    /// When the controller's timer fires, on the node's clock.
    pub wake_ns: u64,
    /// The config group's term, as far as it knows.
    pub term: u64,
    /// Nodes that it does not reach, as far as it knows.
    pub unreachable: BTreeSet<NodeId>,
    /// Seals that not all shards have answered: the call, its epoch, the number of shards missing, and the reply so far.
    seals: BTreeMap<u64, (Call, Epoch, usize, SealReply)>,
}

impl Process {
    /// The incarnation by which a shard knows itself registered.
    pub fn incarnation_of(&self, seat: usize) -> Option<Incarnation> {
        let core = &self.seats[seat].core;
        let state = core.cluster()?;
        state
            .members
            .values()
            .find(|member| member.spec.process == self.number)
            .map(|member| member.incarnation)
    }
}

/// Where in a turn a process dies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CrashPoint {
    /// Records were sent to replicas, none written.
    BeforeWrite,
    /// In the middle of the write.
    InWrite,
    /// Everything was written, nothing that waits for that has left.
    AfterWrite,
    /// Acks have left, proposals have not.
    BeforePropose,
}

/// A node.
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// Its number of shards.
    pub shards: u16,
    /// What its clock shows beyond virtual time, in milliseconds.
    pub skew_ms: u64,
    /// What survives its processes.
    pub disk: Disk,
    /// The running one.
    pub process: Option<Process>,
    /// Its process dies in a turn to come.
    pub crash_in_turn: Option<CrashPoint>,
    /// Its process stands still until then.
    pub paused_until: u64,
    /// It reaches the config group.
    pub reaches_group: bool,
    /// The last time at which it was seen to lack something that it had acknowledged; a recovery may lag behind that.
    pub damaged_until: u64,
    /// Its monotonic clock.
    pub clock: Clock,
    /// Its disk as it was at some earlier time.
    pub backup: Option<Disk>,
    /// Nothing becomes durable until then, for this reason.
    pub disk_fault: Option<(controller::Fault, u64)>,
    /// States that are agreed until then reach it late.
    pub late_maps_until: u64,
    /// What is wrong with it, although it answers pings.
    pub defect: Option<Defect>,
}

impl Node {
    /// Whether its copies are damaged, or were so recently that a recovery may still act on that.
    pub fn was_damaged(&self, now: u64) -> bool {
        !self.disk.is_whole || self.damaged_until > 0 && now < self.damaged_until + 1_000 * MS
    }

    /// A log of its process has failed.
    pub fn has_lost_log(&self) -> bool {
        self.process
            .as_ref()
            .is_some_and(|process| process.seats.iter().any(|seat| seat.core.turn.has_lost_log()))
    }
}

impl World {
    /// Adds a machine, without a process.
    pub fn add_node(&mut self) -> usize {
        let index = self.nodes.len();
        let shards = if self.scenario.resharding { self.rng.pick(&[1024, 512]) } else { 1024 };
        let skew_ms = self.rng.below(self.scenario.clock_skew_ms);
        self.nodes.push(Node {
            id: NodeId([index as u8 + 1; 20]),
            shards,
            skew_ms,
            disk: Disk { is_whole: true, shards, ..Disk::default() },
            process: None,
            crash_in_turn: None,
            paused_until: 0,
            reaches_group: true,
            clock: Clock::new(&mut self.rng),
            backup: None,
            disk_fault: None,
            late_maps_until: 0,
            defect: None,
            damaged_until: 0,
        });
        index
    }

    /// Starts a process on a node.
    pub fn start(&mut self, node: usize) {
        let life = self.new_life();
        self.nodes[node].paused_until = 0;
        let own_seed = self.rng.next();
        // A node may have died before it stored the cluster's seed.
        let has_cluster_seed = !self.rng.one_in(4);
        let rewrite = self.rng.one_in(4);
        if self.scenario.resharding && self.rng.one_in(3) {
            self.nodes[node].shards = self.rng.pick(&[1024, 512]);
        }
        let me = &self.nodes[node];
        let id = me.id;
        let shards = me.shards;
        let version = me.disk.version;
        let mut seat_ids: Vec<_> =
            self.scenario.slots.iter().map(|slot| ShardId::of_slot(*slot, shards)).collect();
        seat_ids.dedup();
        let known = self.group.state(version);
        let options = ShardOptions {
            id: seat_ids[0],
            shard_count: shards,
            me: id,
            hash_seed: known.hash_seed.filter(|_| has_cluster_seed).unwrap_or(own_seed),
            databases: 16,
            packing: packing_of(own_seed),
            memory_bytes_max: None,
            log: self.scenario.logging != Logging::Off,
            limits: self.scenario.limits,
        };
        let mut cores = self.nodes[node].disk.load(options, &seat_ids, rewrite);
        for core in &mut cores {
            core.upkeep().set_lease_rules(self.lease_rules);
        }
        let logs = seat_ids.len();
        self.nodes[node].disk.logs.resize_with(logs, Default::default);
        let seat = |(id, core)| Seat {
            id,
            core,
            touched: false,
            lazy_due_ns: None,
            can_send_bulk: false,
            can_grant: false,
            links_out: BTreeMap::new(),
            links_in: BTreeMap::new(),
            next_link: 0,
            waiting: Vec::new(),
            unsynced: VecDeque::new(),
            seals: Vec::new(),
            sync_waits: VecDeque::new(),
            syncing: None,
            map: 0,
            checkpoint: None,
        };
        let was_member = known.members.contains_key(&id) || known.removed.contains(&id);
        // Planted: the process passes itself off as the one that died.
        let number = match self.group.latest().members.get(&id) {
            Some(member) if self.plant == Plant::RestartReusesEpoch => member.spec.process,
            _ => self.rng.next(),
        };
        self.say(format_args!("n{node} starts as process {life}, member {was_member}, {shards} shards"));
        self.nodes[node].process = Some(Process {
            life,
            number,
            shards,
            seats: seat_ids.into_iter().zip(cores).map(seat).collect(),
            view: version,
            begun: false,
            controller: Controller::new(self.group.state(version)),
            wake_ns: u64::MAX,
            term: 0,
            unreachable: BTreeSet::new(),
            seals: BTreeMap::new(),
        });
        if !was_member {
            let process = self.nodes[node].process.as_mut().expect("just started");
            // It is about to join, so it serves nobody before.
            for seat in &mut process.seats {
                assert_eq!(seat.core.control().reserve(1), Reservation::Made);
            }
            self.begin(node, true);
        }
        for seat in 0..logs {
            let at = At { node, life, seat };
            let tick = self.rng.between(MS, 50 * MS);
            self.after(tick, Event::Tick(at));
            if self.scenario.logging == Logging::EverySecond {
                self.after(tick * 2, Event::SyncTick(at));
            }
            if was_member {
                // Nobody is served, and nothing dropped, until the state names this process.
                self.map(at, version, false);
            }
        }
        self.tell_controller(node, life, controller::Event::Tick);
        let latest = self.group.latest_version();
        let soon = self.delay();
        self.after(soon, Event::Learn { node, version: latest });
    }

    /// A process' part begins: what it may claim of its copies is settled, and noted on disk.
    pub fn begin(&mut self, node: usize, whole: bool) {
        let machine = &mut self.nodes[node];
        let process = machine.process.as_mut().expect("alive");
        process.begun = true;
        for (seat, log) in process.seats.iter_mut().zip(&mut machine.disk.logs) {
            seat.core.log().begin(whole);
            log.synced = log.bytes.len();
        }
        machine.disk.is_whole = whole;
    }

    /// A task has used a shard: if that left something to do, its turn will end.
    pub fn touch(&mut self, at: At) {
        let delay = self.rng.between(5 * US, 120 * US);
        let Some(seat) = self.seat(at.node, at.life, at.seat) else { return };
        if !std::mem::replace(&mut seat.touched, true) {
            self.after(delay, Event::Turn(at));
        }
        self.check_seat(at);
    }

    /// As [`Self::touch`], where the shard may have nothing to do.
    pub fn touch_if_needed(&mut self, at: At) {
        if self.live_seat(at.node, at.seat).core.has_output() {
            self.touch(at);
        }
    }

    /// Passes on what a turn has prepared for the config group.
    fn propose_prepared(&mut self, at: At, changes: Vec<ReadyChange>, held: Option<(u64, Vec<SlotRange>)>) {
        if !changes.is_empty() {
            self.control(at.node, at.life, controller::Event::Changes(changes));
        }
        if let Some((change, slots)) = held {
            self.control(at.node, at.life, controller::Event::QuorumHeld { change, slots });
        }
    }

    /// Ends a shard's turn.
    pub fn turn(&mut self, at: At) {
        let Some(seat) = self.seat(at.node, at.life, at.seat) else { return };
        seat.touched = false;
        // As `worker::bulk`: a step is only taken after the shard has asked for it.
        seat.can_send_bulk = seat.can_send_bulk && seat.core.peers().send_bulk();
        seat.can_grant = seat.can_grant && seat.core.peers().grant_chunk() > 0;
        seat.core.peers().set_has_clients(at.node.is_multiple_of(2));
        let mut output = seat.core.end_turn();
        seat.can_send_bulk |= output.can_send_bulk;
        seat.can_grant |= output.can_grant;
        output.more |= seat.can_send_bulk || seat.can_grant;
        let seals = std::mem::take(&mut seat.seals);
        let links: Vec<_> = output
            .to_replicas
            .into_iter()
            .filter_map(|(peer, bytes)| seat.links_out.get(&peer).map(|conn| (*conn, bytes)))
            .collect();
        self.watch_lazy_frames(at);
        let crash = self.nodes[at.node].crash_in_turn.filter(|_| !output.log.is_empty());
        for (peer, to, shard) in output.dial {
            let soon = self.rng.between(10 * US, MS);
            self.after(soon, Event::Dial { at, peer, to, shard });
        }
        for asked in output.log_reads {
            let takes = if self.rng.one_in(40) { 100 * MS } else { self.rng.between(20 * US, MS) };
            self.after(takes, Event::LogRead(at, asked));
        }
        for (conn, bytes) in links {
            self.send(conn, Side::Acceptor, bytes);
        }
        let unsynced = Unsynced { turn: output.turn, to_primaries: output.to_primaries, seals };
        if crash == Some(CrashPoint::BeforeWrite) {
            if self.plant == Plant::AckBeforeWrite {
                self.live_seat(at.node, at.seat).unsynced.push_back(unsynced);
                self.synced(at, output.turn);
            }
            return self.kill(at.node, false);
        }
        let bytes = output.log.concat();
        let always = self.scenario.logging == Logging::Always || self.disk_fault(at.node).is_some();
        let promise = output.needs_sync && self.scenario.logging != Logging::Off;
        let partly = self.rng.index(bytes.len() + 1);
        let log = &mut self.nodes[at.node].disk.logs[at.seat];
        if crash == Some(CrashPoint::InWrite) {
            let end = log.bytes.len() + partly;
            log.bytes.extend_from_slice(&bytes);
            log.truncate(end);
            return self.kill(at.node, false);
        }
        if self.live_seat(at.node, at.seat).core.turn.has_lost_log() {
            // It is written nowhere and acknowledged to nobody. What earlier turns have made ready is proposed.
            self.propose_prepared(at, output.changes, output.quorum_held);
            if output.more {
                self.touch(at);
            }
            self.live_seat(at.node, at.seat).core.turn.take_news();
            return self.wake_waiting(at);
        }
        let log = &mut self.nodes[at.node].disk.logs[at.seat];
        log.bytes.extend_from_slice(&bytes);
        let end = log.bytes.len();
        let position = log.end();
        self.live_seat(at.node, at.seat).core.turn.set_log_position(position);
        if crash == Some(CrashPoint::AfterWrite) {
            return self.kill(at.node, false);
        }
        let seat = self.live_seat(at.node, at.seat);
        seat.unsynced.push_back(unsynced);
        // As `worker::log_writer`.
        let earlier = seat.sync_waits.back().map(|wait| wait.0);
        let until = if promise || (always && !bytes.is_empty()) { Some(end) } else { earlier };
        match until {
            Some(position) => {
                seat.sync_waits.push_back((position, output.turn));
                self.sync(at);
            }
            None => self.synced(at, output.turn),
        }
        if crash == Some(CrashPoint::BeforePropose) {
            return self.kill(at.node, false);
        }
        self.propose_prepared(at, output.changes, output.quorum_held);
        if output.more {
            self.touch(at);
        }
        self.watch_move(at);
        self.check_seat(at);
    }

    /// As `worker::lazy_frames`.
    fn watch_lazy_frames(&mut self, at: At) {
        let now_ns = self.clock(at.node).mono_ns;
        let seat = self.live_seat(at.node, at.seat);
        if !seat.core.primary.is_batching() {
            return;
        }
        let due_ns = seat.core.peers().lazy_deadline_ns(now_ns);
        let before = std::mem::replace(&mut seat.lazy_due_ns, due_ns);
        if let Some(due_ns) = due_ns.filter(|_| due_ns != before) {
            self.after(due_ns.saturating_sub(now_ns), Event::LazyFrames(at, due_ns));
        }
    }

    /// Releases a shard's lazy frames, unless their deadline has changed.
    pub fn release_lazy_frames(&mut self, at: At, due_ns: u64) {
        let Some(seat) = self.seat(at.node, at.life, at.seat) else { return };
        if seat.lazy_due_ns.take_if(|current| *current == due_ns).is_some() {
            seat.core.primary.release_lazy();
            self.touch(at);
        }
    }

    /// Begins an fdatasync, unless one is under way.
    fn sync(&mut self, at: At) {
        let end = self.nodes[at.node].disk.logs[at.seat].bytes.len();
        let seat = self.live_seat(at.node, at.seat);
        if seat.syncing.is_none() {
            seat.syncing = Some(end);
            let takes = match self.nodes[at.node].defect {
                Some(Defect::SlowSyncs) => self.rng.between(100 * MS, 450 * MS),
                _ => self.rng.between(300 * US, 4 * MS),
            };
            self.after(takes, Event::Synced(at));
        }
    }

    /// An fdatasync has ended.
    pub fn sync_ended(&mut self, at: At) {
        if self.disk_fault(at.node).is_some() {
            return self.after(50 * MS, Event::Synced(at));
        }
        let Some(seat) = self.seat(at.node, at.life, at.seat) else { return };
        let position = seat.syncing.take().expect("one was under way");
        if seat.core.turn.has_lost_log() {
            return;
        }
        let mut last = None;
        while let Some((_, turn)) = seat.sync_waits.pop_front_if(|wait| wait.0 <= position) {
            last = Some(turn);
        }
        let more = !seat.sync_waits.is_empty();
        let log = &mut self.nodes[at.node].disk.logs[at.seat];
        log.synced = log.synced.max(position);
        if let Some(turn) = last {
            self.synced(at, turn);
        }
        if more {
            self.sync(at);
        }
    }

    /// `everysec`.
    pub fn sync_tick(&mut self, at: At) {
        if self.seat(at.node, at.life, at.seat).is_none() {
            return;
        }
        let log = &self.nodes[at.node].disk.logs[at.seat];
        if log.synced < log.bytes.len() && !self.live_seat(at.node, at.seat).core.turn.has_lost_log() {
            self.sync(at);
        }
        self.after(150 * MS, Event::SyncTick(at));
    }

    /// Everything of the turns up to `turn` is as durable as `appendfsync` says.
    fn synced(&mut self, at: At, turn: u64) {
        let seat = self.live_seat(at.node, at.seat);
        seat.core.durable(turn);
        while let Some(next) =
            self.live_seat(at.node, at.seat).unsynced.pop_front_if(|next| next.turn <= turn)
        {
            for (link, bytes) in next.to_primaries {
                if let Some(conn) = self.live_seat(at.node, at.seat).links_in.get(&link).copied() {
                    self.send(conn, Side::Dialler, bytes);
                }
            }
            for sealed in next.seals {
                self.seal_done(at.node, sealed.id, sealed.reports);
            }
        }
        let seat = self.live_seat(at.node, at.seat);
        let sends: Vec<_> = seat
            .core
            .peers()
            .take_sends()
            .into_iter()
            .filter_map(|(peer, bytes)| seat.links_out.get(&peer).map(|conn| (*conn, bytes)))
            .collect();
        let news = seat.core.turn.take_news();
        for (conn, bytes) in sends {
            self.send(conn, Side::Acceptor, bytes);
        }
        if news {
            self.wake_waiting(at);
        }
        if self.live_seat(at.node, at.seat).core.has_output() {
            self.touch(at);
        }
    }

    /// Expiry and deadlines.
    pub fn tick(&mut self, at: At) {
        let now = self.clock(at.node);
        let is_disk_full = self.disk_fault(at.node) == Some(controller::Fault::DiskFull);
        let Some(process) = self.process(at.node, at.life) else { return };
        let whole = process.begun
            && process.seats.iter_mut().all(|seat| seat.core.upkeep().survey(now).copies_not_whole == 0);
        let has_log = !process.seats[at.seat].core.turn.has_lost_log();
        let seat = &mut process.seats[at.seat];
        seat.core.expire(now, 100);
        while seat.core.expire_sessions(now) {}
        while seat.core.shorten_histories(now) {}
        seat.core.upkeep().report_log_space(is_disk_full);
        seat.core.upkeep().tick_replication(now);
        seat.core.upkeep().tick_flushes(now);
        seat.core.upkeep().tick_feed(now);
        seat.core.tables.compress_some();
        carousel_store::sweep(100);
        let output = seat.core.has_output();
        let has_begun = process.begun;
        if !self.nodes[at.node].disk.is_whole {
            self.nodes[at.node].damaged_until = self.now;
            if whole {
                // As `publish`, which syncs the logs before it records that they have caught up.
                self.nodes[at.node].disk.logs.iter_mut().for_each(|log| log.synced = log.bytes.len());
            }
        }
        self.nodes[at.node].disk.is_whole |= whole;
        if whole {
            self.nodes[at.node].disk.gap = Default::default();
        }
        if has_begun && has_log && self.scenario.logging != Logging::Off {
            self.go_on_with_checkpoint(at);
        }
        self.start_recoveries(at);
        self.wake_waiting(at);
        if output {
            self.touch(at);
        }
        self.check_seat(at);
        if at.seat == 0 && self.rng.one_in(3) {
            self.notice_unreachable(at.node, at.life);
        }
        self.after(50 * MS, Event::Tick(at));
    }

    /// A write or an fdatasync of a shard's log fails. As `turn_end::log_failed` where other nodes have copies.
    pub fn lose_log(&mut self, at: At) {
        let seat = self.live_seat(at.node, at.seat);
        if !seat.core.turn.lose_log() {
            return;
        }
        seat.unsynced.clear();
        seat.sync_waits.clear();
        seat.core.log().end_checkpoint();
        seat.checkpoint = None;
        let links: Vec<_> = seat.links_in.values().copied().collect();
        self.say(format_args!("n{} s{} loses its log", at.node, at.seat));
        self.checks.counts.logs_lost += 1;
        links.into_iter().for_each(|link| self.reset(link));
        self.touch(at);
    }

    /// Begins a checkpoint of a shard now and then, goes on with it, and makes it count when the log is synced so far.
    fn go_on_with_checkpoint(&mut self, at: At) {
        let begins = self.rng.one_in(3);
        let steps = self.rng.between(1, 12);
        let seat = self.live_seat(at.node, at.seat);
        if seat.checkpoint.is_none() {
            if !begins {
                return;
            }
            seat.core.log().begin_checkpoint();
            seat.checkpoint = Some((Vec::new(), None));
        }
        let (bytes, extent) = seat.checkpoint.as_mut().expect("begun");
        for _ in 0..steps {
            if extent.is_some() {
                break;
            }
            match seat.core.log().step_checkpoint() {
                CheckpointStep::More(chunk) => bytes.extend(chunk),
                CheckpointStep::Last(chunk, all) => {
                    bytes.extend(chunk);
                    *extent = Some(all);
                }
            }
        }
        let Some(extent) = *extent else { return };
        let log = &self.nodes[at.node].disk.logs[at.seat];
        if log.end() < extent.end {
            return; // its turn has not ended
        }
        if (log.synced as u64) < extent.end.0 {
            return self.sync(at);
        }
        let (bytes, _) = self.live_seat(at.node, at.seat).checkpoint.take().expect("looked at");
        self.nodes[at.node].disk.logs[at.seat].checkpoint = Some(Checkpoint { bytes, extent });
        self.checks.counts.checkpoints += 1;
        self.say(format_args!(
            "n{} s{} has a checkpoint, log from {}",
            at.node, at.seat, extent.replay_from.0
        ));
    }

    /// Has a node's shards seal. Returns false if none can.
    pub fn seal(&mut self, call: Call, epoch: Epoch, slots: &[SlotId]) -> bool {
        let id = self.new_id();
        let node = call.to;
        let gap = self.nodes[call.to].disk.gap;
        let Some(process) = self.nodes[node].process.as_mut() else { return false };
        let Some(incarnation) = process.incarnation_of(0) else { return false };
        let seats: Vec<_> =
            (0..process.seats.len()).filter(|seat| !process.seats[*seat].core.turn.has_lost_log()).collect();
        process
            .seals
            .insert(id, (call, epoch, seats.len(), SealReply { incarnation, reports: Vec::new(), gap }));
        let life = process.life;
        for &seat in &seats {
            let sealing = self.live_seat(node, seat);
            let reports = sealing.core.control().seal(epoch, slots);
            sealing.seals.push(Sealed { id, reports });
            self.touch(At { node, life, seat });
        }
        !seats.is_empty()
    }

    /// A shard's promise is durable: when it is the last, the node answers.
    fn seal_done(&mut self, node: usize, id: u64, reports: Vec<SlotReport>) {
        let process = self.nodes[node].process.as_mut().expect("alive");
        let Some((_, _, missing, reply)) = process.seals.get_mut(&id) else { return };
        *missing -= 1;
        reply.reports.extend(reports);
        if *missing == 0 {
            let (call, epoch, _, reply) = process.seals.remove(&id).expect("just used");
            self.answer_seal(call, epoch, Some(reply));
        }
    }

    /// Decides what the next process will report to a seal while its copies are not whole, as `startup::activate` does.
    fn note_gap(&mut self, node: usize, ended: &Process, power_loss: bool) {
        let disk = &mut self.nodes[node].disk;
        if !ended.begun || disk.gap == Gap::Damage {
            return;
        }
        let has_lost_log = ended.seats.iter().any(|seat| seat.core.turn.has_lost_log());
        // A run that has begun with synced copies is recorded as whole, although it reports a gap until it has caught up.
        disk.is_whole |= disk.gap == Gap::Unlikely;
        let was_synced = self.scenario.logging == Logging::Always && disk.is_whole && !has_lost_log;
        disk.gap = if power_loss && was_synced { Gap::Unlikely } else { Gap::Recent };
    }

    /// kill -9, or with `power_loss` the end of the machine's power: what was not synced is lost.
    pub fn kill(&mut self, node: usize, power_loss: bool) {
        let Some(process) = self.nodes[node].process.take() else { return };
        self.checks.counts.crashes += 1;
        self.checks.counts.power_losses += u64::from(power_loss);
        self.say(format_args!("n{node} dies{}", if power_loss { " with its machine" } else { "" }));
        self.nodes[node].crash_in_turn = None;
        self.nodes[node].paused_until = 0;
        self.nodes[node].disk.version = process.view;
        self.note_gap(node, &process, power_loss);
        for (seat, lost) in
            process.seats.iter().map(|seat| power_loss || seat.core.turn.has_lost_log()).enumerate()
        {
            if lost {
                self.nodes[node].disk.is_whole = false;
                let log = &self.nodes[node].disk.logs[seat];
                let synced = log.synced;
                let len = log.bytes.len();
                let left = self.rng.between(synced as u64, len as u64) as usize;
                self.nodes[node].disk.logs[seat].truncate(left);
            }
        }
        self.drop_links(node, process.life, power_loss);
        let waiting = process.seats.into_iter().flat_map(|seat| seat.waiting);
        for waiting in waiting {
            let delay = self.delay();
            let (client, attempt) = waiting.who();
            self.after(delay, Event::Broken { client, attempt, executed: waiting.executed() });
        }
        self.break_calls(node);
        self.break_messages(node);
        let (least, most) = if self.healed { (MS, 50 * MS) } else { self.scenario.down_ns };
        let delay = self.rng.between(least, most);
        self.after(delay, Event::Restart { node });
    }
}
