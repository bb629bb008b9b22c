//! Makes room on a full disk when no base is old enough to prune at.
//!
//! The oldest moment that `--keep` needs becomes the first base. The disk cannot hold it beside the old files, so it is built in `TMPDIR`,
//! with the rest of its segment. The two then replace all that precedes them.

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::base::{self, NewBase};
use super::directory::{Directory, Head, Kind};
use super::file::{Discard, Writer};
use crate::data::capture::Collected;
use crate::data::storage::partial::Partial;
use crate::data::storage::temporary_directory;
use crate::{human, say, time};

/// A disk is full if it has no room for this much beside a merge, which needs twice the size of its input at most.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// Space for the next heads.
const GAIN_BYTES_MIN: u64 = 256 << 10;

pub(super) fn if_disk_is_full(directory: &mut Directory, keep_ms: u64) -> Result<()> {
    let base = directory.numbers(Kind::Base).next_back().unwrap_or(0);
    let input = directory.bytes(base, Kind::Base)
        + (base..=directory.last()).map(|number| directory.bytes(number, Kind::Segment)).sum::<u64>();
    let is_full = rustix::fs::statvfs(&directory.path)
        .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN + 2 * input);
    if is_full { shorten(directory, keep_ms) } else { Ok(()) }
}

/// Does nothing if no moment is that old, or if it would gain no space.
fn shorten(directory: &mut Directory, keep_ms: u64) -> Result<()> {
    let head = directory.head.clone().expect("there is a moment");
    let oldest_ms = head.unix_ms.min(crate::data::loader::unix_ms()).saturating_sub(keep_ms);
    let moments = directory.numbers(Kind::Segment).flat_map(|number| {
        let mut reader = directory.open(number, Kind::Segment).ok();
        std::iter::from_fn(move || Some((number, reader.as_mut()?.next(&mut Discard).ok()??)))
    });
    // In their real order, because a wrong clock may have made a recent moment look old.
    let Some((first, unix_ms)) = moments.take_while(|(_, unix_ms)| *unix_ms <= oldest_ms).last() else {
        return Ok(());
    };
    let temporary = temporary_directory()?;
    let mut new = directory.clone();
    new.path = temporary.path().to_owned();
    let bytes = match build(directory, (first, unix_ms), &new) {
        Ok(bytes) => bytes,
        Err(error) => {
            crate::note(format!(
                "the archive's disk is nearly full, and its old moments cannot be removed: {error:#}"
            ));
            return Ok(());
        }
    };
    let size = |of: &Directory| {
        (head.first..=first)
            .map(|number| of.bytes(number, Kind::Base) + of.bytes(number, Kind::Segment))
            .sum::<u64>()
    };
    let Some(gain) = size(directory).checked_sub(size(&new)).filter(|gain| *gain >= GAIN_BYTES_MIN) else {
        return Ok(());
    };
    let kept = temporary.keep();
    say(format!(
        "deleting the moments before {} to free {}. If this is interrupted, restore the next ones from {}",
        time::show(unix_ms),
        human::bytes(gain),
        kept.display()
    ));
    let head = Head { first, bytes: if first == head.segment { bytes } else { head.bytes }, ..head };
    let copy_both = |to: &Directory| {
        [Kind::Base, Kind::Segment]
            .map(|kind| Ok((kind, copy(&new.file(first, kind), &to.file(first, kind))?)))
            .into_iter()
            .collect::<Result<Vec<_>>>()
    };
    let files = copy_both(directory).or_else(|_| {
        // Only now does a crash leave these moments in `TMPDIR` alone.
        directory.head = Some(Head { first: first + 1, ..head.clone() });
        directory.clean().and_then(|()| copy_both(directory))
    })?;
    for (kind, file) in files {
        file.publish()?;
        directory.add(first, kind);
    }
    directory.head = Some(head.clone());
    directory.clean()?;
    directory.write_head(head)?;
    std::fs::remove_dir_all(&kept).with_context(|| format!("cannot delete {}", kept.display()))
}

/// Writes the base of a moment and the rest of its segment to `new`. Returns the length of that segment up to its last moment.
fn build(old: &Directory, place @ (number, _): (u64, u64), new: &Directory) -> Result<u64> {
    let mut slots = Collected::new(&new.path);
    let mut reader = old.replay(
        old.numbers(Kind::Base).rfind(|base| *base <= number).unwrap_or(number),
        place,
        &mut slots,
    )?;
    base::write(NewBase::create(new, number)?, &slots, &reader.moment)?;
    let path = new.file(number, Kind::Segment);
    let file = Partial::create(&path)?;
    let mut writer = Writer::new(file.file().try_clone()?, &path, &new.start(number))?;
    writer.add_moment(&reader.moment)?;
    while reader.next(&mut writer)?.is_some() {
        writer.add_moment(&reader.moment)?;
    }
    let bytes = writer.bytes();
    writer.finish()?;
    file.publish().map(|()| bytes)
}

fn copy(from: &Path, to: &Path) -> Result<Partial> {
    let file = Partial::create(to)?;
    File::open(from)
        .and_then(|mut from| std::io::copy(&mut from, &mut file.file()))
        .with_context(|| file.cannot_write())?;
    file.file().sync_all().with_context(|| file.cannot_write()).map(|()| file)
}
