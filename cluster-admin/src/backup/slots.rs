//! Reads slots from their primaries with `CAROUSEL READSLOT`.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use carousel_client::{ClientError, ClusterClient, Intent, Reply};
use carousel_protocol::SlotId;
use tokio::time::Instant;

use super::spool::Spool;

/// Slots that are read at a time.
pub const SLOTS_AHEAD: usize = 8;
/// A slot that is read ahead waits for its turn after this many bytes.
const AHEAD_BYTES_MAX: usize = 2 << 20;
/// Reading ahead gives up after this time. The slot is then read in its turn, with the whole timeout.
const AHEAD_TIME_MAX: Duration = Duration::from_secs(5);
/// How often one slot is started before the command fails.
const ATTEMPTS_MAX: u32 = 10;
/// Unused bandwidth is kept for this long.
const BURST: Duration = Duration::from_millis(50);

/// All slots, in an order in which neighbours are mostly on different nodes and shards.
pub fn spread_order() -> impl Iterator<Item = SlotId> {
    /// Odd, so that it reaches every slot, and near the golden section of their number.
    const STRIDE: u16 = 6259;
    (0..SlotId::COUNT).filter_map(|i| SlotId::new(i.wrapping_mul(STRIDE) % SlotId::COUNT))
}

/// Effects of a slot, and where they continue.
pub struct Step {
    /// 0 after the last.
    cursor: i64,
    parts: Vec<Vec<u8>>,
}

/// See the module.
pub struct SlotReader {
    client: ClusterClient,
    /// Bytes per second; 0 for no limit.
    rate: u64,
    /// When the bytes received so far are within the limit.
    due: Cell<Instant>,
    /// Bytes received.
    pub bytes: Cell<u64>,
    /// How often a slot had to be started again.
    pub restarts: Cell<u64>,
}

impl SlotReader {
    /// A reader of at most `rate` bytes per second, unless that is 0.
    pub fn new(client: ClusterClient, rate: u64) -> Self {
        Self { client, rate, due: Cell::new(Instant::now()), bytes: Cell::new(0), restarts: Cell::new(0) }
    }

    /// The beginning of a slot, which is all of most slots. `None` after any failure.
    pub async fn read_ahead(&self, slot: SlotId) -> Option<Step> {
        let read = async {
            let mut all = self.step(slot, 0).await.ok()??;
            while all.cursor != 0 && all.parts.iter().map(Vec::len).sum::<usize>() < AHEAD_BYTES_MAX {
                let step = self.step(slot, all.cursor).await.ok()??;
                all.cursor = step.cursor;
                all.parts.extend(step.parts);
            }
            Some(all)
        };
        tokio::time::timeout(AHEAD_TIME_MAX, read).await.ok()?
    }

    /// Fills `spool` with the whole slot, going on from what was read ahead. Calls `on_step` after each reply.
    ///
    /// # Errors
    /// The slot is not served within the timeout, or had to be started again too often.
    pub async fn read(
        &self,
        slot: SlotId,
        mut ahead: Option<Step>,
        spool: &mut Spool,
        mut on_step: impl FnMut(),
    ) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            spool.clear();
            let mut next = match ahead.take() {
                Some(step) => Some(step),
                None => self.step(slot, 0).await?,
            };
            while let Some(Step { cursor, parts }) = next {
                parts.into_iter().try_for_each(|part| spool.push(part))?;
                if cursor == 0 {
                    return Ok(());
                }
                on_step();
                next = self.step(slot, cursor).await?;
            }
            self.restarts.set(self.restarts.get() + 1);
        }
        bail!(
            "slot {slot} had to be started again {ATTEMPTS_MAX} times: it is written faster than this command reads, \
             or its primary keeps changing. Run the command closer to the cluster, and without --max-bandwidth"
        )
    }

    /// `None` if the node has dropped the read.
    async fn step(&self, slot: SlotId, cursor: i64) -> Result<Option<Step>> {
        let (slot_text, cursor) = (slot.to_string(), cursor.to_string());
        let args = [b"CAROUSEL", &b"READSLOT"[..], slot_text.as_bytes(), cursor.as_bytes()];
        let answer = self.client.run(Intent::Read, Some(slot), &args).await;
        let (node, reply) = answer.map_err(explain).with_context(|| format!("cannot read slot {slot}"))?;
        if matches!(reply, Reply::Null) {
            return Ok(None);
        }
        let step = parse(reply)
            .with_context(|| format!("{node} answers in a way that this version does not understand"))?;
        self.pace(step.parts.iter().map(|part| part.len() as u64).sum()).await;
        Ok(Some(step))
    }

    async fn pace(&self, bytes: u64) {
        self.bytes.set(self.bytes.get() + bytes);
        if self.rate == 0 {
            return;
        }
        let now = Instant::now();
        let from = self.due.get().max(now.checked_sub(BURST).unwrap_or(now));
        self.due.set(from + Duration::from_secs_f64(bytes as f64 / self.rate as f64));
        if self.due.get() > now {
            tokio::time::sleep_until(self.due.get()).await;
        }
    }
}

fn parse(reply: Reply) -> Option<Step> {
    let Reply::Array(items) = reply else { return None };
    let mut items = items.into_iter();
    let cursor = items.next()?.as_integer()?;
    let parts = items.map(|item| if let Reply::Bulk(part) = item { Some(part) } else { None });
    Some(Step { cursor, parts: parts.collect::<Option<_>>()? })
}

/// Says what a refusal of a `CAROUSEL` request means.
pub fn explain(error: ClientError) -> anyhow::Error {
    match &error {
        ClientError::Refused { address, text } if text.starts_with("ERR unknown subcommand") => {
            anyhow!("{address} does not support this request; upgrade it to the version of this program")
        }
        ClientError::Refused { address, text } if text.starts_with("ERR unknown command") => {
            anyhow!("{address} is not a Carousel node, or its CAROUSEL command is disabled")
        }
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_has_every_slot_once() {
        let mut slots: Vec<_> = spread_order().collect();
        slots.sort();
        assert!(slots.into_iter().eq(SlotId::all()));
    }
}
