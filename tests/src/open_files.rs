//! The limit on open files, which all tests of a program share and their nodes inherit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A node keeps several hundred for its shards, so below this it would refuse the tests' clients.
const NEEDED: u64 = 1_024;
/// Enough for many tests at a time, and the most that macOS allows by default.
const WANTED: u64 = 10_240;

/// Raises the soft limit.
///
/// # Panics
/// If the hard limit is too low for tests with nodes.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let possible = maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
    assert!(
        possible >= NEEDED,
        "the limit on open files is {possible}, and tests with nodes need {NEEDED}: raise it with `ulimit -n`"
    );
    if possible < WANTED {
        eprintln!(
            "the limit on open files is only {possible}: if this test fails, raise it with `ulimit -n`"
        );
    }
    if current.is_some_and(|current| current < possible) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(possible), maximum })
            .expect("the soft limit on open files can be raised");
    }
}
