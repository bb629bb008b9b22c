//! Random bytes from the operating system.

/// Fresh random bytes from the system. It needs no file descriptor.
///
/// # Panics
/// If the system has no randomness to give: nothing would be unique.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system gives random bytes");
    bytes
}
