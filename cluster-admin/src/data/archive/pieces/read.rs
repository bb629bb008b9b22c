//! Finds and reads the moments of an archive of pieces.

use std::collections::VecDeque;
use std::io::{Cursor, Read};
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use super::format::{Name, Piece};
use super::index::Index;
use crate::data::archive::coverage::{Coverage, Span};
use crate::data::archive::file::Reader;
use crate::data::archive::leave_out;
use crate::data::archive::point::AMBIGUOUS;
use crate::data::backup::snapshot::Snapshot;
use crate::data::capture::{Collected, Moment, Sink};
use crate::data::storage::read_each;
use crate::data::storage::seal::Identities;
use crate::time;

/// The last moment stands for the times up to this much later, because later ones were usually not yet stored.
const SLACK_MS: u64 = 15_000;

/// A moment of such an archive.
pub struct PiecePoint {
    index: Index,
    found: Found,
    is_ambiguous: bool,
}

#[derive(Clone, Copy)]
struct Found {
    unix_ms: u64,
    /// The place of its piece in the index.
    position: usize,
    /// The number of the piece's moments up to it.
    count: usize,
    is_last_of_piece: bool,
}

/// Reads the moments of one piece.
struct Moments<'a> {
    /// For errors.
    name: String,
    identities: &'a Identities,
    is_encrypted: bool,
    /// The sealed files that are not yet begun.
    sealed: VecDeque<Box<dyn Read + Send>>,
    reader: Option<Reader>,
    /// The times that the header gives.
    times: std::vec::IntoIter<u64>,
}

impl<'a> Moments<'a> {
    /// Checks the piece's body, if it has one.
    fn open(
        index: &Index,
        name: Name,
        Piece { header, parts }: Piece,
        identities: &'a Identities,
    ) -> Result<Self> {
        let mut sealed = VecDeque::<Box<dyn Read + Send>>::new();
        if let Some(body) = &header.body {
            sealed.push_back(Box::new(body.checksum.open(&index.place.join(&body.name.to_string()))?));
        }
        for part in parts {
            sealed.push_back(Box::new(Cursor::new(part)));
        }
        let name = index.place.join(&name.to_string()).to_string();
        let is_encrypted = !header.recipients.is_empty();
        Ok(Self { name, identities, is_encrypted, sealed, reader: None, times: header.moments.into_iter() })
    }

    /// Gives `sink` the changes up to the next moment. `None` after the last.
    fn next(&mut self, sink: &mut dyn Sink) -> Result<Option<&Moment>> {
        let Some(expected_ms) = self.times.next() else { return Ok(None) };
        let unix_ms = loop {
            if let Some(reader) = &mut self.reader
                && let Some(unix_ms) = reader.next(sink)?
            {
                break unix_ms;
            }
            let sealed = self.sealed.pop_front().with_context(|| format!("{} lacks a moment", self.name))?;
            let frames = self.identities.unseal(sealed, self.is_encrypted, &self.name)?;
            self.reader = Some(Reader::of_stream(frames, Path::new(&self.name), None)?.0);
        };
        ensure!(unix_ms == expected_ms, "{} has other moments than its header says", self.name);
        Ok(self.reader.as_ref().map(|reader| &reader.moment))
    }
}

impl Found {
    /// The last moment of the piece at this position that is not after `wanted_ms`.
    fn in_piece(index: &Index, position: usize, wanted_ms: u64) -> Result<Option<Self>> {
        let times = Piece::read(&index.place, index.pieces[position])?.header.moments;
        let found = |at: usize| Self {
            unix_ms: times[at],
            position,
            count: at + 1,
            is_last_of_piece: at + 1 == times.len(),
        };
        Ok(times.iter().rposition(|unix_ms| *unix_ms <= wanted_ms).map(found))
    }
}

/// The times of the first base and of the last moment. `None` if there is no base.
pub fn span(index: &Index) -> Result<Option<Span>> {
    let Some(base) = index.bases().next().transpose()? else { return Ok(None) };
    let last = index.pieces.last().expect("a base has a piece");
    Ok(Some(Span { from_ms: base.unix_ms, to_ms: Piece::read(&index.place, *last)?.header.last_ms() }))
}

impl PiecePoint {
    /// The last moment that is not after `to`, or the last of all.
    ///
    /// # Errors
    /// The time is outside the archive, or a piece that may have a later moment is bad.
    pub fn find(index: Index, to: Option<u64>) -> Result<Self> {
        let wanted_ms = to.unwrap_or(u64::MAX);
        let pieces = &index.pieces;
        // After a clock has gone back, several pieces may span the time.
        let spans = |position: &usize| {
            pieces[*position].after_ms <= wanted_ms
                && pieces.get(position + 1).is_none_or(|next| wanted_ms < next.after_ms)
        };
        let mut candidates = Vec::new();
        for position in (0..pieces.len()).filter(spans) {
            candidates.extend(match Found::in_piece(&index, position, wanted_ms)? {
                None if position > 0 => Found::in_piece(&index, position - 1, wanted_ms)?,
                found => found,
            });
        }
        let Some(&found) = candidates.iter().max_by_key(|found| found.unix_ms) else {
            match span(&index)? {
                Some(Span { from_ms, .. }) => {
                    bail!("{} begins at {}, after that time", index.place, time::show(from_ms))
                }
                None => bail!("{} has no moment yet", index.place),
            }
        };
        let late_ms = to.map_or(0, |to| to - found.unix_ms);
        let is_at_end = found.position + 1 == pieces.len();
        let unknown = match index.gap_after(found.position) {
            None if is_at_end && late_ms > SLACK_MS => Some(format!("{} ends before that time", index.place)),
            gap => gap,
        };
        if let Some(why) = unknown.filter(|_| found.is_last_of_piece && late_ms > 0) {
            bail!("{why}. The last moment before is {}", time::show(found.unix_ms));
        }
        Ok(Self { is_ambiguous: candidates.len() > 1, index, found })
    }

    /// The time of the moment.
    pub fn unix_ms(&self) -> u64 {
        self.found.unix_ms
    }

    /// Reads all slots into a temporary file in `temporary`.
    ///
    /// # Errors
    /// An object is bad, no key fits, or the disk is full.
    pub fn read(self, temporary: &Path, identities: &Identities) -> Result<Snapshot> {
        let Self { index, found, is_ambiguous } = self;
        let number = index.pieces[found.position].first;
        let base = index.bases_up_to(number).next_back().transpose()?;
        let first = base.and_then(|base| index.position_of(base.number));
        let first = first.with_context(|| format!("{} lacks the base of that moment", index.place))?;
        if let Some(gap) = (first..found.position).find_map(|position| index.gap_after(position)) {
            bail!("{gap}. `restore --check` lists the times that can be restored");
        }
        let names = &index.pieces[first..=found.position];
        let mut slots = Collected::new(temporary);
        let mut moment = Moment::default();
        let mut notes = Vec::from_iter(is_ambiguous.then(|| AMBIGUOUS.to_owned()));
        for (name, piece) in names.iter().zip(read_each(names, |name| Piece::read(&index.place, *name))) {
            let piece = piece?;
            if piece.header.is_base() {
                // The listing lacked the body of this base, if it is not the first.
                slots = Collected::new(temporary);
                notes.extend(leave_out::notes(&piece.header.left_out));
            }
            let source = piece.header.source.clone();
            let count = if name.first == number { found.count } else { piece.header.moments.len() };
            let mut moments = Moments::open(&index, *name, piece, identities)?;
            for _ in 1..count {
                moments.next(&mut slots)?;
            }
            let last = moments.next(&mut slots)?.with_context(|| format!("{name} has changed"))?;
            moment = Moment { source, ..last.clone() };
        }
        Ok(Snapshot { slots, moment, is_one_moment: true, restarts: 0, notes })
    }
}

/// Reads every object. Without a key, it checks those that are encrypted only by their digests.
pub fn coverage(index: &Index, identities: &Identities) -> Coverage {
    let mut coverage = Coverage::new(index.place.to_string(), index.bytes());
    // The pieces so far lead to their last moment.
    let mut is_reached = false;
    let pieces = read_each(&index.pieces, |name| Piece::read(&index.place, *name));
    for (position, (name, piece)) in index.pieces.iter().zip(pieces).enumerate() {
        let checked = piece.and_then(|piece| {
            is_reached |= piece.header.is_base();
            coverage.source = Some(piece.header.source.clone());
            if !is_reached {
                return Ok(());
            }
            check_piece(Moments::open(index, *name, piece, identities)?, &mut coverage)
        });
        let fault = checked.err().map(|error| format!("{error:#}")).or_else(|| index.gap_after(position));
        is_reached &= fault.is_none();
        coverage.faults.extend(fault);
    }
    if coverage.covered.is_empty() && coverage.faults.is_empty() {
        coverage.faults.push(format!("{} has no base", index.place));
    }
    coverage
}

fn check_piece(mut moments: Moments<'_>, coverage: &mut Coverage) -> Result<()> {
    if moments.is_encrypted && moments.identities.is_empty() {
        coverage.has_unread_changes = true;
        moments.times.for_each(|unix_ms| coverage.cover(unix_ms));
        return Ok(());
    }
    while let Some(unix_ms) = moments.next(&mut coverage.flush_finder)?.map(|moment| moment.unix_ms) {
        coverage.cover(unix_ms);
    }
    Ok(())
}
