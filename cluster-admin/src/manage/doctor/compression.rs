//! What `compress-values yes` would save on a node that is filling up.

use carousel_protocol::admin::CompressionEstimate;
use serde::Serialize;

use super::observe::{Node, TIMEOUT};
use super::report::Report;
use super::resources::{KeyCounts, is_cache};
use crate::connect::ask::Target;
use crate::human::bytes;

/// Below the share at which sharding is suggested, so that compression is tried first.
const FILLING_PERCENT: u64 = 50;
/// A smaller saving is not worth the processor time.
const WORTHWHILE_PERCENT: u64 = 15;

/// The estimate of the fullest node.
#[derive(Debug, Serialize)]
pub struct NodeEstimate {
    /// Its address.
    node: String,
    #[serde(flatten)]
    estimate: CompressionEstimate,
}

/// The percentage of its memory for data that the node uses.
fn used_percent(node: &Node) -> u64 {
    let limits = [node.number("maxmemory_for_data"), node.number("total_system_memory")];
    let limit = limits.into_iter().flatten().find(|limit| *limit > 0);
    limit.map_or(0, |limit| 100 * node.number("used_memory_dataset").unwrap_or(0) / limit)
}

/// The fullest node that is filling up and could compress. A cache is meant to be full.
fn fullest(nodes: &[Node]) -> Option<&Node> {
    let keys = KeyCounts::of(nodes, None);
    let plain = nodes.iter().filter(|node| node.setting("compress-values") == "no" && !is_cache(node, keys));
    plain.filter(|node| used_percent(node) >= FILLING_PERCENT).max_by_key(|node| used_percent(node))
}

fn note(node: &Node, estimate: CompressionEstimate) -> String {
    let saved_percent = 100 * estimate.bytes.saturating_sub(estimate.estimated_bytes) / estimate.bytes.max(1);
    let used = format!("{} has used {} % of its memory for data.", node.address, used_percent(node));
    if saved_percent < WORTHWHILE_PERCENT {
        return format!(
            "{used} Compression would save only about {saved_percent} % of that, by a sample of its keys."
        );
    }
    format!(
        "{used} Compression would save about {saved_percent} %, by a sample of its keys: {} would become {}. Try that before you \
         add nodes or shard: 'cluster-admin config set compress-values yes'. It costs processor time.",
        bytes(estimate.bytes),
        bytes(estimate.estimated_bytes)
    )
}

pub async fn check(target: &Target, nodes: &[Node], report: &mut Report) {
    let Some(node) = fullest(nodes) else { return };
    let asking = async { target.at(node.address.parse()?).carousel(&["COMPRESSION"], TIMEOUT).await };
    let answer: anyhow::Result<CompressionEstimate> = asking.await;
    match answer {
        Ok(estimate) => {
            report.notes.push(note(node, estimate));
            report.compression = Some(NodeEstimate { node: node.address.clone(), estimate });
        }
        Err(error) => report
            .notes
            .push(format!("{} has not estimated what compression would save: {error:#}", node.address)),
    }
}
