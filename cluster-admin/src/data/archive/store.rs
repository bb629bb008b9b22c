//! Adds moments to an archive, makes new bases, and prunes.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt as _;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::base::{NewBase, merge};
use super::clock::SKEW_MS;
use super::directory::{Directory, Head, Kind};
use super::file::Start;
use super::file::{Discard, Fault, Writer};
use crate::data::capture::{Moment, Sink};
use crate::data::loader::unix_ms;

/// A segment ends with the first moment after this size or time.
const SEGMENT_BYTES: u64 = 64 << 20;
const SEGMENT_MS: u64 = 3_600_000;
/// A new base is made when the segments after the last one are this many times its size, and at least the given size.
const MERGE_FACTOR: u64 = 2;
const MERGE_BYTES_MIN: u64 = 256 << 20;

enum Open {
    Base(NewBase),
    /// With the time of its first moment.
    Segment(Writer, u64),
}

/// See the module.
pub(super) struct Store {
    directory: Directory,
    keep_ms: u64,
    /// The file that takes the next changes.
    open: Option<Open>,
    /// Checks the files, or merges them into the base whose number it returns.
    job: Option<JoinHandle<Result<Option<u64>>>>,
    /// Why the files do not lead to the last moment any more.
    fault: Option<anyhow::Error>,
    /// The clock has jumped lately, so no file counts as old.
    pub(super) doubts_clock: bool,
    left_out: Vec<u16>,
}

impl Store {
    /// Drops what a killed process has left after the last moment. The directory must know its source.
    pub(super) fn open(mut directory: Directory, keep: Duration) -> Result<Self> {
        directory.clean()?;
        let fault = directory.head_fault().filter(|_| directory.last() > 0).map(Into::into);
        let mut store = Self {
            directory,
            keep_ms: keep.as_millis() as u64,
            open: None,
            job: None,
            fault,
            doubts_clock: false,
            left_out: Vec::new(),
        };
        if store.directory.head.is_some() {
            // First, because the disk may be full.
            store.prune()?;
            super::shorten::if_disk_is_full(&mut store.directory, store.keep_ms)?;
            let resumed = store.resume(&store.directory.head.clone().expect("there is a moment"));
            store.note_fault(resumed)?;
        }
        Ok(store)
    }

    fn resume(&mut self, head: &Head) -> Result<()> {
        let mut reader = self.directory.open(head.segment, Kind::Segment)?;
        while reader.next(&mut Discard)?.is_some() {}
        if reader.moment.unix_ms != head.unix_ms {
            return Err(reader.fault("does not end with the archive's last moment"));
        }
        let path = self.directory.file(head.segment, Kind::Segment);
        let file = OpenOptions::new()
            .write(true)
            .open(&path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        self.open = Some(Open::Segment(
            Writer::after(file, &path, head.bytes)?,
            self.directory.time_of(head.segment)?,
        ));
        let directory = self.directory.clone();
        let base = self.last_base();
        let until = (head.segment, head.unix_ms);
        self.job =
            Some(std::thread::spawn(move || directory.replay(base, until, &mut Discard).map(|_| None)));
        Ok(())
    }

    /// Whether the next moment must be a copy of all slots. Says why, if a file is bad.
    pub(super) fn needs_copy(&mut self) -> Result<bool> {
        if let Some(fault) = self.fault.take() {
            crate::note(format!(
                "{fault:#}. Later moments do not restore from it, so the cluster is read again"
            ));
        } else if self.open.is_some() {
            return Ok(false);
        }
        // The head names the old segment until the base is complete.
        if let Some(Open::Segment(writer, _)) = self.open.take() {
            writer.finish()?;
        }
        self.open = Some(Open::Base(NewBase::create(&self.directory, self.directory.last() + 1)?));
        Ok(true)
    }

    /// The time of the last moment, or 0.
    pub(super) fn last_ms(&self) -> u64 {
        self.directory.head.as_ref().map_or(0, |head| head.unix_ms)
    }

    /// Drops the changes since the last moment, and makes the next one a copy of all slots.
    pub(super) fn break_off(&mut self) -> Result<()> {
        match (self.open.take(), &self.directory.head) {
            (Some(Open::Segment(writer, _)), Some(head)) => writer.back_to(head.bytes)?.finish(),
            _ => Ok(()),
        }
    }

    /// Records which databases the next changes lack. If the last ones lacked others, the next moment is a copy of all slots.
    pub(super) fn leave_out(&mut self, databases: &[u16]) -> Result<()> {
        self.left_out = databases.into();
        let differs = self.directory.head.as_ref().is_some_and(|head| head.left_out != databases);
        if differs { self.break_off() } else { Ok(()) }
    }

    /// Takes the changes. [`Self::needs_copy`] comes first.
    pub(super) fn sink(&mut self) -> &mut dyn Sink {
        match self.open.as_mut().expect("a file is open") {
            Open::Base(base) => &mut base.writer,
            Open::Segment(writer, _) => writer,
        }
    }

    /// Stores the moment that the changes lead to. If a clock has gone back, the moment begins a segment that says so.
    pub(super) fn commit(&mut self, moment: &mut Moment) -> Result<()> {
        let last_ms = self.last_ms();
        let is_set_back = moment.unix_ms + SKEW_MS < last_ms;
        moment.unix_ms =
            if is_set_back { self.unused_time(moment.unix_ms) } else { moment.unix_ms.max(last_ms + 1) };
        match self.open.take().expect("a file is open") {
            Open::Base(base) => {
                let number = self.directory.last() + 1;
                base.publish(moment)?;
                self.directory.add(number, Kind::Base);
                self.begin_segment(number, moment)?;
            }
            Open::Segment(mut writer, began_ms) => {
                writer.add_moment(moment)?;
                let number = self.directory.last();
                let wants_base = self.wants_base(moment.unix_ms);
                if wants_base
                    || is_set_back
                    || writer.bytes() >= SEGMENT_BYTES
                    || moment.unix_ms.saturating_sub(began_ms) >= SEGMENT_MS
                {
                    writer.finish()?;
                    self.begin_segment(number + 1, moment)?;
                } else {
                    self.publish(number, writer, began_ms, moment)?;
                }
                if wants_base {
                    let directory = self.directory.clone();
                    let from = self.last_base();
                    self.job = Some(std::thread::spawn(move || {
                        merge(&directory, from, number + 1).map(|()| Some(number + 1))
                    }));
                }
            }
        }
        if let Some(job) = self.job.take_if(|job| job.is_finished()) {
            let done = job.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let done =
                done.map(|base| base.into_iter().for_each(|number| self.directory.add(number, Kind::Base)));
            self.note_fault(done)?;
        }
        if self.job.is_none() && !self.doubts_clock { self.prune() } else { Ok(()) }
    }

    /// The first time from this one on that the last segment does not have. A time names a moment within its segment.
    fn unused_time(&self, unix_ms: u64) -> u64 {
        let mut reader = self.directory.open(self.directory.last(), Kind::Segment).ok();
        let times = std::iter::from_fn(|| reader.as_mut()?.next(&mut Discard).ok()?);
        times.fold(unix_ms, |free, used| free + u64::from(used == free))
    }

    fn begin_segment(&mut self, number: u64, moment: &Moment) -> Result<()> {
        let path = self.directory.file(number, Kind::Segment);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let file = file.with_context(|| format!("cannot create {}", path.display()))?;
        let is_set_back = self.directory.head.as_ref().is_some_and(|head| moment.unix_ms < head.unix_ms);
        let mut writer = Writer::new(file, &path, &Start { is_set_back, ..self.directory.start(number) })?;
        writer.add_moment(moment)?;
        crate::data::storage::partial::sync_directory(&self.directory.path)?;
        self.directory.add(number, Kind::Segment);
        self.publish(number, writer, moment.unix_ms, moment)
    }

    fn publish(&mut self, segment: u64, writer: Writer, began_ms: u64, moment: &Moment) -> Result<()> {
        writer.sync()?;
        let first = self.directory.first(Kind::Base);
        let source = self.directory.start(segment).source;
        let positions = moment.positions.to_text();
        let head = Head {
            grown_into: Some(moment.source.clone()).filter(|id| *id != source),
            source,
            first: first.unwrap_or(segment),
            segment,
            bytes: writer.bytes(),
            unix_ms: moment.unix_ms,
            positions,
            left_out: self.left_out.clone(),
        };
        self.open = Some(Open::Segment(writer, began_ms));
        self.directory.write_head(head)
    }

    /// One that is missing is named when it is opened.
    fn last_base(&self) -> u64 {
        self.directory.numbers(Kind::Base).next_back().or(self.directory.first(Kind::Base)).unwrap_or(0)
    }

    fn wants_base(&self, now_ms: u64) -> bool {
        let directory = &self.directory;
        let base = self.last_base();
        let bytes: u64 = (base..=directory.last()).map(|number| directory.bytes(number, Kind::Segment)).sum();
        let is_old = directory
            .time_of(base)
            .map_or(true, |unix_ms| !self.doubts_clock && now_ms.abs_diff(unix_ms) >= self.keep_ms / 2);
        self.job.is_none()
            && (is_old || bytes >= MERGE_BYTES_MIN.max(MERGE_FACTOR * directory.bytes(base, Kind::Base)))
    }

    /// Deletes what precedes the last base that is old enough. Age counts from the last moment, so a pause deletes nothing.
    fn prune(&mut self) -> Result<()> {
        let head = self.directory.head.clone().expect("there is a moment");
        let now_ms = head.unix_ms.min(unix_ms());
        // A wrong clock may have given a base any time. So all bases before it must be old too, except those of the future.
        let times = self
            .directory
            .numbers(Kind::Base)
            .filter_map(|number| Some((number, self.directory.time_of(number).ok()?)));
        let old = times
            .filter(|(_, at)| *at <= head.unix_ms)
            .take_while(|(_, at)| at.saturating_add(self.keep_ms) <= now_ms);
        let Some((first, _)) = old.last().filter(|(number, _)| *number > head.first) else {
            return Ok(());
        };
        // Where the disk is too full for a new head, the files go first.
        let written = self.directory.write_head(Head { first, ..head.clone() });
        self.directory.head = Some(Head { first, ..head.clone() });
        self.directory.clean()?;
        written.or_else(|_| self.directory.write_head(Head { first, ..head }))
    }

    #[cfg(test)]
    pub(super) fn wait_for_job(&self) {
        while self.job.as_ref().is_some_and(|job| !job.is_finished()) {
            std::thread::yield_now();
        }
    }

    fn note_fault(&mut self, result: Result<()>) -> Result<()> {
        match result {
            Err(error) if error.is::<Fault>() => self.fault = Some(error),
            other => other?,
        }
        Ok(())
    }
}
