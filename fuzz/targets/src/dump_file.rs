//! Dump files: refused with an offset, or read the same way whatever the size of the reads.

use std::io::BufReader;

use carousel_store::rdb::file::{FileReader, Record};
use carousel_store::rdb::{self, LoadError};

pub(super) const WORDS: &[&[u8]] = &[
    b"REDIS0015",
    b"VALKEY080",
    b"\xfe\x01",
    b"\xfc\x01\0\0\0\0\x01\0\0",
    b"\xf2\x00\x02\x01a\x01b",
    b"\x20\x01k\x00\x01x\x01y",
    b"\x1f\x01k\x01\x01\x01a\x01x",
    b"\xf3\x01name\x02\x07\x00",
    b"\xc3\x04\x09\x00a\xe0\x00\x00",
    b"\x80\x1f\xff\xff\xff",
    b"\x81\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xff\0\0\0\0\0\0\0\0",
];

/// The bytes as a dump file.
pub fn dump_file(data: &[u8]) {
    assert_eq!(read(data, 3), read(data, data.len() + 1));
}

/// The checksums of the keys' payloads, and the error.
fn read(data: &[u8], read_bytes: usize) -> (Vec<[u8; 8]>, Option<String>) {
    let mut sums = Vec::new();
    let result = FileReader::new(BufReader::with_capacity(read_bytes, data)).and_then(|mut reader| {
        while let Some(record) = reader.next_record()? {
            let Record::Key(entry) = record else { continue };
            let mut payload = Vec::new();
            entry.payload(&mut payload);
            assert_eq!(rdb::unsupported_type(&payload), None);
            let loaded = rdb::load(&payload, &mut |_| Ok(()));
            assert_ne!(loaded, Err(LoadError::VersionOrChecksum));
            assert!(entry.string().is_none() || loaded.is_ok(), "a string has been checked");
            sums.push(*payload.last_chunk().expect("a payload ends with a checksum"));
        }
        Ok(())
    });
    let error = result.err().inspect(|error| assert!(error.offset <= data.len() as u64, "{error}"));
    (sums, error.map(|error| error.to_string()))
}
