//! Keeps this process registered with the config group, and its settings announced.
//!
//! Until the state names this process, the node serves and acknowledges nothing, because its map may be old.

use super::{Action, LocalNode, MS, Purpose, Step};
use crate::config::{ConfigCommand, ConfigReply, MemberSpec};

const RETRY_NS: u64 = 100 * MS;
/// Longest pause after a refusal. Usually only an operator can remove the cause.
const REFUSED_NS_MAX: u64 = 5_000 * MS;

#[derive(Default)]
pub(super) struct Registration {
    is_proposing: bool,
    not_before_ns: u64,
    pause_ns: u64,
    /// The last problem logged, so that it is logged once.
    problem: String,
}

impl Registration {
    pub(super) fn poll(&mut self, local: &LocalNode, step: &mut Step<'_>) {
        let node = local.spec.id;
        let Some(member) = step.state.members.get(&node) else { return };
        let is_registered = member.spec.process == local.spec.process;
        let is_announced = step.state.health.get(&node).is_some_and(|health| {
            (health.lease_ms, health.replica_port) == (local.lease_ms, local.replica_port)
        });
        let is_named = step.state.hostnames.get(&node).map_or("", String::as_str) == local.hostname;
        let lacks_tls_port = step.state.lacks_tls_port(node, local.tls_port);
        let lacks_shard_ports = step.state.lacks_shard_ports(node, local.shard_ports);
        if is_registered && is_announced && is_named && !lacks_tls_port && !lacks_shard_ports
            || self.is_proposing
            || !step.has_reached(self.not_before_ns)
        {
            return;
        }
        self.is_proposing = true;
        let incarnation = member.incarnation;
        // First, because clients are sent to the ports of the last run until then.
        if is_registered && lacks_shard_ports {
            let command = ConfigCommand::SetShardPorts { node, incarnation, ports: local.shard_ports };
            return step.propose(Purpose::Registration, command);
        }
        if is_registered && is_announced && lacks_tls_port {
            let command = ConfigCommand::SetTlsPort { node, incarnation, port: local.tls_port };
            return step.propose(Purpose::Registration, command);
        }
        if is_registered && is_announced {
            let command = ConfigCommand::SetHostname { node, incarnation, hostname: local.hostname.clone() };
            return step.propose(Purpose::Registration, command);
        }
        if is_registered {
            let LocalNode { lease_ms, replica_port, .. } = *local;
            let command = ConfigCommand::Announce { node, incarnation, lease_ms, replica_port };
            return step.propose(Purpose::Registration, command);
        }
        let host = if local.spec.host.is_empty() { &member.spec.host } else { &local.spec.host };
        let spec = MemberSpec { host: host.clone(), ..local.spec.clone() };
        let command = ConfigCommand::Reregister { spec, expected: incarnation };
        step.actions.push(Action::Register { incarnation: incarnation.next(), command });
    }

    pub(super) fn answered(&mut self, outcome: Result<ConfigReply, String>, now_ns: u64) {
        self.is_proposing = false;
        self.pause_ns = match outcome {
            Ok(ConfigReply::Refused(why)) => {
                let advice =
                    "start it with its old --port and --peer-port, or stop the node that has them now";
                self.report(format!("this node cannot register: {why}. If that lasts, {advice}"));
                (2 * self.pause_ns).clamp(RETRY_NS, REFUSED_NS_MAX)
            }
            Ok(reply) => {
                if let ConfigReply::Registered(incarnation) = reply {
                    tracing::info!(%incarnation, "registered with the config group");
                }
                self.problem.clear();
                RETRY_NS
            }
            Err(why) => {
                self.report(format!("this node cannot register with the config group yet: {why}"));
                RETRY_NS
            }
        };
        self.not_before_ns = now_ns + self.pause_ns;
    }

    fn report(&mut self, problem: String) {
        if self.problem != problem {
            tracing::error!("{problem}");
            self.problem = problem;
        }
    }
}
