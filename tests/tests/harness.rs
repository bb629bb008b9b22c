//! The isolation that the other tests rely on.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Barrier;

use carousel_tests::free_port;

#[test]
fn tests_that_run_side_by_side_share_no_port_although_nothing_listens() {
    const TESTS: usize = 40;
    const PORTS_EACH: usize = 30;
    let all_have_theirs = Barrier::new(TESTS);
    let test = || {
        let ports = std::panic::catch_unwind(|| [(); PORTS_EACH].map(|()| free_port()));
        all_have_theirs.wait();
        ports.expect("ports are free")
    };
    let ports: BTreeSet<_> = std::thread::scope(|scope| {
        [(); TESTS].map(|()| scope.spawn(test)).into_iter().flat_map(|test| test.join().unwrap()).collect()
    });
    assert_eq!(ports.len(), TESTS * PORTS_EACH);
}

#[test]
fn a_test_that_fails_for_a_low_limit_on_open_files_says_so() {
    let output = Command::new("sh")
        .args(["-c", "ulimit -n 200 && exec \"$0\" --nocapture crashes::quorum::one_node_alone"])
        .arg(std::env::current_exe().unwrap())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("the limit on open files is 200"), "{output:?}");
}
