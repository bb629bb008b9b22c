//! Random bytes from the operating system.

/// Fresh random bytes from the system.
///
/// # Panics
/// If the system has no randomness to give: nothing would be unique.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let mut file = std::fs::File::open("/dev/urandom").expect("/dev/urandom exists");
    std::io::Read::read_exact(&mut file, &mut bytes).expect("/dev/urandom gives bytes");
    bytes
}
