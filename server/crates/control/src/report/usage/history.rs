//! Each node's load and latency over the last minutes, so that the console's charts are full when it opens.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use carousel_node::NodeView;
use carousel_node::metrics::Times;
use serde::{Deserialize, Serialize};

use super::{Answer, Question};
use crate::run::Control;

/// The width of the console's charts.
const SPAN: Duration = Duration::from_secs(300);

/// One second of a node.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Point {
    /// How long ago it ended. The nodes' clocks need not agree.
    age_ms: u32,
    requests_per_s: f32,
    /// The 99th percentiles, if anything was timed.
    execution_ns: Option<u64>,
    commit_ns: Option<u64>,
}

#[derive(Default)]
pub(super) struct History {
    /// Oldest first.
    points: VecDeque<(Instant, Point)>,
    /// The times of executions and of commit waits up to the last point.
    times: [Times; 2],
}

impl History {
    pub(super) fn record(&mut self, view: &NodeView) {
        let before = std::mem::replace(&mut self.times, [view.execution_times(), view.commit_waits()]);
        let [execution_ns, commit_ns] = [0, 1].map(|kind| {
            let added = self.times[kind].since(&before[kind]);
            (added.total() > 0).then(|| added.percentile(99.0))
        });
        let point =
            Point { age_ms: 0, requests_per_s: view.rates().commands as f32, execution_ns, commit_ns };
        self.points.retain(|(time, _)| time.elapsed() <= SPAN);
        self.points.push_back((Instant::now(), point));
    }

    pub(super) fn points(&self) -> Vec<Point> {
        self.points
            .iter()
            .map(|(time, point)| Point { age_ms: time.elapsed().as_millis() as u32, ..*point })
            .collect()
    }
}

impl Control {
    /// The history of each member that answers, by its id.
    pub(crate) async fn history(&self) -> BTreeMap<String, Vec<Point>> {
        let answers = self.ask_members(Question::History).await.into_iter();
        let points = answers.filter_map(|(node, answer)| match answer? {
            Answer::History(points) => Some((node.to_string(), points)),
            Answer::Top(_) | Answer::Slots(_) | Answer::DatabaseRates(_) => None,
        });
        points.collect()
    }
}
