//! The record of all changes to a host's files. `disks.py` reads it to work out what a power loss leaves.
//!
//! A record is a line of words. Files and directories are named by their inode numbers.

use std::fs::File;
use std::io::Write;
use std::sync::OnceLock;

use crate::baton::Baton;

/// An entry of a directory.
pub struct Entry {
    pub directory: u64,
    pub name: String,
}

pub enum Record<'a> {
    /// The bytes follow the line.
    Write {
        file: u64,
        offset: i64,
        bytes: &'a [u8],
    },
    Zero {
        file: u64,
        offset: i64,
        len: i64,
    },
    Resize {
        file: u64,
        len: i64,
    },
    Create {
        entry: &'a Entry,
        inode: u64,
        is_directory: bool,
    },
    Remove {
        entry: &'a Entry,
    },
    Rename {
        from: &'a Entry,
        to: &'a Entry,
        inode: u64,
    },
    /// It covers the records before this position in the journal.
    Sync {
        inode: u64,
        position: u64,
    },
}

fn journal(baton: &mut Baton) -> Option<&'static File> {
    static JOURNAL: OnceLock<File> = OnceLock::new();
    let host = baton.thread().host;
    let open = || {
        File::options()
            .append(true)
            .open(format!("/run/journal-{host}"))
            .expect("the test creates the journal")
    };
    baton.host().has_journal.then(|| JOURNAL.get_or_init(open))
}

pub fn position(baton: &mut Baton) -> u64 {
    journal(baton).map_or(0, |file| file.metadata().expect("the journal is open").len())
}

pub fn append(baton: &mut Baton, record: Record<'_>) {
    let Some(mut journal) = journal(baton) else { return };
    let words = |entry: &Entry| format!("{} {}", entry.directory, entry.name);
    let bytes = match record {
        Record::Write { file, offset, bytes } => {
            [format!("write {file} {offset} {}\n", bytes.len()).as_bytes(), bytes].concat()
        }
        Record::Zero { file, offset, len } => format!("zero {file} {offset} {len}\n").into(),
        Record::Resize { file, len } => format!("resize {file} {len}\n").into(),
        Record::Create { entry, inode, is_directory: true } => {
            format!("mkdir {} {inode}\n", words(entry)).into()
        }
        Record::Create { entry, inode, is_directory: false } => {
            format!("create {} {inode}\n", words(entry)).into()
        }
        Record::Remove { entry } => format!("remove {}\n", words(entry)).into(),
        Record::Rename { from, to, inode } => {
            format!("rename {} {} {inode}\n", words(from), words(to)).into()
        }
        Record::Sync { inode, position } => format!("sync {inode} {position}\n").into(),
    };
    journal.write_all(&bytes).expect("the journal has space");
}
