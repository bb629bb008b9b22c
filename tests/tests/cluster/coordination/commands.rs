//! The typed commands, watches and the exactly-once handle, on a lone node.

use std::time::Duration;

use carousel_client::Reply;
use carousel_client::coordination::{
    Batch, BatchOutcome, EventKind, LockMode, LockRequest, LockStatus, LockWait, Once, Put, PutOutcome,
    Scope, Update, Value, Version, Watcher,
};
use carousel_tests::within;
use futures::future::join_all;

use super::{holders, lone_node, seconds};

#[tokio::test]
async fn the_typed_commands_read_every_kind_of_reply() {
    let (_node, client) = lone_node().await;
    let session = client.co_open("{t}", seconds(60)).await.unwrap();
    assert_eq!(client.co_ping("{t}", &session, None).await.unwrap(), seconds(60));

    let start = client.co_get("{t}a").await.unwrap();
    assert_eq!(start.entries, []);
    let put = Put::new("{t}a", "1").if_version(Version::Absent).owned_by(&session);
    let PutOutcome::Written { version, .. } = client.co_put(&put).await.unwrap() else { panic!("absent") };
    assert_eq!(client.co_put(&put).await.unwrap(), PutOutcome::Conflict { current: version.into() });
    let entry = client.co_get_prefix("{t}", None, 10).await.unwrap().entries.remove(0);
    assert_eq!(
        (entry.created, entry.owner, entry.value),
        (Some(version), Some(session.clone()), Value::String("1".into()))
    );
    let seen = client.co_watch(&Scope::key("{t}a"), start.revision, None, Duration::ZERO).await.unwrap();
    assert_eq!((seen.events[0].revision, seen.events[0].kind), (version, EventKind::Put));
    client.command(&[b"SADD", b"{t}set", b"x"]).await.unwrap();
    let entry = client.co_get("{t}set").await.unwrap().entries.remove(0);
    assert_eq!((entry.version, entry.created, entry.value), (Version::Untracked, None, Value::Other));

    let batch = Batch::new().if_version("{t}a", version).command(["INCR", "{t}n"]);
    let once = Some(Once { session: &session, number: 1, ack: None });
    for _ in 0..2 {
        assert_eq!(client.co_exec(&batch, once).await.unwrap().replies(), [Reply::Integer(1)]);
    }
    let failed = client.co_exec(&batch.if_value("{t}a", "2"), None).await.unwrap();
    assert_eq!(failed, BatchOutcome::ConditionFailed { index: 1 });

    let request = LockRequest::one_of(1).label("me");
    let lock = async |number, wait| client.co_lock("{t}l", &session, number, &request, wait).await.unwrap();
    let LockStatus::Held(token) = lock(2, LockWait::Try).await else { panic!("the lock is free") };
    assert_eq!(lock(3, LockWait::Try).await, LockStatus::Refused);
    assert_eq!(lock(4, LockWait::Block(Duration::from_millis(5))).await, LockStatus::Queued);
    let holder = holders(&client, "{t}l").await.remove(0);
    assert_eq!((holder.token, holder.mode, holder.label), (token, LockMode::Permit, Some("me".into())));
    assert!(client.co_unlock("{t}l", &session, 2).await.unwrap());
    assert!(matches!(lock(4, LockWait::Queue).await, LockStatus::Held(next) if next > token));

    assert!(client.co_close("{t}", &session).await.unwrap());
    assert_eq!(client.co_ping("{t}", &session, None).await.unwrap_err().kind(), "NOSESSION");
}

#[tokio::test]
async fn a_watcher_reads_all_pages_and_starts_over_when_it_falls_behind() {
    let (_node, client) = lone_node().await;
    let puts: Vec<_> = (0..600).map(|n| Put::new(format!("{{w}}{n:03}"), "old")).collect();
    join_all(puts.iter().map(|put| client.co_put(put))).await;
    let mut watcher = Watcher::new(&client, Scope::prefix("{w}"));
    let Update::Snapshot(snapshot) = watcher.next().await.unwrap() else { panic!("a snapshot comes first") };
    assert_eq!(snapshot.entries.len(), 600);

    // The write shares no connection with the call that blocks.
    let (update, _) = within("an event", async { tokio::join!(watcher.next(), client.del(b"{w}007")) }).await;
    let Update::Events(events) = update.unwrap() else { panic!("the history is there") };
    assert_eq!((events.len(), events[0].kind, &events[0].key[..]), (1, EventKind::Delete, &b"{w}007"[..]));

    // More than the history holds.
    let large = vec![b'x'; 1000];
    join_all((0..400).map(|_| client.set(b"{w}000", &large))).await;
    let Update::Snapshot(snapshot) = watcher.next().await.unwrap() else { panic!("the history is cut") };
    assert_eq!((snapshot.entries.len(), snapshot.entries[0].value.as_bytes()), (599, Some(&large[..])));
}

#[tokio::test]
async fn exactly_once_writes_keep_their_replies_and_errors_beyond_the_servers_limits() {
    let (_node, client) = lone_node().await;
    let client = client.with_exactly_once();
    let counts = join_all((0..1500).map(|_| client.command(&[b"INCR", b"n"]))).await;
    let mut counts: Vec<_> = counts.into_iter().map(|count| count.unwrap().as_integer().unwrap()).collect();
    counts.sort_unstable();
    assert_eq!(counts, (1..=1500).collect::<Vec<_>>());

    // Together these replies exceed what a session may keep.
    let large = vec![b'x'; 200_000];
    client.set(b"large", &large).await.unwrap();
    let swap: [&[u8]; 4] = [b"SET", b"large", &large, b"GET"];
    for old in join_all((0..12).map(|_| client.command(&swap))).await {
        assert_eq!(old.unwrap().as_bytes().map(<[u8]>::len), Some(large.len()));
    }

    assert_eq!(client.command(&[b"LPUSH", b"n", b"x"]).await.unwrap_err().kind(), "WRONGTYPE");
    // `CO.EXEC` cannot run these, so they are sent as they are.
    let script = client.command(&[b"EVAL", b"return redis.call('INCR', KEYS[1])", b"1", b"n"]).await;
    assert_eq!(script.unwrap(), Reply::Integer(1501));
    assert_eq!(client.command(&[b"MSET", b"a", b"1", b"b", b"2"]).await.unwrap().as_str(), Some("OK"));
    assert_eq!(client.command(&[b"BLPOP", b"none", b"0.001"]).await.unwrap(), Reply::Null);

    client.command(&[b"CONFIG", b"SET", b"maxmemory", b"1"]).await.unwrap();
    assert_eq!(client.set(b"n", b"1").await.unwrap_err().kind(), "OOM");
    assert!(client.del(b"large").await.unwrap());
}
