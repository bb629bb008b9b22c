//! Unpacks an archive of `tests/fixtures` into the data directories of new nodes.

use std::fs::{self, File};
use std::path::Path;

use carousel_tests::Server;

use crate::formats::manifest::{Entry, Manifest};
use crate::formats::nodes::{Node, Nodes};

pub struct Fixture {
    /// Not started yet.
    pub nodes: Nodes,
    pub entries: Vec<Entry>,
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
        assert!(!manifest.keys.is_empty(), "{} lists no keys", path.display());

        let nodes = manifest.nodes.iter().map(|(directory, settings)| {
            let mut server = Server::new(&[]);
            settings.iter().for_each(|(name, value)| server.set(name, value));
            fs::rename(unpacked.path().join(directory), server.data_dir())
                .expect("the directory can be moved");
            Node::new(server, format!("{}:{}", settings["bind"], settings["port"]))
        });
        Self { nodes: Nodes(nodes.collect()), entries: manifest.keys, lock: lock(name) }
    }
}

fn lock(name: &str) -> File {
    // Not in `TMPDIR`, which may differ between two runs.
    let path = Path::new("/tmp").join(format!("carousel-formats-{name}.lock"));
    // Another user may have created the file. Reading is enough to lock it.
    let file = File::open(&path).or_else(|_| File::create(&path)).expect("a lock file");
    file.lock().expect("the file can be locked");
    file
}
