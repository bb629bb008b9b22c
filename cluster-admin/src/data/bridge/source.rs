//! Reads the cluster, and refuses one that would take data away from the followers.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, anyhow, ensure};
use carousel_client::feed::FeedError;
use carousel_protocol::SlotId;
use carousel_protocol::feed::Positions;
use carousel_runtime::cgroup;
use tokio::time::Instant;

use super::Bridge;
use super::directory::Directory;
use super::progress::Stamp;
use super::worker::{Job, Step};
use crate::connect::ask::Target;
use crate::data::capture::{Capture, Collected, INTERVAL, Loss, Purpose};
use crate::data::standby::{Cluster, is_stopped};
use crate::human;
use crate::progress_bar::{ProgressBar, Work};

/// The cluster that the bridge copies.
pub struct Source {
    capture: Capture,
    id: String,
    nodes: Vec<Target>,
    directory: PathBuf,
}

impl Source {
    /// Connects, and checks that the cluster still has all that this bridge has passed on before.
    pub async fn open(node: &Target, directory: &Directory) -> Result<Self> {
        let cluster = Cluster::connect(node.clone()).await?;
        let state = directory.state();
        let held = if state.source.is_empty() {
            // A supervisor may restart a finished bridge in a new container, without its directory.
            ensure!(
                !is_stopped(&cluster).await?,
                "a switch has stopped the writes of {}, so its followers may have newer data. Nothing was written. \
                 `cluster-admin standby --promote` opens the cluster again",
                node.node
            );
            None
        } else if cluster.sources.continues(&state.source) {
            let positions = Positions::from_text(&state.positions).filter(Positions::has_all);
            let positions = positions
                .with_context(|| format!("the state in {} is damaged", directory.path().display()))?;
            Some((state.source.clone(), positions))
        } else {
            return Err(explain(FeedError::OtherSource(node.node.to_string()).into(), directory.path()));
        };
        check_memory(&cluster).await?;
        let mut capture = Capture::open(node, Purpose::Bridge, None, 0).await?;
        capture.held = held;
        let members = cluster.sources.nodes.keys().filter_map(|member| Some(node.at(member.parse().ok()?)));
        let nodes = std::iter::once(node.clone()).chain(members).collect();
        Ok(Self { capture, id: cluster.sources.id, nodes, directory: directory.path().to_owned() })
    }

    pub fn id(&self) -> &str {
        &self.id
    }

    /// The node that the user has named, and then the members at the start.
    pub fn nodes(&self) -> &[Target] {
        &self.nodes
    }

    /// Gives the worker moments until the cluster fails for good.
    ///
    /// While the worker is busy, the changes of several moments are joined, so that the nodes' backlogs do not overflow.
    pub async fn read(mut self, bridge: &Bridge) -> anyhow::Error {
        let mut changes = Collected::new(&self.directory);
        let mut due = Instant::now();
        loop {
            let mut bar = None;
            let show = |done, bytes| {
                let bar = bar.get_or_insert_with(|| ProgressBar::new(Work::Copy));
                bar.show_count(done, SlotId::COUNT, || format!("{} read", human::bytes(bytes)));
            };
            let moment = match self.capture.next_moment(&mut changes, due, show).await {
                Ok(moment) => moment,
                Err(error) => return explain(error, &self.directory),
            };
            bridge.progress.send_modify(|progress| progress.read_at = Some(Instant::now()));
            bridge.facts.set_indexes(&moment.definitions.indexes);
            if let Ok(place) = bridge.jobs.try_reserve() {
                let changes = std::mem::replace(&mut changes, Collected::new(&self.directory));
                let stamp = Stamp { unix_ms: moment.unix_ms, includes: due };
                place.send(Job::Advance(Box::new(Step { changes, moment, stamp })));
            }
            due = (due + INTERVAL).max(Instant::now());
        }
    }
}

/// Adds the ways on to an error which says that the source has lost data.
fn explain(error: anyhow::Error, directory: &Path) -> anyhow::Error {
    let why = match error.downcast_ref() {
        Some(FeedError::OtherSource(node)) => {
            format!(
                "{node} is not the cluster that this bridge has copied: it may have come back with an empty data directory"
            )
        }
        _ if error.is::<Loss>() => error.to_string(),
        _ => return error,
    };
    anyhow!(
        "{why}. The followers keep their data, which may be the only copy. To replace it with what the source has now, \
         remove {} and start the bridge again",
        directory.display()
    )
}

async fn check_memory(cluster: &Cluster) -> Result<()> {
    if let Some((needed, available)) = cluster.total(|node| node.bytes).await.zip(available_bytes()) {
        ensure!(
            needed <= available,
            "the bridge needs {} of memory for one copy of the data, and only {} is available here",
            human::bytes(needed),
            human::bytes(available)
        );
    }
    Ok(())
}

/// The machine's free memory, or the limit of the container if that is lower. `None` on other systems than Linux.
fn available_bytes() -> Option<u64> {
    let free = || {
        let text = std::fs::read_to_string("/proc/meminfo").ok()?;
        let kib: u64 = text.split_once("MemAvailable:")?.1.split_whitespace().next()?.parse().ok()?;
        Some(kib << 10)
    };
    free().into_iter().chain(cgroup::memory_limit_bytes()).min()
}
