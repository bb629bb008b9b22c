//! Which moment each follower has, and the report of that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::data::loader::Refusal;
use crate::{Format, Verdict, human};

/// After this long without a moment, the bridge or a follower counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// A follower that is behind by more moments has no known lag.
const MOMENTS_KEPT: usize = 3600;

/// The times of a moment.
#[derive(Clone, Copy)]
pub struct Stamp {
    /// By a node's clock.
    pub unix_ms: u64,
    /// The moment has every write that was acknowledged before this time.
    pub includes: Instant,
}

/// Names one connection of a follower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkId(u64);

impl LinkId {
    /// The only follower of `--to`.
    pub const TARGET: Self = Self(0);
}

#[derive(Default)]
struct Follower {
    address: String,
    /// What it has acknowledged last.
    offset: u64,
    moment: Option<Stamp>,
    /// Its address has connected again since then. Usually this link is dead, but two replicas may share an address.
    is_superseded: bool,
}

/// What the source has, and the followers do not get.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LeftOut {
    pub keys_left_out: u64,
    /// The first of those keys.
    pub left_out: Vec<Refusal>,
    pub indexes_left_out: Vec<String>,
}

/// The state of a running bridge.
pub struct Progress {
    pub source: String,
    pub replication_id: String,
    /// When the source last gave a moment.
    pub read_at: Option<Instant>,
    /// Every replica that has followed, also before a restart.
    pub known_replicas: BTreeSet<String>,
    pub left_out: LeftOut,
    /// The published moments, each with the offset in the stream at which it is complete.
    moments: VecDeque<(u64, Stamp)>,
    followers: BTreeMap<LinkId, Follower>,
    last_link: u64,
}

impl Progress {
    pub fn new(source: &str) -> Self {
        Self {
            source: source.to_owned(),
            replication_id: super::random_id(),
            read_at: None,
            known_replicas: BTreeSet::new(),
            left_out: LeftOut::default(),
            moments: VecDeque::new(),
            followers: BTreeMap::new(),
            last_link: 0,
        }
    }

    pub fn add_target(&mut self, address: &str) {
        self.followers
            .insert(LinkId::TARGET, Follower { address: address.to_owned(), ..Follower::default() });
    }

    pub fn add_replica(&mut self, address: &str) -> LinkId {
        for earlier in self.followers.values_mut().filter(|earlier| earlier.address == address) {
            earlier.is_superseded = earlier.moment.is_some();
        }
        self.last_link += 1;
        self.known_replicas.insert(address.to_owned());
        self.followers
            .insert(LinkId(self.last_link), Follower { address: address.to_owned(), ..Follower::default() });
        LinkId(self.last_link)
    }

    pub fn remove(&mut self, link: LinkId) {
        self.followers.remove(&link);
    }

    pub fn publish(&mut self, offset: u64, stamp: Stamp) {
        if self.moments.len() == MOMENTS_KEPT {
            self.moments.pop_front();
        }
        self.moments.push_back((offset, stamp));
    }

    /// Records that a follower has applied the stream up to `offset`.
    pub fn acknowledge(&mut self, link: LinkId, offset: u64) {
        if let Some(follower) = self.followers.get_mut(&link) {
            follower.offset = offset;
            follower.is_superseded = false;
            follower.moment = self.moments.iter().rfind(|(end, _)| *end <= offset).map(|(_, stamp)| *stamp);
        }
    }

    /// The moment that was published last.
    pub fn latest(&self) -> Option<Stamp> {
        self.moments.back().map(|(_, stamp)| *stamp)
    }

    pub fn is_stalled(&self) -> bool {
        self.read_at.is_some_and(|at| at.elapsed() > STALLED_AFTER)
    }

    fn connected(&self) -> impl Iterator<Item = &Follower> {
        self.followers.values().filter(|follower| !follower.is_superseded)
    }

    fn missing(&self) -> impl Iterator<Item = &String> {
        self.known_replicas
            .iter()
            .filter(|known| self.connected().all(|follower| follower.address != **known))
    }

    /// Says who should be connected and is not, apart from the followers in `without`.
    pub fn absence(&self, without: &[String]) -> Option<String> {
        if self.connected().all(|follower| without.contains(&follower.address)) {
            return Some("no follower is connected".to_owned());
        }
        let address = self.missing().find(|address| !without.contains(address))?;
        Some(format!(
            "the follower {address} is missing. If it is gone for good, finish with --without {address}"
        ))
    }

    /// Says why some follower may lack a write from before `time`, apart from the followers in `without`.
    pub fn delay(&self, time: Instant, without: &[String]) -> Option<String> {
        let lacks = |moment: Option<Stamp>| moment.is_none_or(|moment| moment.includes < time);
        let mut awaited = self.connected().filter(|follower| !without.contains(&follower.address));
        let Follower { address, moment, .. } = awaited.find(|follower| lacks(follower.moment))?;
        Some(match moment {
            _ if self.is_stalled() => "the source gives no new moment".to_owned(),
            None => format!("the follower {address} has no complete copy yet"),
            Some(moment) => {
                format!("the follower {address} is {} behind", human::duration(moment.includes.elapsed()))
            }
        })
    }

    pub fn report(&self) -> Report {
        let connected = self.connected().map(|Follower { address, offset, moment, .. }| FollowerReport {
            address: address.clone(),
            is_connected: true,
            offset: *offset,
            moment_ms: moment.map(|moment| moment.unix_ms),
            lag_seconds: moment.map(|moment| moment.includes.elapsed().as_secs_f64()),
        });
        let missing = self
            .missing()
            .map(|address| FollowerReport { address: address.clone(), ..FollowerReport::default() });
        Report {
            state: match self.latest() {
                _ if self.is_stalled() => Phase::Stalled,
                None => Phase::Copying,
                Some(_) => Phase::Following,
            },
            source: self.source.clone(),
            replication_id: (!self.followers.contains_key(&LinkId::TARGET))
                .then(|| self.replication_id.clone()),
            followers: connected.chain(missing).collect(),
            problem: self
                .absence(&[])
                .or_else(|| self.delay(Instant::now().checked_sub(STALLED_AFTER)?, &[])),
            warnings: Vec::new(),
            keys_min: None,
            left_out: self.left_out.clone(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Copying,
    Following,
    Stalled,
    Finished,
}

/// What `--status` and `--finish` print.
#[derive(Serialize, Deserialize)]
pub struct Report {
    pub state: Phase,
    /// The id of the cluster.
    pub source: String,
    /// `None` unless the bridge serves replicas.
    pub replication_id: Option<String>,
    pub followers: Vec<FollowerReport>,
    pub problem: Option<String>,
    /// Why a follower may not work as a primary.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// After a wait for the followers: how many keys each must have at least.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys_min: Option<u64>,
    #[serde(flatten)]
    pub left_out: LeftOut,
}

#[derive(Default, Serialize, Deserialize)]
pub struct FollowerReport {
    pub address: String,
    pub is_connected: bool,
    #[serde(skip)]
    pub offset: u64,
    pub moment_ms: Option<u64>,
    /// The follower has all writes that are older than this.
    pub lag_seconds: Option<f64>,
}

impl Report {
    pub fn show(&self, format: Format) -> Result<Verdict> {
        format.text(match self.state {
            Phase::Copying => "the bridge makes its first copy",
            Phase::Following => "the bridge follows the cluster",
            Phase::Stalled => "the bridge gets no new moment from the cluster",
            Phase::Finished => "the bridge has finished",
        });
        for FollowerReport { address, is_connected, lag_seconds, .. } in &self.followers {
            format.text(match lag_seconds {
                Some(seconds) => format!("  {address}: lag {seconds:.1} s"),
                None if *is_connected => format!("  {address}: loading"),
                None => format!("  {address}: missing"),
            });
        }
        if let Some(problem) = &self.problem {
            format.text(format!("PROBLEM: {problem}"));
        }
        self.warnings.iter().for_each(|warning| format.text(format!("warning: {warning}")));
        let LeftOut { keys_left_out, left_out, indexes_left_out } = &self.left_out;
        format.notes(indexes_left_out);
        if *keys_left_out > 0 {
            format.text(format!("NOT copied: {}", human::plural(*keys_left_out, "key")));
            left_out.iter().for_each(|refusal| format.text(format!("  {refusal}")));
        }
        format.json(self)?;
        Ok(if self.problem.is_none() && *keys_left_out == 0 { Verdict::Good } else { Verdict::Bad })
    }
}
