//! Stores pieces, merges them and prunes. It runs on a thread of its own, because an outage of the bucket must not stop the feed.

use std::fs::File;
use std::io::{self, Seek as _, Write};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use super::format::{Body, BodyName, Header, Name, Piece};
use super::index::Index;
use crate::data::loader::unix_ms;
use crate::data::storage::checksum::Summing;
use crate::data::storage::seal::Recipients;
use crate::data::storage::{Place, is_outage};
use crate::note;

/// Longer frames become an object of their own, which is written in parts.
const INLINE_BYTES_MAX: u64 = 4 << 20;
/// Pieces are merged when they have this size together, or are so many.
const MERGED_BYTES: usize = 4 << 20;
pub(super) const MERGED_PIECES: usize = 360;
/// Fewer pieces are not worth a merge.
const MERGED_PIECES_MIN: usize = 8;
/// Merged pieces stay for this long, because a restore or a copy may have listed them. It is also the time between two prunings.
pub(super) const GRACE: Duration = Duration::from_secs(3600);
const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

/// The frames of a piece, before they are sealed.
pub(super) struct Frames {
    pub(super) file: File,
    /// Without its body.
    pub(super) header: Header,
    pub(super) is_base: bool,
    /// The clock has jumped lately, so nothing counts as old.
    pub(super) doubts_clock: bool,
}

/// The pieces since the last merge, as one.
struct Run {
    name: Name,
    piece: Piece,
}

/// The only writer of an archive.
pub(super) struct Uploader {
    place: Place,
    recipients: Recipients,
    keep: Duration,
    /// The name of the next piece.
    next: Name,
    run: Option<Run>,
    pruned_at: Option<Instant>,
}

impl Uploader {
    /// `last_ms` is the time of the archive's last moment.
    pub(super) fn new(index: &Index, last_ms: u64, recipients: Recipients, keep: Duration) -> Self {
        let number = index.pieces.last().map_or(1, |name| name.last + 1);
        let next = Name { first: number, last: number, after_ms: last_ms };
        Self { place: index.place.clone(), recipients, keep, next, run: None, pruned_at: None }
    }

    /// Stores a piece, and waits through any outage. Returns its stored size.
    ///
    /// # Errors
    /// The bucket refuses, the disk fails, or another process has written the piece.
    pub(super) fn store(&mut self, frames: &Frames) -> Result<u64> {
        let piece = through_outages(|| self.seal(frames))?;
        let name = self.next;
        let bytes = piece.encode(name);
        through_outages(|| self.place.join(&name.to_string()).write_new(&bytes))?;
        self.next = Name { first: name.first + 1, last: name.first + 1, after_ms: piece.header.last_ms() };
        let body_bytes = piece.header.body.as_ref().map_or(0, |body| body.checksum.bytes);
        if let Err(error) = self.merge(name, piece) {
            note(format!("some pieces stay unmerged: {error:#}"));
        }
        let is_due =
            frames.is_base || self.pruned_at.is_none_or(|at| at.elapsed() >= GRACE.min(self.keep / 2));
        if is_due && !frames.doubts_clock {
            self.pruned_at = Some(Instant::now());
            if let Err(error) = prune(&self.place, self.keep, unix_ms(), self.next.after_ms) {
                note(format!("the archive goes on, but its old objects were not deleted: {error:#}"));
            }
        }
        Ok(bytes.len() as u64 + body_bytes)
    }

    /// Also stores the frames, if they do not go into the piece.
    fn seal(&self, frames: &Frames) -> Result<Piece> {
        let header = frames.header.clone();
        let bytes = frames.file.metadata()?.len();
        if !frames.is_base && bytes <= INLINE_BYTES_MAX {
            return Ok(Piece { header, parts: vec![self.seal_into(&frames.file, Vec::new())?] });
        }
        let name = BodyName { number: self.next.first, unix_ms: header.last_ms(), is_base: frames.is_base };
        let place = self.place.join(&name.to_string());
        let sealed = self.seal_into(&frames.file, Summing::new(place.create(bytes)?));
        let (output, checksum) = sealed.with_context(|| format!("cannot write {place}"))?.finish();
        output.publish()?;
        Ok(Piece { header: Header { body: Some(Body { name, checksum }), ..header }, parts: Vec::new() })
    }

    fn seal_into<W: Write>(&self, mut file: &File, out: W) -> Result<W> {
        let mut sealer = self.recipients.seal(out)?;
        file.rewind()?;
        io::copy(&mut io::BufReader::with_capacity(256 << 10, file), &mut sealer)?;
        Ok(sealer.finish()?)
    }

    /// Adds a stored piece to the run, and stores that if it has ended. Merging needs no key, because the parts stay sealed.
    fn merge(&mut self, name: Name, piece: Piece) -> Result<()> {
        let has_body = piece.header.body.is_some();
        match &mut self.run {
            _ if has_body => {}
            Some(run) => {
                let moments =
                    [std::mem::take(&mut run.piece.header.moments), piece.header.moments.clone()].concat();
                run.name.last = name.last;
                run.piece.header = Header { moments, ..piece.header };
                run.piece.parts.extend(piece.parts);
            }
            None => self.run = Some(Run { name, piece }),
        }
        let is_full = |parts: &[Vec<u8>]| {
            parts.len() >= MERGED_PIECES || parts.iter().map(Vec::len).sum::<usize>() >= MERGED_BYTES
        };
        match self.run.take_if(|run| has_body || is_full(&run.piece.parts)) {
            Some(Run { name, piece }) if piece.parts.len() >= MERGED_PIECES_MIN => {
                self.place.join(&name.to_string()).write_new(&piece.encode(name))
            }
            _ => Ok(()),
        }
    }
}

fn through_outages<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    loop {
        match attempt() {
            Err(error) if is_outage(&error) => {
                note(format!("{error:#}. The changes wait in TMPDIR, and it is tried again"))
            }
            result => return result,
        }
        std::thread::sleep(OUTAGE_PAUSE);
    }
}

/// Deletes the pieces that were merged a while ago, and all that precedes the last base that is old enough.
///
/// Age counts up to the archive's last moment, so a pause deletes nothing.
pub(super) fn prune(place: &Place, keep: Duration, now_ms: u64, last_ms: u64) -> Result<()> {
    let index = Index::read(place)?;
    let mut first = 0;
    for base in index.bases() {
        let base = base?;
        // A wrong clock may have given a base any time. So all bases before it must be old too, except those of the future.
        if base.unix_ms.saturating_add(keep.as_millis() as u64) <= last_ms.min(now_ms) {
            first = base.number;
        } else if base.unix_ms <= last_ms {
            break;
        }
    }
    let is_past_grace = |merged_ms: u64| merged_ms + GRACE.as_millis() as u64 <= now_ms;
    let merged =
        index.merged.iter().filter(|(name, merged_ms)| name.last < first || is_past_grace(*merged_ms));
    let old_pieces = index.pieces.iter().filter(|name| name.last < first);
    let old_bodies = index.bodies.iter().filter(|name| name.number < first);
    let pieces = merged.map(|(name, _)| name).chain(old_pieces).map(Name::to_string);
    pieces.chain(old_bodies.map(BodyName::to_string)).try_for_each(|name| place.join(&name).delete())
}
