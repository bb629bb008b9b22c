//! Lets a request or transaction that changes nothing wait only for the uncommitted changes that it can see.
//!
//! All keys of an unsharded database are in one slot, which under steady writes always has open records. So has the slot of a busy hash
//! tag. In the same way, the holder of a read lease leaves a read of an unsharded database to the primary only for the changes of its keys.

use carousel_protocol::command_table::{CommandId, Place};
use carousel_protocol::{Seq, SlotId};

use crate::changed_keys::ChangedKeys;
use crate::{CommitWait, Request, Slots};

/// A shard notes the changed keys of at most so many slots that are no home.
const BUSY_SLOTS_MAX: usize = 32;

/// Whether a request's reply depends on nothing but the keys that it names.
fn sees_only_its_keys(Request { spec, database, slot, .. }: Request<'_>) -> bool {
    (database.is_sharded() || database.lasting_home() == Some(slot))
        && spec.place == Place::Key
        && !matches!(spec.id, CommandId::Sort | CommandId::SortRo)
        && !(spec.is_coordination() || spec.routes_by_other_than_keys())
}

/// What the commands of the running transaction have seen of its slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Seen {
    /// No command has run. The reply may still depend on watched keys.
    Nothing,
    /// Only keys that no later record has changed.
    UpTo(Seq),
    #[default]
    Everything,
}

impl Seen {
    /// Adds a command that has been executed.
    #[inline]
    pub(crate) fn add(&mut self, slots: &Slots, request: Request<'_>) {
        let before = match *self {
            Self::Nothing => Seq(0),
            Self::UpTo(seq) => seq,
            Self::Everything => return,
        };
        *self =
            slots.last_change_seen_by(request).map_or(Self::Everything, |seq| Self::UpTo(seq.max(before)));
    }
}

impl Slots {
    /// Notes the keys of the slot's next records, if it is led here. The survey ends that for a slot without open records.
    #[inline]
    pub(crate) fn note_changed_keys(&mut self, slot: SlotId) {
        let index = self.index(slot);
        let last = self[index].last_seq;
        if let Some(lead) = self[index].lead_mut() {
            lead.changed_keys.get_or_insert_with(|| Box::new(ChangedKeys::after(last)));
        }
    }

    /// A request that has changed nothing must wait for this slot. Notes its keys from now on, if there is room for that.
    #[cold]
    fn note_busy(&mut self, slot: SlotId) {
        let mut busy = std::mem::take(&mut self.busy);
        busy.retain(|other| self.changed_keys(*other).is_some());
        if busy.len() < BUSY_SLOTS_MAX {
            self.note_changed_keys(slot);
            busy.push(slot);
        }
        self.busy = busy;
    }

    #[inline]
    fn changed_keys(&self, slot: SlotId) -> Option<&ChangedKeys> {
        self.slot(slot).lead()?.changed_keys.as_deref()
    }

    /// Whether a record that this replica has not applied may change the reply to a read.
    #[inline]
    pub(crate) fn has_pending_change(&mut self, request: Request<'_>) -> bool {
        if !self.is_open(request.slot) {
            return false;
        }
        if request.database.is_sharded() || !sees_only_its_keys(request) {
            return true;
        }
        let index = self.index(request.slot);
        let applied = self[index].commit;
        let copy = self[index].replication_mut();
        let changed = copy.pending_keys.get_or_insert_default().including(&copy.pending);
        let keys = request.spec.key_indices(request.argv).map(|index| request.argv.get(index));
        keys.map(|key| changed.last_change(key)).max().is_none_or(|seq| seq > applied)
    }

    /// The last record that may have changed what a request sees, if that is known.
    #[inline]
    fn last_change_seen_by(&self, request: Request<'_>) -> Option<Seq> {
        if !sees_only_its_keys(request) {
            return None;
        }
        let changed = self.changed_keys(request.slot)?;
        let keys = request.spec.key_indices(request.argv).map(|index| request.argv.get(index));
        keys.map(|key| changed.last_change(key)).max()
    }

    /// Shortens the wait of a request that has just been executed, and has changed nothing.
    #[inline]
    pub(crate) fn wait_of_read(&mut self, request: Request<'_>, wait: CommitWait) -> CommitWait {
        if !matches!(wait, CommitWait::Commit { .. }) {
            return wait;
        }
        let seen = self.last_change_seen_by(request).map_or(Seen::Everything, Seen::UpTo);
        self.shorten(wait, seen)
    }

    /// Shortens the wait of a reply that has changed nothing to the records that it has seen.
    #[inline]
    pub(crate) fn shorten(&mut self, wait: CommitWait, seen: Seen) -> CommitWait {
        let CommitWait::Commit { slot, reign, .. } = wait else { return wait };
        match seen {
            Seen::UpTo(seq) if seq <= self.slot(slot).commit => CommitWait::None,
            Seen::UpTo(seq) => CommitWait::Commit { slot, seq, reign },
            Seen::Nothing | Seen::Everything => {
                if self.changed_keys(slot).is_none() {
                    self.note_busy(slot);
                }
                wait
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_commands::Now;
    use carousel_protocol::resp::Version;
    use carousel_protocol::{Database, Incarnation};

    use crate::command::{OwnedCommand, Scope};
    use crate::fixture::{NODES, SLOT, cluster_of};
    use crate::testing::{NOW, room, shard_of, write_log};
    use crate::{CommitWait, Consistency, Shard};

    /// The only shard of a cluster, and its unsharded database.
    fn leading_home() -> (Shard, Database) {
        let mut shard = shard_of(NODES[0]);
        let mut state = cluster_of(&NODES[..1], 1, 1);
        state.databases.homes.insert(0, SLOT);
        shard.log().replay_done();
        shard.log().begin(true);
        shard.apply_map(state.into(), Some(Incarnation(1)));
        shard.control().grant_lease(0, u64::MAX);
        write_log(&mut shard);
        (shard, Database::MAIN.with_home(Some(SLOT)))
    }

    /// Whether the reply must wait.
    fn waits_at(now: Now, (shard, database): &mut (Shard, Database), line: &str) -> bool {
        let command = OwnedCommand::command(*database, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        let request = command.request(SLOT, Version::Resp2);
        let mut out = Vec::new();
        let mut waits = false;
        let wait = |wait| waits |= wait != CommitWait::None;
        shard.execute_in(now, Scope::Slot, request, Consistency::default(), &mut out, room, wait).unwrap();
        assert!(!out.starts_with(b"-"), "{line}: {}", out.escape_ascii());
        waits
    }

    #[test]
    fn a_read_waits_for_the_open_changes_of_its_keys_and_for_no_others() {
        let reads = ["GET a", "EXISTS b", "MGET c a", "TTL c", "SORT_RO list", "SORT list", "DBSIZE"];
        let always = &reads[4..];
        for (write, seen) in [
            ("SET other 1", &[][..]),
            ("SET b 1", &["EXISTS b"]),
            ("DEL a", &["GET a", "MGET c a"]),
            ("EXPIRE c 100", &["MGET c a", "TTL c"]),
            ("RENAME a b", &["GET a", "EXISTS b", "MGET c a"]),
            ("FLUSHDB", &reads[..4]),
        ] {
            let mut home = leading_home();
            waits_at(NOW, &mut home, "MSET a 1 c 1");
            write_log(&mut home.0);
            assert!(!reads.iter().any(|read| waits_at(NOW, &mut home, read)), "nothing is open");
            assert!(waits_at(NOW, &mut home, write));
            let waiting: Vec<_> = reads.into_iter().filter(|read| waits_at(NOW, &mut home, read)).collect();
            assert_eq!(waiting, [seen, always].concat(), "after {write}");
        }
    }

    #[test]
    fn once_a_read_has_waited_for_a_hash_tag_reads_wait_only_for_their_keys() {
        let mut sharded = (leading_home().0, Database::new(1).unwrap());
        waits_at(NOW, &mut sharded, "SET a 1");
        assert!(waits_at(NOW, &mut sharded, "GET b"), "no keys are noted yet");
        assert!(waits_at(NOW, &mut sharded, "GET a"));
        write_log(&mut sharded.0);
        waits_at(NOW, &mut sharded, "SET a 2");
        assert_eq!(["GET a", "GET b"].map(|line| waits_at(NOW, &mut sharded, line)), [true, false]);
    }

    #[test]
    fn a_write_that_changes_nothing_waits_only_for_its_keys() {
        let mut home = leading_home();
        waits_at(NOW, &mut home, "SET taken 1");
        write_log(&mut home.0);
        waits_at(NOW, &mut home, "SET open 1");
        let waits = ["SET taken 2 NX", "DEL missing", "LPOP missing", "SET open 2 NX", "SET free 2 NX"];
        assert_eq!(waits.map(|line| waits_at(NOW, &mut home, line)), [false, false, false, true, true]);
    }

    #[test]
    fn a_transaction_that_changes_nothing_waits_only_for_the_keys_that_it_has_seen() {
        for (lines, waits) in [
            (&["GET taken", "SETNX taken 2"][..], false),
            (&["GET open", "GET taken"], true),
            (&["GET taken", "SORT list"], true),
            (&["GET taken", "SET free 1"], true),
            (&[], true),
        ] {
            let mut home = leading_home();
            waits_at(NOW, &mut home, "SET taken 1");
            write_log(&mut home.0);
            waits_at(NOW, &mut home, "SET open 1");
            home.0.begin_inline(NOW, &[SLOT], true).unwrap();
            lines.iter().for_each(|line| _ = waits_at(NOW, &mut home, line));
            assert_eq!(!home.0.end_inline(NOW, (&[SLOT], false), room).is_empty(), waits, "{lines:?}");
        }
    }

    #[test]
    fn what_a_transaction_has_seen_shortens_no_later_wait() {
        let begins: [fn(&mut Shard); 2] = [Shard::collect, |_| {}];
        for begin in begins {
            let mut home = leading_home();
            home.0.begin_inline(NOW, &[SLOT], false).unwrap();
            waits_at(NOW, &mut home, "GET other");
            assert_eq!(home.0.end_inline(NOW, (&[SLOT], false), room), []);
            waits_at(NOW, &mut home, "SET open 1");
            begin(&mut home.0);
            assert_eq!(home.0.end_inline(NOW, (&[SLOT], false), room).len(), 1);
        }
    }

    #[test]
    fn a_read_waits_for_the_removal_of_a_key_that_it_has_found_expired() {
        let mut home = leading_home();
        let later = Now { unix_ms: NOW.unix_ms + 2000, ..NOW };
        waits_at(NOW, &mut home, "SET a 1 EX 1");
        write_log(&mut home.0);
        assert!(waits_at(later, &mut home, "GET a") && waits_at(later, &mut home, "GET a"));
        assert!(!waits_at(later, &mut home, "GET b"));
    }
}
