use carousel_protocol::resp::Version;
use carousel_protocol::{Incarnation, key_slot};

use super::*;
use crate::Shard;
use crate::fixture::{NODES, cluster_of};
use crate::testing::{NOW, request, room, run, shard_of, write_log};

/// The only member of a cluster, and one client's open requests.
struct Primary {
    shard: Shard,
    stamp: Stamp,
    next: Ticket,
}

impl Primary {
    fn new() -> Self {
        let mut shard = shard_of(NODES[0]);
        let state = cluster_of(&NODES[..1], 1, 1);
        let next = Ticket { origin: 7, number: 0, epoch: state.last_epoch };
        shard.log().replay_done();
        shard.log().begin(true);
        shard.apply_map(state.into(), Some(Incarnation(1)));
        shard.control().grant_lease(0, u64::MAX);
        write_log(&mut shard);
        let mut this = Self { shard, stamp: Stamp::default(), next };
        this.other_client(&format!("SET {{s}}session {}", "v".repeat(20_000)));
        this.other_client(&format!("HSET {{s}}hash a {0} b {0}b", "v".repeat(10_000)));
        this
    }

    fn other_client(&mut self, line: &str) {
        run(&mut self.shard, line);
        write_log(&mut self.shard);
    }

    /// Executes a request as a receiver does. Returns its reply, and the bytes of its record.
    fn execute(&mut self, line: &str) -> (Vec<u8>, usize) {
        let command = request(line);
        let request = command.request(key_slot(b"s"), Version::Resp2);
        let mut reply = Vec::new();
        self.stamp.ticket = Some(self.next);
        self.stamp.is_recorded = false;
        let execute = |shard: &mut Shard| shard.execute(NOW, request, &mut reply, room);
        self.shard.with_stamp(request.slot, Some(&mut self.stamp), execute).unwrap();
        if !self.stamp.is_recorded {
            self.stamp.receipt.add(
                self.next,
                &reply,
                LongRead::of(request.command(), request.version, reply.len()),
            );
        }
        self.next.number += 1;
        let bytes = self.shard.turn_log_bytes();
        write_log(&mut self.shard);
        (reply, bytes)
    }

    /// What the client's node would learn of its first request after a failover.
    fn settled(&mut self) -> Vec<u8> {
        let first = Ticket { number: 0, ..self.next };
        let inquiry = Inquiry { slot: key_slot(b"s"), epoch: Epoch(0), first, count: 1 };
        let (settled, _) = self.shard.settle(NOW, &[inquiry]).remove(0).unwrap();
        settled.replies.last().unwrap().1.to_vec()
    }
}

#[test]
fn a_long_reply_is_not_in_a_record_that_leaves_its_value_alone() {
    for lines in [
        &["GETEX {s}session EX 100"][..],
        &["GET {s}session", "EXPIRE {s}session 100"],
        &["HGETALL {s}hash", "INCR {s}views", "EXPIRE {s}hash 100"],
    ] {
        let mut primary = Primary::new();
        let results = Vec::from_iter(lines.iter().map(|line| primary.execute(line)));
        assert!(results.iter().all(|(_, bytes)| *bytes < 200), "{lines:?}");
        assert_eq!(primary.settled(), results[0].0, "{lines:?}");
    }
}

#[test]
fn a_long_reply_is_in_the_record_that_takes_its_value_away() {
    for lines in [
        &["GETDEL {s}session"][..],
        &["GETEX {s}session PXAT 1"],
        &["GET {s}session", "INCR {s}views", "DEL {s}session"],
        &["HGETALL {s}hash", "HDEL {s}hash a"],
        &["GET {s}session", "RENAME {s}hash {s}session"],
    ] {
        let mut primary = Primary::new();
        let replies = Vec::from_iter(lines.iter().map(|line| primary.execute(line).0));
        assert!(replies[0].len() > 20_000);
        assert_eq!(primary.settled(), replies[0], "{lines:?}");
    }
}

#[test]
fn a_reply_is_lost_rather_than_wrong_if_another_client_changes_its_value() {
    let swapped = format!("HSET {{s}}hash b {0} a {0}b", "v".repeat(10_000));
    for (read, change) in [("GET {s}session", "SETRANGE {s}session 9 x"), ("HGETALL {s}hash", &swapped)] {
        let mut primary = Primary::new();
        primary.execute(read);
        primary.execute("INCR {s}views");
        primary.other_client(change);
        assert_eq!(primary.settled(), b"", "{read}");
    }
}
