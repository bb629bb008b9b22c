//! The file `starts`, in which a lone node lists its latest starts for the readers of its feed: the list, and then its CRC-32C.

use std::io;
use std::path::Path;

use crate::DiskStorage;
use crate::storage::replace_file;

pub(super) const FILE: &str = "starts";

/// `None` if the file is missing or damaged, which loses no data.
pub fn read(dir: &Path) -> Option<Vec<u8>> {
    let content = std::fs::read(dir.join(FILE)).ok()?;
    let (list, checksum) = content.split_last_chunk()?;
    (crc_fast::crc32_iscsi(list).to_le_bytes() == *checksum).then(|| list.to_vec())
}

/// Replaces the list.
pub fn write(dir: &Path, list: &[u8]) -> io::Result<()> {
    replace_file(&DiskStorage, &dir.join(FILE), &[list, &crc_fast::crc32_iscsi(list).to_le_bytes()].concat())
}
