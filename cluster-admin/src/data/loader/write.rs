//! Writes a batch of keys, and counts what became of each.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use carousel_store::rdb;

use super::batch::{Batch, Put, Value};
use super::destination::Retry;
use super::overfill::overfill;
use super::pieces;
use super::pipeline::{Outcome, Pipeline};
use super::routes::Product;
use super::tally::Refusal;
use crate::connect::code::Code;

/// A larger value is sent in pieces, because one request holds up a shard, and takes several times its size in memory.
const WHOLE_BYTES_MAX: usize = 8 << 20;
/// A smaller payload is not searched for compressed items. LZF expands less than 100 times.
const MEASURED_BYTES_MIN: usize = WHOLE_BYTES_MAX / 100;

const MODULE_KIND: u8 = 7;

impl Pipeline {
    /// Writes a batch of [`Batch::put`] and `DEL` requests on distinct keys. Returns how many succeeded.
    ///
    /// A key that the target cannot hold is named in the tally, and deleted there.
    ///
    /// # Errors
    /// The target stays unavailable, or refuses writes in general.
    pub async fn write(&mut self, batch: Batch) -> Result<u64> {
        let mut written = 0;
        self.write_counting(batch, |keys, _| written += keys).await?;
        Ok(written)
    }

    /// As [`Self::write`], and adds the keys to the tally, also those written before an error.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn load(&mut self, batch: Batch) -> Result<()> {
        let destination = self.destination.clone();
        self.write_counting(batch, |keys, bytes| {
            let mut counts = destination.counts();
            counts.written += keys;
            counts.bytes += bytes;
        })
        .await
    }

    async fn write_counting(&mut self, batch: Batch, mut count: impl FnMut(u64, u64)) -> Result<()> {
        let batch = Arc::new(batch);
        let (whole, large): (Vec<_>, Vec<_>) = (0..batch.len()).partition(|index| self.fits(&batch, *index));
        let mut outcomes = vec![Outcome::Lost; batch.len()];
        let settled = self.settle(&batch, whole, &mut outcomes).await;
        if settled.is_ok() && self.destination.may_overfill {
            Box::pin(overfill(&self.destination, &batch, &mut outcomes)).await;
        }
        let is_done = |index: &usize| outcomes[*index] != Outcome::Lost && outcomes[*index].error().is_none();
        let sizes = (0..batch.len()).filter(is_done).map(|index| batch.encoded(index).len() as u64);
        let (keys, bytes) = sizes.fold((0, 0), |(keys, bytes), size| (keys + 1, bytes + size));
        count(keys, bytes);
        settled?;
        let mut refused: Vec<(usize, String)> = Vec::new();
        for (index, outcome) in outcomes.iter().enumerate() {
            refused.extend(outcome.error().map(|text| (index, text.to_owned())));
        }
        for index in large {
            match Box::pin(self.write_in_pieces(&batch, index)).await? {
                None => count(1, batch.encoded(index).len() as u64),
                Some(text) => refused.push((index, text)),
            }
        }
        let mut deletions = Batch::default();
        for (index, text) in refused {
            let Some(Put { database, key, value, .. }) =
                batch.as_put(index).filter(|_| is_about_value(&text))
            else {
                let hint = if text.starts_with("OOM") {
                    " Raise its maxmemory, turn on compress-values, or add nodes"
                } else {
                    ""
                };
                bail!("the target refuses writes: {text}{hint}");
            };
            let lacked = match value {
                Value::Payload(payload) => lacked_type(payload),
                Value::String(_) => None,
            };
            let reason = lacked.unwrap_or(text);
            self.destination.refuse(database, key, &reason);
            deletions.push(database, key, &[b"DEL", key]);
        }
        self.send(&deletions).await.map(drop)
    }

    fn fits(&self, batch: &Batch, index: usize) -> bool {
        let bytes = batch.encoded(index).len();
        let limit = self.destination.request_bytes_max();
        // Pieces do not follow `ASK`, which a Redis Cluster answers for as long as a slot migrates.
        if bytes < limit && (bytes < MEASURED_BYTES_MIN || self.destination.product() == Product::Redis) {
            return true;
        }
        match batch.as_put(index).map(|put| put.value) {
            Some(Value::Payload([MODULE_KIND, ..])) => bytes < limit,
            Some(_) if bytes >= limit.min(WHOLE_BYTES_MAX) => false,
            Some(Value::Payload(payload)) => !pieces::expands_beyond(payload, WHOLE_BYTES_MAX),
            Some(Value::String(_)) | None => true,
        }
    }

    /// Returns why the value was refused, if it was. Pieces cannot be repeated, so a retry starts with the first.
    async fn write_in_pieces(&mut self, batch: &Arc<Batch>, index: usize) -> Result<Option<String>> {
        let destination = self.destination.clone();
        let mut retry = Retry::new(&destination);
        let put = batch.as_put(index).expect("only such requests are split");
        let partial = || Refusal::new(put.database, put.key, "only a part of it may be written").to_string();
        'attempts: loop {
            let mut pieces = pieces::split(batch.clone(), index, destination.request_bytes_max());
            while let Some(piece) = pieces.recv().await {
                let piece = match piece {
                    Ok(piece) => piece,
                    Err(error) => return Ok(Some(format!("ERR {error}"))),
                };
                for outcome in self.send_once(&piece).await? {
                    if outcome.is_temporary() {
                        retry.pause(self.fault_of(&outcome)).await.with_context(partial)?;
                        continue 'attempts;
                    }
                    if let Some(text) = outcome.error() {
                        return Ok(Some(text.to_owned()));
                    }
                }
            }
            return Ok(None);
        }
    }
}

/// Says why a payload cannot be loaded, if the reason is its type.
pub fn lacked_type(payload: &[u8]) -> Option<String> {
    if let Some(foreign) = rdb::ForeignType::of_payload(payload) {
        return Some(foreign.to_string());
    }
    rdb::unsupported_type(payload).map(|name| format!("Carousel does not have the type {name}"))
}

/// Whether an error is about one value, as opposed to memory, disks, permissions or a disabled command.
fn is_about_value(error: &str) -> bool {
    error.starts_with("ERR") && Code::of(error) != Code::UnknownCommand
}
