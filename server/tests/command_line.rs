//! What the program prints where, and its exit codes, before it starts a node.
//!
//! Cargo builds a package's program only for that package's own integration tests, so the tests with real nodes depend on this file.

use std::process::{Command, Stdio};

use carousel_control::refusal::REFUSED;

struct Ended {
    code: Option<i32>,
    out: String,
    err: String,
}

fn run(words: &[&str]) -> Ended {
    // Not `env!`: the shell of `.cargo/rustc-wrapper` drops variables whose names have a hyphen.
    let program = std::env::var_os("CARGO_BIN_EXE_carousel-server").expect("Cargo runs the tests");
    let output =
        Command::new(program).args(words).stdin(Stdio::null()).output().expect("the program can be executed");
    Ended {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).expect("it prints text"),
        err: String::from_utf8(output.stderr).expect("it prints text"),
    }
}

#[test]
fn the_version_goes_to_standard_output() {
    let ended = run(&["--version"]);
    assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""));
    assert!(ended.out.contains(env!("CARGO_PKG_VERSION")), "{}", ended.out);
}

#[test]
fn a_bad_setting_is_named_on_standard_error() {
    let ended = run(&["--port", "high"]);
    assert_eq!((ended.code, ended.out.as_str()), (Some(REFUSED.into()), ""));
    assert!(ended.err.contains("port"), "{}", ended.err);
}
