//! The files of an archive.
//!
//! Base N has all keys at one moment. Segment N begins with that moment, or with the last one of segment N - 1, and has the
//! changes and moments that follow. The head says how far the last segment is complete.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use serde::{Deserialize, Serialize};

use super::file::{Discard, Fault, Reader, Start, Truncated};
use crate::data::capture::Sink;
use crate::data::storage::Listing;
use crate::data::storage::partial::{Partial, SUFFIX};

const HEAD: &str = "archive.json";
const FORMAT: &str = "carousel-archive";
const VERSION: u32 = 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Base,
    Segment,
}

/// `archive.json`, which is replaced after each moment.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Head {
    /// The id of the cluster or lone node.
    pub(super) source: String,
    /// Files with a lower number are pruned.
    pub(super) first: u64,
    /// The segment that is being written, and its length after the last moment.
    pub(super) segment: u64,
    pub(super) bytes: u64,
    /// The time of that moment, and where the feed goes on.
    pub(super) unix_ms: u64,
    pub(super) positions: String,
    /// The cluster that the lone node has become.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) grown_into: Option<String>,
    /// The databases that the files since the last base lack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) left_out: Vec<u16>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    format: String,
    version: u32,
    #[serde(flatten)]
    content: T,
}

/// See the module.
#[derive(Clone)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// `None` if it is missing, damaged or out of date.
    pub(super) head: Option<Head>,
    /// `None` if no file says it.
    pub(super) source: Option<String>,
    /// The last segment has less than `archive.json` says. `head` then names its last whole moment.
    pub(super) early_end: Option<Fault>,
    files: BTreeSet<(u64, Kind)>,
}

/// Whether a directory has files of an archive.
pub(super) fn has_files(listing: &Listing) -> bool {
    listing.files.keys().any(|name| is_own(name))
}

impl Directory {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let head = read_head(&path.join(HEAD))?;
        let files = names(path)?.iter().filter_map(|name| parse_name(name)).collect();
        let mut directory = Self { path: path.to_owned(), head: None, source: None, early_end: None, files };
        let of_file = |(number, kind): &(u64, Kind)| {
            Some(Reader::open(&directory.file(*number, *kind), None).ok()?.1.source)
        };
        directory.source = head
            .as_ref()
            .map(|head| head.source.clone())
            .or_else(|| directory.files.iter().find_map(of_file));
        // A segment gets its second moment only after the head names it. A copy of a running archive may differ.
        let is_used = |number| {
            let reader = directory.open(number, Kind::Segment);
            reader.is_ok_and(|mut reader| (0..2).all(|_| matches!(reader.next(&mut Discard), Ok(Some(_)))))
        };
        let head = head.filter(|head| {
            !directory.numbers(Kind::Segment).any(|number| number > head.segment && is_used(number))
        });
        Ok(Self { head, ..directory })
    }

    /// As [`Self::read`], for a directory that may be a copy of a running archive, whose head was copied after its segments.
    pub(super) fn read_copy(path: &Path) -> Result<Self> {
        let mut directory = Self::read(path)?;
        let is_ahead = |head: &Head| directory.bytes(head.segment, Kind::Segment) < head.bytes;
        let Some(head) = directory.head.clone().filter(is_ahead) else { return Ok(directory) };
        let ends = directory
            .numbers(Kind::Segment)
            .rev()
            .map(|segment| (segment, directory.last_whole_moment(segment)));
        let mut whole = None;
        for (segment, end) in ends {
            match end {
                // The segment had only been begun.
                Ok(None) => continue,
                Ok(Some((unix_ms, bytes))) => whole = Some(Head { segment, bytes, unix_ms, ..head.clone() }),
                Err(_) => {}
            }
            break;
        }
        if whole.is_some() {
            let problem = "ends early, as in a copy of a running archive".into();
            directory.early_end = Some(Fault { path: directory.file(head.segment, Kind::Segment), problem });
            directory.head = whole;
        }
        Ok(directory)
    }

    /// The time of the last moment in a segment that may be cut short, and the length up to there. Other damage is an error.
    fn last_whole_moment(&self, segment: u64) -> Result<Option<(u64, u64)>> {
        let mut last = None;
        let read = Reader::open(&self.file(segment, Kind::Segment), None).and_then(|(mut reader, _)| {
            while let Some(unix_ms) = reader.next(&mut Discard)? {
                last = Some((unix_ms, reader.offset));
            }
            Ok(())
        });
        match read {
            Err(error) if !error.is::<Truncated>() => Err(error),
            _ => Ok(last),
        }
    }

    /// What is wrong with the head.
    pub(super) fn head_fault(&self) -> Option<Fault> {
        let problem = "is missing, damaged or older than the other files".into();
        self.head.is_none().then(|| Fault { path: self.path.join(HEAD), problem })
    }

    pub(super) fn file(&self, number: u64, kind: Kind) -> PathBuf {
        self.path.join(format!("{number:010}.{}", if kind == Kind::Base { "base" } else { "segment" }))
    }

    /// The files of a kind that count, in ascending order.
    pub(super) fn numbers(&self, kind: Kind) -> impl DoubleEndedIterator<Item = u64> {
        self.files.iter().filter(move |file| file.1 == kind && self.counts(file.0)).map(|file| file.0)
    }

    /// The first number: that of the head, or else that of the oldest file of this kind.
    pub(super) fn first(&self, kind: Kind) -> Option<u64> {
        self.head.as_ref().map(|head| head.first).or(self.numbers(kind).next())
    }

    /// The number of the last segment, which may be missing.
    pub(super) fn last(&self) -> u64 {
        self.head.as_ref().map(|head| head.segment).or(self.files.last().map(|file| file.0)).unwrap_or(0)
    }

    pub(super) fn bytes(&self, number: u64, kind: Kind) -> u64 {
        self.file(number, kind).metadata().map_or(0, |file| file.len())
    }

    pub(super) fn open(&self, number: u64, kind: Kind) -> Result<Reader> {
        let head = self.head.as_ref().filter(|head| (head.segment, Kind::Segment) == (number, kind));
        let (reader, start) = Reader::open(&self.file(number, kind), head.map(|head| head.bytes))?;
        if (Start { is_set_back: false, ..start }) != self.start(number) {
            return Err(reader.fault("belongs to another archive, or has been renamed"));
        }
        Ok(reader)
    }

    /// The first frame of a file.
    pub(super) fn start(&self, number: u64) -> Start {
        Start { source: self.source.clone().unwrap_or_default(), number, is_set_back: false }
    }

    /// The runs of segments in which the time only grows, oldest first.
    pub(super) fn stretches(&self) -> Vec<Vec<u64>> {
        let is_set_back = |number| {
            Reader::open(&self.file(number, Kind::Segment), None).is_ok_and(|(_, start)| start.is_set_back)
        };
        Vec::from_iter(self.numbers(Kind::Segment))
            .chunk_by(|_, next| !is_set_back(*next))
            .map(Vec::from)
            .collect()
    }

    /// The time at which a segment begins, and the base with its number.
    pub(super) fn time_of(&self, number: u64) -> Result<u64> {
        let mut reader = self.open(number, Kind::Segment)?;
        reader.next(&mut Discard)?.ok_or_else(|| reader.fault("has no moment"))
    }

    /// Gives `sink` the changes from a base up to the moment of a segment with the time `until`. Returns the segment, read so far.
    pub(super) fn replay(
        &self,
        base: u64,
        (segment, until): (u64, u64),
        sink: &mut dyn Sink,
    ) -> Result<Reader> {
        let mut reader = self.open(base, Kind::Base)?;
        for number in base..=segment {
            let mut next = self.open(number, Kind::Segment)?;
            let first = next.next(&mut Discard)?;
            // The time that ends a file is its only one with that value. Damage after that moment does no harm.
            while Some(reader.moment.unix_ms) != first && reader.next(sink)?.is_some() {}
            if first != Some(reader.moment.unix_ms) {
                return Err(next.fault("does not continue the file before it"));
            }
            reader = next;
        }
        while reader.moment.unix_ms != until {
            reader.next(sink)?.ok_or_else(|| reader.fault("lacks a moment"))?;
        }
        Ok(reader)
    }

    /// Notes a file that has been written.
    pub(super) fn add(&mut self, number: u64, kind: Kind) {
        self.files.insert((number, kind));
    }

    pub(super) fn write_head(&mut self, head: Head) -> Result<()> {
        let file = Partial::create(&self.path.join(HEAD))?;
        let text = serde_json::to_string_pretty(&Versioned {
            format: FORMAT.into(),
            version: VERSION,
            content: &head,
        })? + "\n";
        file.file().write_all(text.as_bytes()).with_context(|| file.cannot_write())?;
        file.publish().map(|()| self.head = Some(head))
    }

    /// Deletes the files that do not count, and unfinished ones.
    pub(super) fn clean(&mut self) -> Result<()> {
        for name in names(&self.path)? {
            let unused = parse_name(&name).filter(|file| !self.counts(file.0));
            if unused.is_some() || name.strip_suffix(SUFFIX).is_some_and(is_own) {
                let path = self.path.join(name);
                std::fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))?;
                unused.inspect(|file| _ = self.files.remove(file));
            }
        }
        Ok(())
    }

    fn counts(&self, number: u64) -> bool {
        self.head.as_ref().is_none_or(|head| (head.first..=head.segment).contains(&number))
    }
}

fn read_head(path: &Path) -> Result<Option<Head>> {
    let text = match std::fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let Ok(Versioned { format, version, content }) =
        serde_json::from_slice::<Versioned<serde_json::Value>>(&text)
    else {
        return Ok(None);
    };
    if format == FORMAT && version > VERSION {
        bail!(
            "{} has version {version}, which this program cannot read: upgrade cluster-admin",
            path.display()
        );
    }
    Ok(serde_json::from_value::<Head>(content)
        .ok()
        .filter(|head| format == FORMAT && head.first <= head.segment))
}

fn names(path: &Path) -> Result<Vec<String>> {
    let name =
        |entry: std::io::Result<std::fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    let names: std::io::Result<_> = path.read_dir().and_then(|entries| entries.map(name).collect());
    names.with_context(|| format!("cannot read the directory {}", path.display()))
}

fn is_own(name: &str) -> bool {
    name == HEAD || parse_name(name).is_some()
}

fn parse_name(name: &str) -> Option<(u64, Kind)> {
    let (number, kind) = match name.split_once('.')? {
        (number, "base") => (number, Kind::Base),
        (number, "segment") => (number, Kind::Segment),
        _ => return None,
    };
    Some((number.parse().ok().filter(|_| number.len() == 10)?, kind))
}
