//! Reads every file of an archive of version 1, to see which times can be restored.

use std::collections::BTreeSet;

use super::coverage::{Coverage, FlushFinder};
use super::directory::{Directory, Kind};

/// A moment of a file.
struct Seen {
    unix_ms: u64,
    /// The databases that were flushed since the moment before.
    flushed: BTreeSet<u16>,
}

pub(super) fn coverage(directory: &Directory) -> Coverage {
    let mut coverage = Coverage::new(directory.path.display().to_string(), 0);
    coverage.source.clone_from(&directory.source);
    coverage.faults.extend(directory.head_fault().map(|fault| fault.to_string()));
    coverage.notes.extend(directory.early_end.as_ref().map(ToString::to_string));
    let first = directory.first(Kind::Base);
    let first = first.or(directory.numbers(Kind::Segment).next()).unwrap_or(1);
    // The moment that the files so far lead to.
    let mut reached = None;
    for number in first..=directory.last() {
        coverage.bytes += directory.bytes(number, Kind::Base) + directory.bytes(number, Kind::Segment);
        let mut starts = Vec::from_iter(reached);
        if number == first || directory.numbers(Kind::Base).any(|base| base == number) {
            let (moments, is_whole) = read(directory, number, Kind::Base, &mut coverage.faults);
            starts.extend(moments.last().filter(|_| is_whole).map(|last| last.unix_ms));
        }
        let (moments, _) = read(directory, number, Kind::Segment, &mut coverage.faults);
        let is_reached = moments.first().is_some_and(|first| starts.contains(&first.unix_ms));
        // After a bad file, the next one may continue its last good moment.
        reached = moments.last().filter(|_| is_reached).map(|last| last.unix_ms);
        if is_reached {
            for Seen { unix_ms, flushed } in moments {
                coverage.flush_finder = FlushFinder(flushed);
                coverage.cover(unix_ms);
            }
        } else if coverage.faults.is_empty() {
            let path = directory.file(number, Kind::Segment);
            coverage
                .faults
                .push(format!("{} has no base, and does not continue the file before it", path.display()));
        }
    }
    coverage
}

/// The moments of a file up to its first fault, and whether it has none.
fn read(directory: &Directory, number: u64, kind: Kind, faults: &mut Vec<String>) -> (Vec<Seen>, bool) {
    let mut moments = Vec::new();
    let read = directory.open(number, kind).and_then(|mut reader| {
        let mut finder = FlushFinder::default();
        while let Some(unix_ms) = reader.next(&mut finder)? {
            moments.push(Seen { unix_ms, flushed: std::mem::take(&mut finder.0) });
        }
        Ok(())
    });
    faults.extend(read.as_ref().err().map(ToString::to_string));
    (moments, read.is_ok())
}
