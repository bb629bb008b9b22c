//! The program itself: what it prints where, and its exit codes. What it does with a cluster is tested with real nodes.

use std::process::{Command, Output, Stdio};

use carousel_client::mock::{Act, MockServer, dead_address};

fn run(words: &[&str]) -> Output {
    // Not `env!`: the shell of `.cargo/rustc-wrapper` drops variables whose names have a hyphen.
    Command::new(std::env::var_os("CARGO_BIN_EXE_cluster-admin").expect("Cargo runs the tests"))
        .args(words)
        .env_remove("CAROUSEL_PASSWORD")
        .env_remove("CAROUSEL_NODE")
        .stdin(Stdio::null())
        .output()
        .expect("the program can be executed")
}

/// Standard output, and standard error.
fn texts(output: &Output) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("it prints text");
    (text(&output.stdout), text(&output.stderr))
}

#[test]
fn help_names_every_command_and_exit_code() {
    let output = run(&["--help"]);
    let (out, err) = texts(&output);
    assert_eq!((output.status.code(), err.as_str()), (Some(0), ""));
    for part in
        "create,add-node,remove-node,set-weight,rebalance,migrate,quorum,failover,recover-config,status,ring,\
                 check,playground,load,cli,lock,watch,Exit codes,--node"
            .split(',')
    {
        assert!(out.contains(part), "{part} is missing:\n{out}");
    }
}

#[test]
fn what_is_not_understood_is_an_exit_code_of_its_own() {
    for words in [
        &["explode"][..],
        &[],
        &["create"],
        &["rebalance", "--dry-run", "--wait"],
        &["--node", "x", "status"],
    ] {
        let output = run(words);
        let (out, err) = texts(&output);
        assert_eq!((output.status.code(), out.as_str()), (Some(2), ""), "{words:?}");
        assert!(!err.is_empty(), "{words:?}");
    }
}

#[test]
fn a_quorum_that_is_out_of_range_or_no_number_is_one_line() {
    let address = dead_address().to_string();
    for (command, option) in [
        (&["create", &address][..], "--replicas"),
        (&["create", &address], "--write-quorum"),
        (&["quorum"], "--replicas"),
        (&["quorum"], "--write-quorum"),
        (&["quorum"], "--read-quorum"),
        (&["load"], "--write-quorum"),
        (&["load"], "--read-quorum"),
    ] {
        for value in ["0", "6", "-1", "two"] {
            let output = run(&[&["--node", &address], command, &[option, value]].concat());
            let (_, err) = texts(&output);
            assert_eq!((output.status.code(), err.lines().count()), (Some(2), 1), "{err}");
            assert!(err.contains(option) && err.contains("a number from 1 to 5"), "{err}");
        }
    }
}

#[test]
fn a_bad_rate_weight_or_node_name_is_one_line() {
    let address = dead_address().to_string();
    for (words, part) in [
        (&["rebalance", "--max-bandwidth", "fast"][..], "such as 500kb or 50mb"),
        (&["rebalance", "--max-bandwidth", "-5mb"], "such as 500kb or 50mb"),
        (&["remove-node", &address, "--max-bandwidth", "0"], "'unlimited'"),
        (&["set-weight", &address, "-1"], "a number from 0 to 1000000"),
        (&["set-weight", &address, "1000001"], "a number from 0 to 1000000"),
        (&["remove-node", "7001"], "HOST:PORT or a node id"),
        (&["add-node", &address, "--wait"], "need --rebalance or --replace"),
        (&["recover-config"], "insist with --accept-data-loss"),
    ] {
        let output = run(&[&["--node", &address], words].concat());
        let (_, err) = texts(&output);
        assert!(
            !output.status.success() && err.lines().count() == 1 && err.contains(part),
            "{words:?}: {err}"
        );
    }
}

#[test]
fn a_forced_failover_warns_before_it_asks_the_node() {
    let (_, err) = texts(&run(&["--node", &dead_address().to_string(), "failover", "--accept-data-loss"]));
    assert!(err.starts_with("warning: --accept-data-loss fences nobody."), "{err}");
    assert!(err.contains("must be stopped first"), "{err}");
}

#[test]
fn a_node_that_is_not_there_is_one_line_with_what_to_do() {
    let address = dead_address().to_string();
    for words in [
        &["--node", &address, "status"][..],
        &["--node", &address, "rebalance"],
        &["--node", &address, "quorum"],
        &["--node", &address, "check", "--deep"],
        &["--node", &address, "failover", &address],
        &["--node", &address, "add-node", "127.0.0.1:1"],
        &["--node", &address, "remove-node", &address],
        &["--node", &address, "set-weight", &address, "default"],
        &["--node", &address, "migrate", "--slots", "1", "--to", &address],
        &["--node", &address, "rebalance", "--cancel"],
        &["--node", &address, "recover-config", "--accept-data-loss"],
        &["--node", &address, "ring"],
        &["create", &address],
        &["--node", &address, "cli", "PING"],
    ] {
        let output = run(words);
        let (out, err) = texts(&output);
        assert_eq!((output.status.code(), out.as_str()), (Some(1), ""), "{words:?}");
        assert_eq!(err.trim_end().lines().count(), 1, "{words:?}: {err}");
        assert!(err.starts_with("cluster-admin: "), "{words:?}: {err}");
        assert!(err.contains("cannot connect to 127.0.0.1:"), "{words:?}: {err}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_node_is_named_with_both_versions_and_gets_no_request() {
    let server = MockServer::start(|_| Act::bulk(b"carousel_version:0.6.0\r\n")).await;
    let address = server.address().to_string();
    for words in
        [&["rebalance"][..], &["config", "get"], &["locks"], &["database", "list"], &["create", &address]]
    {
        let output = run(&[&["--node", &address], words].concat());
        let (_, err) = texts(&output);
        assert_eq!((output.status.code(), err.lines().count()), (Some(1), 1), "{words:?}: {err}");
        assert!(err.contains("runs Carousel 0.6.0") && err.contains("0.7.0 or later"), "{words:?}: {err}");
    }
    assert!(server.seen().iter().all(|seen| seen.words == "INFO server"));

    assert!(run(&["--node", &address, "cli", "GET", "k"]).status.success());
    run(&["--node", &address, "status"]);
    assert_eq!([server.count("GET k"), server.count("CAROUSEL STATUS")], [1, 1]);
}
