//! `cluster-admin lock` and `cluster-admin watch`.

use std::os::fd::BorrowedFd;
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use carousel_client::coordination::{Mutex, Put, RwLock, Semaphore, Session};
use carousel_tests::cluster::try_admin;
use carousel_tests::{Screen, Server, binary, within};
use futures::future::join_all;
use rustix::process::{Pid, Signal, ioctl_tiocsctty, kill_process, setsid};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::{await_holders, await_queued_writer, holders, lone_node};

/// A `cluster-admin` that runs beside the test.
struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    fn start(node: &Server, words: &[&str]) -> Self {
        let mut command = Command::new(binary("cluster-admin"));
        command.args(["--node", &node.address()]).args(words).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    /// `None` when all processes that share the output have ended.
    async fn line(&mut self) -> Option<String> {
        within("a line of output", self.lines.next_line()).await.unwrap()
    }

    async fn json(&mut self) -> Value {
        serde_json::from_str(&self.line().await.unwrap()).unwrap()
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.child.id().unwrap() as i32).unwrap(), signal).unwrap();
    }

    async fn code(&mut self) -> Option<i32> {
        within("cluster-admin ends", self.child.wait()).await.unwrap().code()
    }
}

#[tokio::test]
async fn lock_passes_on_the_token_and_the_exit_code_and_respects_other_holders() {
    let (node, client) = lone_node().await;
    let run = async |options: &[&str], script: &str| {
        try_admin(&node, &[&["lock", "job"], options, &["--", "sh", "-c", script]].concat()).await
    };
    let said = run(&[], "echo $CAROUSEL_LOCK_NAME $CAROUSEL_LOCK_TOKEN; exit 7").await;
    assert_eq!(said.code, 7, "{said:?}");
    let token: u64 = said.out.trim().strip_prefix("job ").unwrap().parse().unwrap();
    // This returns only when the process left behind has closed its output.
    assert_eq!(run(&["--kill-after", "100ms"], "sleep 100 & kill -KILL $$").await.code, 137);
    assert_eq!(try_admin(&node, &["lock", "job", "--", "/no/such/program"]).await.code, 127);
    assert_eq!(run(&["--ttl", "11m"], "true").await.code, 2);

    let session = Session::new(&client);
    let reader =
        RwLock::new(&session, "job").try_read().await.unwrap().expect("each run has released the lock");
    assert!(reader.token().0 > token);
    for options in [&["--no-wait"][..], &["--wait", "50ms"]] {
        let said = run(options, "echo ran").await;
        assert_eq!((said.code, said.out.as_str()), (75, ""), "{said:?}");
    }
    assert_eq!(run(&["--shared", "--no-wait"], "true").await.code, 0);

    let mut interrupted = Running::start(&node, &["lock", "job", "--", "echo", "ran"]);
    await_queued_writer(&session, "job", true).await;
    interrupted.signal(Signal::TERM);
    assert_eq!((interrupted.code().await, interrupted.line().await), (Some(143), None));
    await_queued_writer(&session, "job", false).await;
    let mut waiter = Running::start(&node, &["lock", "job", "--", "echo", "ran"]);
    await_queued_writer(&session, "job", true).await;
    drop(reader);
    assert_eq!((waiter.line().await.as_deref(), waiter.code().await), (Some("ran"), Some(0)));

    await_holders(&client, "job", 0).await;
    let semaphore = Semaphore::new(&session, "job", 2);
    let _first = semaphore.acquire().await.unwrap();
    assert_eq!(run(&["--permits", "2", "--no-wait"], "true").await.code, 0);
    let _second = semaphore.acquire().await.unwrap();
    assert_eq!(run(&["--permits", "2", "--no-wait"], "true").await.code, 75);
}

#[tokio::test]
#[ignore = "long: waits for a timeout"]
async fn lock_forwards_signals_and_stops_the_whole_group_when_the_lock_is_lost_or_in_doubt() {
    let (node, client) = lone_node().await;
    let start = async |ttl: &str, script: &str| {
        let mut running = Running::start(&node, &["lock", "job", "--ttl", ttl, "--", "sh", "-c", script]);
        assert_eq!(running.line().await.as_deref(), Some("started"));
        running
    };
    // The first two must not lose the lock, or get SIGKILL before their trap runs, when the machine stalls.
    let mut running = start("10s", "trap 'exit 9' USR1; sleep 100 & echo started; wait").await;
    running.signal(Signal::USR1);
    assert_eq!(running.code().await, Some(9));
    assert_eq!(holders(&client, "job").await, []);

    let mut running = start("10s", "trap 'echo stopping; exit 0' TERM; sleep 100 & echo started; wait").await;
    client.co_close("job", &holders(&client, "job").await[0].session).await.unwrap();
    assert_eq!(running.line().await.as_deref(), Some("stopping"));
    assert_eq!((running.code().await, running.line().await), (Some(76), None));

    let mut running = start("3s", "trap '' TERM; sleep 100 & echo started; wait").await;
    running.signal(Signal::KILL);
    assert_eq!(running.line().await, None);

    // This waits for the lock of the killed process to expire. Only SIGKILL ends the group.
    let mut running = start("3s", "trap '' TERM; sleep 100 & echo started; wait").await;
    node.suspend();
    assert_eq!((running.line().await, running.code().await), (None, Some(76)));
    node.resume();
}

#[tokio::test]
async fn a_command_under_lock_can_read_the_terminal_and_gives_it_back() {
    let (node, _client) = lone_node().await;
    let script =
        r#""$0" --node "$1" lock job -- sh -c 'echo ready; read a; echo got-$a'; read b; echo then-$b"#;
    let mut shell = std::process::Command::new("sh");
    // SAFETY: the closure runs between fork and exec, where standard input is open. It makes two system calls and
    // does not allocate.
    unsafe {
        shell.pre_exec(|| Ok(setsid().and_then(|_| ioctl_tiocsctty(BorrowedFd::borrow_raw(0)))?));
    }
    let mut screen =
        Screen::start(shell.args(["-c", script]).arg(binary("cluster-admin")).arg(node.address()));
    screen.await_text("ready").await;
    screen.type_keys("one\n");
    screen.await_text("got-one").await;
    screen.type_keys("two\n");
    screen.await_text("then-two").await;
    assert_eq!(screen.await_end().await, 0);
}

#[tokio::test]
async fn watch_prints_a_snapshot_then_changes_and_a_new_snapshot_when_it_falls_behind() {
    let (node, client) = lone_node().await;
    client.co_put(&Put::new("{w}a", "1")).await.unwrap();
    let mut text = Running::start(&node, &["watch", "{w}a", "--count", "2"]);
    let mut all = Running::start(&node, &["watch", "{w}", "--prefix", "--json"]);
    let mut words = async || text.line().await.map(|line| line.split_once(' ').unwrap().1.to_owned());
    assert_eq!(
        (words().await.unwrap(), words().await.unwrap()),
        ("snapshot".into(), r#"has "{w}a" "1""#.into())
    );
    let snapshot = all.json().await;
    assert_eq!((&snapshot["type"], &snapshot["keys"][0]["value"]), (&json!("snapshot"), &json!("1")));

    client.set(b"{w}a", b"\xff\n").await.unwrap();
    client.del(b"{w}a").await.unwrap();
    assert_eq!(words().await.unwrap(), r#"put "{w}a" "\xff\n""#);
    assert_eq!((words().await.unwrap(), words().await), (r#"del "{w}a""#.into(), None));
    assert_eq!(text.code().await, Some(0));
    assert_eq!((&all.json().await["value_hex"], &all.json().await["type"]), (&json!("ff0a"), &json!("del")));
    let guard = Mutex::new(&Session::new(&client), "{w}lock").lock().await.unwrap();
    assert_eq!(all.json().await["holders"][0]["token"], guard.token().0);

    // While it is stopped, the history is overwritten twice.
    all.signal(Signal::STOP);
    let put = Put::new("{w}b", [b'x'; 1000]);
    for _ in 0..6 {
        join_all((0..100).map(|_| client.co_put(&put))).await;
    }
    all.signal(Signal::CONT);
    while all.json().await["type"] != "snapshot" {}
    client.del(b"{w}b").await.unwrap();
    assert_eq!(all.json().await["type"], "del");

    let said = try_admin(&node, &["watch", "no-tag", "--prefix"]).await;
    assert!(said.fault().contains("cannot watch no-tag"), "{said:?}");
}
