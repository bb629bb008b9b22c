//! Reads slots from their primaries with `CAROUSEL READSLOT`.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use carousel_client::{ClientError, ClusterClient, Options, Reply, RetryOptions};
use carousel_protocol::{Epoch, Position, Seq, SlotId};
use tokio::time::Instant;

use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::connect::version::requirement;

/// Steps in flight: the least, one more for each such part of the round trip, and the most.
const WIDTH_MIN: usize = 8;
const ROUND_TRIP_PER_SLOT: Duration = Duration::from_micros(500);
const WIDTH_MAX: usize = 200;
/// A request may wait this long for a locked slot or a commit before it is sent again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Unused bandwidth is kept for this long.
const BURST: Duration = Duration::from_millis(50);

/// All slots, in an order in which neighbours are mostly on different nodes and shards.
pub(super) fn spread_order() -> impl Iterator<Item = SlotId> {
    /// Odd, so that it reaches every slot, and near the golden section of their number.
    const STRIDE: u16 = 6259;
    (0..SlotId::COUNT).filter_map(|i| SlotId::new(i.wrapping_mul(STRIDE) % SlotId::COUNT))
}

/// Effects of a slot, and where they continue.
pub(super) struct Step {
    /// 0 after the last.
    pub(super) cursor: i64,
    /// The slot's last record, if positions are asked for.
    pub(super) position: Position,
    pub(super) parts: Vec<Vec<u8>>,
    /// The node has made the step after this time.
    pub(super) requested: Instant,
}

impl Step {
    pub(super) fn len_bytes(&self) -> usize {
        self.parts.iter().map(Vec::len).sum()
    }
}

/// See the module.
pub(super) struct Walker {
    client: ClusterClient,
    wants_positions: bool,
    /// How many slots to read at a time.
    pub(super) width: usize,
    /// How many steps all reads together may have in flight.
    pub(super) steps_max: usize,
    /// The number of reads under way.
    pub(super) reads: Cell<usize>,
    pub(super) round_trip: Duration,
    /// Bytes per second; 0 for no limit.
    rate: u64,
    /// When the bytes received so far are within the limit.
    due: Cell<Instant>,
    /// Bytes received.
    pub(super) bytes: Cell<u64>,
}

impl Walker {
    /// A step fails if its slot is not served within `deadline`.
    pub(super) async fn connect(
        source: &Target,
        deadline: Duration,
        rate: u64,
        wants_positions: bool,
    ) -> Result<Self> {
        // Its errors say what to try.
        let connection = source.connect().await?;
        let mut round_trip = Duration::MAX;
        for _ in 0..3 {
            let began = Instant::now();
            connection.request(&[b"PING"]).await?;
            round_trip = round_trip.min(began.elapsed());
        }
        let steps_max = WIDTH_MAX.min(WIDTH_MIN + round_trip.div_duration_f64(ROUND_TRIP_PER_SLOT) as usize);
        let retry = RetryOptions { deadline, attempt_timeout: ATTEMPT_TIMEOUT, ..RetryOptions::default() };
        let options = Options {
            connect: source.connect_options(),
            connections_per_node: 1,
            retry,
            ..Options::default()
        };
        let client = ClusterClient::connect(vec![source.node.clone()], options).await?;
        Ok(Self {
            client,
            wants_positions,
            width: if rate == 0 { steps_max } else { WIDTH_MIN },
            steps_max,
            reads: Cell::new(0),
            round_trip,
            rate,
            due: Cell::new(Instant::now()),
            bytes: Cell::new(0),
        })
    }

    /// `None` if the node has dropped the read.
    pub(super) async fn step(&self, slot: SlotId, cursor: i64) -> Result<Option<Step>> {
        let (slot_text, cursor) = (slot.to_string(), cursor.to_string());
        let args = [b"CAROUSEL", &b"READSLOT"[..], slot_text.as_bytes(), cursor.as_bytes(), b"POSITION"];
        let requested = Instant::now();
        let answer = self.client.read_at_slot(slot, &args[..4 + usize::from(self.wants_positions)]).await;
        let (node, reply) = answer.map_err(explain).with_context(|| format!("cannot read slot {slot}"))?;
        if matches!(reply, Reply::Null) {
            return Ok(None);
        }
        let step = self
            .parse(reply, requested)
            .with_context(|| format!("{node} answers in a way that this version does not understand"))?;
        self.pace(step.len_bytes() as u64).await;
        Ok(Some(step))
    }

    /// A number that differs after a database has changed its mode.
    pub(super) async fn layout_version(&self) -> Result<i64> {
        let slot = SlotId::new(0).expect("the first slot");
        let answer = self.client.read_at_slot(slot, &[b"CAROUSEL", b"READSLOT", b"0", b"LAYOUT"]).await;
        let (node, reply) = answer.map_err(explain).context("cannot read slot 0")?;
        reply
            .as_integer()
            .with_context(|| format!("{node} answers in a way that this version does not understand"))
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

    fn parse(&self, reply: Reply, requested: Instant) -> Option<Step> {
        let Reply::Array(items) = reply else { return None };
        let mut items = items.into_iter();
        let cursor = items.next()?.as_integer()?;
        let mut number =
            || if self.wants_positions { u64::try_from(items.next()?.as_integer()?).ok() } else { Some(0) };
        let position = Position { epoch: Epoch(number()?), seq: Seq(number()?) };
        let parts = items.map(|item| if let Reply::Bulk(part) = item { Some(part) } else { None });
        Some(Step { cursor, position, parts: parts.collect::<Option<_>>()?, requested })
    }
}

/// Whether a step has failed for a reason that waiting does not mend.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Refused { text, .. }) if Code::of(text) == Code::NoPerm)
}

/// Says what a refusal of a `CAROUSEL` request means.
fn explain(error: ClientError) -> anyhow::Error {
    match &error {
        ClientError::Refused { address, text } if Code::of(text) == Code::UnknownSubcommand => {
            anyhow!("{address} does not support this request; {}", requirement())
        }
        ClientError::Refused { address, text } if Code::of(text) == Code::UnknownCommand => {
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
