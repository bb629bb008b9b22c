use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake};

use super::invalidations::KEY_BYTES_MAX;
use super::*;
use crate::clients::testing::client;

fn message(key: &str) -> String {
    format!(">2|$10|invalidate|*1|${}|{key}|", key.len())
}

fn invalidate(client: &Client, key: &[u8]) {
    client.push_invalidation(Some(key), Grouping::PerKey);
}

fn drained(client: &Client, replies: &str) -> String {
    String::from_utf8(client.drain_pushes().join(replies.as_bytes())).unwrap().replace("\r\n", "|")
}

#[test]
fn invalidations_of_requested_keys_follow_the_replies_and_others_precede_them() {
    let client = client(Version::Resp3);
    invalidate(&client, b"a");
    assert_eq!(client.pushed(Activity::Reading), Some(message("a")));
    assert_eq!(client.pushed(Activity::Reading), None);
    client.defer_invalidation(b"asked");
    invalidate(&client, b"asked");
    invalidate(&client, b"other");
    invalidate(&client, b"asked");
    assert_eq!(drained(&client, "+OK\r\n"), message("other") + "+OK|" + &message("asked"));
    invalidate(&client, b"asked");
    assert_eq!(client.pushed(Activity::Executing), Some(message("asked")), "the replies have left");
}

#[test]
fn while_a_command_executes_only_invalidations_of_other_keys_are_sent() {
    let client = client(Version::Resp3);
    client.defer_invalidation(b"asked");
    invalidate(&client, b"asked");
    assert_eq!(client.pushed(Activity::Executing), None);
    invalidate(&client, b"other");
    assert_eq!(client.pushed(Activity::Executing), Some(message("other")));
    client.push_invalidation(None, Grouping::PerKey);
    assert_eq!(client.pushed(Activity::Executing), None, "the requested key is among all keys");
    assert_eq!(drained(&client, ""), ">2|$10|invalidate|_|");
}

#[test]
fn a_blocked_client_gets_everything_until_a_shard_claims_it() {
    let (client, claim) = (client(Version::Resp3), Claim::new(|| true));
    client.defer_invalidation(b"list");
    client.set_blocked(Some(claim.clone()));
    invalidate(&client, b"list");
    client.push(b"*1\r\n:1\r\n", 100).unwrap();
    assert_eq!(client.pushed(Activity::Executing), Some(format!(">1|:1|{}", message("list"))));
    assert!(claim.take());
    invalidate(&client, b"list");
    assert_eq!(client.pushed(Activity::Executing), None);
    assert_eq!(drained(&client, "+moved\r\n"), format!("+moved|{}", message("list")));
}

#[test]
fn too_many_invalidated_keys_become_one_invalidation_of_all() {
    let client = client(Version::Resp3);
    let half = vec![b'x'; KEY_BYTES_MAX / 2 + 1];
    for key in [&half[..], &half[1..], b"later"] {
        invalidate(&client, key);
    }
    assert_eq!(client.pushed(Activity::Reading).unwrap(), ">2|$10|invalidate|_|");
}

#[test]
fn in_broadcast_mode_all_keys_are_one_message() {
    let client = client(Version::Resp3);
    [b"b", b"a", b"b"].iter().for_each(|key| client.push_invalidation(Some(*key), Grouping::Together));
    assert_eq!(client.pushed(Activity::Reading).unwrap(), ">2|$10|invalidate|*2|$1|a|$1|b|");
}

#[derive(Default)]
struct Count(AtomicUsize);

impl Wake for Count {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn many_messages_wake_the_connection_once() {
    let mut wakeups = pin!(start_wakeups().unwrap());
    let (client, count) = (client(Version::Resp2), Arc::<Count>::default());
    client.attach_task(&count.clone().into());
    for expected in 1..=2 {
        (0..3).for_each(|_| client.push(b"+x\r\n", 100).unwrap());
        assert_eq!(count.0.load(Ordering::Relaxed), expected - 1, "the iteration is not over");
        assert!(wakeups.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        assert_eq!(count.0.load(Ordering::Relaxed), expected);
        assert_eq!(client.pushed(Activity::Reading).unwrap(), "+x|+x|+x|");
    }
}
