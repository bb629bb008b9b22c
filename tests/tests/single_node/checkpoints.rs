//! Checkpoints of a node that serves: what clients see of them, and what a restart finds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use carousel_protocol::resp::Reply;
use carousel_tests::{Dice, Server, bulk, size, until};
use redis::AsyncCommands;

use super::durability::{Counters, assert_holds, set_all, write};

async fn status(server: &Server, command: &str) -> String {
    let reply = server.call(command).await;
    reply.as_str().or(reply.as_error()).unwrap_or_else(|| panic!("{command}: {reply:?}")).to_owned()
}

async fn await_checkpoints(server: &Server, count: u64) {
    let taken = async || server.info_number("rdb_saves").await;
    until(format!("{count} checkpoints were taken"), taken, |taken| *taken >= count).await;
}

/// Numbers under some keys, over and over, so that the log is longer than what it leaves. Each is of a kilobyte or so.
pub async fn overwrite(server: &Server, rounds: usize) {
    let mut raw = server.raw().await;
    for round in 0..rounds {
        set_all(&mut raw, "over", 0..500, &format!("{round:01000}")).await;
    }
}

#[tokio::test]
async fn clients_ask_for_checkpoints_in_redis_words() {
    for runtime in ["auto", "epoll"] {
        let server = Server::start_new(&[("shards", "2"), ("runtime", runtime)]).await;
        write(&server, 0..500).await;
        server.await_info("rdb_changes_since_last_save", "501").await;
        assert_eq!(status(&server, "SAVE").await, "OK");
        assert_eq!(server.info("rdb_changes_since_last_save").await, "0");
        assert_eq!(server.files("checkpoint").len(), 2, "one for each shard");
        assert_eq!(status(&server, "BGSAVE").await, "Background saving started");
        await_checkpoints(&server, 2).await;
        assert_eq!(status(&server, "BGREWRITEAOF").await, "Background append only file rewriting started");
        await_checkpoints(&server, 3).await;
        let mut client = server.raw().await;
        for (command, answer) in
            [("MULTI", "OK"), ("BGSAVE", "QUEUED"), ("BGREWRITEAOF", "QUEUED"), ("MONITOR", "QUEUED")]
        {
            assert_eq!(client.call(command).await.as_str(), Some(answer), "{command}");
        }
        let answers = client.array("EXEC").await;
        let answers: Vec<_> =
            answers.iter().filter_map(|reply| reply.as_str().or(reply.as_error())).collect();
        assert_eq!(
            answers,
            [
                "Background saving scheduled",
                "Background append only file rewriting scheduled",
                "ERR MONITOR isn't allowed for DENY BLOCKING client",
            ]
        );
        await_checkpoints(&server, 5).await;
        assert_eq!(server.files("checkpoint").len(), 2, "the last ones take the place of those before");
        let Reply::Integer(last) = server.call("LASTSAVE").await else { panic!("not a number") };
        assert_eq!(server.info("rdb_last_save_time").await, last.to_string());
        for (field, value) in [
            ("rdb_last_bgsave_status", "ok"),
            ("aof_last_bgrewrite_status", "ok"),
            ("rdb_bgsave_in_progress", "0"),
            ("aof_rewrite_in_progress", "0"),
            ("aof_enabled", "1"),
        ] {
            assert_eq!(server.info(field).await, value, "{field}");
        }
        for (command, error) in [("BGSAVE NOW", "ERR syntax error"), ("SHUTDOWN LATER", "ERR syntax error")] {
            assert_eq!(status(&server, command).await, error);
        }
    }
}

#[tokio::test]
async fn a_log_is_cut_behind_its_checkpoint_and_a_restart_finds_everything() {
    let mut server = Server::start_new(&[
        ("log-retention", "0"),
        ("appendfsync", "no"),
        ("auto-aof-rewrite-percentage", "0"),
    ])
    .await;
    write(&server, 0..500).await;
    overwrite(&server, 280).await;
    assert!(server.files("log").len() >= 3, "{:?}", server.files("log"));
    assert_eq!(status(&server, "SAVE").await, "OK");
    assert!(server.files("log").len() <= 2, "{:?}", server.files("log"));
    write(&server, 500..600).await;
    server.crash_and_restart().await;
    carousel_tests::until(
        "it logs its second start",
        async || server.log(),
        |log| log.matches(" is ready at ").count() == 2,
    )
    .await;
    let read = server.log().lines().rfind(|line| line.contains("read the log in")).unwrap().to_owned();
    let bytes = read.split("bytes=").nth(1).unwrap().split_whitespace().next().unwrap();
    assert!(bytes.parse::<u64>().unwrap() < 4_000_000, "only the checkpoint and what follows it: {read}");
    for first in [0, 500] {
        assert_holds(&server, first..first + 100).await;
    }
    // And again, with another number of shards, which reads the same and writes it anew.
    server.set("shards", "3");
    server.restart().await;
    assert_holds(&server, 500..600).await;
    assert_eq!(server.files("checkpoint").len(), 0);
}

#[tokio::test]
async fn a_log_that_has_grown_is_cut_by_itself() {
    let server =
        Server::start_new(&[("auto-aof-rewrite-min-size", "2mb"), ("appendfsync", "no"), ("shards", "2")])
            .await;
    overwrite(&server, 12).await;
    await_checkpoints(&server, 1).await;
    let base: u64 = server.info("aof_base_size").await.parse().unwrap();
    assert!((400_000..2_000_000).contains(&base), "about what is live: {base}");
    server.await_log("took a checkpoint").await;
}

/// Checkpoints are taken one after the other while clients count up and the node is killed.
#[tokio::test]
async fn no_acknowledged_write_is_lost_by_kill_9_during_checkpoints() {
    let rounds: usize = size(4, 12);
    let mut dice = Dice::new();
    for fsync in ["always", "everysec"] {
        let mut server =
            Server::start_new(&[("appendfsync", fsync), ("shards", "2"), ("log-retention", "0")]).await;
        overwrite(&server, 8).await;
        let mut counters = Counters::new();
        // At least one is complete, however slow the machine is.
        counters.kill_after(&mut server, &mut dice, "SAVE").await;
        for _ in 0..rounds {
            let mut raw = server.raw().await;
            let is_over = Arc::new(AtomicBool::new(false));
            let stop = is_over.clone();
            let saver = tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) && raw.try_call(&[b"SAVE"]).await.is_ok() {
                    // The disk is to have time for the clients as well.
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            });
            counters.kill_under_load(&mut server, &mut dice).await;
            is_over.store(true, Ordering::Relaxed);
            saver.await.unwrap();
        }
        assert!(server.drafts().is_empty(), "what came to nothing was removed at the start");
    }
}

#[tokio::test]
async fn without_a_log_a_restart_finds_the_last_checkpoint() {
    let mut server = Server::start_new(&[("appendonly", "no"), ("shards", "2")]).await;
    write(&server, 0..500).await;
    assert_eq!(status(&server, "SAVE").await, "OK");
    write(&server, 500..600).await;
    for shards in ["2", "3"] {
        server.set("shards", shards);
        server.crash_and_restart().await;
        assert_holds(&server, 0..500).await;
        let late: Option<String> = server.client().await.get("key:550").await.unwrap();
        assert_eq!(late, None, "what came after it is gone");
    }
    write(&server, 500..600).await;
    let mut raw = server.raw().await;
    raw.send(b"SHUTDOWN SAVE\r\n").await;
    assert_eq!(String::from_utf8_lossy(&raw.until_closed().await), "");
    server.await_end().await;
    // A log begins where the checkpoint ends.
    server.set("appendonly", "yes");
    server.start().await;
    assert_holds(&server, 500..600).await;
    write(&server, 600..700).await;
    server.crash_and_restart().await;
    assert_holds(&server, 600..700).await;
    assert_holds(&server, 0..100).await;
}

#[tokio::test]
async fn what_was_flushed_does_not_come_back_where_there_is_no_log() {
    let mut server = Server::new(&[("appendonly", "no"), ("save", "3600 1")]);
    let ways = [&["FLUSHALL"][..], &["MULTI", "FLUSHALL", "EXEC"]];
    for (shards, words) in ["1", "2"].into_iter().flat_map(|shards| ways.map(|words| (shards, words))) {
        server.set("shards", shards);
        server.start().await;
        write(&server, 0..500).await;
        assert_eq!(status(&server, "SAVE").await, "OK");
        server.raw().await.call_each(words).await;
        server.crash_and_restart().await;
        assert_eq!(server.call("DBSIZE").await, Reply::Integer(0), "{words:?}");
        server.stop().await;
    }
}

#[tokio::test]
async fn a_log_that_begins_under_load_has_all_that_is_acknowledged() {
    let rounds: usize = size(3, 8);
    let mut dice = Dice::new();
    for (fsync, shards, runtime) in [("everysec", "1", "auto"), ("always", "3", "auto"), ("no", "3", "epoll")]
    {
        let settings = [("appendonly", "no"), ("save", ""), ("appendfsync", fsync)];
        let mut server = Server::new(&settings);
        server.set("shards", shards);
        server.set("runtime", runtime);
        server.start().await;
        write(&server, 0..500).await;
        let mut counters = Counters::new();
        for _ in 0..rounds {
            counters.kill_after(&mut server, &mut dice, "CONFIG SET appendonly yes").await;
            assert_eq!(server.info("aof_enabled").await, "0", "each start is without one");
        }
        assert_holds(&server, 0..500).await;
    }
}

#[tokio::test]
async fn a_log_that_ends_leaves_what_there_was_until_there_is_a_checkpoint() {
    let mut server = Server::start_new(&[("appendonly", "no"), ("save", ""), ("shards", "2")]).await;
    for first in [0, 1_000] {
        write(&server, first..first + 100).await;
        assert_eq!(status(&server, "CONFIG SET appendonly yes").await, "OK");
        assert_eq!(server.info("aof_enabled").await, "1");
        write(&server, first + 100..first + 200).await;
        assert_eq!(status(&server, "CONFIG SET appendonly yes").await, "OK", "it is already");
        assert_eq!(status(&server, "CONFIG SET appendonly no").await, "OK");
        assert_eq!(server.info("aof_enabled").await, "0");
        write(&server, first + 200..first + 300).await;
        server.crash_and_restart().await;
        assert_holds(&server, first..first + 100).await;
        assert_holds(&server, first + 100..first + 200).await;
        let late: Option<String> = server.client().await.get(format!("key:{}", first + 250)).await.unwrap();
        assert_eq!(late, None, "what came after it is gone");
    }
    write(&server, 200..300).await;
    assert_eq!(status(&server, "SAVE").await, "OK");
    assert!(
        server.files("log").iter().all(|log| log.metadata().unwrap().len() <= 4096),
        "the space is given back"
    );
    // Begun, ended and begun again in one process; the next one keeps a log itself.
    for word in ["yes", "no", "yes"] {
        assert_eq!(status(&server, &format!("CONFIG SET appendonly {word}")).await, "OK");
    }
    write(&server, 300..400).await;
    server.set("appendonly", "yes");
    server.crash_and_restart().await;
    for first in [0, 100, 200, 300, 1_000, 1_100] {
        assert_holds(&server, first..first + 100).await;
    }
    assert_eq!(status(&server, "CONFIG SET appendonly no").await, "OK");
    write(&server, 400..500).await;
    server.stop().await;
    assert!(server.log().contains("stopped; the last 101 change(s) are not on disk"), "{}", server.log());
    server.start().await;
    assert_holds(&server, 300..400).await;
}

#[tokio::test]
async fn without_a_log_an_orderly_stop_saves_unless_told_otherwise() {
    // All that a stock redis.conf of Debian says of persistence.
    let mut server = Server::start_new(&[("appendonly", "no"), ("shards", "2")]).await;
    let save = server.raw().await.array("CONFIG GET save").await;
    assert_eq!(save[1].as_str(), Some("3600 1 300 100 60 10000"));
    write(&server, 0..50).await;
    // Whoever writes until the end loses nothing that was acknowledged either.
    let mut writer = server.raw().await;
    let writing = tokio::spawn(async move {
        let mut acknowledged = 0;
        while let Ok(Reply::Integer(count)) = writer.try_call(&[b"INCR", b"count"]).await {
            acknowledged = count;
        }
        acknowledged
    });
    until("it writes", async || server.call("GET count").await, |count| *count != Reply::Null).await;
    server.stop().await;
    assert!(server.log().ends_with("stopped; everything is on disk\n"), "{}", server.log());
    let acknowledged = writing.await.unwrap();
    server.start().await;
    assert_holds(&server, 0..50).await;
    let kept: i64 = server.client().await.get("count").await.unwrap();
    assert!(kept == acknowledged || kept == acknowledged + 1, "{kept} of {acknowledged}");
    server.stop().await;
    assert!(server.log().ends_with("stopped; everything is on disk\n"), "{}", server.log());
}

#[tokio::test]
async fn the_points_of_save_are_kept_and_a_stop_without_a_log_saves() {
    let mut server = Server::start_new(&[("appendonly", "no"), ("save", "1 5")]).await;
    write(&server, 0..50).await;
    await_checkpoints(&server, 1).await;
    server.set("save", "3600 1");
    server.restart().await;
    assert_holds(&server, 0..50).await;
    write(&server, 50..60).await;
    server.restart().await;
    assert_holds(&server, 50..60).await;
}

#[tokio::test]
async fn without_a_log_writes_are_refused_while_they_cannot_be_saved() {
    let settings = [("appendonly", "no"), ("save", "3600 1000000"), ("shards", "2")];
    let mut server = Server::start_new(&settings).await;
    write(&server, 0..10).await;
    let mut client = server.raw().await;
    let mut waiting = server.raw().await;
    for command in ["MULTI", "INCR late"] {
        assert!(waiting.call(command).await.as_error().is_none());
    }
    let in_the_way = server.data_dir().join("layout.tmp");
    std::fs::create_dir(&in_the_way).expect("there was none");
    let error = status(&server, "SAVE").await;
    assert!(error.starts_with("ERR "), "{error}");
    let refused = |reply: Reply| {
        let error = reply.as_error().unwrap_or_else(|| panic!("{reply:?}")).to_owned();
        assert!(error.contains("MISCONF The last checkpoint has failed"), "{error}");
    };
    for command in ["INCR new", "MSET a 1 b 2 c 3", "FLUSHALL"] {
        refused(client.call(command).await);
    }
    refused(waiting.call("EXEC").await);
    assert_eq!(client.call("EXISTS new late a b c key:1").await, Reply::Integer(1));
    assert_eq!(status(&server, "CONFIG SET stop-writes-on-bgsave-error no").await, "OK");
    assert_eq!(client.call("INCR new").await, Reply::Integer(1));
    assert_eq!(status(&server, "CONFIG SET stop-writes-on-bgsave-error yes").await, "OK");
    refused(client.call("INCR new").await);

    std::fs::remove_dir(in_the_way).expect("it is empty");
    client.await_reply("INCR new", Reply::Integer(2)).await;
    server.crash_and_restart().await;
    assert_holds(&server, 0..10).await;
    assert_eq!(server.call("GET new").await, Reply::Bulk(b"1".to_vec()));
}

#[tokio::test]
async fn nobody_writes_behind_the_last_checkpoint_of_a_node_that_stops() {
    for shards in ["1", "2"] {
        let settings = [("shards", shards), ("appendonly", "no"), ("save", "3600 1")];
        let mut server = Server::start_new(&settings).await;
        write(&server, 0..100_000).await;
        let mut client = server.raw().await;
        assert_eq!(client.call("INCR count").await, Reply::Integer(1));
        let writes = tokio::spawn(async move {
            let mut acknowledged = 1;
            loop {
                for words in [&["CLIENT", "UNPAUSE"][..], &["INCR", "count"]] {
                    let words: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
                    match client.try_call(&words).await {
                        Ok(Reply::Integer(count)) => acknowledged = count,
                        Ok(reply) => assert!(reply.as_error().is_none(), "{reply:?}"),
                        Err(_) => return acknowledged,
                    }
                }
            }
        });
        server.restart().await;
        let acknowledged = writes.await.expect("no error was answered");
        let found: i64 = server.client().await.get("count").await.unwrap();
        assert!(found == acknowledged || found == acknowledged + 1, "{found} of {acknowledged}");
    }
}

#[tokio::test]
async fn a_reload_without_a_checkpoint_takes_no_change_back() {
    for shards in ["1", "3"] {
        let server = Server::start_new(&[("shards", shards), ("enable-debug-command", "yes")]).await;
        assert_eq!(status(&server, "SET k v").await, "OK");
        assert_eq!(status(&server, "DEBUG LOADAOF").await, "OK");
        let refused = status(&server, "DEBUG RELOAD NOSAVE").await;
        assert!(refused.starts_with("ERR not supported: NOSAVE would take back"), "{refused}");
        for reload in ["RELOAD NOFLUSH MERGE", "RELOAD NOSAVE", "RELOAD nosave noflush"] {
            assert_eq!(status(&server, &format!("DEBUG {reload}")).await, "OK", "{reload}");
        }
        let refused = status(&server, "DEBUG RELOAD LATER").await;
        assert_eq!(refused, "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.");
        assert_eq!(bulk(server.call("GET k").await), b"v");
    }
}
