//! Answers the planner's questions about a connection and its node.

use std::net::Ipv4Addr;

use carousel_admin::debug_refusal;
use carousel_protocol::{Database, NodeId, SlotId};
use carousel_shard::Redirection;

use super::pipeline::Pipeline;
use super::requester::Requester;
use super::transaction::Multi;
use crate::execute::script::{Program, may_write_by_flags};
use crate::plan::{Facts, Incoming, Limits, Primary, ScriptAccess};

/// The parts of a connection that the plan of its next request depends on.
pub(super) struct Circumstances<'a> {
    pub(super) requester: &'a Requester,
    pub(super) pipeline: &'a Pipeline,
    pub(super) multi: &'a Multi,
}

impl Facts for Circumstances<'_> {
    #[inline]
    fn is_logged_in(&self) -> bool {
        self.requester.is_logged_in()
    }

    #[inline]
    fn limits(&self) -> Option<Limits<'_>> {
        self.multi.limits(&self.requester.session)
    }

    #[inline]
    fn is_queuing(&self) -> bool {
        self.multi.is_open()
    }

    fn queued_database(&self) -> Database {
        let Requester { handle, session, .. } = self.requester;
        handle.node.map().state.databases.route(self.multi.database(session))
    }

    #[inline]
    fn watches_keys(&self) -> bool {
        !self.multi.watches().is_empty()
    }

    fn has_subscribed(&self) -> bool {
        self.requester.session.subscriber.is_some()
    }

    #[inline]
    fn is_resp2_subscriber(&self) -> bool {
        self.requester.session.is_resp2_subscriber()
    }

    #[inline]
    fn is_tracking(&self) -> bool {
        self.requester.session.tracking.is_some()
    }

    fn is_relay_idle(&self) -> bool {
        self.pipeline.outbox().is_relay_idle()
    }

    fn may_read_copy(&self) -> bool {
        self.requester.session.consistency().read_quorum == Some(1)
            || self.pipeline.has_committed_all(self.requester)
    }

    fn sees_cluster_mode(&self) -> bool {
        self.requester.handle.node.is_cluster_for(&self.requester.session)
    }

    fn debug_refusal(&self) -> Option<&'static str> {
        debug_refusal(&self.requester.session, &self.requester.handle.node)
    }

    #[inline]
    fn is_in_cluster(&self) -> bool {
        self.requester.handle.is_in_cluster()
    }

    fn has_other_members(&self) -> bool {
        self.requester.handle.has_other_members()
    }

    #[inline]
    fn primary_of(&self, slot: SlotId) -> Primary {
        self.pipeline.primary_of(self.requester, slot)
    }

    fn redirection_to_primary(&self, slot: SlotId) -> Option<Box<Redirection>> {
        let node = &self.requester.handle.node;
        let map = node.map();
        let preferred = node.settings().cluster_preferred_endpoint_type;
        Some(Redirection::new(slot, map.run_of(slot)?.primary(), &map.state, preferred))
    }

    fn redirection_to_shard(&self, slot: SlotId) -> Option<Box<Redirection>> {
        let Requester { handle, session, .. } = self.requester;
        let node = &handle.node;
        let map = node.map();
        let settings = node.settings();
        let ports = settings.announced_shard_ports()?;
        let preferred = settings.cluster_preferred_endpoint_type;
        if !node.is_cluster() || node.refusal.load().is_some() || map.has_left() {
            return None;
        }
        if map.joined() {
            let is_listed =
                map.run_of(slot)?.primary() == map.me && map.state.shard_ports_of(map.me) == Some(ports);
            return is_listed.then(|| Redirection::new(slot, map.me, &map.state, preferred));
        }
        let ip = match settings.cluster_announce_ip.as_str() {
            "" => session.client.laddr.ip().unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string(),
            announced => announced.into(),
        };
        let host = preferred.endpoint(&ip, &settings.cluster_announce_hostname);
        Some(Redirection::to(slot, map.me, host, |is_tls| ports.port_of(handle.owner(slot), is_tls)))
    }

    fn has_shard_endpoints(&self) -> bool {
        !self.requester.handle.node.map().state.shard_ports.is_empty()
    }

    /// The id of a shard differs from its node's id in the last two bytes.
    fn is_shard_id(&self, word: &[u8]) -> bool {
        let Some(id) = std::str::from_utf8(word).ok().and_then(|text| text.parse::<NodeId>().ok()) else {
            return false;
        };
        let map = self.requester.handle.node.map();
        map.state.shard_ports.keys().any(|node| *node != id && node.0[..18] == id.0[..18])
    }

    fn is_own_id(&self, word: &[u8]) -> bool {
        word == self.requester.handle.node.map().me.to_string().as_bytes()
    }

    fn scan_covers_given_up_slots(&self) -> bool {
        self.requester.handle.node.scans.note_scan()
    }

    fn is_monitored(&self) -> bool {
        !self.requester.handle.node.monitors.is_empty()
    }

    fn is_listening(&self) -> bool {
        self.requester.router.is_listening()
    }

    fn has_indexes(&self) -> bool {
        self.requester.router.has_indexes()
    }

    fn access_of(&self, script: &Incoming<'_>) -> ScriptAccess {
        let handle = &self.requester.handle;
        let Incoming { spec, argv, .. } = *script;
        // Finding a program caches the source of an `EVAL`, and other clients must not see that before the node admits it.
        if handle.is_paused(handle.now()) || handle.is_node_loading() || handle.node.scripts.running.is_busy()
        {
            return if may_write_by_flags(handle, spec, argv) {
                ScriptAccess::Writes
            } else {
                ScriptAccess::Reads
            };
        }
        match Program::find(handle, spec, argv) {
            Ok(program) if program.is_read_only => ScriptAccess::Reads,
            Ok(_) => ScriptAccess::Writes,
            Err(_) => ScriptAccess::Unknown,
        }
    }

    #[inline]
    fn has_local_reads(&self) -> bool {
        self.requester.handle.settings().has_local_reads
    }

    fn has_cluster_scope(&self) -> bool {
        self.requester.handle.node.has_cluster_scope()
    }

    fn is_replica_read_only(&self) -> bool {
        self.requester.handle.node.settings().replica_read_only
    }

    fn relies_on_saves(&self) -> bool {
        self.requester.handle.node.settings().relies_on_saves()
    }
}
