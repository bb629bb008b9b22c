//! Small files of the data directory: MessagePack with field names, then its CRC-32C.

use std::io::{self, ErrorKind};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// `None` if there is no such file.
///
/// # Errors
/// The file cannot be read, or is damaged.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    match bytes.split_last_chunk() {
        Some((body, sum)) if checksum(body) == *sum => {
            rmp_serde::from_slice(body).map(Some).map_err(io::Error::other)
        }
        _ => Err(io::Error::other("the file is damaged")),
    }
}

/// The bytes of a file with this content.
pub fn encode(content: &impl Serialize) -> Vec<u8> {
    let mut bytes = rmp_serde::to_vec_named(content).expect("plain data always encodes");
    bytes.extend(checksum(&bytes));
    bytes
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32).to_le_bytes()
}
