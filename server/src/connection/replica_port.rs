//! Requests on `replica-port`. It relays like the proxy port, but refuses writes and reads this node's copies. See decision 65.

use std::collections::BTreeSet;

use carousel_cluster::SlotMask;
use carousel_commands::slots_of_keys;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::resp::Argv;
use carousel_protocol::{ShardId, SlotId};
use carousel_shard::Redirection;
use carousel_shard::Refusal;

use super::serve::Connection;
use crate::execute::script::Program;
use crate::plan::{Plan, Relayed, View, route};
use crate::worker::ShardHandle;

pub(crate) const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// Whether a read-only replica port refuses a command. `EXEC` asks again, because a script may be loaded after it was queued.
pub(crate) fn is_write_at_replica(handle: &ShardHandle, spec: &'static CommandSpec, argv: Argv<'_>) -> bool {
    let is_writing_script =
        spec.is_script() && Program::find(handle, spec, argv).is_ok_and(|program| !program.is_read_only);
    handle.has_other_members() && (is_writing_script || spec.flags_for(argv).contains(Flags::WRITE))
}

impl Connection {
    /// `redis-cli --cluster del-node` takes this port for another node, and tells it to forget its own. The other nodes do the removal.
    pub(super) fn is_told_to_forget_itself(&self, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        self.session.kind().is_replica()
            && spec.id == CommandId::Cluster
            && argv.get(1).eq_ignore_ascii_case(b"FORGET")
            && argv.get(2) == self.handle.node.map().me.to_string().as_bytes()
    }

    /// What becomes of the proxy port's plan. `slot` is that of the first key.
    pub(super) fn plan_at_replica(
        &self,
        plan: Plan,
        spec: &'static CommandSpec,
        slot: Option<SlotId>,
        argv: Argv<'_>,
    ) -> Result<Plan, Refusal> {
        if is_write_at_replica(&self.handle, spec, argv) && !self.takes_write(spec, argv) {
            return Err(self.redirection_of_write(slot).unwrap_or_else(|| Refusal::Answer(READ_ONLY.into())));
        }
        let is_local = match plan {
            Plan::Relayed(Relayed::Refused(_)) => {
                matches!(spec.id, CommandId::Cluster | CommandId::ClusterScan)
                    && self.handle.node.is_cluster_for(&self.session)
            }
            // A cluster client asks every node itself, and a pause of one replica is not meant for the cluster.
            Plan::Relayed(Relayed::Nodes) => {
                self.session.kind().follows_redirections() || spec.id == CommandId::Client
            }
            _ => false,
        };
        Ok(if is_local {
            route(spec, argv, slot, self.caller(), &View { relays: false, ..self.view })
        } else {
            plan
        })
    }

    /// With `replica-read-only no`, the port takes a write if this node is the primary of all its keys.
    fn takes_write(&self, spec: &CommandSpec, argv: Argv<'_>) -> bool {
        let mut slots = slots_of_keys(spec, argv, self.database).peekable();
        !self.handle.node.settings().replica_read_only
            && slots.peek().is_some()
            && slots.all(|slot| self.is_primary_of(slot))
    }

    fn redirection_of_write(&self, slot: Option<SlotId>) -> Option<Refusal> {
        let slot =
            slot.filter(|_| self.session.kind().follows_redirections() && self.database.is_sharded())?;
        let map = self.handle.node.map();
        let preferred = self.handle.node.settings().cluster_preferred_endpoint_type;
        Some(Refusal::Redirect(Redirection::new(slot, map.run_of(slot)?.primary(), &map.state, preferred)))
    }

    /// The slots of a relayed command on all keys. A cluster client asks one replica per primary, and expects that primary's keys.
    pub(crate) fn listed_slots(&self, command: CommandId) -> SlotMask {
        if !self.session.kind().follows_redirections() || !self.handle.has_other_members() {
            return SlotMask::all();
        }
        if !self.session.kind().relays() && self.database.is_sharded() {
            return self.scanned_slots();
        }
        let map = self.handle.node.map();
        let primary = map.primary_of_replica(map.me).unwrap_or(map.me);
        if command == CommandId::Scan {
            // `CLUSTER SLOTS` lists this port with further primaries. Unlike `KEYS` and `DBSIZE`, a scan may repeat keys.
            let copied = map.state.slots.runs().iter().filter(|run| run.replicas[1..].contains(&map.me));
            let primaries: BTreeSet<_> = copied.map(|run| run.primary()).chain([primary]).collect();
            return primaries.into_iter().flat_map(|primary| map.state.slots_led_by(primary)).collect();
        }
        let shards = map.state.shard_ports_of(primary).map_or(1, |ports| ports.count);
        map.state.slots_led_by(primary).filter(|slot| ShardId::of_slot(*slot, shards) == ShardId(0)).collect()
    }
}
