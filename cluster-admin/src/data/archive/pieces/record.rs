//! Cuts a cluster's moments into pieces.
//!
//! The writer cannot read what it has encrypted, so each base is a new copy of the cluster. A second capture makes it while the first
//! goes on, and then takes its place. So the archive has no gap.

use std::fs::File;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use carousel_client::feed::FeedError;
use carousel_protocol::feed::{Positions, Sources};
use futures::future::{LocalBoxFuture, OptionFuture};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::Instant;

use super::format::{Header, Piece};
use super::index::Index;
use super::upload::{Frames, Uploader};
use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::data::archive::clock::{ClockWatch, SKEW_MS};
use crate::data::archive::file::{Start, Writer};
use crate::data::archive::leave_out::{Crossing, Without};
use crate::data::archive::{ArchiveArgs, needs_new_base, next_due};
use crate::data::capture::{Capture, Definitions, INTERVAL, Moment, Purpose, is_refusal};
use crate::data::storage::{Place, is_outage, temporary_file};
use crate::{note, say, time};

/// A piece without changes waits for this long.
const IDLE_INTERVAL: Duration = Duration::from_secs(900);
/// A new base is made when the pieces after the last one are this many times its size, and at least the given size.
const BASE_FACTOR: u64 = 2;
const CHANGE_BYTES_MIN: u64 = 256 << 20;
/// How long a stopping archive waits for its last pieces.
const STOP_PATIENCE: Duration = Duration::from_secs(20);

/// The frames of the next piece, in a temporary file.
pub(super) struct Draft {
    file: File,
    pub(super) writer: Writer,
    /// The length of the file after its last moment.
    whole_bytes: u64,
    header: Header,
    began: Instant,
    /// More than the time has changed.
    has_news: bool,
}

/// A capture, and the piece that takes its changes.
struct Chain {
    capture: Capture,
    draft: Draft,
    due: Instant,
    /// The definitions of its last moment.
    definitions: Option<Definitions>,
}

/// What decides when a new base is due.
#[derive(Default)]
struct LastBase {
    unix_ms: u64,
    bytes: u64,
    later_bytes: u64,
}

/// A piece that the uploader has stored.
struct Stored {
    last_ms: u64,
    bytes: u64,
    is_base: bool,
}

/// A new capture that has copied all keys into its draft.
struct Copied {
    chain: Chain,
    moment: Moment,
}

/// Writes an archive.
pub struct Recorder<'a> {
    /// The source, with all members as fallbacks, because the node that was named may have failed since the start.
    target: Target,
    args: &'a ArchiveArgs,
    place: Place,
    /// The id that the source must have, or have had.
    source: String,
    /// `None` while no base leads to the present.
    chain: Option<Chain>,
    copy: Option<LocalBoxFuture<'a, Result<Box<Copied>>>>,
    base: LastBase,
    /// The time of the last moment, and of the last one that is stored.
    last_ms: u64,
    stored_ms: u64,
    uploads: mpsc::Sender<Frames>,
    results: UnboundedReceiver<Result<Stored>>,
    /// The uploads without a result.
    pending: usize,
    is_announced: bool,
    clock: ClockWatch,
    began: Instant,
}

impl Draft {
    pub(super) fn new() -> Result<Self> {
        let directory = std::env::temp_dir();
        let file = temporary_file(&directory)?;
        let start = Start { source: String::new(), number: 0, is_set_back: false };
        let writer = Writer::new(file.try_clone()?, &directory, &start)?;
        Ok(Self {
            file,
            writer,
            whole_bytes: 0,
            header: Header::default(),
            began: Instant::now(),
            has_news: false,
        })
    }

    pub(super) fn add_moment(&mut self, moment: &Moment) -> Result<()> {
        self.writer.add_moment(moment)?;
        self.has_news |= self.writer.has_changes;
        self.whole_bytes = self.writer.bytes();
        self.header.source.clone_from(&moment.source);
        self.header.moments.push(moment.unix_ms);
        self.header.positions = moment.positions.to_text();
        Ok(())
    }

    /// Drops the changes after the last moment. `None` if there is no moment.
    pub(super) fn into_frames(self, is_base: bool) -> Result<Option<Frames>> {
        if self.header.moments.is_empty() {
            return Ok(None);
        }
        self.writer.back_to(self.whole_bytes)?.end()?;
        Ok(Some(Frames { file: self.file, header: self.header, is_base, doubts_clock: false }))
    }
}

impl Chain {
    async fn open(target: &Target, after: Option<(String, Positions)>) -> Result<Self> {
        let capture = Capture::open(target, Purpose::Archive, after, 0).await?;
        Ok(Self { capture, draft: Draft::new()?, due: Instant::now(), definitions: None })
    }

    /// Waits until some node answers.
    async fn open_anywhere(target: &Target) -> Result<Self> {
        let mut is_said = false;
        loop {
            match Box::pin(Self::open(&target.first_that_answers().await, None)).await {
                Ok(chain) => return Ok(chain),
                Err(error) if is_final(&error) => return Err(error),
                Err(error) if !std::mem::replace(&mut is_said, true) => {
                    note(format!("{error:#}. It is tried again"))
                }
                Err(_) => {}
            }
            target.check_login().await?;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn next_moment(&mut self, left_out: &[u16]) -> Result<Moment> {
        let mut sink = Without { databases: left_out, sink: &mut self.draft.writer };
        let moment = self.capture.next_moment(&mut sink, self.due, |_, _| {}).await?;
        self.due = next_due(self.due);
        Ok(moment)
    }
}

impl<'a> Recorder<'a> {
    /// Continues the archive if its last piece allows that.
    ///
    /// # Errors
    /// The archive is of another source or would lose its encryption, or it or the source cannot be read.
    pub async fn open(
        target: &Target,
        args: &'a ArchiveArgs,
        index: Index,
        sources: &Sources,
    ) -> Result<Self> {
        let last = last_header(&index)?;
        let source = last.as_ref().map_or(&sources.id, |header| &header.source).clone();
        if !sources.continues(&source) {
            return Err(args.other_source(target));
        }
        let is_encrypted = last.as_ref().is_some_and(|header| !header.recipients.is_empty());
        ensure!(
            args.recipients.encrypts() || !is_encrypted,
            "{} is encrypted. Give --encrypt-to, or name a new directory for an archive without encryption",
            index.place
        );
        let last_ms = last.as_ref().map_or(0, Header::last_ms);
        let has_same_options = |header: &Header| {
            header.recipients == args.recipients.keys() && header.left_out == args.leave_out
        };
        let base = base_of_last(&index)?;
        let positions =
            last.filter(has_same_options).and_then(|header| Positions::from_text(&header.positions));
        let chain = match positions.filter(|positions| positions.has_all() && base.is_some()) {
            Some(positions) => Some(Chain::open(target, Some((source.clone(), positions))).await?),
            None => None,
        };
        let mut uploader = Uploader::new(&index, last_ms, args.recipients.clone(), args.keep);
        let (uploads, queue) = mpsc::channel::<Frames>();
        let (done, results) = unbounded_channel();
        std::thread::spawn(move || {
            for frames in queue {
                let stored =
                    |bytes| Stored { last_ms: frames.header.last_ms(), bytes, is_base: frames.is_base };
                let result = uploader.store(&frames).map(stored);
                // No piece may follow one that is missing.
                let has_failed = result.is_err();
                if done.send(result).is_err() || has_failed {
                    return;
                }
            }
        });
        Ok(Self {
            target: target.clone(),
            args,
            place: index.place,
            source,
            chain,
            copy: None,
            base: base.unwrap_or_default(),
            last_ms,
            stored_ms: last_ms,
            uploads,
            results,
            pending: 0,
            is_announced: false,
            clock: ClockWatch::default(),
            began: Instant::now(),
        })
    }

    /// Runs until it fails. After it was dropped, only [`Self::finish`] may follow.
    pub async fn run(&mut self) -> Result<()> {
        loop {
            while let Ok(stored) = self.results.try_recv() {
                self.take_stored(stored?);
            }
            if self.copy.is_none() && (self.chain.is_none() || self.wants_base()) {
                self.begin_copy();
            }
            let left_out = &self.args.leave_out;
            let next_moment = self.chain.as_mut().map(|chain| Box::pin(chain.next_moment(left_out)));
            // A capture cannot go on after an interruption, but the end of a copy drops it anyway.
            tokio::select! {
                Some(moment) = OptionFuture::from(next_moment) => self.take_moment(moment)?,
                Some(copied) = OptionFuture::from(self.copy.as_mut()) => self.take_copy(copied)?,
            }
        }
    }

    /// Stores the last moments.
    ///
    /// # Errors
    /// That fails, or takes too long.
    pub async fn finish(mut self) -> Result<()> {
        self.copy = None;
        self.end_chain()?;
        let deadline = Instant::now() + STOP_PATIENCE;
        while self.pending > 0 {
            let stored = tokio::time::timeout_at(deadline, self.results.recv()).await.ok().flatten();
            let late = || anyhow!("the moments after {} are not stored", time::show(self.stored_ms));
            let stored = stored.ok_or_else(late)??;
            self.take_stored(stored);
        }
        Ok(())
    }

    fn doubts_clock(&self) -> bool {
        self.clock.is_in_doubt(self.began.elapsed(), self.args.keep)
    }

    /// During an outage of the bucket, a further base would only fill `TMPDIR`.
    fn wants_base(&self) -> bool {
        let LastBase { unix_ms, bytes, later_bytes } = self.base;
        let is_old =
            !self.doubts_clock() && self.last_ms.abs_diff(unix_ms) >= self.args.keep.as_millis() as u64 / 2;
        self.pending == 0 && (is_old || later_bytes >= CHANGE_BYTES_MIN.max(BASE_FACTOR * bytes))
    }

    fn begin_copy(&mut self) {
        say(format!("copying all keys to {}", self.place));
        let args = self.args;
        let target = self.target.clone();
        let source = self.source.clone();
        let stored_ms = self.stored_ms;
        let copy = async move {
            let mut chain = Chain::open_anywhere(&target).await?;
            if !chain.capture.sources().is_some_and(|sources| sources.continues(&source)) {
                return Err(args.other_source(&target));
            }
            chain.capture.note_stored(stored_ms);
            let moment = chain.next_moment(&args.leave_out).await?;
            Ok(Box::new(Copied { chain, moment }))
        };
        self.copy = Some(Box::pin(copy));
    }

    fn take_copy(&mut self, copied: Result<Box<Copied>>) -> Result<()> {
        self.copy = None;
        // This has interrupted the old capture.
        self.end_chain()?;
        let Copied { mut chain, mut moment } = match copied {
            Err(error) if error.is::<Crossing>() => return Ok(()),
            copied => *copied?,
        };
        self.place_in_time(&mut moment);
        chain.draft.add_moment(&moment)?;
        self.upload(std::mem::replace(&mut chain.draft, Draft::new()?), true)?;
        chain.definitions = Some(moment.definitions);
        self.chain = Some(chain);
        self.base = LastBase { unix_ms: moment.unix_ms, ..LastBase::default() };
        Ok(())
    }

    fn take_moment(&mut self, moment: Result<Moment>) -> Result<()> {
        let mut moment = match moment {
            Err(error) if needs_new_base(&error) => {
                note(self.args.new_base_note(&error, self.last_ms));
                return self.end_chain();
            }
            moment => moment?,
        };
        self.place_in_time(&mut moment);
        let chain = self.chain.as_mut().expect("it has had a moment");
        self.target.set_fallbacks(chain.capture.addresses());
        chain.draft.add_moment(&moment)?;
        chain.draft.has_news |= chain.definitions.as_ref() != Some(&moment.definitions);
        chain.definitions = Some(moment.definitions);
        // Without news, the last piece also gives the state of this moment.
        let is_stored = self.pending == 0 && !chain.draft.has_news;
        chain.capture.note_stored(if is_stored { moment.unix_ms } else { self.stored_ms });
        let interval =
            if chain.draft.has_news { self.args.interval } else { IDLE_INTERVAL.max(self.args.interval) };
        if self.pending == 0 && chain.draft.began.elapsed() + INTERVAL / 2 >= interval {
            let draft = std::mem::replace(&mut chain.draft, Draft::new()?);
            self.upload(draft, false)?;
        }
        Ok(())
    }

    /// Warns of a wrong clock. A moment that is a little before the last one gets a later time.
    fn place_in_time(&mut self, moment: &mut Moment) {
        self.clock.warn_of_error(moment.unix_ms, self.began.elapsed());
        if moment.unix_ms + SKEW_MS >= self.last_ms {
            moment.unix_ms = moment.unix_ms.max(self.last_ms + 1);
        }
        self.last_ms = moment.unix_ms;
        self.source.clone_from(&moment.source);
    }

    fn end_chain(&mut self) -> Result<()> {
        self.chain.take().map_or(Ok(()), |chain| self.upload(chain.draft, false))
    }

    fn upload(&mut self, draft: Draft, is_base: bool) -> Result<()> {
        let Some(mut frames) = draft.into_frames(is_base)? else { return Ok(()) };
        frames.header.recipients = self.args.recipients.keys();
        frames.header.left_out.clone_from(&self.args.leave_out);
        frames.doubts_clock = self.doubts_clock();
        self.pending += 1;
        // If the thread has ended, its last result says why.
        let _ = self.uploads.send(frames);
        Ok(())
    }

    fn take_stored(&mut self, Stored { last_ms, bytes, is_base }: Stored) {
        self.pending -= 1;
        self.stored_ms = last_ms;
        if is_base {
            self.base = LastBase { unix_ms: last_ms, bytes, later_bytes: 0 };
        } else {
            self.base.later_bytes += bytes;
        }
        if !std::mem::replace(&mut self.is_announced, true) {
            say(format!("archiving to {} from {} on", self.place, time::show(last_ms)));
        }
    }
}

/// Whether the source has refused something, so that waiting does not help.
fn is_final(error: &anyhow::Error) -> bool {
    let is_refused_feed =
        error.downcast_ref().is_some_and(|error| !matches!(error, FeedError::Unavailable(_)));
    is_refused_feed || Code::behind(error) == Code::NoPerm || is_refusal(error)
}

/// The header of the last piece that can be read. If that is not the last piece, it has no positions.
fn last_header(index: &Index) -> Result<Option<Header>> {
    for (passed, name) in index.pieces.iter().rev().enumerate() {
        match Piece::read(&index.place, *name) {
            Ok(Piece { header, .. }) if passed == 0 => return Ok(Some(header)),
            Ok(Piece { header, .. }) => return Ok(Some(Header { positions: String::new(), ..header })),
            Err(error) if is_outage(&error) || passed + 1 == index.pieces.len() => return Err(error),
            Err(error) => {
                note(format!("{error:#}. Later moments do not restore from it, so the cluster is read again"))
            }
        }
    }
    Ok(None)
}

/// The last base, if no piece is missing after it.
fn base_of_last(index: &Index) -> Result<Option<LastBase>> {
    let base = match index.bases().next_back().transpose() {
        Err(error) if is_outage(&error) => return Err(error),
        found => found.ok().flatten(),
    };
    let is_whole =
        |position| (position..index.pieces.len()).all(|position| index.gap_after(position).is_none());
    Ok(base.filter(|base| index.position_of(base.number).is_some_and(is_whole)).map(|base| LastBase {
        unix_ms: base.unix_ms,
        bytes: index.bytes_of(base),
        later_bytes: index.bytes_after(base),
    }))
}
