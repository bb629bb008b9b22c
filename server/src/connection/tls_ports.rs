//! Names members by their TLS ports in what a TLS client is sent.
//!
//! A cluster knows a member that has both ports by the plain one, and so do the shards that write redirections. The
//! connection translates the port, so that no request has to carry its client's transport.

use std::ops::Range;

use carousel_protocol::SlotId;
use carousel_settings::EndpointType;

use super::serve::Connection;
use crate::config::{ClusterState, host_port};

impl Connection {
    /// Translates the `MOVED` and `ASK` errors among the batch's replies.
    pub(super) fn redirect_to_tls_ports(&mut self) {
        let found = redirections(&self.batch.out);
        if !found.is_empty() {
            let (map, settings) = (self.handle.node.map(), self.handle.node.settings());
            translate(&mut self.batch.out, found, &map.state, settings.cluster_preferred_endpoint_type);
        }
    }

    /// Translates the members' addresses in the JSON reply to a `CAROUSEL` command.
    pub(super) fn with_tls_addresses(&self, mut json: String) -> String {
        let state = &self.handle.node.map().state;
        for (id, member) in &state.members {
            let (host, port, tls_port) = (&member.spec.host, member.spec.port, state.port_for_tls(*id));
            if tls_port != port {
                let [plain, tls] = [port, tls_port].map(|port| format!("\"{}\"", host_port(host, port)));
                json = json.replace(&plain, &tls);
            }
        }
        json
    }
}

/// The lines of the redirections in complete replies, without their ends. Payloads are skipped, whatever they contain.
fn redirections(replies: &[u8]) -> Vec<Range<usize>> {
    let (mut found, mut at) = (Vec::new(), 0);
    while let Some(len) = replies.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == b'\r')) {
        let line = &replies[at..at + len];
        match line {
            [b'$' | b'=' | b'!', digits @ ..] if digits != b"-1" => {
                at += 2 + digits.iter().fold(0, |bytes, digit| 10 * bytes + usize::from(digit & 15));
            }
            [b'-', ..] if line.starts_with(b"-MOVED ") || line.starts_with(b"-ASK ") => {
                found.push(at..at + len)
            }
            _ => {}
        }
        at += len + 2;
    }
    found
}

#[cold]
fn translate(replies: &mut Vec<u8>, lines: Vec<Range<usize>>, state: &ClusterState, preferred: EndpointType) {
    let (mut out, mut done) = (Vec::with_capacity(replies.len() + 4 * lines.len()), 0);
    for line in lines {
        let Ok(text) = std::str::from_utf8(&replies[line.clone()]) else { continue };
        let Some((before_port, port)) = text.rsplit_once(':') else { continue };
        let Some(tls_port) = tls_port_of(before_port, port, state, preferred) else { continue };
        out.extend_from_slice(&replies[done..line.end - port.len()]);
        out.extend_from_slice(tls_port.to_string().as_bytes());
        done = line.end;
    }
    out.extend_from_slice(&replies[done..]);
    *replies = out;
}

/// The TLS port of the endpoint that `-MOVED slot host` and `port` name.
fn tls_port_of(before_port: &str, port: &str, state: &ClusterState, preferred: EndpointType) -> Option<u16> {
    let mut words = before_port.splitn(3, ' ').skip(1);
    let (slot, host, port) =
        (SlotId::new(words.next()?.parse().ok()?)?, words.next()?, port.parse::<u16>().ok()?);
    // Without hosts in redirections several members may fit, so the slot's own nodes come first.
    let planned = state.plan.as_ref().and_then(|plan| plan.targets.run_of(slot));
    let primaries = state.slots.run_of(slot).into_iter().chain(planned).map(|run| run.primary());
    let node = primaries.chain(state.members.keys().copied()).find(|node| {
        let hostname = state.hostnames.get(node).map_or("", String::as_str);
        let spec = state.members.get(node).map(|member| &member.spec);
        spec.is_some_and(|spec| preferred.endpoint(&spec.host, hostname) == host)
            && state.port_for_slot(*node, slot, false) == port
    })?;
    Some(state.port_for_slot(node, slot, true))
}

#[cfg(test)]
mod tests {
    use carousel_protocol::{Epoch, Incarnation, NodeId, SlotMap, SlotRun};

    use super::*;
    use crate::config::{Member, MemberSpec};

    #[test]
    fn members_on_the_same_plain_port_are_told_apart_by_host_or_else_by_slot() {
        let mut state = ClusterState::default();
        for n in 1..=2u8 {
            let (id, host) = (NodeId([n; 20]), format!("fd00::{n}"));
            let spec = MemberSpec {
                id,
                host,
                port: 7000,
                peer_port: 17_000,
                shards: 1,
                weight: 1,
                zone: String::new(),
                process: 1,
            };
            state.members.insert(id, Member { spec, incarnation: Incarnation(1) });
            state.tls_ports.insert(id, 440 + u16::from(n));
        }
        let [first, last] = [0, SlotId::COUNT - 1].map(|slot| SlotId::new(slot).unwrap());
        let replicas = vec![NodeId([2; 20])];
        state.slots =
            SlotMap::new(vec![SlotRun { first, last, replicas, epoch: Epoch(1), recovering: false }]);
        let translated = |replies: &str, preferred| {
            let mut bytes = replies.as_bytes().to_vec();
            translate(&mut bytes, redirections(replies.as_bytes()), &state, preferred);
            String::from_utf8(bytes).unwrap()
        };
        assert_eq!(
            translated(
                "-ASK 5 fd00::1:7000\r\n-MOVED 5 x:1\r\n-MOVED 5 fd00::2:7000\r\n+OK\r\n",
                EndpointType::Ip
            ),
            "-ASK 5 fd00::1:441\r\n-MOVED 5 x:1\r\n-MOVED 5 fd00::2:442\r\n+OK\r\n"
        );
        assert_eq!(translated("-MOVED 5 :7000\r\n", EndpointType::Unknown), "-MOVED 5 :442\r\n");
    }

    #[test]
    fn redirections_are_found_at_any_depth_but_not_in_values() {
        let replies = b"$-1\r\n$16\r\n\r\n-MOVED 1 a:1\r\n\r\n-MOVED 2 b:2\r\n*2\r\n-ERR no\r\n-ASK 3 c:3\r\n$0\r\n\r\n";
        let found: Vec<_> = redirections(replies).into_iter().map(|line| &replies[line]).collect();
        assert_eq!(found, [&b"-MOVED 2 b:2"[..], b"-ASK 3 c:3"]);
    }
}
