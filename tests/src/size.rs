//! The size of slow tests.

/// `full` if `CAROUSEL_FULL_SIZE=1` is set, as in `.ci/long`, and otherwise `usual`.
pub fn size<T>(usual: T, full: T) -> T {
    if std::env::var_os("CAROUSEL_FULL_SIZE").is_some_and(|value| value == "1") { full } else { usual }
}
