//! Exactly-once writes and heartbeats, where the test chooses which reply is lost.

use std::time::Duration;

use super::{HeldClock, client_of, ms, quick, step_until, until, whole};
use crate::coordination::{Mutex, Revision, Scope, Session, SessionOptions, SessionState};
use crate::mock::{Act, MockServer, Seen};
use crate::{ClusterClient, Reply};

fn raw(text: &str) -> Act {
    Act::Raw(text.into())
}

fn counted() -> Act {
    raw("*3\r\n:1\r\n:100\r\n*1\r\n:7\r\n")
}

/// A lone node whose sessions are named `s1`, `s2`, ... `script` answers all other commands.
async fn node(mut script: impl FnMut(&Seen) -> Act + Send + 'static) -> (MockServer, ClusterClient) {
    let mut opened = 0;
    let server = MockServer::start(move |seen| match &seen.args[0][..] {
        b"CLUSTER" => Act::error("ERR This instance has cluster support disabled"),
        b"CLIENT" => Act::error("ERR unknown subcommand 'FORWARD'"),
        b"CO.OPEN" => {
            opened += 1;
            Act::bulk(format!("s{opened}").as_bytes())
        }
        _ => script(seen),
    })
    .await;
    let client = ClusterClient::connect(vec![server.address().clone()], quick()).await.unwrap();
    (server, client)
}

async fn node_with_replies(acts: Vec<Act>) -> (MockServer, ClusterClient) {
    let mut acts = acts.into_iter();
    let (server, client) = node(move |_| acts.next().expect("no further request")).await;
    (server, client.with_exactly_once())
}

/// The `ONCE` clauses so far.
fn once_clauses(server: &MockServer) -> Vec<String> {
    let clause = |seen: &Seen| Some(seen.words.strip_prefix("CO.EXEC n ONCE ")?.replace(" DO 2 INCR n", ""));
    server.seen().iter().filter_map(clause).collect()
}

#[tokio::test]
async fn a_write_of_unknown_outcome_is_repeated_under_the_same_number() {
    let acts = vec![Act::Drop, Act::error("NOQUORUM x"), Act::error("TRYAGAIN x"), counted(), counted()];
    let (server, client) = node_with_replies(acts).await;
    for _ in 0..2 {
        assert_eq!(client.command(&[b"INCR", b"n"]).await.unwrap(), Reply::Integer(7));
    }
    assert_eq!(once_clauses(&server), ["s1 1 ACK 0", "s1 1 ACK 0", "s1 1 ACK 0", "s1 1 ACK 0", "s1 2 ACK 1"]);
}

#[tokio::test]
async fn an_ended_session_is_replaced_only_for_a_write_that_cannot_have_run() {
    let ended = || Act::error("NOSESSION x");
    let (server, client) = node_with_replies(vec![Act::Drop, ended(), ended(), counted()]).await;
    assert!(client.command(&[b"INCR", b"n"]).await.unwrap_err().outcome_unknown());
    assert_eq!(client.command(&[b"INCR", b"n"]).await.unwrap(), Reply::Integer(7));
    assert_eq!(once_clauses(&server), ["s1 1 ACK 0", "s1 1 ACK 0", "s1 2 ACK 1", "s2 1 ACK 0"]);
}

#[tokio::test]
async fn a_session_is_in_doubt_by_the_time_at_which_its_request_was_sent() {
    let (server, client) =
        node(|seen| if seen.args[0] == b"CO.LOCK" { raw(":5\r\n") } else { Act::Silent }).await;
    let _clock = HeldClock::new();
    let options = SessionOptions::ttl(Duration::from_secs(9)).margin(Duration::from_secs(2));
    let session = Session::with_options(&client, options);
    let mutex = Mutex::new(&session, "lock");
    // The reply to CO.OPEN takes a second.
    let (guard, ()) = tokio::join!(biased; mutex.lock(), tokio::time::advance(Duration::from_secs(1)));
    let _guard = guard.unwrap();
    tokio::time::advance(Duration::from_millis(5999)).await;
    assert_eq!(session.state(), SessionState::Live);
    until(|| server.count("CO.PING lock s1 ACK 1") == 1).await;
    tokio::time::advance(Duration::from_millis(1)).await;
    assert_eq!(session.state(), SessionState::InDoubt);

    let connection_of =
        |name: &str| server.seen().iter().find(|seen| seen.words.starts_with(name)).unwrap().connection;
    assert_ne!(connection_of("CO.PING"), connection_of("CO.LOCK"));
}

#[tokio::test]
async fn a_slot_in_which_the_session_owns_nothing_is_closed_and_opened_again() {
    let (server, client) = node(|_| raw(":1\r\n")).await;
    let _clock = HeldClock::new();
    let session = Session::with_options(&client, SessionOptions::ttl(Duration::from_secs(3)));
    let _kept = Mutex::new(&session, "kept").lock().await.unwrap();
    Mutex::new(&session, "idle").lock().await.unwrap().unlock().await.unwrap();
    step_until(Duration::from_millis(1), || server.count("CO.CLOSE idle s2") > 0).await;
    let _again = Mutex::new(&session, "idle").lock().await.unwrap();
    assert_eq!((server.count("CO.LOCK idle s3 1 QUEUE"), server.count("CO.CLOSE kept s1")), (1, 0));
}

#[tokio::test]
async fn an_old_server_is_named_as_the_cause_and_gets_no_older_request() {
    for refusal in [
        "ERR wrong number of arguments for 'co.open' command",
        "ERR syntax error",
        "ERR unknown command 'CO.WAIT', with args beginning with: ",
        "ERR The options HOST and PID need peer protocol 10, but this cluster still uses 9",
    ] {
        let server = whole(move |_| Act::error(refusal)).await;
        let client = client_of(&server, quick()).await;
        let locked = Mutex::new(&Session::new(&client), "k").lock().await;
        let watched = client.co_watch(&Scope::key("k"), Revision(7), None, ms(50)).await;
        for error in [locked.unwrap_err().to_string(), watched.unwrap_err().to_string()] {
            assert!(error.contains("needs Carousel 0.7.0 or later") && error.ends_with(refusal), "{error}");
        }
        let count = |name: &[u8]| server.seen().iter().filter(|seen| seen.args[0] == name).count();
        assert_eq!([count(b"CO.OPEN"), count(b"CO.WATCH")], [1, 0]);
    }
}

#[tokio::test]
async fn a_watch_blocks_by_itself_if_the_user_may_not_share_waits() {
    let answer = |seen: &Seen| match &seen.args[0][..] {
        b"CO.WATCH" => raw("*2\r\n:8\r\n*0\r\n"),
        _ => Act::error("NOPERM User app has no permissions to run the 'co.wait' command"),
    };
    let (server, client) = node(answer).await;
    for _ in 0..2 {
        let events = client.co_watch(&Scope::key("k"), Revision(7), None, ms(50)).await.unwrap();
        assert_eq!(events.cursor, Revision(8));
    }
    let waits = server.seen().iter().filter(|seen| seen.args[0] == b"CO.WAIT").count();
    assert_eq!((waits, server.count("CO.WATCH k 7 BLOCK 50")), (1, 2));
}

#[tokio::test]
async fn a_session_names_its_process() {
    let server = whole(|_| Act::bulk(b"s")).await;
    let client = client_of(&server, quick()).await;
    let session = Session::with_options(&client, SessionOptions::default());
    assert_eq!(session.id_for("k").await.unwrap().0, b"s");
    let open = server.seen().into_iter().find(|seen| seen.args[0] == b"CO.OPEN").unwrap().words;
    assert!(open.starts_with("CO.OPEN k 10000 NOFLUSH "), "{open}");
    assert!(open.ends_with(&format!(" PID {}", std::process::id())), "{open}");
}
