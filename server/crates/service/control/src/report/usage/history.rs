//! Each node's load and latency over the last minutes, so that the console's charts are full when it opens.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use carousel_node::NodeView;
use carousel_node::metrics::{Times, Totals};
use serde::{Deserialize, Serialize};

use super::{Answer, INTERVAL, Question};
use crate::report::activity::{Counts, DataMemory};
use crate::run::Control;

/// The width of the console's charts.
const SPAN: Duration = Duration::from_secs(300);

/// One second of a node. It is part of the peer protocol.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Point {
    /// How long ago it ended. The nodes' clocks need not agree.
    age_ms: u32,
    requests_per_s: f32,
    /// The 99th percentiles, if anything was timed.
    execution_ns: Option<u64>,
    commit_ns: Option<u64>,
}

/// How a node has served its clients in the second of a [`Point`].
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct ServicePoint {
    /// The 99th percentile of its clients' latency, if any reply has left.
    p99_ns: Option<u64>,
    /// The highest latency. An outage delays only one request of each client, which a percentile can hide.
    slowest_ns: Option<u64>,
    hits_per_s: f32,
    misses_per_s: f32,
    evictions_per_s: f32,
    errors_per_s: f32,
    memory: DataMemory,
}

/// A point as the console gets it.
#[derive(Serialize)]
pub(crate) struct ChartPoint {
    #[serde(flatten)]
    point: Point,
    service: ServicePoint,
}

/// What a node has counted since its start.
#[derive(Default)]
struct Reading {
    executions: Times,
    commit_waits: Times,
    requests: Times,
    counts: Counts,
}

struct Entry {
    ended: Instant,
    point: Point,
    service: ServicePoint,
}

impl Entry {
    fn aged_point(&self) -> Point {
        Point { age_ms: self.ended.elapsed().as_millis() as u32, ..self.point }
    }
}

#[derive(Default)]
pub(super) struct History {
    /// Oldest first.
    entries: VecDeque<Entry>,
    /// The reading at the end of the last entry.
    last: Reading,
}

impl History {
    pub(super) fn record(&mut self, view: &NodeView) {
        let totals = Totals::of_counters(&view.shards);
        let now = Reading {
            executions: view.execution_times(),
            commit_waits: view.commit_waits(),
            requests: view.request_times(),
            counts: Counts::of(&totals),
        };
        let last = &self.last;
        let point = Point {
            age_ms: 0,
            requests_per_s: view.rates().commands as f32,
            execution_ns: percentile(&now.executions.since(&last.executions), 99.0),
            commit_ns: percentile(&now.commit_waits.since(&last.commit_waits), 99.0),
        };
        // A tick that follows a late one comes early, and would exaggerate the rates.
        let elapsed = self.entries.back().map_or(INTERVAL, |entry| entry.ended.elapsed()).max(INTERVAL);
        let rate = |now: u64, before: u64| now.saturating_sub(before) as f32 / elapsed.as_secs_f32();
        let requests = now.requests.since(&last.requests);
        let service = ServicePoint {
            p99_ns: percentile(&requests, 99.0),
            slowest_ns: percentile(&requests, 100.0),
            hits_per_s: rate(now.counts.hits, last.counts.hits),
            misses_per_s: rate(now.counts.misses, last.counts.misses),
            evictions_per_s: rate(now.counts.evictions, last.counts.evictions),
            errors_per_s: rate(now.counts.errors, last.counts.errors),
            memory: DataMemory::of(view, &totals),
        };
        self.last = now;
        self.entries.retain(|entry| entry.ended.elapsed() <= SPAN);
        self.entries.push_back(Entry { ended: Instant::now(), point, service });
    }

    pub(super) fn points_with_service(&self) -> Vec<(Point, ServicePoint)> {
        self.entries.iter().map(|entry| (entry.aged_point(), entry.service)).collect()
    }
}

/// `None` if nothing was timed.
fn percentile(times: &Times, percent: f64) -> Option<u64> {
    (times.total() > 0).then(|| times.percentile(percent))
}

impl Control {
    /// The history of each member that answers, by its id.
    pub(crate) async fn history(&self) -> BTreeMap<String, Vec<ChartPoint>> {
        let answers = self.ask_members(Question::ServiceHistory).await;
        let histories =
            answers.into_iter().filter_map(|(node, answer)| Some((node.to_string(), chart_points(answer?)?)));
        histories.collect()
    }
}

fn chart_points(answer: Answer) -> Option<Vec<ChartPoint>> {
    let Answer::ServiceHistory(points) = answer else { return None };
    Some(points.into_iter().map(|(point, service)| ChartPoint { point, service }).collect())
}
