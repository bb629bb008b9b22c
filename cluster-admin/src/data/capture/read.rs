//! The read of one slot, with several steps in flight.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};
use carousel_protocol::SlotId;
use futures::future::LocalBoxFuture;
use futures::stream::{self, FuturesOrdered};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};

use super::walk::{Step, Walker};
use super::{ATTEMPTS_MAX, Sink};
use crate::connect::ask::Target;

/// Expected bytes of the replies in flight, for all reads together. Each read may have one reply of any size.
const BYTES_IN_FLIGHT_MAX: usize = 16 << 20;
/// A reply that takes this much longer than a round trip has waited behind others, so more requests would only queue.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(250);
/// How long [`read_slots`] waits for a slot that is not served.
const PATIENCE: Duration = Duration::from_secs(60);

/// How many steps of a read may be in flight. It doubles with each round trip until the link is full.
#[derive(Default)]
struct Window {
    steps: usize,
    /// The size of the largest recent reply.
    reply_bytes: usize,
}

impl Window {
    fn record_reply(&mut self, bytes: usize, queue_delay: Duration) {
        self.reply_bytes = bytes.max(self.reply_bytes - self.reply_bytes / 16);
        self.steps =
            if queue_delay < QUEUE_DELAY_MAX { self.steps + 1 } else { self.steps.saturating_sub(1) };
    }

    /// Limits the window to its share, where `reads` may have `steps_max` together. Returns its size.
    fn limit(&mut self, steps_max: usize, reads: usize) -> usize {
        let share = steps_max.min(BYTES_IN_FLIGHT_MAX / self.reply_bytes.max(1)) / reads;
        self.steps = self.steps.min(share).max(1);
        self.steps
    }
}

/// Gives the steps of one slot in order.
pub(super) struct SlotRead {
    walker: Rc<Walker>,
    slot: SlotId,
    /// The cursor of the next step.
    cursor: i64,
    /// The requests for that cursor and the following ones.
    in_flight: FuturesOrdered<LocalBoxFuture<'static, Result<Option<Step>>>>,
    window: Window,
}

impl SlotRead {
    pub(super) fn new(walker: &Rc<Walker>, slot: SlotId) -> Self {
        walker.reads.update(|reads| reads + 1);
        Self {
            walker: walker.clone(),
            slot,
            cursor: 0,
            in_flight: FuturesOrdered::new(),
            window: Window::default(),
        }
    }

    pub(super) fn slot(&self) -> SlotId {
        self.slot
    }

    /// The next step. `None` if the node has dropped the read.
    pub(super) async fn next(&mut self) -> Result<Option<Step>> {
        let was_sent_ahead = !self.in_flight.is_empty();
        self.fill_window();
        let mut step = self.in_flight.next().await.expect("a window has at least one step")?;
        if step.is_none() && was_sent_ahead {
            // The request may have overtaken an earlier one that was retried. The node then still has the read.
            while self.in_flight.next().await.is_some() {}
            self.window.steps = 1;
            step = self.walker.step(self.slot, self.cursor).await?;
        }
        if let Some(step) = &step {
            self.cursor = step.cursor;
            let queue_delay = step.requested.elapsed().saturating_sub(self.walker.round_trip);
            self.window.record_reply(step.len_bytes(), queue_delay);
        }
        Ok(step)
    }

    fn fill_window(&mut self) {
        // After the first step, each cursor of a read is followed by the next number.
        let steps_max = if self.cursor == 0 { 1 } else { self.walker.steps_max };
        for ahead in self.in_flight.len()..self.window.limit(steps_max, self.walker.reads.get()) {
            let walker = self.walker.clone();
            let slot = self.slot;
            let cursor = self.cursor.saturating_add(ahead as i64);
            self.in_flight.push_back(async move { walker.step(slot, cursor).await }.boxed_local());
        }
    }
}

impl Drop for SlotRead {
    fn drop(&mut self) {
        self.walker.reads.update(|reads| reads - 1);
    }
}

/// Gives `sink` some slots of a cluster, each as of its own moment.
///
/// # Errors
/// The sink fails, or a slot cannot be read.
pub async fn read_slots(cluster: &Target, slots: &[SlotId], sink: &mut dyn Sink) -> Result<()> {
    let walker = Rc::new(Walker::connect(cluster, PATIENCE, 0, true).await?);
    let sink = RefCell::new(sink);
    let read_one = async |slot: SlotId| {
        for _ in 0..ATTEMPTS_MAX {
            sink.borrow_mut().reset(slot)?;
            let mut read = SlotRead::new(&walker, slot);
            while let Some(step) = read.next().await? {
                step.parts.iter().try_for_each(|part| sink.borrow_mut().push(slot, part))?;
                if step.cursor == 0 {
                    return Ok(());
                }
            }
        }
        bail!("slot {slot} had to be started again {ATTEMPTS_MAX} times: its primary keeps changing")
    };
    stream::iter(slots).map(|slot| read_one(*slot)).buffer_unordered(walker.width).try_collect().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_limited_by_steps_bytes_other_reads_and_a_full_link() {
        let mut window = Window::default();
        for (reply_bytes, delay_ms, reads, expected) in [
            (100_000, 0, 1, 88),
            (100_000, 0, 4, 22),
            (100_000, 0, 200, 1),
            (4 << 20, 0, 1, 4),
            (100 << 20, 0, 1, 1),
            (100_000, 0, 1, 88),
            (100_000, 300, 1, 1),
        ] {
            for _ in 0..200 {
                window.record_reply(reply_bytes, Duration::from_millis(delay_ms));
                window.limit(88, reads);
            }
            assert_eq!(window.steps, expected, "{reply_bytes} bytes, {delay_ms} ms, {reads} reads");
        }
    }
}
