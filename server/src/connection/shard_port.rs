//! Requests that are redirected or refused because nodes have `announce-shards`.

use std::net::Ipv4Addr;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_protocol::{NodeId, SlotId};
use carousel_shard::command::Scope;
use carousel_shard::{Redirection, Refusal};

use super::serve::Connection;
use crate::plan::OneShard;
use crate::plan::{Plan, Target};
use carousel_cluster::config::ClusterState;

const NO_SLOT_CHANGES: &str = "ERR Slots belong to nodes, not to the shard endpoints that announce-shards lists. \
                               Use cluster-admin to create or change this cluster";

impl Connection {
    /// For a client on a shard's own port: refuses a request that the slot map gives to another shard of this node.
    pub(super) fn redirect_to_shard(&self, plan: Plan) -> Result<(), Refusal> {
        let slot = slot_of(plan).filter(|slot| self.handle.owner(*slot) != self.handle.id);
        slot.and_then(|slot| self.moved_to_own_shard(slot)).map_or(Ok(()), |to| Err(Refusal::Redirect(to)))
    }

    /// `None` unless the map that clients get lists this node's shard for the slot.
    fn moved_to_own_shard(&self, slot: SlotId) -> Option<Box<Redirection>> {
        let node = &self.handle.node;
        let map = node.map();
        let settings = node.settings();
        let ports = settings.announced_shard_ports()?;
        let preferred = settings.cluster_preferred_endpoint_type;
        if !node.is_cluster() || node.refusal.load().is_some() || map.has_left() {
            return None;
        }
        let shard = self.handle.owner(slot);
        if map.joined() {
            let is_listed =
                map.run_of(slot)?.primary() == map.me && map.state.shard_ports_of(map.me) == Some(ports);
            return is_listed.then(|| Redirection::new(slot, map.me, &map.state, preferred));
        }
        let ip = match settings.cluster_announce_ip.as_str() {
            "" => self.session.client.laddr.ip().unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string(),
            announced => announced.into(),
        };
        let host = preferred.endpoint(&ip, &settings.cluster_announce_hostname);
        Some(Redirection::to(slot, map.me, host, |is_tls| ports.port_of(shard, is_tls)))
    }

    /// The error for a `CLUSTER` subcommand that takes a shard for a node, as `redis-cli --cluster` does.
    pub(super) fn shard_endpoint_refusal(&self, spec: &CommandSpec, argv: Argv<'_>) -> Option<&'static str> {
        if spec.id != CommandId::Cluster {
            return None;
        }
        let state = &self.handle.node.map().state;
        let is_refused = match spec.subcommand(argv.get(1))?.name {
            // The tools end each move at all listed primaries, so a move between two whole nodes could not finish either.
            "SETSLOT" if !state.shard_ports.is_empty() => !argv.get(3).eq_ignore_ascii_case(b"STABLE"),
            "ADDSLOTS" | "ADDSLOTSRANGE" | "DELSLOTS" | "DELSLOTSRANGE" | "FLUSHSLOTS" | "MIGRATESLOTS"
            | "REPLICATE" | "RESET" | "SETSLOT" => self.session.kind().only_shard().is_some(),
            _ => false,
        };
        (is_refused || argv.iter().any(|word| is_shard_id(word, state))).then_some(NO_SLOT_CHANGES)
    }
}

/// Whether a word is the id of an announced shard, which differs from its node's id in the last two bytes.
fn is_shard_id(word: &[u8], state: &ClusterState) -> bool {
    let id = std::str::from_utf8(word).ok().and_then(|text| text.parse::<NodeId>().ok());
    id.is_some_and(|id| state.shard_ports.keys().any(|node| *node != id && node.0[..18] == id.0[..18]))
}

/// The slot by which a cluster client routes a request, unless its keys are on several shards.
fn slot_of(plan: Plan) -> Option<SlotId> {
    match plan {
        Plan::Data(target) | Plan::Blocking(target) | Plan::Copy(target) => match target {
            Target::One(OneShard { scope: Scope::Slot | Scope::Slots, slot, .. }) => Some(slot),
            _ => None,
        },
        Plan::Script(slot) => slot,
        Plan::AnySlot(slot) => Some(slot),
        _ => None,
    }
}
