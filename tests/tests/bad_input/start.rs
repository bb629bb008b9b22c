//! Nodes that cannot start.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use carousel_protocol::{ShardId, key_slot};
use carousel_tests::{Cluster, Server, free_port};

/// The exit code of a start that another try does not change, and of one that may pass.
const REFUSED: i32 = 78;
const FAILED: i32 = 1;

/// Starts it, and returns the one line that it ends with. `code` is what it exits with.
async fn fault(server: &mut Server, code: i32) -> String {
    let (status, said) = server.start_in_vain().await;
    assert_eq!(status.code(), Some(code), "{said}");
    let line = said.trim_end();
    assert_eq!(line.lines().count(), 1, "not one line:\n{said}");
    let line =
        line.strip_prefix("carousel-server: ").unwrap_or_else(|| panic!("it does not say who: {line}"));
    line.to_owned()
}

/// The log file that has `text`, its content, and the offset of the text.
fn find_in_logs(server: &Server, text: &[u8]) -> (PathBuf, Vec<u8>, usize) {
    let find = |(path, bytes): (_, Vec<u8>)| memchr::memmem::find(&bytes, text).map(|at| (path, bytes, at));
    server.log_files().into_iter().find_map(find).expect("a log has it")
}

fn damage(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(file, bytes).unwrap();
}

#[tokio::test]
async fn settings_that_do_not_parse_are_named() {
    let cases = [
        ("port", "abc", "argument couldn't be parsed into an integer: 0-65535"),
        ("port", "-1", "argument must be between 0 and 65535 inclusive"),
        ("shards", "100000", "argument must be between 0 and 1024 inclusive"),
        ("appendfsync", "sometimes", "argument(s) must be one of the following: everysec, always, no"),
        ("appendonly", "maybe", "argument must be 'yes' or 'no'"),
        ("runtime", "fast", "argument(s) must be one of the following: auto, uring, epoll, glommio"),
        ("bind", "nonsense", "'nonsense' is not an IP address"),
        ("proto-max-bulk-len", "lots", "argument must be a memory value: 1mb-1gb"),
        ("cluster-announce-ip", "kv:7000", "'kv:7000' is not a host name or an IP address"),
        ("join", "kv", "'kv' is not HOST:PORT, for example 127.0.0.1:7000"),
        ("no-such-setting", "1", "unknown setting (see --help)"),
    ];
    for (name, value, wrong) in cases {
        let mut server = Server::new(&[(name, value)]);
        assert_eq!(fault(&mut server, REFUSED).await, format!("argument '--{name}': {wrong}"));
        assert!(!server.data_dir().exists(), "nothing was begun");
    }
    let mut server = Server::new(&[("port", "0")]);
    assert_eq!(
        fault(&mut server, REFUSED).await,
        "settings: clients cannot connect with port 0 and no unixsocket. Set one of them"
    );
}

#[tokio::test]
async fn a_line_of_a_settings_file_is_named() {
    for (text, wrong) in [
        ("port 7000\nappendonly maybe\n", "line 2: 'appendonly maybe': argument must be 'yes' or 'no'"),
        ("# fine\nport 7000 \"x\n", "line 2: 'port 7000 \"x': unbalanced quotes"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.conf");
        fs::write(&file, text).unwrap();
        let output = std::process::Command::new(carousel_tests::binary("carousel-server"))
            .arg(&file)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(REFUSED));
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(said, format!("carousel-server: {} {wrong}\n", file.display()));
    }
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    for (offset, which, setting) in [(0, "", "--port"), (10_000, "peer port: ", "--peer-port")] {
        let mut server = Server::new(&[]);
        let port = server.port() + offset;
        let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let line = fault(&mut server, FAILED).await;
        let expected = format!(
            "{which}port {port} is in use on 127.0.0.1: stop what listens there, or choose another with {setting}"
        );
        assert_eq!(line, expected);
        assert!(!server.data_dir().exists(), "nothing was begun");
        // A child that another test is starting may hold the socket until its `exec`. On Linux, this ends the listening there too.
        let _ = rustix::net::shutdown(&taken, rustix::net::Shutdown::Both);
        drop(taken);
        server.start().await;
    }
}

#[tokio::test]
async fn a_data_directory_has_one_server_at_a_time() {
    let first = Server::start_new(&[]).await;
    let dir = first.data_dir().display().to_string();
    let mut second = Server::new(&[("dir", &dir)]);
    let expected = format!(
        "data directory {dir} is in use by process {}; stop that server or give another directory with --dir",
        first.pid()
    );
    assert_eq!(fault(&mut second, FAILED).await, expected);
    super::assert_usable(&first).await;
    drop(first);
}

#[tokio::test]
async fn a_data_directory_of_another_version_is_left_as_it_is() {
    let mut server = Server::start_new(&[]).await;
    server.call("SET a 1").await;
    server.stop().await;
    let version = server.data_dir().join("VERSION");
    let text = fs::read(&version).unwrap();
    for (other, what) in
        [("carousel 999\n", "has format 999"), ("something\n", "VERSION is missing or damaged")]
    {
        fs::write(&version, other).unwrap();
        let line = fault(&mut server, REFUSED).await;
        assert!(line.starts_with(&format!("data directory {}", server.data_dir().display())), "{line}");
        assert!(line.contains(what), "{line}");
    }
    // Whoever brings back the version that the data is of has it all.
    fs::write(&version, text).unwrap();
    server.start().await;
    assert_eq!(server.call("GET a").await.as_str(), Some("1"));
}

#[tokio::test]
async fn a_data_directory_must_be_one() {
    let files = tempfile::tempdir().unwrap();
    let file = files.path().join("file");
    fs::write(&file, "precious").unwrap();
    let mut server = Server::new(&[("dir", file.to_str().unwrap())]);
    let line = fault(&mut server, REFUSED).await;
    let expected =
        format!("data directory {}: it is not a directory; give another with --dir", file.display());
    assert_eq!(line, expected);
    assert_eq!(fs::read_to_string(&file).unwrap(), "precious");
}

#[tokio::test]
async fn files_of_redis_that_appear_after_the_first_start_are_named_at_every_start() {
    let mut server = Server::start_new(&[]).await;
    fs::write(server.data_dir().join("dump.rdb"), "REDIS0011").unwrap();
    server.restart().await;
    server.call("SET a 1").await;
    server.restart().await;
    assert_eq!(server.call("GET a").await.as_str(), Some("1"));
    server.stop().await;
    assert_eq!(server.log().matches("contains dump.rdb from Redis").count(), 2, "{}", server.log());
    assert_eq!(fs::read_to_string(server.data_dir().join("dump.rdb")).unwrap(), "REDIS0011");
}

#[tokio::test]
async fn damage_in_the_middle_of_a_log_is_not_passed_over() {
    let mut server = Server::start_new(&[]).await;
    let mut raw = server.raw().await;
    for n in 0..1_000 {
        raw.call(&format!("SET key:{n} value:{n}")).await;
    }
    server.stop().await;
    let (path, mut bytes, at) = find_in_logs(&server, b"value:500");
    bytes[at] ^= 1;
    fs::write(&path, &bytes).unwrap();
    let line = fault(&mut server, REFUSED).await;
    assert!(line.contains(&path.display().to_string()), "the file is named: {line}");
    assert!(line.contains("offset") || line.contains("byte"), "the place is named: {line}");
    // Put right, nothing is missing.
    bytes[at] ^= 1;
    fs::write(&path, &bytes).unwrap();
    server.start().await;
    assert_eq!(server.call("DBSIZE").await.as_integer(), Some(1_000));
}

/// Also where commands over both shards stand behind the damage, whose other halves are in the other log.
#[tokio::test]
async fn to_give_up_one_damaged_log_takes_nothing_of_the_others() {
    // A journal would repair the log.
    let mut server = Server::start_new(&[("shards", "2"), ("appendfsync", "everysec")]).await;
    let mut raw = server.raw().await;
    let keys: Vec<_> = (0..40).map(|n| format!("key:{n}")).collect();
    let (mine, others): (Vec<_>, Vec<_>) =
        keys.iter().partition(|key| ShardId::of_slot(key_slot(key.as_bytes()), 2) == ShardId(0));
    raw.call(&format!("SET {} intact", mine[0])).await;
    raw.call(&format!("SET {} damaged", mine[0])).await;
    raw.call(&format!("MSET {} 0", keys.join(" 0 "))).await;
    raw.call("FLUSHALL").await;
    for key in &others {
        raw.call(&format!("SET {key} latest")).await;
    }
    raw.call("SELECT 5").await;
    raw.call(&format!("SET {} latest", others[0])).await;
    server.kill();
    let is_of_first = |path: &Path| path.to_string_lossy().contains("shard-000");
    let (path, mut bytes) = server.log_files().into_iter().find(|(path, _)| is_of_first(path)).unwrap();
    let at = bytes.windows(7).position(|window| window == b"damaged").unwrap();
    bytes[at] ^= 1;
    fs::write(&path, &bytes).unwrap();

    let line = fault(&mut server, REFUSED).await;
    let command = line.split('`').nth(1).expect("a way out");
    assert!(std::process::Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
    // A start that cuts the log and comes no further leaves the next one all that it needs.
    server.set("databases", "2");
    let (status, said) = server.start_in_vain().await;
    assert!(status.code() == Some(REFUSED) && said.contains("database 5"), "{said}");
    server.set("databases", "16");
    for _ in 0..2 {
        server.start().await;
        let mut raw = server.raw().await;
        for key in &others {
            assert_eq!(raw.call(&format!("GET {key}")).await.as_str(), Some("latest"), "{key}");
        }
        assert_eq!(raw.call(&format!("GET {}", mine[0])).await.as_str(), Some("intact"));
        assert_eq!(raw.call("DBSIZE").await.as_integer(), Some(1 + others.len() as i64));
        server.kill();
    }
    assert!(server.files("cut").is_empty(), "it was for that damage alone");
}

#[tokio::test]
async fn a_log_that_goes_back_to_its_beginning_takes_the_place_of_a_damaged_checkpoint() {
    let mut server = Server::start_new(&[("shards", "2")]).await;
    let mut raw = server.raw().await;
    let keys: Vec<_> = (0..100).map(|n| format!("key:{n}")).collect();
    raw.call(&format!("MSET {} 1", keys.join(" 1 "))).await;
    raw.call("SAVE").await;
    raw.call(&format!("DEL {}", keys[..50].join(" "))).await;
    server.stop().await;
    let checkpoint = server.files("checkpoint").remove(0);
    damage(&checkpoint);
    let line = fault(&mut server, REFUSED).await;
    assert!(line.contains("Or move that file away and start"), "{line}");
    fs::rename(&checkpoint, checkpoint.with_extension("damaged")).unwrap();
    server.start().await;
    assert_eq!(server.call("DBSIZE").await.as_integer(), Some(50));
}

#[tokio::test]
async fn a_lone_node_begins_empty_without_what_is_damaged() {
    let mut server = Server::start_new(&[]).await;
    let mut raw = server.raw().await;
    raw.call("SET a 1").await;
    raw.call("SAVE").await;
    server.stop().await;
    let dir = server.data_dir();
    let id = fs::read(dir.join("node-id")).unwrap();
    let which: [fn(&Server) -> PathBuf; 2] =
        [|server| server.data_dir().join("layout"), |server| server.files("checkpoint").remove(0)];
    for file in which {
        damage(&file(&server));
        let line = fault(&mut server, REFUSED).await;
        assert!(
            line.contains("move everything but VERSION, node-id, settings, secret and config/ away"),
            "{line}"
        );
        let _away = server.move_data_away();
        server.start().await;
        let mut raw = server.raw().await;
        assert_eq!(raw.call("DBSIZE").await.as_integer(), Some(0));
        raw.call("SET a 1").await;
        raw.call("SAVE").await;
        server.stop().await;
    }
    assert_eq!(fs::read(dir.join("node-id")).unwrap(), id);
}

#[tokio::test]
async fn a_torn_end_of_a_log_is_cut_and_said() {
    // A journal would repair the log.
    let mut server = Server::start_new(&[("appendfsync", "everysec")]).await;
    let mut raw = server.raw().await;
    for n in 0..100 {
        raw.call(&format!("SET key:{n} value:{n}")).await;
    }
    server.kill();
    let (path, mut bytes, at) = find_in_logs(&server, b"value:99");
    // The last write as a crash of the machine may leave it: it began to arrive.
    bytes[at..].fill(0);
    fs::write(&path, &bytes).unwrap();
    server.start().await;
    assert_eq!(server.call("DBSIZE").await.as_integer(), Some(99));
    server.await_log("WARN").await;
}

#[tokio::test]
async fn a_password_that_the_others_do_not_have_is_found_out_before_anything_is_done() {
    let nodes = [Server::start_new(&[]).await, Server::start_new(&[("requirepass", "secret")]).await];
    let addresses = nodes.each_ref().map(Server::address);
    let said = carousel_tests::cluster::try_admin(&nodes[0], &["create", &addresses[0], &addresses[1]]).await;
    let line = said.fault();
    assert!(line.contains(&addresses[1]) && line.contains("password"), "{line}");
    super::assert_usable(&nodes[0]).await;
    // Nobody listens on this one at all.
    let nowhere = format!("127.0.0.1:{}", free_port());
    let said = carousel_tests::cluster::try_admin(&nodes[0], &["create", &addresses[0], &nowhere]).await;
    assert!(said.fault().contains(&nowhere), "{said:?}");
    super::assert_usable(&nodes[0]).await;
}

#[tokio::test]
async fn a_member_that_comes_back_at_the_port_of_another_says_so_once_and_what_to_do() {
    let mut cluster = Cluster::create(3).await;
    let taken = cluster.nodes[2].port();
    cluster.nodes[1].stop().await;
    // Only an active member keeps its address. The config group reaches this one as before, so it is heard and refused.
    cluster.nodes[1].set("cluster-announce-port", &taken.to_string());
    cluster.nodes[1].spawn();
    let said = "this node cannot register: the address ";
    cluster.nodes[1].await_log(said).await;
    cluster.nodes[1].stop().await;
    let log = cluster.nodes[1].log();
    assert_eq!(log.matches(said).count(), 1, "{log}");
    assert!(log.contains("start it with its old --port"), "{log}");
    // As it was, it is a member again.
    cluster.nodes[1].set("cluster-announce-port", "0");
    cluster.nodes[1].start().await;
    cluster.settled().await;
}
