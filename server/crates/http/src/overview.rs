//! `/api/overview`: everything that the console shows, as one JSON document. `console/model.js` has its types.
//!
//! One task builds the document, and only on demand. All requests share its result, so the control thread is asked at most twice
//! per [`REFRESH_PAUSE`], however many browsers are open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use carousel_cluster::config::{ClusterState, MemberStatus, host_port};
use carousel_node::control_request::{ControlRequest, ToControl};
use carousel_node::{CAROUSEL_VERSION, NodeView};
use carousel_protocol::NodeId;
use futures::channel::oneshot;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc::WeakUnboundedSender;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::{plain, probes};

/// A document is reused for this long.
const REFRESH_PAUSE: Duration = Duration::from_millis(500);

/// A request waits this long for a new document.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Clone)]
struct Overview {
    wanted: Arc<Notify>,
    /// The last document, and when it was finished.
    latest: watch::Receiver<Option<(Instant, Bytes)>>,
}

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
    let (publish, latest) = watch::channel(None);
    let overview = Overview { wanted: Arc::default(), latest };
    let wanted = overview.wanted.clone();
    tokio::spawn(async move {
        loop {
            wanted.notified().await;
            let document = build(&view, &control).await.to_string();
            publish.send_replace(Some((Instant::now(), document.into())));
            tokio::time::sleep(REFRESH_PAUSE).await;
        }
    });
    Router::new().route("/api/overview", get(serve)).with_state(overview)
}

async fn serve(State(mut overview): State<Overview>) -> Response {
    let asked = Instant::now();
    let is_fresh = |latest: &Option<(Instant, Bytes)>| {
        latest.as_ref().is_some_and(|(finished, _)| *finished + REFRESH_PAUSE > asked)
    };
    if !is_fresh(&overview.latest.borrow()) {
        overview.wanted.notify_one();
    }
    let latest = tokio::time::timeout(PATIENCE, overview.latest.wait_for(is_fresh)).await;
    match latest.ok().and_then(|latest| latest.ok()?.clone()) {
        Some((_, document)) => ([(header::CONTENT_TYPE, "application/json")], document).into_response(),
        None => plain(StatusCode::SERVICE_UNAVAILABLE, "The node's control thread is not responding."),
    }
}

async fn build(view: &NodeView, control: &WeakUnboundedSender<ToControl>) -> Value {
    let (status, activity) =
        tokio::join!(ask(control, ControlRequest::Status), ask(control, ControlRequest::Activity));
    let (map, settings) = (view.map(), view.settings());
    let state = &map.state;
    let member = |(id, member): (&NodeId, &carousel_cluster::config::Member)| {
        let health = match state.health_of(*id).status {
            MemberStatus::Active => "active",
            MemberStatus::Standby => "standby",
            MemberStatus::Draining => "draining",
        };
        json!({ "id": id.to_string(), "address": state.address_of(*id), "zone": member.spec.zone, "health": health })
    };
    let host = settings.announced_host().unwrap_or_else(|| "127.0.0.1".into());
    let address =
        if map.joined() { state.address_of(map.me) } else { host_port(&host, settings.announced_port()) };
    json!({
        "version": CAROUSEL_VERSION,
        "me": map.me.to_string(),
        "address": address,
        "built_unix_ms": carousel_control::accept::now().unix_ms,
        "not_ready": probes::readiness(view).err(),
        "status": status,
        "activity": activity,
        "members": state.members.iter().map(member).collect::<Vec<_>>(),
        "ranges": ranges(state),
        "indexes": indexes(view),
        "events": view.cluster_stats.events(),
    })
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

/// The control thread's answer; `None` while the node is loading or stopping.
async fn ask(control: &WeakUnboundedSender<ToControl>, request: ControlRequest) -> Option<Value> {
    let (reply, answer) = oneshot::channel();
    control.upgrade()?.send(ToControl::Request { request, reply }).ok()?;
    serde_json::from_str(&answer.await.ok()?.ok()?).ok()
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
