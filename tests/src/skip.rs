//! Tests that need something that the machine may lack.

use std::fmt::Display;
use std::io::Write;

/// Whether `probe` succeeded. If not, reports that the test skips what needs `feature`.
///
/// # Panics
/// If the probe failed and `CAROUSEL_REQUIRE_ALL=1` is set.
pub fn is_available<T>(feature: &str, probe: Result<T, impl Display>) -> bool {
    let Err(error) = probe else { return true };
    let is_required = std::env::var_os("CAROUSEL_REQUIRE_ALL").is_some_and(|value| value == "1");
    assert!(!is_required, "CAROUSEL_REQUIRE_ALL=1 requires {feature}: {error}");
    let thread = std::thread::current();
    let line = format!("SKIPPED {feature} in {}: {error}\n", thread.name().unwrap_or("a test"));
    // The test harness would hide the output of `eprintln!`.
    let _ = std::io::stderr().write_all(line.as_bytes());
    false
}
