//! Lets a read in an unsharded database wait only for the uncommitted changes that it can see.
//!
//! All keys of such a database are in one slot, which under steady writes always has open records. In the same way, the holder of a
//! read lease leaves a read to the primary only for the changes of its keys.

use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, Flags, Place};

use crate::changed_keys::ChangedKeys;
use crate::{CommitWait, Request, Slots};

/// Whether a request's reply depends on nothing but the keys that it names.
fn sees_only_its_keys(Request { spec, database, slot, .. }: Request<'_>) -> bool {
    database.lasting_home() == Some(slot)
        && spec.place == Place::Key
        && spec.flags.contains(Flags::READONLY)
        && !(spec.id == CommandId::SortRo || spec.is_coordination() || spec.routes_by_other_than_keys())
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

    /// Whether a record that this replica has not applied may change the reply to a read.
    #[inline]
    pub(crate) fn has_pending_change(&mut self, request: Request<'_>) -> bool {
        if !self.is_open(request.slot) {
            return false;
        }
        if !sees_only_its_keys(request) {
            return true;
        }
        let index = self.index(request.slot);
        let applied = self[index].commit;
        let copy = self[index].replication_mut();
        let changed = copy.pending_keys.get_or_insert_default().including(&copy.pending);
        let keys = request.spec.key_indices(request.argv).map(|index| request.argv.get(index));
        keys.map(|key| changed.last_change(key)).max().is_none_or(|seq| seq > applied)
    }

    /// Shortens the wait of a request that has just been executed, if it is a read of named keys.
    #[inline]
    pub(crate) fn wait_of_read(&self, request: Request<'_>, wait: CommitWait) -> CommitWait {
        let CommitWait::Commit { slot, reign, .. } = wait else { return wait };
        let state = self.slot(slot);
        let Some(changed) = state.lead().and_then(|lead| lead.changed_keys.as_ref()) else { return wait };
        if !sees_only_its_keys(request) {
            return wait;
        }
        let keys = request.spec.key_indices(request.argv).map(|index| request.argv.get(index));
        match keys.map(|key| changed.last_change(key)).max() {
            Some(seq) if seq <= state.commit => CommitWait::None,
            Some(seq) => CommitWait::Commit { slot, seq, reign },
            None => wait,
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
        let request = command.request(database.home().unwrap(), Version::Resp2);
        let mut out = Vec::new();
        let mut waits = false;
        let wait = |wait| waits |= wait != CommitWait::None;
        shard.execute_in(now, Scope::Slot, request, Consistency::default(), &mut out, room, wait).unwrap();
        assert!(!out.starts_with(b"-"), "{line}: {}", out.escape_ascii());
        waits
    }

    #[test]
    fn a_read_waits_for_the_open_changes_of_its_keys_and_for_no_others() {
        let reads = ["GET a", "EXISTS b", "MGET c a", "TTL c", "SORT_RO list", "SETNX c 1", "DBSIZE"];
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
    fn a_read_waits_for_the_removal_of_a_key_that_it_has_found_expired() {
        let mut home = leading_home();
        let later = Now { unix_ms: NOW.unix_ms + 2000, ..NOW };
        waits_at(NOW, &mut home, "SET a 1 EX 1");
        write_log(&mut home.0);
        assert!(waits_at(later, &mut home, "GET a") && waits_at(later, &mut home, "GET a"));
        assert!(!waits_at(later, &mut home, "GET b"));
    }
}
