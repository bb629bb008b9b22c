//! The requests of `cluster-admin backup` and `restore`.
//!
//! `CAROUSEL READSLOT slot cursor` reads a slot with the [walk](crate::walk) of a transfer. Each reply has the changes to
//! the part that was already read, and then the next part. A client that applies all replies in order has the slot as it
//! was at the last step. That step's reply waits for the commit, as any read does.
//!
//! With `POSITION`, a reply also names the slot's last record, from which the [feed](crate::feed) goes on.
//!
//! Writers never wait for a read. Instead a read is dropped if its client is idle or too far behind, or if the slot changes
//! its primary. The client then gets null, and starts that slot again. A cursor is valid once, so a request that is
//! repeated after a lost reply gets null too, and cannot skip a part.
//!
//! The cursors of one read are consecutive, so a client can send several requests before the first reply.
//!
//! `CAROUSEL REVISION slot floor` raises the slot's revision, from which versions and fencing tokens are taken.

#[cfg(test)]
mod tests;

use carousel_commands::{
    EffectIter, EffectsBuf, LocalSlots, Now, REVISION_FLOOR_MAX, Tables, raise_revision,
};
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_protocol::{Seq, ShardId, SlotId};

use crate::view::Upkeep;
use crate::walk::Walk;
use crate::{CommitWait, LogReservation, Membership, Refusal, Request, Shard, Slots};

/// What a step reads, in transfer chunks: about a millisecond of work.
const STEP_CHUNKS: usize = 4;
/// A step reads this many more bytes for each byte written since the last one, so that it outruns a growing list.
const CATCH_UP_FACTOR: usize = 8;
/// The most that a step reads, in transfer chunks.
const STEP_CHUNKS_MAX: usize = 64;
/// Bytes of changes that all reads of a shard may have waiting, besides one record each.
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// Unfinished reads of a shard. One backup has at most 32.
const READS_MAX: usize = 256;
/// A read is dropped after this time without a request.
const IDLE_NS: u64 = 10_000_000_000;
/// Each byte of a reply extends that time, so that a long value can cross a link of 1 MB/s.
const IDLE_NS_PER_BYTE: u64 = 1_000;
/// Nodes whose cursors are not consecutive give lower ones, which is how a client tells them apart.
const CURSOR_MIN: u64 = (1 << 62) + 1;
/// The distance between the first cursors of two reads.
const CURSORS_PER_READ: u64 = 1 << 32;
/// Log space for a record of `REVISION`.
const REVISION_LOG_BYTES: usize = 1024;

const KEYS_MOVE: &str = "ERR a database is changing its mode, so a backup without a common moment would miss keys. Start it again afterwards";

/// The unfinished reads of a shard.
#[derive(Default)]
pub(crate) struct SlotReads {
    reads: Vec<SlotRead>,
    reads_begun: u64,
}

impl SlotReads {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// The read that a cursor names, if it has seen every change. A new one for cursor 0.
    fn take_read(&mut self, slots: &Slots, slot: SlotId, cursor: u64) -> Option<SlotRead> {
        let state = slots.slot(slot);
        let term = state.replication.as_ref().map(|replication| replication.reign);
        let seq = state.last_seq;
        if cursor == 0 {
            let walk = Walk::new();
            let backlog = EffectsBuf::default();
            return Some(SlotRead {
                slot,
                cursor,
                term,
                seq,
                walk,
                backlog,
                written_bytes: 0,
                deadline_ns: 0,
            });
        }
        let reads = &mut self.reads;
        let at = reads.iter().position(|read| read.slot == slot && read.cursor == cursor)?;
        Some(reads.remove(at)).filter(|read| (read.term, read.seq) == (term, seq))
    }

    /// Starts a range of cursors that no other process is likely to use, because a client may carry one to another node.
    fn first_cursor(&mut self, tables: &Tables) -> u64 {
        self.reads_begun += 1;
        let offset = self.reads_begun.wrapping_mul(CURSORS_PER_READ);
        CURSOR_MIN + tables.process_number().wrapping_add(offset) % (1 << 61)
    }

    /// Tells the slot's reads of its next record, which has these effects.
    #[cold]
    pub(crate) fn follow(&mut self, tables: &Tables, slot: SlotId, effects: &[u8]) {
        let reads = &mut self.reads;
        if reads.iter().all(|read| read.slot != slot) {
            return;
        }
        // The limit is checked first, so that one long value does not end a read.
        while reads.iter().map(|read| read.backlog.len_bytes()).sum::<usize>() > BACKLOG_BYTES_MAX {
            let longest = (0..reads.len()).max_by_key(|at| reads[*at].backlog.len_bytes());
            reads.remove(longest.expect("the sum is not 0"));
        }
        for read in reads.iter_mut().filter(|read| read.slot == slot) {
            read.seq = read.seq.next();
            read.written_bytes = read.written_bytes.saturating_add(effects.len());
            let passed = read.walk.follow(effects, tables.hasher());
            for effect in EffectIter::new(&passed) {
                let (database, effect) = effect.expect("a walk makes valid effects");
                read.backlog.push(database, &effect);
            }
        }
    }
}

struct SlotRead {
    slot: SlotId,
    /// What the next request must name.
    cursor: u64,
    /// The leadership term in which it began; `None` outside a cluster.
    term: Option<u32>,
    /// The last record that it has followed.
    seq: Seq,
    walk: Walk,
    /// Changes to the part that was already read, for the next reply.
    backlog: EffectsBuf,
    /// Bytes of all changes to the slot since the last step.
    written_bytes: usize,
    deadline_ns: u64,
}

/// The slot of a `CAROUSEL READSLOT`, `REVISION` or `STANDBY`, or the first slot of the shard that a `FEED` names. The error is
/// the reply if it is malformed. `None` for any other request.
pub fn slot_of_backup_request(
    spec: &CommandSpec,
    argv: Argv<'_>,
    shard_count: u16,
) -> Option<Result<SlotId, &'static str>> {
    if spec.id != CommandId::Carousel || argv.len() < 3 {
        return None;
    }
    let number = parse_i64(argv.get(2)).and_then(|number| u16::try_from(number).ok());
    if is(argv, "FEED") {
        let shard = number.filter(|shard| *shard < shard_count).map(ShardId);
        let first = shard.and_then(|shard| LocalSlots::new(shard, shard_count).slot_at(0));
        return Some(first.ok_or("ERR Invalid or out of range shard"));
    }
    let is_one = argv.len() > 3 && ["READSLOT", "REVISION", "STANDBY"].iter().any(|name| is(argv, name));
    is_one.then(|| number.and_then(SlotId::new).ok_or("ERR Invalid or out of range slot"))
}

fn is(argv: Argv<'_>, subcommand: &str) -> bool {
    argv.get(1).eq_ignore_ascii_case(subcommand.as_bytes())
}

impl Upkeep<'_> {
    /// Drops the reads of backups that have stopped asking; to be called on each tick.
    pub fn end_idle_slot_reads(&mut self, now: Now) {
        self.0.slot_reads.reads.retain(|read| now.mono_ns < read.deadline_ns);
        // Also after a read was dropped for its backlog, in the middle of recording a command.
        self.0.refresh_recording();
    }
}

impl Shard {
    /// Executes a request that [`slot_of_backup_request`] has accepted.
    #[cold]
    pub(crate) fn execute_for_backup(
        &mut self,
        now: Now,
        request: Request<'_>,
        out: &mut Vec<u8>,
        room: impl LogReservation,
    ) -> Result<CommitWait, Refusal> {
        let Request { slot, argv, version, .. } = request;
        if is(argv, "FEED") {
            return self
                .execute_feed(now, argv, &mut ReplyWriter::new(out, version))
                .map(|()| CommitWait::None);
        }
        if is(argv, "STANDBY") {
            self.config.check_lease(now);
            self.execute_standby(now, (slot, argv), &mut ReplyWriter::new(out, version), &room)?;
            return Ok(self.hold_of_backup(slot));
        }
        if is(argv, "READSLOT") && argv.get(3).eq_ignore_ascii_case(b"LAYOUT") {
            self.config.check_lease(now);
            self.admit(slot, false)?;
            let layout = self.cluster().map_or(0, |state| state.databases.layout_version());
            ReplyWriter::new(out, version).integer(layout as i64);
            return Ok(CommitWait::None);
        }
        let writes = is(argv, "REVISION");
        let with_position = argv.len() > 4;
        if with_position && (argv.len() > 5 || !argv.get(4).eq_ignore_ascii_case(b"POSITION")) {
            return Err(Refusal::Answer("ERR syntax error".into()));
        }
        let number = parse_i64(argv.get(3)).and_then(|number| u64::try_from(number).ok());
        let number = number.filter(|number| !writes || *number <= REVISION_FLOOR_MAX);
        let number =
            number.ok_or_else(|| Refusal::Answer("ERR value is not an integer or out of range".into()))?;
        self.config.check_lease(now);
        self.admit(slot, writes)?;
        let modes = &self.tables.modes;
        let has_strays = !modes.change().0.is_empty();
        if !writes && !with_position && has_strays {
            return Err(Refusal::Answer(KEYS_MOVE.into()));
        }
        let mut reply = ReplyWriter::new(out, version);
        if writes {
            room(self.turn_log_bytes() + REVISION_LOG_BYTES).map_err(Refusal::of_log)?;
            reply.integer(self.raise_revision(now, slot, number) as i64);
        } else if !self.read_slot(now, slot, (number, with_position), &mut reply) {
            return Ok(CommitWait::None);
        }
        Ok(self.hold_of_backup(slot))
    }

    fn hold_of_backup(&mut self, slot: SlotId) -> CommitWait {
        self.confirm_without_lease(&[slot]);
        match self.config.standing {
            Membership::Member { .. } => self.slots.hold_of(&self.config, slot),
            Membership::Lone | Membership::Reserved { .. } => self.hold_of_seen(&[slot]),
        }
    }

    fn raise_revision(&mut self, now: Now, slot: SlotId, floor: u64) -> u64 {
        self.close_revisions();
        self.reset_if_lossy(now, slot);
        let revision = raise_revision(&mut self.tables, &mut self.effects, now, slot, floor);
        self.record_as_one();
        self.sessions.change_timers(&mut self.tables, now);
        revision
    }

    /// Replies with one step: `[next cursor, effects...]`, or null. Returns whether the read is complete.
    fn read_slot(
        &mut self,
        now: Now,
        slot: SlotId,
        (cursor, with_position): (u64, bool),
        reply: &mut ReplyWriter<'_>,
    ) -> bool {
        let was_empty = self.slot_reads.is_empty();
        let is_complete = match self.slot_reads.take_read(&self.slots, slot, cursor) {
            Some(read) => self.step_read(now, read, with_position, reply),
            None => {
                reply.null();
                false
            }
        };
        if was_empty != self.slot_reads.is_empty() {
            self.refresh_recording();
        }
        is_complete
    }

    fn step_read(
        &mut self,
        now: Now,
        mut read: SlotRead,
        with_position: bool,
        reply: &mut ReplyWriter<'_>,
    ) -> bool {
        let limits = self.config.options.limits;
        let catch_up = std::mem::take(&mut read.written_bytes).saturating_mul(CATCH_UP_FACTOR);
        let budget = catch_up.saturating_add(STEP_CHUNKS * limits.chunk_bytes);
        let budget = budget.min(STEP_CHUNKS_MAX * limits.chunk_bytes);
        let mut parts = vec![read.backlog.take()];
        parts.retain(|backlog| !backlog.is_empty());
        let mut cost = 0;
        while cost < budget && !read.walk.is_done() {
            let chunk = read.walk.step(&self.tables, read.slot, limits);
            cost += chunk.cost;
            parts.extend(chunk.parts);
        }
        let is_complete = read.walk.is_done();
        read.cursor = match read.cursor {
            _ if is_complete => 0,
            0 => self.slot_reads.first_cursor(&self.tables),
            cursor => cursor + 1,
        };
        reply.array(1 + 2 * usize::from(with_position) + parts.len());
        reply.integer(read.cursor as i64);
        if with_position {
            let position =
                self.feed.position(&self.config, &self.slots, self.slots.index(read.slot), read.seq);
            [position.epoch.0, position.seq.0].into_iter().for_each(|number| reply.integer(number as i64));
        }
        parts.iter().for_each(|part| reply.bulk(part));
        if !is_complete {
            let bytes: usize = parts.iter().map(Vec::len).sum();
            read.deadline_ns = now.mono_ns + IDLE_NS + bytes as u64 * IDLE_NS_PER_BYTE;
            let reads = &mut self.slot_reads.reads;
            if reads.len() == READS_MAX {
                // The first one has been idle the longest.
                reads.remove(0);
            }
            reads.push(read);
        }
        is_complete
    }
}
