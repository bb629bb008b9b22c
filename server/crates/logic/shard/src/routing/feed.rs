//! Routes the requests of the [feed](crate::feed)'s readers, and the steps of cuts.

use std::sync::Arc;

use carousel_commands::Now;
use carousel_protocol::feed::Positions;
use carousel_protocol::resp::{Argv, ReplyWriter};

use crate::context::context;
use crate::feed::cut::{CutAnswer, CutAttempt, CutStep, is_drained};
use crate::feed::request::write_page;
use crate::feed::{FeedPage, FeedQuery, LoneHistory};
use crate::view::{Control, Log, Upkeep};
use crate::{Refusal, Shard};

/// A cut keeps the feed on for this long, because a lone node's positions are those of one run of it.
const FEED_KEPT_NS: u64 = 10_000_000_000;

impl Upkeep<'_> {
    /// Ends a feed that nobody reads, and a cut whose coordinator is gone; to be called on each tick.
    pub fn tick_feed(&mut self, now: Now) {
        let shard = &mut *self.0;
        if shard.cut.is_late(now) {
            shard.end_cut();
        }
        while let Some(flush) = shard.cut.flushes.late(now) {
            shard.end_flush_cut(flush);
        }
        shard.feed.commit(&shard.config, &shard.slots, &shard.turn);
        if shard.feed.stop_if_unread(now) {
            shard.refresh_recording();
        }
    }
}

impl Control<'_> {
    /// Does a step of a cut.
    pub fn cut_step(&mut self, now: Now, attempt: CutAttempt, step: CutStep) -> CutAnswer {
        let shard = &mut *self.0;
        match shard.cut.join(now, attempt, step) {
            Ok(true) => shard.keep_feed(now, FEED_KEPT_NS),
            Ok(false) => {}
            Err(why) => return CutAnswer::Failed(why),
        }
        match step {
            CutStep::Drain | CutStep::Pause
                if shard.tables.slots_with_staged_changes().any(|slot| shard.slots.leads(slot)) =>
            {
                return CutAnswer::Failed("this standby is between two moments of its source");
            }
            CutStep::Drain | CutStep::Pause if !is_drained(&shard.slots, &shard.tables) => {
                return CutAnswer::Wait;
            }
            // Other shards may have flushed already.
            CutStep::Drain if shard.cut.flushes.is_closed() => return CutAnswer::Wait,
            CutStep::AwaitLocks | CutStep::Pause if shard.locks.has_locks() => return CutAnswer::Wait,
            CutStep::Drain | CutStep::AwaitLocks => {}
            CutStep::Close => shard.cut.close(),
            CutStep::Pause => shard.cut.pause(&shard.config, &shard.slots, &mut shard.tables, &shard.feed),
            CutStep::Release => {
                let positions = shard.cut.take_positions(&context!(shard), now);
                shard.end_cut();
                return positions.map_or(
                    CutAnswer::Failed("a node's slots have changed during the pause"),
                    CutAnswer::Done,
                );
            }
        }
        CutAnswer::Done(Positions::default())
    }
}

impl Log<'_> {
    /// Must be called before a feed starts.
    pub fn set_lone_history(&mut self, history: Arc<LoneHistory>) {
        self.0.feed.set_lone_history(history);
    }
}

impl Shard {
    /// Starts the feed, or keeps it for at least `keep_ns` from now.
    pub(crate) fn keep_feed(&mut self, now: Now, keep_ns: u64) {
        self.feed.keep(now, keep_ns);
        self.refresh_recording();
    }

    pub(crate) fn end_cut(&mut self) {
        self.cut.end();
        self.tables.keep_due(self.keeps_due);
        self.turn.news = true;
        self.resume_hand_overs();
    }

    pub(crate) fn execute_feed(
        &mut self,
        now: Now,
        argv: Argv<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<(), Refusal> {
        let query = FeedQuery::parse(argv).ok_or_else(|| Refusal::Answer("ERR syntax error".into()))?;
        self.admit_data()?;
        let Some(page) = self.read_feed(now, &query) else {
            reply.null();
            return Ok(());
        };
        write_page(&self.config, page, reply);
        Ok(())
    }

    /// `None` if the backlog does not have the query's `from` any more.
    pub fn read_feed(&mut self, now: Now, query: &FeedQuery<'_>) -> Option<FeedPage> {
        self.keep_feed(now, query.keep_s.max(1) * 1_000_000_000);
        self.feed.commit(&self.config, &self.slots, &self.turn);
        self.feed.read_page(&context!(self), now, query)
    }
}
