//! Reads a cluster as a sequence of moments, for backups, archives, standbys and bridges.
//!
//! A slot is first *walked*, and then follows the feed of its records. It is walked again after a gap. When every slot
//! follows, a cut names one position of each, and records are passed on up to exactly there. So a [`Sink`] that has applied
//! everything has the cluster as it was at that moment.

mod collected;
mod moment;
mod read;
mod walk;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};
use carousel_client::Address;
use carousel_client::changes::FeedError;
use carousel_client::feed::{Feed, FeedOptions};
use carousel_protocol::feed::{Entry, Event, Limit, Positions, Sources};
use carousel_protocol::{Position, SlotId};
use futures::future::{LocalBoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::Instant;

pub use self::collected::Collected;
use self::moment::Cutter;
pub use self::moment::{Definitions, Moment};
use self::read::SlotRead;
pub use self::read::read_slots;
pub use self::walk::is_refusal;
use self::walk::{Step, Walker, spread_order};
use crate::connect::ask::Target;
use crate::data::stall::{REPORT_AFTER, Stall};
use crate::say;

/// The time between two moments of an archive, standby or bridge.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// How long the nodes keep their backlogs after the last request of a backup, and of the other readers.
const KEEP_ONCE: Duration = Duration::from_secs(30);
const KEEP_ALWAYS: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(100);
/// How often a backup starts one slot before it fails.
const ATTEMPTS_MAX: u8 = 10;
/// A cut is given up when no slot has reached it for this long.
const CUT_PATIENCE: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

const GAP: &str = "keys are copied again, because the source's feed has a gap: this command has fallen behind by more \
                   than feed-backlog, or nodes have restarted or failed over";

/// Takes the changes that lead from one moment to the next.
pub trait Sink {
    /// The slot is empty now.
    fn reset(&mut self, slot: SlotId) -> Result<()>;

    /// Encoded effects on the slot.
    fn push(&mut self, slot: SlotId, effects: &[u8]) -> Result<()>;
}

/// The source no longer has all that it had at the last moment.
#[derive(Debug, thiserror::Error)]
#[error("the source may have lost writes in {}: it was put back from a copy, or has restarted or recovered without its latest state", crate::human::plural(*.0, "slot"))]
pub struct Loss(u64);

/// What a capture is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// One moment. It fails after this long without progress.
    Backup(Duration),
    /// The same without a feed, so that each slot has its own moment.
    EachSlot(Duration),
    /// It goes on through outages.
    Archive,
    /// Likewise.
    Standby,
    /// Likewise.
    Bridge,
}

enum Slot {
    /// It must be walked.
    Stale,
    Walking {
        /// The records that have arrived, and are later than its last step.
        arrived: Vec<Entry>,
        /// When the feed last had a gap. A step that is requested later includes the missing records.
        gap_at: Option<Instant>,
    },
    /// It has everything up to this position, and takes later records.
    Following(Position),
}

enum Cutting {
    /// The next cut is taken at this time.
    Due(Instant),
    /// No record is passed on meanwhile.
    Asking(LocalBoxFuture<'static, Result<Moment, FeedError>>),
    /// With the number of slots that have not reached it, and when that last changed.
    Reaching(Box<Moment>, usize, Instant),
}

/// See the module.
pub struct Capture {
    purpose: Purpose,
    walker: Rc<Walker>,
    cutter: Rc<Cutter>,
    feed: Option<Feed>,
    slots: Vec<Slot>,
    stale: VecDeque<SlotId>,
    /// By slot, the walks since the last moment.
    attempts: Vec<u8>,
    walks: FuturesUnordered<LocalBoxFuture<'static, (SlotRead, Result<Option<Step>>)>>,
    /// A slot that followed the feed has had a gap since the last moment.
    has_gap: bool,
    /// What has failed in [`Self::read_during`].
    failure: Option<anyhow::Error>,
    /// The source's id and the positions of the last moment, which the next one must continue.
    pub held: Option<(String, Positions)>,
    /// How often a slot had to be walked again.
    pub restarts: u64,
}

impl Capture {
    /// Connects. With `after`, it goes on from a moment of the source with that id. `rate` limits the walks, unless it is 0.
    ///
    /// # Errors
    /// The source cannot be read, or is another one. The cause may be a [`FeedError`].
    pub async fn open(
        source: &Target,
        purpose: Purpose,
        after: Option<(String, Positions)>,
        rate: u64,
    ) -> Result<Self> {
        let (patience, keep) = match purpose {
            Purpose::Backup(patience) | Purpose::EachSlot(patience) => (patience, KEEP_ONCE),
            Purpose::Archive | Purpose::Standby | Purpose::Bridge => (REPORT_AFTER, KEEP_ALWAYS),
        };
        let has_feed = !matches!(purpose, Purpose::EachSlot(_));
        let walker = Rc::new(Walker::connect(source, patience, rate, has_feed).await?);
        let slot =
            |slot| after.as_ref().and_then(|(_, after)| after.get(slot)).map_or(Slot::Stale, Slot::Following);
        let slots: Vec<_> = SlotId::all().map(slot).collect();
        let stale = spread_order().filter(|slot| matches!(slots[slot.index()], Slot::Stale)).collect();
        let seeds = vec![source.node.clone()];
        let connect = source.connect_options();
        let held = after.clone();
        let options = FeedOptions { seeds, connect, after, pattern: None, keep, poll: POLL };
        let feed = if has_feed { Some(Box::pin(Feed::open(options, patience)).await?) } else { None };
        let cutter = Rc::new(Cutter::new(source, purpose));
        let attempts = vec![0; slots.len()];
        Ok(Self {
            purpose,
            walker,
            cutter,
            feed,
            slots,
            stale,
            attempts,
            walks: FuturesUnordered::new(),
            has_gap: false,
            failure: None,
            held,
            restarts: 0,
        })
    }

    /// From now on it takes no moment while the source changes a database's mode.
    pub fn skip_mode_changes(&self) {
        self.cutter.knows_strays.set(false);
    }

    /// What the source says of itself. `None` without a feed.
    pub fn sources(&self) -> Option<&Sources> {
        self.feed.as_ref().map(Feed::sources)
    }

    /// The addresses of the source's members. There are none without a feed.
    pub fn addresses(&self) -> Vec<Address> {
        self.feed.as_ref().map(Feed::addresses).unwrap_or_default()
    }

    /// Asks whether the source still has the last moment. Returns false if some slots do not answer.
    ///
    /// # Errors
    /// It does not.
    pub async fn check(&self) -> Result<bool, Loss> {
        let Some((feed, (source, held))) = self.feed.as_ref().zip(self.held.as_ref()) else {
            return Ok(true);
        };
        let check = feed.check(source, held).await;
        match check.lost.iter().len() {
            0 => Ok(check.is_complete),
            slots => Err(Loss(slots as u64)),
        }
    }

    /// Tries each kind of request that a moment needs.
    ///
    /// # Errors
    /// The source refuses one. A failure that may pass is no error.
    pub async fn check_access(&self) -> Result<()> {
        let slot = SlotId::new(0).expect("the first slot");
        if let Some(refusal) = self.walker.step(slot, 0).await.err().filter(is_refusal) {
            return Err(refusal);
        }
        match self.cutter.take(self.feed.as_ref().map(Feed::addresses)).await {
            Ok(_) | Err(FeedError::Unavailable(_)) => Ok(()),
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// Walks every slot again.
    pub fn start_over(&mut self) {
        // A walk under way has given its first parts to an earlier sink.
        self.walks.clear();
        self.slots
            .iter_mut()
            .filter(|slot| matches!(slot, Slot::Walking { .. }))
            .for_each(|slot| *slot = Slot::Following(Position::default()));
        spread_order().for_each(|slot| self.make_stale(slot));
    }

    /// The moment with this time is stored. The nodes show it in their metrics.
    pub fn note_stored(&self, unix_ms: u64) {
        self.cutter.stored_unix_ms.set(unix_ms);
    }

    /// Without a feed, the slots fit together only if this is the same before and after they are read.
    ///
    /// # Errors
    /// The cluster fails.
    pub async fn layout_version(&self) -> Result<Option<i64>> {
        match self.purpose {
            Purpose::EachSlot(_) => self.walker.layout_version().await.map(Some),
            Purpose::Backup(_) | Purpose::Archive | Purpose::Standby | Purpose::Bridge => Ok(None),
        }
    }

    /// Gives `sink` the first changes of the next moment while `work` runs, so that the nodes' backlogs do not overflow.
    /// A failure does not interrupt `work`: [`Self::next_moment`] returns it.
    pub async fn read_during<T>(&mut self, sink: &mut dyn Sink, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        self.set_limit(None);
        while self.failure.is_none()
            && let Some(feed) = &mut self.feed
        {
            let stepped = tokio::select! {
                done = &mut work => return done,
                stepped = feed.step() => stepped,
            };
            self.failure = stepped.map_err(Into::into).and_then(|()| self.take_events(sink)).err();
        }
        work.await
    }

    /// Gives `sink` the changes up to a moment after `earliest`, and returns that. `show` gets the number of slots that
    /// follow, and the bytes of all walks.
    ///
    /// # Errors
    /// The sink fails, the source refuses the user or has had a [`Loss`], or a backup makes no progress.
    pub async fn next_moment(
        &mut self,
        sink: &mut dyn Sink,
        earliest: Instant,
        mut show: impl FnMut(u64, u64),
    ) -> Result<Moment> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut cutting = Cutting::Due(earliest);
        let mut trouble = Trouble::new(self.purpose, earliest);
        self.set_limit(None);
        // Slots that only take records continue the last moment. One that is walked may not.
        let mut has_walked = false;
        let mut reports_gap = matches!(self.purpose, Purpose::Standby | Purpose::Bridge);
        loop {
            self.take_events(sink)?;
            if !self.stale.is_empty() && !std::mem::replace(&mut has_walked, true) {
                self.check().await?;
            }
            if self.has_gap && std::mem::take(&mut reports_gap) {
                say(GAP);
            }
            self.start_walks(sink)?;
            if !self.walks.is_empty() && !matches!(cutting, Cutting::Due(_)) {
                cutting = self.give_up_cut();
            }
            match &mut cutting {
                Cutting::Due(due) if self.walks.is_empty() && *due <= Instant::now() => {
                    cutting = self.ask_for_cut()
                }
                Cutting::Reaching(moment, pending, changed) => match self.progress_towards(moment) {
                    Limit::Reached if !has_walked || self.check().await? => break,
                    Limit::Reached => {
                        trouble.note("some slots do not say whether they have lost writes".into())?;
                        cutting = self.give_up_cut();
                    }
                    Limit::Pending(count) if count != *pending => {
                        *pending = count;
                        *changed = Instant::now();
                    }
                    Limit::Pending(_) if changed.elapsed() < CUT_PATIENCE => {}
                    Limit::Pending(_) | Limit::Missed => {
                        let fault = self.feed.as_mut().and_then(|feed| feed.fault.take());
                        trouble.note(fault.unwrap_or_else(|| "the records of a cut do not arrive".into()))?;
                        cutting = self.give_up_cut();
                    }
                },
                Cutting::Due(_) | Cutting::Asking(_) => {}
            }
            if self.sequencer_has_events() {
                continue;
            }
            let (due, asking) = match &mut cutting {
                Cutting::Due(due) => (Some(*due).filter(|_| self.walks.is_empty()), None),
                Cutting::Asking(asking) => (None, Some(asking)),
                Cutting::Reaching(..) => (None, None),
            };
            tokio::select! {
                Some(stepped) = OptionFuture::from(self.feed.as_mut().map(Feed::step)) => stepped?,
                Some((read, step)) = self.walks.next() => {
                    self.take_step(sink, read, step, &mut trouble)?;
                    show((self.slots.len() - self.stale.len() - self.walks.len()) as u64, self.walker.bytes.get());
                }
                Some(moment) = OptionFuture::from(asking) => cutting = self.take_cut(moment, &mut trouble)?,
                Some(()) = OptionFuture::from(due.map(tokio::time::sleep_until)) => {}
                else => {}
            }
        }
        let Cutting::Reaching(moment, ..) = cutting else { unreachable!("the loop ends at a cut") };
        trouble.end();
        self.attempts.fill(0);
        self.has_gap = false;
        self.held = Some((moment.source.clone(), moment.positions.clone()));
        Ok(*moment)
    }

    fn sequencer_has_events(&self) -> bool {
        self.feed.as_ref().is_some_and(|feed| feed.sequencer.has_events())
    }

    fn set_limit(&mut self, limit: Option<Positions>) {
        if let Some(feed) = &mut self.feed {
            feed.sequencer.set_limit(limit);
        }
    }

    fn ask_for_cut(&mut self) -> Cutting {
        // What has arrived so far is committed, so the cut will include it.
        self.set_limit(self.feed.as_ref().map(|feed| feed.sequencer.positions()));
        let cutter = self.cutter.clone();
        let nodes = self.feed.as_ref().map(Feed::addresses);
        Cutting::Asking(async move { cutter.take(nodes).await }.boxed_local())
    }

    fn take_cut(&mut self, moment: Result<Moment, FeedError>, trouble: &mut Trouble) -> Result<Cutting> {
        match (moment, &mut self.feed) {
            (Ok(moment), None) => return Ok(Cutting::Reaching(Box::new(moment), 0, Instant::now())),
            (Ok(moment), Some(feed)) if moment.source == feed.sources().id => {
                feed.sequencer.set_limit(Some(moment.positions.clone()));
                feed.hurry();
                return Ok(Cutting::Reaching(Box::new(moment), 0, Instant::now()));
            }
            (Ok(_), _) => {
                self.cutter.use_next_node();
                trouble.note("a node of another cluster answers".into())?;
            }
            (Err(FeedError::Unavailable(why)), _) => trouble.note(why)?,
            (Err(error), _) => return Err(error.into()),
        }
        Ok(self.give_up_cut())
    }

    fn give_up_cut(&mut self) -> Cutting {
        self.set_limit(None);
        Cutting::Due(Instant::now() + RETRY_PAUSE)
    }

    fn progress_towards(&mut self, moment: &Moment) -> Limit {
        let limit = self.feed.as_ref().map_or(Limit::Reached, |feed| feed.sequencer.limit());
        // A walk may have seen records that a recovery has lost since.
        let is_beyond = |(slot, at): &(SlotId, Position)| matches!(self.slots[slot.index()], Slot::Following(has) if has != *at);
        let beyond: Vec<_> =
            moment.positions.iter().take_while(|_| limit == Limit::Reached).filter(is_beyond).collect();
        beyond.iter().for_each(|(slot, _)| self.take_gap(*slot));
        if beyond.is_empty() { limit } else { Limit::Missed }
    }

    fn take_events(&mut self, sink: &mut dyn Sink) -> Result<()> {
        while let Some(event) = self.feed.as_mut().and_then(|feed| feed.sequencer.pop()) {
            match event {
                Event::Record(entry) => self.take_record(sink, entry)?,
                Event::Gap(slot, _) => self.take_gap(slot),
            }
        }
        Ok(())
    }

    fn take_record(&mut self, sink: &mut dyn Sink, entry: Entry) -> Result<()> {
        match &mut self.slots[entry.slot.index()] {
            Slot::Stale => {}
            Slot::Walking { arrived, .. } => arrived.push(entry),
            Slot::Following(has) if entry.position <= *has => {}
            Slot::Following(has) if entry.previous() == *has => {
                *has = entry.position;
                sink.push(entry.slot, &entry.payload)?;
            }
            Slot::Following(_) => self.take_gap(entry.slot),
        }
        Ok(())
    }

    fn take_gap(&mut self, slot: SlotId) {
        self.has_gap |= matches!(self.slots[slot.index()], Slot::Following(_));
        self.make_stale(slot);
    }

    fn make_stale(&mut self, slot: SlotId) {
        match &mut self.slots[slot.index()] {
            Slot::Stale => {}
            Slot::Walking { arrived, gap_at } => {
                arrived.clear();
                *gap_at = Some(Instant::now());
            }
            following => {
                *following = Slot::Stale;
                self.stale.push_back(slot);
                self.restarts += 1;
            }
        }
    }

    fn start_walks(&mut self, sink: &mut dyn Sink) -> Result<()> {
        while self.walks.len() < self.walker.width
            && let Some(slot) = self.stale.pop_front()
        {
            let attempts = &mut self.attempts[slot.index()];
            *attempts = attempts.saturating_add(1);
            if *attempts > ATTEMPTS_MAX && matches!(self.purpose, Purpose::Backup(_) | Purpose::EachSlot(_)) {
                bail!(
                    "slot {slot} had to be started again {ATTEMPTS_MAX} times: it is written faster than this command reads, \
                     or its primary keeps changing. Run the command closer to the cluster and without --max-bandwidth, or \
                     raise feed-backlog"
                );
            }
            sink.reset(slot)?;
            self.slots[slot.index()] = Slot::Walking { arrived: Vec::new(), gap_at: None };
            self.await_step(SlotRead::new(&self.walker, slot));
        }
        Ok(())
    }

    fn await_step(&mut self, mut read: SlotRead) {
        self.walks.push(Box::pin(async move {
            let step = read.next().await;
            (read, step)
        }));
    }

    fn take_step(
        &mut self,
        sink: &mut dyn Sink,
        read: SlotRead,
        step: Result<Option<Step>>,
        trouble: &mut Trouble,
    ) -> Result<()> {
        let step = match step {
            Err(error)
                if matches!(self.purpose, Purpose::Backup(_) | Purpose::EachSlot(_))
                    || is_refusal(&error) =>
            {
                return Err(error);
            }
            Err(error) => trouble.note(format!("{error:#}")).map(|()| None)?,
            Ok(step) => step,
        };
        let slot = read.slot();
        let walked = std::mem::replace(&mut self.slots[slot.index()], Slot::Following(Position::default()));
        let (Some(step), Slot::Walking { mut arrived, gap_at }) = (step, walked) else {
            self.make_stale(slot);
            return Ok(());
        };
        trouble.note_progress();
        step.parts.iter().try_for_each(|part| sink.push(slot, part))?;
        if step.cursor != 0 {
            arrived.retain(|entry| entry.position > step.position);
            self.slots[slot.index()] = Slot::Walking { arrived, gap_at };
            self.await_step(read);
        } else if gap_at.is_some_and(|at| at >= step.requested) {
            self.make_stale(slot);
        } else {
            self.slots[slot.index()] = Slot::Following(step.position);
            arrived.into_iter().try_for_each(|entry| self.take_record(sink, entry))?;
        }
        Ok(())
    }
}

/// Decides what to do about failures that may pass.
struct Trouble {
    purpose: Purpose,
    since: Instant,
    stall: Stall,
}

impl Trouble {
    fn new(purpose: Purpose, since: Instant) -> Self {
        Self { purpose, since, stall: Stall::default() }
    }

    fn note_progress(&mut self) {
        self.since = Instant::now();
    }

    fn note(&mut self, why: String) -> Result<()> {
        let waited = self.since.elapsed();
        match self.purpose {
            Purpose::Backup(patience) | Purpose::EachSlot(patience) if waited >= patience => {
                bail!("no common moment of all slots was reached in {} s: {why}", patience.as_secs())
            }
            Purpose::Backup(_) | Purpose::EachSlot(_) => {}
            Purpose::Archive | Purpose::Standby | Purpose::Bridge => {
                self.stall.report("no new moment", waited, &why)
            }
        }
        Ok(())
    }

    fn end(mut self) {
        self.stall.end("the source is read again");
    }
}
