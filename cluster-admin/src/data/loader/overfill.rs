//! Lets a restore pass the target's memory limit by a little, so that the backup of a full cluster fits back into it.
//!
//! A full node has taken its last writes beyond the limit. The same keys also need some more memory in another order, and the buffers of
//! the load lower the limit while it runs.

use carousel_client::Reply;

use super::batch::Batch;
use super::destination::Destination;
use super::pipeline::{Outcome, Pipeline};
use crate::connect::wire::info_field;

/// Runs its arguments as a command, also when memory is full.
const SCRIPT: &[u8] = b"#!lua flags=allow-oom\nreturn redis.call(unpack(ARGV))";
/// A node's data may exceed `maxmemory` by the inverse of this.
const MARGIN_DIVISOR: u64 = 32;

/// Sends the requests that got `OOM` again, past the limit, if every node is within its margin.
///
/// Only a success replaces an outcome. So a user who may not run scripts still reads that memory is full.
pub(super) async fn overfill(destination: &Destination, batch: &Batch, outcomes: &mut [Outcome]) {
    let lacks_memory = |index: &usize| outcomes[*index].error().is_some_and(|text| text.starts_with("OOM"));
    let refused: Vec<usize> = (0..batch.len()).filter(lacks_memory).collect();
    if refused.is_empty() || !is_within_margin(destination).await {
        return;
    }
    let mut scripts = Batch::default();
    for &index in &refused {
        scripts.push_in_script(SCRIPT, batch, index);
    }
    // An unsharded database takes scripts only on a connection that is relayed.
    let Ok(results) = Pipeline::relayed(destination).send(&scripts).await else { return };
    for (index, outcome) in refused.into_iter().zip(results) {
        if outcome == Outcome::Ok {
            outcomes[index] = outcome;
            destination.counts().overfilled += 1;
        }
    }
}

/// A member that is down takes no writes, so it does not count.
async fn is_within_margin(destination: &Destination) -> bool {
    let infos = match destination.is_lone() {
        true => vec![destination.call(&[b"INFO", b"memory"]).await],
        false => destination.member_infos(b"memory").await,
    };
    let infos: Vec<Reply> = infos.into_iter().flatten().collect();
    !infos.is_empty() && infos.iter().all(|info| has_margin_left(info) == Some(true))
}

fn has_margin_left(info: &Reply) -> Option<bool> {
    let number = |name| info_field(info, name)?.parse::<u64>().ok();
    let limit = number("maxmemory")?;
    Some(limit == 0 || number("used_memory_dataset")? < limit + limit / MARGIN_DIVISOR)
}
