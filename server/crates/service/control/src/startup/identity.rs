//! Keeps a node from serving under the wrong identity.
//!
//! A lone node serves every slot. At the address of a cluster's member that would answer nil for keys that exist, and
//! acknowledge writes that never reach the cluster. So a node refuses data commands once it has a reason to think that its
//! clients expect a member, and so does a node that has been removed.
//!
//! Without a cluster secret anybody who reaches the peer port can pose as a cluster. [`Start::believes`] limits what that can do.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use carousel_node::ToShard;
use carousel_protocol::{NodeId, ShardId};
use carousel_wal::set_aside;

use crate::error::{RequestError, Result};
use crate::listen::dismiss::{PATIENCE, dismiss};
use crate::membership::error::JoinError;
use crate::node_rpc::stats_here;
use crate::run::Control;
use crate::startup::notes::Note;
use crate::tasks::{join_all, spawn};

/// How long a node with a new data directory waits for a cluster's call before it serves. Members dial a missing peer more
/// often than this.
const FIRST_CALL_WAIT: Duration = Duration::from_millis(400);

/// For this long after its start a node may believe a caller that has not proved the cluster secret.
const TRUST_AFTER_START: Duration = Duration::from_secs(60);

/// What decides whether a lone node believes a cluster's call.
#[derive(Clone, Copy)]
struct Start {
    at: Instant,
    /// The node has a secret, which every caller of a lone node must prove, or the setting `join`.
    expects_cluster: bool,
    loaded_keys: bool,
}

/// Whom a cluster's call names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Named {
    AnotherNode,
    ThisNode,
    /// This node, which a client has asked to join a cluster since it started.
    ThisNewcomer,
}

impl Start {
    fn believes(self, named: Named, now: Instant) -> bool {
        let is_early = now < self.at + TRUST_AFTER_START;
        self.expects_cluster
            || match named {
                Named::AnotherNode => is_early && !self.loaded_keys,
                Named::ThisNode => is_early,
                Named::ThisNewcomer => true,
            }
    }
}

/// Why a node serves no data, from the weakest reason to the strongest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Exclusion {
    /// The setting `join` names a cluster that the node is not in yet.
    NotJoined,
    /// A seed has refused the node, with this line, because its address is a member's.
    AddressTaken(String),
    /// A cluster has called the node as this member. `None` if the note of that is damaged.
    CalledAs(Option<NodeId>),
    /// It has been removed from its cluster.
    Removed,
}

impl Exclusion {
    fn rank(&self) -> u8 {
        match self {
            Self::NotJoined => 0,
            Self::AddressTaken(_) => 1,
            Self::CalledAs(_) => 2,
            Self::Removed => 3,
        }
    }

    /// What happened, and what to do.
    fn line(&self, me: NodeId) -> String {
        match self {
            Self::NotJoined => "This node has not joined a cluster yet. It keeps asking the nodes that --join names; see its \
                                log. For a new cluster, run 'cluster-admin create'"
                .into(),
            Self::AddressTaken(why) => format!("This node cannot join its cluster: {why}"),
            Self::CalledAs(Some(member)) if *member == me => format!(
                "A cluster lists this node as a member, but its data directory is from before it joined. If the node holds no \
                 keys, run 'cluster-admin add-node ADDRESS'. Otherwise restart it with its latest directory, or with an empty one \
                 and run 'cluster-admin add-node ADDRESS --replace {me}'"
            ),
            Self::CalledAs(member) => {
                let member = member.map_or_else(|| "NODE".into(), |id| id.to_string());
                format!(
                    "A cluster expects its member {member} at this address, and this data directory is not that member's. \
                     Restart the node with the right directory, or run 'cluster-admin add-node ADDRESS --replace {member}'. To \
                     use it on its own, delete the file '{}' in its data directory and restart it at another address",
                    Note::WrongIdentity.name()
                )
            }
            Self::Removed => "This node has been removed from its cluster and serves no data. Stop it; to use it again, empty \
                              its data directory"
                .into(),
        }
    }
}

/// What the control thread knows of the node's identity.
#[derive(Default)]
pub(crate) struct Identity {
    exclusion: Option<Exclusion>,
    /// The keys that it accepted under the wrong identity are saved, so that it may join without them.
    are_keys_set_aside: bool,
    /// This process has been reserved for a cluster.
    was_reserved: bool,
    /// A call that is not believed has been logged.
    has_logged_doubt: bool,
}

impl Control {
    /// Acts on what earlier processes found out, and watches for more. Must be called before clients are served.
    pub(crate) async fn guard_identity(self: &Arc<Self>, is_directory_new: bool) {
        let settings = self.view.settings();
        if self.was_member && Note::Removed.read(&settings.dir).is_some() {
            self.exclude(Exclusion::Removed);
        } else if let Some(member) = Note::WrongIdentity.read(&settings.dir).filter(|_| !self.was_member) {
            self.exclude(Exclusion::CalledAs(member.parse().ok()));
        }
        let start = Start {
            at: Instant::now(),
            expects_cluster: !settings.cluster_secret_file.is_empty() || !settings.join.is_empty(),
            loaded_keys: !self.was_member && stats_here(&self.view, &self.shards).await.keys > 0,
        };
        let is_local = |ip: IpAddr| ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
        let is_for_this_machine =
            settings.client_port() == 0 || settings.listen_on().iter().all(|at| is_local(at.ip));
        if is_directory_new && !is_for_this_machine && settings.join.is_empty() {
            let _ =
                tokio::time::timeout(FIRST_CALL_WAIT, self.group.called_as().wait_for(Option::is_some)).await;
        }
        self.check_identity(start);
        spawn(self.clone().watch_identity(start));
    }

    async fn watch_identity(self: Arc<Self>, start: Start) {
        let mut states = self.group.state();
        let mut called = self.group.called_as();
        let mut removed = self.group.was_removed();
        let mut is_member = false;
        loop {
            self.check_identity(start);
            if !is_member && states.borrow().members.contains_key(&self.me) {
                is_member = true;
                self.end_exclusion();
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                Ok(()) = called.changed() => {}
                Ok(()) = removed.changed() => {}
            }
        }
    }

    fn check_identity(&self, start: Start) {
        let is_removed = self.group.state().borrow().removed.contains(&self.me);
        let called_as = *self.group.called_as().borrow();
        if is_removed || *self.group.was_removed().borrow() {
            self.exclude(Exclusion::Removed);
        } else if let Some(member) = called_as.filter(|_| self.cluster().is_err() && !self.was_member) {
            let named = match member == self.me {
                false => Named::AnotherNode,
                true if self.identity().was_reserved => Named::ThisNewcomer,
                true => Named::ThisNode,
            };
            if start.believes(named, Instant::now()) {
                self.exclude(Exclusion::CalledAs(called_as));
            } else if self.exclusion().is_none()
                && !std::mem::replace(&mut self.identity().has_logged_doubt, true)
            {
                tracing::warn!(
                    "a caller on the peer port expects the cluster member {member} here. It has proved no cluster secret, so this \
                     node keeps serving on its own. If it should be that member, stop it and check its data directory"
                );
            }
        }
    }

    pub(crate) fn note_reserved(&self) {
        self.identity().was_reserved = true;
    }

    /// Stops serving data, unless that has been done for as strong a reason. A member stops only when it is removed.
    pub(crate) fn exclude(&self, why: Exclusion) {
        let is_member = self.was_member || self.group.state().borrow().members.contains_key(&self.me);
        let is_known = self.exclusion().is_some_and(|known| known.rank() >= why.rank());
        if is_known || is_member && why != Exclusion::Removed {
            return;
        }
        let is_mistaken = matches!(why, Exclusion::AddressTaken(_) | Exclusion::CalledAs(_));
        self.view.health.is_taken_for_member.store(is_mistaken, std::sync::atomic::Ordering::Relaxed);
        let line = why.line(self.me);
        let refusal: Arc<str> = format!("CLUSTERDOWN {line}").into();
        for shard in &self.shards {
            let refusal = refusal.clone();
            shard.send(ToShard::Run(Box::new(move |core| core.control().refuse_data(refusal))));
            shard.send(ToShard::WakeWaiting);
        }
        self.view.refusal.publish(Some(line.clone()));
        let dir = &self.view.settings().dir;
        match &why {
            Exclusion::NotJoined | Exclusion::AddressTaken(_) => tracing::info!("{line}"),
            Exclusion::CalledAs(member) => {
                Note::WrongIdentity.write(dir, &member.map(|id| id.to_string()).unwrap_or_default());
                tracing::error!("{line}");
            }
            Exclusion::Removed => {
                Note::Removed.write(dir, &self.me.to_string());
                // The clients of the proxy and replica ports get no redirection, and should look for another node.
                let view = self.view.clone();
                let mut clients = view.clients().all();
                clients.retain(|client| client.relays());
                spawn(async move { dismiss(&view, clients, PATIENCE).await });
                tracing::warn!("{line}");
            }
        }
        self.identity().exclusion = Some(why);
    }

    /// The node is a member now. Its shards learn that from their first map.
    fn end_exclusion(&self) {
        if !self.is_removed() {
            *self.identity() = Identity::default();
            self.view.refusal.publish(None);
            Note::WrongIdentity.remove(&self.view.settings().dir);
        }
    }

    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        self.identity().exclusion.clone()
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.exclusion() == Some(Exclusion::Removed)
    }

    pub(crate) fn has_wrong_identity(&self) -> bool {
        matches!(self.exclusion(), Some(Exclusion::CalledAs(_)))
    }

    pub(crate) fn are_keys_set_aside(&self) -> bool {
        self.identity().are_keys_set_aside
    }

    /// Saves the keys that the node accepted under the wrong identity. They stay in memory until it has joined.
    pub(crate) async fn set_keys_aside(&self) -> Result<()> {
        if !self.has_wrong_identity() {
            return Err(JoinError::OwnsKeys.into());
        }
        if self.are_keys_set_aside() {
            return Ok(());
        }
        let saves = (0..).map(ShardId).zip(&self.shards).map(|(id, shard)| {
            let dir = self.view.settings().dir.clone();
            shard.ask(move |core| {
                core.save_lone_keys(|commands| set_aside::append(&dir, id, commands).map(drop))
            })
        });
        for saved in join_all(saves).await {
            let saved = saved.map_err(|_| RequestError::Stopping)?;
            saved.map_err(|error| JoinError::KeysNotSaved { error })?;
        }
        self.identity().are_keys_set_aside = true;
        tracing::warn!(
            "the keys that this node accepted before its cluster reached it are saved as RESTORE commands in {}",
            self.view.settings().dir.join("set-aside").display()
        );
        Ok(())
    }

    fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unproven_call_is_believed_only_soon_after_the_start_and_never_against_loaded_keys() {
        let at = Instant::now();
        let believed = |expects_cluster, loaded_keys, now| {
            let start = Start { at, expects_cluster, loaded_keys };
            [Named::AnotherNode, Named::ThisNode, Named::ThisNewcomer].map(|named| start.believes(named, now))
        };
        let late = at + TRUST_AFTER_START;
        assert_eq!(believed(false, false, at), [true; 3]);
        assert_eq!(believed(false, true, at), [false, true, true]);
        assert_eq!(believed(false, false, late), [false, false, true]);
        assert_eq!(believed(true, true, late), [true; 3]);
    }
}
