//! `/api/overview`: the cluster as the console shows it, as one JSON document. `console/model.js` has its types.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use carousel_admin::control_request::{ControlRequest, ToControl};
use carousel_cluster::config::{ClusterState, MemberStatus};
use carousel_node::{CAROUSEL_VERSION, NodeView, Unfit};
use carousel_protocol::NodeId;
use carousel_protocol::admin::HealthReport;
use carousel_protocol::databases::DatabaseReport;
use carousel_protocol::health::Judgement;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc::WeakUnboundedSender;

use super::documents::{self, ask};

/// Neighbouring slots that look the same on the ring. Nodes are indexes into the document's `members`.
#[derive(PartialEq, Eq, Debug, Serialize)]
struct Range {
    first: u16,
    last: u16,
    /// The replica set, primary first.
    nodes: Vec<usize>,
    /// The replica set that the running plan moves them to; empty if they stay.
    target: Vec<usize>,
    recovering: bool,
}

pub(super) fn router(view: Arc<NodeView>, control: WeakUnboundedSender<ToControl>) -> Router {
    documents::router("/api/overview", move || {
        let (view, control) = (view.clone(), control.clone());
        async move { build(&view, &control).await }
    })
}

async fn build(view: &NodeView, control: &WeakUnboundedSender<ToControl>) -> Value {
    let (status, activity) =
        tokio::join!(ask(control, ControlRequest::Status), ask(control, ControlRequest::Activity));
    let map = view.map();
    let state = &map.state;
    let member = |(id, member): (&NodeId, &carousel_cluster::config::Member)| {
        let health = match state.health_of(*id).status {
            MemberStatus::Active => "active",
            MemberStatus::Standby => "standby",
            MemberStatus::Draining => "draining",
        };
        json!({ "id": id.to_string(), "address": state.address_of(*id), "zone": member.spec.zone, "health": health })
    };
    let address = if map.joined() { state.address_of(map.me) } else { view.own_address() };
    json!({
        "version": CAROUSEL_VERSION,
        "me": map.me.to_string(),
        "address": address,
        "built_unix_ms": carousel_node::clock::now().unix_ms,
        "not_ready": view.unready().map(Unfit::summary),
        "judgement": status.as_ref().and_then(|status| judge(status, &address)),
        "status": status,
        "activity": activity,
        "members": state.members.iter().map(member).collect::<Vec<_>>(),
        "ranges": ranges(state),
        "indexes": indexes(view),
        "events": view.cluster_stats.events(),
    })
}

fn judge(status: &Value, address: &str) -> Option<Judgement> {
    let health = HealthReport::deserialize(status).ok()?;
    let databases = Option::<Vec<DatabaseReport>>::deserialize(&status["databases"]).ok()?;
    Some(Judgement::of(&health, &databases.unwrap_or_default(), address))
}

/// The search indexes, with this node's figures.
fn indexes(view: &NodeView) -> Vec<Value> {
    let all = view.search.usage().into_iter().map(|(index, usage)| {
        json!({
            "name": index.name,
            "database": index.database.get(),
            "documents": usage.documents,
            "failures": usage.failures,
            "pending": usage.pending,
            "bytes": usage.bytes,
        })
    });
    all.collect()
}

fn ranges(state: &ClusterState) -> Vec<Range> {
    let index: BTreeMap<&NodeId, usize> = state.members.keys().zip(0..).collect();
    let indexes = |set: &[NodeId]| set.iter().filter_map(|node| index.get(node).copied()).collect();
    let mut ranges: Vec<Range> = Vec::new();
    let mut previous = None;
    for run in state.slots.runs() {
        for slot in run.slots() {
            let target = state.plan.as_ref().and_then(|plan| plan.targets.run_of(slot));
            let target = target.map_or(&[][..], |target| &target.replicas[..]);
            let look = Some((&run.replicas[..], target, run.recovering));
            match ranges.last_mut() {
                Some(range) if look == previous => range.last = slot.get(),
                _ => ranges.push(Range {
                    first: slot.get(),
                    last: slot.get(),
                    nodes: indexes(&run.replicas),
                    target: indexes(target),
                    recovering: run.recovering,
                }),
            }
            previous = look;
        }
    }
    ranges
}
