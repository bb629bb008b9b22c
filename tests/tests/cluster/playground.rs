//! The cluster that the operator's tool runs by itself, and the tour through it: load, add, rebalance, verify.

use std::process::Stdio;

use carousel_protocol::resp::Reply;
use carousel_tests::cluster::{Said, run_admin};
use carousel_tests::{Raw, binary, bulk, eventually, playground_port, same, within};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

struct Playground {
    child: Child,
    port: u16,
    /// What it has printed until it was ready.
    welcome: String,
}

impl Playground {
    async fn start() -> Self {
        Self::start_with(playground_port(), &["--nodes", "3"], 3).await
    }

    /// Starts one with these arguments and waits until it serves with `nodes` nodes.
    async fn start_with(port: u16, args: &[&str], nodes: usize) -> Self {
        let mut child = Command::new(binary("cluster-admin"))
            .args(["playground", "--port", &port.to_string()])
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("it can be executed");
        let mut welcome = Vec::new();
        while !welcome.ends_with(b"\nCtrl-C") {
            let said = child.stdout.as_mut().expect("it is piped");
            match within("the playground is ready", said.read_u8()).await {
                Ok(byte) => welcome.push(byte),
                Err(_) => panic!("the playground has not started: {:?}", child.wait_with_output().await),
            }
        }
        let playground = Self { child, port, welcome: String::from_utf8(welcome).expect("it prints text") };
        eventually("the playground serves", async || {
            let mut raw = Raw::connect(port).await.map_err(|error| error.to_string())?;
            // A standalone cluster answers `CLUSTER INFO` only after this.
            raw.try_call(&[b"CLIENT", b"FORWARD", b"CLUSTER"]).await.map_err(|error| error.to_string())?;
            let reply = raw.try_call(&[b"CLUSTER", b"INFO"]).await.map_err(|error| error.to_string())?;
            if let Some(error) = reply.as_error() {
                return Err(error.to_string());
            }
            let info = String::from_utf8_lossy(&bulk(reply)).into_owned();
            let whole = info.contains("cluster_state:ok")
                && info.contains(&format!("cluster_known_nodes:{nodes}\r\n"));
            if whole { Ok(()) } else { Err(info) }
        })
        .await;
        playground
    }

    async fn admin(&self, words: &str) -> Said {
        let node = format!("127.0.0.1:{}", self.port);
        let words: Vec<_> = ["--node", &node].into_iter().chain(words.split(' ')).collect();
        let said = run_admin(&words).await;
        assert_eq!(said.code, 0, "{words:?}: {said:?}");
        said
    }

    /// Ctrl-C, which stops all of it; returns what it printed.
    async fn stop(self) -> String {
        let pid = Pid::from_raw(self.child.id().expect("it runs").cast_signed()).expect("positive");
        kill_process(pid, Signal::INT).expect("a child can be signalled");
        let ended = within("the playground ends", self.child.wait_with_output()).await.expect("a child");
        assert!(ended.status.success(), "{ended:?}");
        self.welcome + str::from_utf8(&ended.stdout).expect("it prints text")
    }
}

/// Gives a node the lease that other tests' nodes have, so that a stall of a busy machine is no failover.
async fn lengthen_lease(port: u16) {
    let mut node = Raw::connect(port).await.expect("the node serves");
    let reply = node.try_call(&[b"CONFIG", b"SET", b"failover-timeout", b"5000"]).await.expect("it answers");
    assert!(reply.as_error().is_none(), "{reply:?}");
}

#[tokio::test]
async fn the_tour_through_a_playground_works() {
    let playground = Playground::start().await;
    let port = playground.port;
    for port in port..port + 3 {
        lengthen_lease(port).await;
    }
    playground.admin("load --fill --keys 3000").await;
    let added = run_admin(&["playground", "add", "--port", &port.to_string()]).await;
    assert_eq!(added.code, 0, "{added:?}");
    assert!(added.out.contains(&format!("127.0.0.1:{} has joined the cluster", port + 3)), "{added:?}");
    lengthen_lease(port + 3).await;

    // Every value read is checked, every failed request counts: either would be another exit code.
    // The load does not slow down for a busy machine, so its rate is one that any machine can serve.
    let load = playground.admin("load --rate 200 --duration 3s --keys 3000 --verify --json");
    let rebalance = playground.admin("rebalance --wait");
    let (load, rebalance) = tokio::join!(load, rebalance);
    let report: serde_json::Value = serde_json::from_str(&load.out).expect("a report");
    assert!(report.is_object(), "{report}");
    assert!(rebalance.out.contains("rebalanced"), "{rebalance:?}");
    let status: carousel_protocol::admin::Status =
        serde_json::from_str(&playground.admin("status --json").await.out).expect("a status");
    assert_eq!(status.nodes.iter().map(|node| node.primaries).collect::<Vec<_>>(), [4_096; 4]);
    playground.admin("load --verify --keys 3000").await;

    let console = port + 400;
    let mut stream = TcpStream::connect(("127.0.0.1", console)).await.expect("the console listens");
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.expect("it reads");
    let mut page = String::new();
    within("the console's page", stream.read_to_string(&mut page)).await.expect("text");
    assert!(page.contains("<title>Carousel</title>"), "{page}");

    let printed = playground.stop().await;
    assert!(printed.contains(&format!("web console: http://127.0.0.1:{console}/")), "{printed}");
    for port in port..port + 4 {
        assert!(Raw::connect(port).await.is_err(), "port {port} is free again");
    }
}

#[tokio::test]
async fn every_node_has_a_proxy_port_even_if_its_usual_one_is_taken() {
    let port = playground_port();
    let _taken = TcpListener::bind(("127.0.0.1", port + 200)).await.expect("the test owns the port");
    let mut playground = Playground::start_with(port, &["--nodes", "2"], 2).await;
    let rest = playground.child.stdout.take().expect("it is piped");
    let mut said = BufReader::new(std::io::Cursor::new(playground.welcome.clone()).chain(rest)).lines();
    let mut text_after = async |words: &str| {
        let found = within(words, async {
            loop {
                let line = said.next_line().await.expect("it prints text").expect("it goes on");
                if let Some((_, rest)) = line.split_once(words) {
                    return rest.to_owned();
                }
            }
        });
        found.await
    };
    let mut proxies: Vec<_> = text_after("proxy ports: ").await.split(", ").map(str::to_owned).collect();
    assert_eq!(proxies.len(), 2, "{proxies:?}");
    assert_ne!(proxies[0], (port + 200).to_string());

    // The example names keys of two slots, which the client port refuses.
    let example = text_after(" --node ").await;
    assert_eq!(example, format!("127.0.0.1:{} cli mset a 1 b 2", proxies[0]));
    let ran = run_admin(&["--node"].into_iter().chain(example.split(' ')).collect::<Vec<_>>()).await;
    assert_eq!((ran.code, ran.out.as_str()), (0, "OK\n"), "{ran:?}");
    let mut direct = Raw::connect(port).await.expect("the node serves");
    let refused = direct.try_call(&[b"MGET", b"a", b"b"]).await.expect("it answers");
    assert!(refused.as_error().is_some_and(|text| text.starts_with("CROSSSLOT")), "{refused:?}");

    let added = run_admin(&["playground", "add", "--port", &port.to_string()]).await;
    assert_eq!(added.code, 0, "{added:?}");
    proxies.push(text_after("its proxy port is ").await);
    for proxy in proxies {
        let mut client = Raw::connect(proxy.parse().expect("a port")).await.expect("the proxy listens");
        let reply = client.try_call(&[b"MGET", b"a", b"b"]).await.expect("it answers");
        let values: Vec<_> =
            reply.as_array().into_iter().flatten().filter_map(|one| one.as_bytes()).collect();
        assert_eq!(values, [b"1", b"2"], "port {proxy}: {reply:?}");
    }
    playground.stop().await;
}

#[tokio::test]
async fn a_playground_that_is_kept_starts_again_with_all_that_it_had() {
    let files = tempfile::tempdir().expect("files can be made");
    let directory = files.path().to_str().expect("a path of text");
    let port = playground_port();
    let args = ["--nodes", "2", "--keep", directory];
    let playground = Playground::start_with(port, &args, 2).await;
    let added = run_admin(&["playground", "add", "--port", &port.to_string()]).await;
    assert_eq!(added.code, 0, "{added:?}");
    playground.admin("rebalance --wait").await;
    playground.admin("load --fill --keys 1000").await;
    playground.stop().await;

    let playground = Playground::start_with(port, &args, 3).await;
    playground.admin("load --verify --keys 1000").await;
    let printed = playground.stop().await;
    assert!(printed.contains(&format!("starting 3 nodes kept in {directory}\n")), "{printed}");
}

#[tokio::test]
async fn a_standalone_playground_is_one_server_at_every_port_also_when_started_again_without_the_option() {
    let files = tempfile::tempdir().expect("files can be made");
    let directory = files.path().to_str().expect("a path of text");
    let port = playground_port();
    let playground =
        Playground::start_with(port, &["--nodes", "2", "--keep", directory, "--standalone"], 2).await;
    assert_eq!(playground.admin("cli mset a 1 b 2").await.out, "OK\n");
    assert_eq!(playground.admin("cli config get server-scope").await.out, "server-scope\ncluster\n");
    let first = playground.stop().await;

    let playground = Playground::start_with(port, &["--nodes", "3", "--keep", directory], 3).await;
    for port in port..port + 3 {
        eventually(format!("port {port} has both keys"), async || {
            let mut client = Raw::connect(port).await.expect("the node serves");
            same(client.call("EXISTS a b").await, Reply::Integer(2))
        })
        .await;
    }
    for printed in [first, playground.stop().await] {
        assert!(printed.contains("a standalone cluster of"), "{printed}");
        assert!(printed.contains(&format!("127.0.0.1:{port} cli mset a 1 b 2")), "{printed}");
        assert!(!printed.contains("Redis Cluster client"), "{printed}");
    }
}

#[tokio::test]
async fn a_kept_playground_stays_sharded_and_says_how_to_switch() {
    let files = tempfile::tempdir().expect("files can be made");
    let directory = files.path().to_str().expect("a path of text");
    let port = playground_port();
    Playground::start_with(port, &["--nodes", "1", "--keep", directory], 1).await.stop().await;

    let playground =
        Playground::start_with(port, &["--nodes", "1", "--keep", directory, "--standalone"], 1).await;
    let info = Raw::connect(port).await.expect("the node serves").call("INFO server").await;
    assert!(info.as_str().is_some_and(|text| text.contains("redis_mode:cluster")), "{info:?}");
    let printed = playground.stop().await;
    assert!(printed.contains(&format!("--node 127.0.0.1:{port} mode standalone\n")), "{printed}");
    assert!(printed.contains("Redis Cluster client"), "{printed}");
}

#[tokio::test]
async fn a_playground_outlives_its_nodes_and_says_how_to_start_them_again() {
    let port = playground_port();
    let mut playground = Playground::start_with(port, &["--nodes", "2"], 2).await;
    for port in port..port + 2 {
        let mut node = Raw::connect(port).await.expect("the node serves");
        node.send(b"SHUTDOWN\r\n").await;
        node.until_closed().await;
        eventually("the node has ended", async || Raw::connect(port).await.err().ok_or("it answers")).await;
    }
    let mut notes = BufReader::new(playground.child.stderr.take().expect("it is piped")).lines();
    let noted = within("the playground has noticed", async {
        let mut commands = Vec::new();
        loop {
            let line = notes.next_line().await.expect("it prints text").expect("it goes on");
            if let Some((_, command)) = line.split_once("start it again with: ") {
                commands.push(command.to_owned());
            }
            if line.contains("no node is left") {
                return commands;
            }
        }
    });
    let commands = noted.await;
    assert_eq!(commands.len(), 2);
    let has_proxy =
        |command: &String| command.contains("--proxy-port ") && !command.contains("--proxy-port 0");
    assert!(commands.iter().all(has_proxy), "{commands:?}");
    // A node stops answering before its process ends, so either may be noticed first.
    for port in port..port + 2 {
        let is_its = |command: &&String| command.contains(&format!("--port {port} "));
        assert_eq!(commands.iter().filter(is_its).count(), 1, "{commands:?}");
    }
    playground.stop().await;
}
