//! This node's own address, and the resolution of other nodes' names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, host_port};
use carousel_settings::{HostPort, Settings};

use crate::membership::error::CallError;
use crate::run::Control;
use crate::startup::notes::Note;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The socket addresses of `host:port`; at least one.
pub(crate) async fn resolve(address: &str) -> Result<Vec<SocketAddr>, CallError> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }
    // On its own thread: the runtime would wait for a hanging lookup when the node stops.
    let (reply, answer) = tokio::sync::oneshot::channel();
    let name = address.to_owned();
    let lookup = async {
        std::thread::Builder::new()
            .name("resolve".into())
            .spawn(move || reply.send(name.to_socket_addrs()))?;
        answer.await.map_err(std::io::Error::other)?
    };
    let why = match tokio::time::timeout(RESOLVE_TIMEOUT, lookup).await {
        Ok(Ok(found)) => match found.collect::<Vec<_>>() {
            none if none.is_empty() => "it has no address".into(),
            found => return Ok(found),
        },
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", RESOLVE_TIMEOUT.as_secs()),
    };
    Err(CallError::Unresolved { address: address.into(), why })
}

/// The host that a starting member registers, if the node itself can tell: `cluster-announce-ip`, or else an address of this
/// machine, provided that the cluster knew it by one in the last run.
pub(crate) fn host_to_register(settings: &Settings) -> Option<String> {
    if !settings.cluster_announce_ip.is_empty() {
        return Some(settings.cluster_announce_ip.clone());
    }
    let last: IpAddr = Note::LocalAddress.read(&settings.dir)?.parse().ok()?;
    if is_reached_at(settings, last) {
        return Some(last.to_string());
    }
    // A wrong `bind` must not hide the member from other machines for good.
    let is_usable = |ip: &IpAddr| last.is_loopback() || !ip.is_loopback();
    let Some(now) = own_ips_towards(settings, last).find(is_usable) else {
        tracing::warn!(
            "this node no longer listens at {last}, where its cluster knows it: set bind or cluster-announce-ip"
        );
        return Some(last.to_string());
    };
    tracing::info!("this node no longer listens at {last}, and tells its cluster the new address {now}");
    Some(now.to_string())
}

/// The peer address that this node offers to members that have lost it. With the unspecified host they try the source address
/// of its connections.
pub(crate) fn peer_address_to_offer(settings: &Settings, host: Option<&str>) -> String {
    let mut bound =
        settings.listen_on().into_iter().filter(|address| !address.optional).map(|address| address.ip);
    let only = bound.next().filter(|ip| !ip.is_unspecified() && bound.next().is_none());
    let only = only.unwrap_or(Ipv4Addr::UNSPECIFIED.into()).to_string();
    host_port(host.unwrap_or(&only), settings.announced_peer_port())
}

/// Addresses at which `other` may reach this node, best first: the one on the route there, then those of `bind`.
fn own_ips_towards(settings: &Settings, other: IpAddr) -> impl Iterator<Item = IpAddr> {
    let any =
        if other.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    // Connecting a UDP socket selects the route and sends nothing.
    let routed = UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect((other, settings.client_port()))?;
        socket.local_addr()
    });
    let bound = settings.listen_on().into_iter().map(|address| address.ip);
    routed.ok().map(|address| address.ip()).into_iter().chain(bound).filter(|ip| is_reached_at(settings, *ip))
}

/// Whether this machine has the address, and the node listens at it.
fn is_reached_at(settings: &Settings, ip: IpAddr) -> bool {
    !ip.is_unspecified() && settings.listens_at(&ip.to_string()) && UdpSocket::bind((ip, 0)).is_ok()
}

impl Control {
    /// The client address under which `other` can reach this node.
    pub(crate) async fn address_towards(&self, other: &HostPort) -> Result<HostPort, CallError> {
        let settings = self.view.settings();
        if settings.client_port() == 0 {
            return Err(CallError::NoPort);
        }
        let (port, announced_port) = match settings.calls_over_tls() {
            true => (settings.tls.port, settings.announced_tls_port()),
            false => (settings.port, settings.announced_port()),
        };
        if !settings.cluster_announce_ip.is_empty() {
            return Ok(HostPort { host: settings.cluster_announce_ip.clone(), port: announced_port });
        }
        let own = resolve(&other.to_string()).await?.into_iter().find_map(|other| {
            own_ips_towards(&settings, other.ip()).find(|own| other.ip().is_loopback() || !own.is_loopback())
        });
        let own = own.ok_or_else(|| CallError::NoRoute { other: other.clone() })?;
        Ok(HostPort { host: own.to_string(), port })
    }

    /// Learns the host to register from the other members, if the node cannot tell it: its address may be translated. A name stays.
    pub(crate) async fn settle_host(&self) {
        if !self.was_member || self.host.get().is_some() {
            return;
        }
        let dialled = self.group.own_host().await;
        let state = self.group.state().borrow().clone();
        let has_ip =
            state.members.get(&self.me).is_some_and(|member| member.spec.host.parse::<IpAddr>().is_ok());
        if let Some(host) = dialled.filter(|_| has_ip) {
            self.host.get_or_init(|| host);
        }
    }

    /// Keeps on disk whether the cluster knows this node by an address of this machine; see [`host_to_register`].
    pub(crate) async fn note_own_address(self: Arc<Self>) {
        let mut states = self.group.state();
        let is_registered = |state: &Arc<ClusterState>| {
            state.members.get(&self.me).is_some_and(|member| member.spec.process == self.process)
        };
        let Ok(state) = states.wait_for(is_registered).await.map(|state| state.clone()) else { return };
        let host = &state.members[&self.me].spec.host;
        let settings = self.view.settings();
        // If another process ever registers under this id, this one must not adopt that address.
        self.host.get_or_init(|| host.clone());
        let noted = Note::LocalAddress.read(&settings.dir);
        if noted.as_ref() == Some(host) {
            return;
        }
        match host.parse().is_ok_and(|ip| is_reached_at(&settings, ip)) {
            true => Note::LocalAddress.write(&settings.dir, host),
            false => Note::LocalAddress.remove(&settings.dir),
        }
    }
}

/// A warning if the kernel may give the peer port to an outgoing connection.
pub fn ephemeral_port_warning(peer_port: u16) -> Option<String> {
    let read = |name| std::fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).unwrap_or_default();
    let (first, last) =
        ephemeral_range_with(peer_port, &read("ip_local_port_range"), &read("ip_local_reserved_ports"))?;
    Some(format!(
        "the peer port {peer_port} lies in the kernel's ephemeral range {first}-{last}, so an outgoing connection may take it \
         while this node is down: choose another with --peer-port, or add it to net.ipv4.ip_local_reserved_ports"
    ))
}

/// The ephemeral range, if it has the port and the port is not reserved. The texts are those of the kernel's settings.
fn ephemeral_range_with(port: u16, range: &str, reserved: &str) -> Option<(u16, u16)> {
    let with_port = |(first, last): (&str, &str)| {
        let (first, last): (u16, u16) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
        (first..=last).contains(&port).then_some((first, last))
    };
    let is_reserved =
        reserved.split(',').any(|part| with_port(part.split_once('-').unwrap_or((part, part))).is_some());
    with_port(range.split_once(char::is_whitespace)?).filter(|_| !is_reserved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_ephemeral_unless_it_is_outside_the_range_or_reserved() {
        let range = |port, reserved| ephemeral_range_with(port, "32768\t60999\n", reserved);
        assert_eq!([range(32_768, "\n"), range(60_999, "80,40000-40005\n")], [Some((32_768, 60_999)); 2]);
        assert_eq!([range(32_767, "\n"), range(61_000, "\n"), range(0, "")], [None; 3]);
        assert_eq!([range(40_005, "80,40000-40005\n"), range(50_000, "50000\n")], [None; 2]);
        assert_eq!(ephemeral_range_with(40_000, "", ""), None);
    }

    #[test]
    fn a_member_changes_its_host_only_if_a_local_address_has_gone() {
        let dir = tempfile::tempdir().unwrap();
        let host = |bind: &str, announced: &str| {
            let (bind, dir) = (vec![bind.into()], dir.path().into());
            host_to_register(&Settings {
                bind,
                dir,
                cluster_announce_ip: announced.into(),
                ..Settings::default()
            })
        };
        assert_eq!(host("127.0.0.3", ""), None, "it is known by a name, or by a translated address");
        Note::LocalAddress.write(dir.path(), "127.0.0.2");
        for (bind, announced, expected) in [
            ("127.0.0.2", "", "127.0.0.2"),
            ("*", "", "127.0.0.2"),
            ("127.0.0.3", "", "127.0.0.3"),
            ("127.0.0.3", "kv-1", "kv-1"),
        ] {
            assert_eq!(host(bind, announced).as_deref(), Some(expected), "bind {bind}");
        }
    }
}
