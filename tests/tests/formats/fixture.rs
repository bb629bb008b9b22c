//! Unpacks an archive of `tests/fixtures` into the data directories of new nodes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use carousel_tests::Server;
use carousel_wal::record::{RecordError, decode_record};

use crate::formats::manifest::{Contents, Manifest};
use crate::formats::nodes::{Node, Nodes};

/// Of a log segment, and of a checkpoint.
const FILE_HEADER_BYTES: usize = 64;
/// A record's length and checksum.
const RECORD_PRELUDE_BYTES: usize = 8;

pub struct Fixture {
    /// Not started yet.
    pub nodes: Nodes,
    pub contents: Contents,
    /// The nodes' addresses are part of their stored state, so only one test on the machine may use them at a time.
    pub lock: File,
}

impl Fixture {
    pub fn unpack(format: &str, name: &str) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/{format}/{name}.tar.xz"));
        let archive = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let mut tar = Vec::new();
        lzma_rs::xz_decompress(&mut archive.as_slice(), &mut tar).expect("valid compressed data");
        let unpacked = tempfile::tempdir().expect("a temporary directory");
        tar::Archive::new(tar.as_slice()).unpack(unpacked.path()).expect("a valid archive");

        let json = fs::read(unpacked.path().join("manifest.json")).expect("the archive has a manifest");
        let manifest: Manifest = serde_json::from_slice(&json).expect("a valid manifest");
        let contents: Contents = serde_json::from_slice(&json).expect("a valid manifest");
        assert!(!contents.keys.is_empty(), "{} lists no keys", path.display());

        let nodes = manifest.nodes.iter().map(|(directory, settings)| {
            let mut server = Server::new(&[]);
            settings.iter().for_each(|(name, value)| server.set(name, value));
            fs::rename(unpacked.path().join(directory), server.data_dir())
                .expect("the directory can be moved");
            if manifest.has_masked_checksums {
                for file in [server.files("log"), server.files("checkpoint")].concat() {
                    unmask_checksums(&file);
                }
            }
            if let Some(secret) = &manifest.secret {
                let file = server.data_dir().with_file_name("secret");
                fs::write(&file, secret).expect("the secret can be written");
                server.set("cluster-secret-file", &file.display().to_string());
            }
            Node::new(server, settings)
        });
        Self { nodes: Nodes(nodes.collect()), contents, lock: lock(name) }
    }
}

/// Gives the records their checksums back. The archive has each XOR the checksum of the record's bytes.
fn unmask_checksums(path: &Path) {
    let mut bytes = fs::read(path).expect("the file can be read");
    let mut position = FILE_HEADER_BYTES;
    while let Some(rest) = bytes.get_mut(position..) {
        match decode_record(rest) {
            Err(RecordError::Checksum { found, expected: mask }) => {
                rest[4..RECORD_PRELUDE_BYTES].copy_from_slice(&(found ^ mask).to_le_bytes());
            }
            // Its checksum is 0, so the mask has changed nothing.
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => break,
        }
        let length = u32::from_le_bytes(*rest.first_chunk().expect("a record has a length"));
        position += RECORD_PRELUDE_BYTES + length as usize;
    }
    // The rest of a segment stays a hole.
    let file = File::options().write(true).open(path).expect("the file can be opened");
    file.write_all_at(&bytes[..position.min(bytes.len())], 0).expect("the file can be written");
}

fn lock(name: &str) -> File {
    // Not in `TMPDIR`, which may differ between two runs.
    let path = Path::new("/tmp").join(format!("carousel-formats-{name}.lock"));
    // Another user may have created the file. Reading is enough to lock it.
    let file = File::open(&path).or_else(|_| File::create(&path)).expect("a lock file");
    file.lock().expect("the file can be locked");
    file
}
