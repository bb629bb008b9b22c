//! Stops the server's build if `make` is missing.
//!
//! jemalloc needs it, but is built minutes later. The check is in this crate because Cargo starts with those that most others wait for.

#[allow(clippy::disallowed_types, reason = "a build script does not run in the simulator")]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let exists = |program| std::process::Command::new(program).arg("--version").output().is_ok();
    if !["make", "gmake"].into_iter().any(exists) {
        println!(
            "cargo::error=the server's allocator needs `make`: install build-essential on Debian, or make on Fedora"
        );
    }
}
