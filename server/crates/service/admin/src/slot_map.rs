//! `CLUSTER SLOTS`, `NODES` and `SHARDS`: the map as clients read it.
//!
//! Clients compare these replies between nodes and choose by vote: ranges, their order and the nodes' order are the
//! same on all nodes that have the same map. Primaries are shown under their client port, or their TLS port if the client uses TLS.
//! A node with `announce-shards` is shown as one primary per shard, each with its own port and id.
//!
//! A `replica-port` is shown with an id of its own, because clients break on an endpoint that is both primary and replica. `CLUSTER SLOTS`
//! lists it with the slots that it has, and the other replies under [one primary](carousel_cluster::pairs). A node that belongs to
//! no cluster shows itself as the owner of all slots, at the address that the client reached it at, or of none
//! while it refuses data commands.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use carousel_cluster::config::{Member, ShardPorts};
use carousel_node::clients::session::Session;
use carousel_node::limits::SLOTS_PER_GROUP;
use carousel_node::{MapView, PrimaryRange};
use carousel_protocol::resp::ReplyWriter;
use carousel_protocol::{NodeId, ShardId, SlotId};
use carousel_settings::{EndpointType, Settings};

/// The map as one client is to see it.
pub(super) struct SlotMapReplies<'a> {
    pub(super) map: &'a MapView,
    pub(super) settings: &'a Settings,
    pub(super) session: &'a Session,
    /// The node serves no data.
    pub(super) is_refusing: bool,
}

impl SlotMapReplies<'_> {
    /// `CLUSTER SLOTS`.
    pub(super) fn slots(&self, reply: &mut ReplyWriter<'_>) {
        let preferred = self.settings.cluster_preferred_endpoint_type;
        let is_tls = self.session.is_tls;
        if !self.has_map() {
            let listing = self.listing(is_tls);
            let with_primary = |(range, index): (Range, usize)| (range, vec![&listing.endpoints[index]]);
            let ranges = self.primary_ranges().into_iter().flat_map(|range| listing.split(range));
            return write_slots(reply, &merged(ranges.map(with_primary)), preferred);
        }
        let bytes = self.map.rendered().slots(reply.version, preferred, is_tls).get_or_init(|| {
            let mut bytes = Vec::new();
            self.slots_of_cluster(&mut ReplyWriter::new(&mut bytes, reply.version), preferred, is_tls);
            bytes
        });
        reply.out.extend_from_slice(bytes);
    }

    /// `CLUSTER SHARDS`.
    pub(super) fn shards(&self, reply: &mut ReplyWriter<'_>) {
        let preferred = self.settings.cluster_preferred_endpoint_type;
        let version = reply.version;
        let render = || {
            let listing = self.listing(false);
            let mut bytes = Vec::new();
            let led = listing.ranges_by_endpoint(self.primary_ranges());
            write_shards(
                &mut ReplyWriter::new(&mut bytes, version),
                (&listing.endpoints, &self.replica_endpoints(&listing)),
                led,
                preferred,
            );
            bytes
        };
        match self.has_map() {
            true => reply.out.extend_from_slice(
                self.map.rendered().shards(version, preferred, self.session.is_tls).get_or_init(render),
            ),
            false => reply.out.extend_from_slice(&render()),
        }
    }

    /// `CLUSTER NODES`. `open_slots` ends the line of `myself`.
    pub(super) fn nodes(&self, open_slots: &str) -> String {
        let is_tls = self.session.is_tls;
        let render = || {
            let listing = self.listing(is_tls);
            let mut text = String::new();
            for (endpoint, led) in
                listing.endpoints.iter().zip(listing.ranges_by_endpoint(self.primary_ranges()))
            {
                write_node(&mut text, endpoint, endpoint.flags(), &led);
            }
            for replica in self.replica_endpoints(&listing).iter().filter(|replica| replica.primary.is_some())
            {
                write_node(&mut text, replica, replica.flags(), &[]);
            }
            text
        };
        let mut text = match self.has_map() {
            true => self.map.rendered().nodes[usize::from(is_tls)].get_or_init(render).clone(),
            false => render(),
        };
        if let Some(line) = format!("\n{text}").find(&format!("\n{} ", self.my_id())) {
            let flags = line + text[line..].match_indices(' ').nth(1).expect("each line has flags").0;
            if !self.is_replica() {
                text.insert_str(flags + text[flags..].find('\n').expect("each line has an end"), open_slots);
            }
            text.insert_str(flags + 1, "myself,");
        } else if let Some(own) = self.own_endpoint(is_tls) {
            // The client's port is not listed, as when only the shards are. Clients need a line for `myself`. Without the
            // flag `master`, they do not count the node's keys a second time.
            write_node(&mut text, &own, "myself,noflags", &[]);
        }
        text
    }

    /// `CLUSTER REPLICAS`.
    pub(super) fn replicas(&self, id: &str, reply: &mut ReplyWriter<'_>) {
        let nodes = self.nodes("");
        let with_id_at = |field| nodes.lines().filter(move |line| line.split(' ').nth(field) == Some(id));
        match with_id_at(0).next().and_then(|line| line.split(' ').nth(3)) {
            None => reply.error_bytes(format!("ERR Unknown node {id:.128}").as_bytes()),
            Some("-") => {
                reply.array(with_id_at(3).count());
                with_id_at(3).for_each(|line| reply.bulk(line.as_bytes()));
            }
            Some(_) => reply.error("ERR The specified node is not a master"),
        }
    }

    /// Each primary endpoint is a shard, as Redis Cluster means that, and gives it its id.
    pub(super) fn my_shard_id(&self) -> String {
        let id = self.my_id().to_string();
        let replicas = self.replica_endpoints(&self.listing(self.session.is_tls));
        replicas.into_iter().find(|replica| replica.id == id).and_then(|own| own.primary).unwrap_or(id)
    }

    fn is_replica(&self) -> bool {
        self.session.kind().is_replica() && self.has_map()
    }

    /// The replica ports that the client can use. One that has failed is left out, because some clients ignore the flags.
    fn replica_endpoints(&self, listing: &Listing) -> Vec<Endpoint> {
        let map = self.map;
        let is_tls = self.session.is_tls;
        let endpoint = |(&node, member): (&NodeId, &Member)| {
            let port = map
                .state
                .replica_port_of(node, is_tls)
                .filter(|_| self.has_map() && map.state.is_active(node))?;
            let primary = map
                .primary_of_replica(node)
                .and_then(|primary| listing.endpoints.iter().find(|one| one.node == primary));
            Some(Endpoint {
                primary: primary.map(|one| one.id.clone()),
                ..Endpoint::of_member(map, member, is_tls).into_replica(port, is_tls)
            })
        };
        map.state.members.iter().filter_map(endpoint).collect()
    }

    /// The id of the endpoint that the client is connected to.
    pub(super) fn my_id(&self) -> NodeId {
        if self.is_replica() {
            return id_of_replica(self.map.me);
        }

        let is_listed = |shard: &ShardId| self.own_shard_ports().is_some_and(|ports| shard.0 < ports.count);
        self.session
            .kind()
            .only_shard()
            .filter(is_listed)
            .map_or(self.map.me, |shard| id_of_shard(self.map.me, shard))
    }

    /// How many endpoints are listed, and how many of them have slots.
    pub(super) fn count_endpoints(&self) -> (usize, usize) {
        let led = self.listing(false).ranges_by_endpoint(self.primary_ranges());
        (led.len(), led.iter().filter(|ranges| !ranges.is_empty()).count())
    }

    fn has_map(&self) -> bool {
        self.map.joined() && !self.is_refusing || self.map.has_left()
    }

    /// This node's shard ports as the map lists them.
    fn own_shard_ports(&self) -> Option<ShardPorts> {
        match self.has_map() {
            true => self.map.state.shard_ports_of(self.map.me),
            false => self.settings.announced_shard_ports().filter(|_| !self.is_refusing),
        }
    }

    /// This node as a whole, unless it has left its cluster.
    fn own_endpoint(&self, is_tls: bool) -> Option<Endpoint> {
        match self.has_map() {
            true => {
                let own = Endpoint::of_member(self.map, self.map.member(self.map.me)?, is_tls);
                Some(if self.is_replica() {
                    own.into_replica(self.settings.announced_ports().replica, is_tls)
                } else {
                    own
                })
            }
            false => Some(Endpoint::lone(self.map, self.session, self.settings, is_tls)),
        }
    }

    fn listing(&self, is_tls: bool) -> Listing {
        let map = self.map;
        let mut listing = Listing { endpoints: Vec::new() };
        if !self.has_map() {
            listing.add(
                Endpoint::lone(map, self.session, self.settings, is_tls),
                self.own_shard_ports(),
                is_tls,
            );
            return listing;
        }
        for (id, member) in &map.state.members {
            listing.add(Endpoint::of_member(map, member, is_tls), map.state.shard_ports_of(*id), is_tls);
        }
        listing
    }

    fn primary_ranges(&self) -> Vec<PrimaryRange> {
        if self.has_map() {
            return self.map.primary_ranges();
        }
        let [first, last] =
            [0, SlotId::COUNT - 1].map(|slot| SlotId::new(slot).expect("first and last slot"));
        Vec::from_iter((!self.is_refusing).then_some(PrimaryRange { first, last, primary: self.map.me }))
    }

    fn slots_of_cluster(&self, reply: &mut ReplyWriter<'_>, preferred: EndpointType, is_tls: bool) {
        let map = self.map;
        let listing = self.listing(is_tls);
        let replicas = self.replica_endpoints(&listing);
        let replica_of = |node: &NodeId| {
            replicas.binary_search_by_key(node, |endpoint| endpoint.node).ok().map(|index| &replicas[index])
        };
        let mut ranges = Vec::new();
        for run in map.state.slots.runs() {
            let mut copies: Vec<_> = run.replicas[1..].iter().filter_map(replica_of).collect();
            copies.sort_by_key(|endpoint| &endpoint.id);
            for (range, index) in
                listing.split(PrimaryRange { first: run.first, last: run.last, primary: run.primary() })
            {
                ranges.push((range, [&[&listing.endpoints[index]], copies.as_slice()].concat()));
            }
        }
        write_slots(reply, &merged(ranges), preferred);
    }
}

fn id_of_replica(node: NodeId) -> NodeId {
    NodeId(node.0.map(|byte| !byte))
}

/// A shard's id: its node's, with other last digits. People can tell which shards belong to one node.
fn id_of_shard(node: NodeId, shard: ShardId) -> NodeId {
    let mut bytes = node.0;
    let [high, low] = (shard.0 + 1).to_be_bytes();
    bytes[18] ^= high;
    bytes[19] ^= low;
    NodeId(bytes)
}

/// A node or one of its shards, as clients reach it.
#[derive(Clone)]
struct Endpoint {
    node: NodeId,
    id: String,
    host: String,
    /// Empty for none.
    hostname: String,
    /// For the client that asks.
    port: u16,
    tls_port: Option<u16>,
    /// Of a shard: the port of its node, for the client that asks.
    node_port: Option<String>,
    peer_port: u16,
    epoch: u64,
    reachable: bool,
    /// The config group has taken its slots away.
    is_failed_over: bool,
    /// Of a replica: the id of the endpoint that it is listed under.
    primary: Option<String>,
}

impl Endpoint {
    /// This node, of no cluster: under its announced host, or else the one that the client used.
    fn lone(map: &MapView, session: &Session, settings: &Settings, is_tls: bool) -> Self {
        let host = match settings.cluster_announce_ip.as_str() {
            // A client on a Unix socket is on this machine.
            "" => session.client.laddr.ip().unwrap_or(Ipv4Addr::LOCALHOST.into()).to_string(),
            announced => announced.into(),
        };
        let tls_port = Some(settings.announced_tls_port()).filter(|port| *port != 0);
        Self {
            node: map.me,
            id: map.me.to_string(),
            host,
            hostname: settings.cluster_announce_hostname.clone(),
            port: tls_port.filter(|_| is_tls).unwrap_or(settings.announced_port()),
            tls_port,
            node_port: None,
            peer_port: settings.announced_peer_port(),
            epoch: map.epoch_of(map.me).0,
            reachable: true,
            is_failed_over: false,
            primary: None,
        }
    }

    fn of_member(map: &MapView, member: &Member, is_tls: bool) -> Self {
        let node = member.spec.id;
        Self {
            node,
            id: node.to_string(),
            host: member.spec.host.clone(),
            hostname: map.state.hostnames.get(&node).cloned().unwrap_or_default(),
            port: if is_tls { map.state.port_for_tls(node) } else { member.spec.port },
            tls_port: map.state.tls_port_of(node),
            node_port: None,
            peer_port: member.spec.peer_port,
            epoch: map.epoch_of(node).0,
            // The members no longer answer a node that has left.
            reachable: !map.unreachable.contains(&node) || map.has_left(),
            is_failed_over: !map.state.is_active(node),
            primary: None,
        }
    }

    fn into_replica(self, port: u16, is_tls: bool) -> Self {
        Self { id: id_of_replica(self.node).to_string(), port, tls_port: is_tls.then_some(port), ..self }
    }

    fn flags(&self) -> &'static str {
        match (self.primary.is_some(), self.reachable) {
            (true, true) => "slave",
            (true, false) => "slave,fail?",
            (false, true) => "master",
            (false, false) if self.is_failed_over => "master,fail",
            (false, false) => "master,fail?",
        }
    }

    fn named(&self, preferred: EndpointType) -> &str {
        preferred.endpoint(&self.host, &self.hostname)
    }
}

impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

/// Neighbouring slots, the last included.
#[derive(Clone, Copy)]
struct Range {
    first: u16,
    last: u16,
}

/// The primary endpoints, in the order of their nodes and then of their shards.
struct Listing {
    endpoints: Vec<Endpoint>,
}

impl Listing {
    /// Adds a node, or its shards if it has `ports`.
    fn add(&mut self, whole: Endpoint, ports: Option<ShardPorts>, is_tls: bool) {
        let Some(ports) = ports else { return self.endpoints.push(whole) };
        self.endpoints.extend((0..ports.count).map(ShardId).map(|shard| Endpoint {
            id: id_of_shard(whole.node, shard).to_string(),
            port: ports.port_of(shard, is_tls),
            tls_port: ports.tls_port_of(shard),
            node_port: Some(whole.port.to_string()),
            ..whole.clone()
        }));
    }

    /// Splits a node's range among its endpoints. Each part comes with the index of its endpoint.
    fn split(&self, range: PrimaryRange) -> Vec<(Range, usize)> {
        let start = self.endpoints.partition_point(|endpoint| endpoint.node < range.primary);
        let count = self.endpoints[start..].partition_point(|endpoint| endpoint.node == range.primary);
        let first = range.first.get();
        let last = range.last.get();
        assert!(count > 0, "only members hold slots");
        if count == 1 {
            return vec![(Range { first, last }, start)];
        }
        let part = |group: u16| {
            let base = group * SLOTS_PER_GROUP;
            let shard = ShardId::of_slot(SlotId::new(base).expect("not above the last slot"), count as u16);
            (
                Range { first: first.max(base), last: last.min(base + SLOTS_PER_GROUP - 1) },
                start + shard.index(),
            )
        };
        (first / SLOTS_PER_GROUP..=last / SLOTS_PER_GROUP).map(part).collect()
    }

    /// For each endpoint, the ranges that it leads.
    fn ranges_by_endpoint(&self, ranges: Vec<PrimaryRange>) -> Vec<Vec<Range>> {
        let mut led = vec![Vec::new(); self.endpoints.len()];
        for (range, index) in ranges.into_iter().flat_map(|range| self.split(range)) {
            led[index].push(range);
        }
        led
    }
}

/// Joins neighbouring ranges that look the same to a client.
fn merged<'a>(
    ranges: impl IntoIterator<Item = (Range, Vec<&'a Endpoint>)>,
) -> Vec<(Range, Vec<&'a Endpoint>)> {
    let mut merged: Vec<(Range, Vec<&Endpoint>)> = Vec::new();
    for (range, nodes) in ranges {
        match merged.last_mut() {
            Some((before, same)) if before.last + 1 == range.first && *same == nodes => {
                before.last = range.last
            }
            _ => merged.push((range, nodes)),
        }
    }
    merged
}

/// Per range: first and last slot, then its primary and replicas, each as host, port, id and further names.
fn write_slots(reply: &mut ReplyWriter<'_>, ranges: &[(Range, Vec<&Endpoint>)], preferred: EndpointType) {
    reply.array(ranges.len());
    for (range, nodes) in ranges {
        reply.array(2 + nodes.len());
        reply.integer(range.first.into());
        reply.integer(range.last.into());
        for node in nodes {
            reply.array(4);
            match preferred {
                EndpointType::Unknown => reply.null(),
                EndpointType::Ip | EndpointType::Hostname => reply.bulk(node.named(preferred).as_bytes()),
            }
            reply.integer(node.port.into());
            reply.bulk(node.id.as_bytes());
            let ip = (preferred != EndpointType::Ip).then_some(["ip", &node.host]);
            let has_hostname = preferred != EndpointType::Hostname && !node.hostname.is_empty();
            let node_port = node.node_port.as_deref().map(|port| ["node-port", port]);
            let others = [ip, has_hostname.then_some(["hostname", &node.hostname]), node_port];
            reply.map(others.iter().flatten().count());
            others.iter().flatten().flatten().for_each(|text| reply.bulk(text.as_bytes()));
        }
    }
}

/// Per primary endpoint: its ranges, itself and its replicas.
fn write_shards(
    reply: &mut ReplyWriter<'_>,
    (endpoints, replicas): (&[Endpoint], &[Endpoint]),
    led: Vec<Vec<Range>>,
    preferred: EndpointType,
) {
    reply.array(endpoints.len());
    for (endpoint, led) in endpoints.iter().zip(led) {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * led.len());
        for range in led {
            reply.integer(range.first.into());
            reply.integer(range.last.into());
        }
        reply.bulk(b"nodes");
        let own = || replicas.iter().filter(|replica| replica.primary.as_ref() == Some(&endpoint.id));
        reply.array(1 + own().count());
        std::iter::once(endpoint).chain(own()).for_each(|node| write_shard_node(reply, node, preferred));
    }
}

/// As in Redis, every client gets both ports.
fn write_shard_node(reply: &mut ReplyWriter<'_>, endpoint: &Endpoint, preferred: EndpointType) {
    let plain_port = Some(endpoint.port).filter(|port| Some(*port) != endpoint.tls_port);
    let ports = [plain_port.map(|port| ("port", port)), endpoint.tls_port.map(|port| ("tls-port", port))];
    reply.map(6 + ports.iter().flatten().count() + usize::from(!endpoint.hostname.is_empty()));
    let text = |reply: &mut ReplyWriter<'_>, name: &str, value: &str| {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    };
    text(reply, "id", &endpoint.id);
    for (name, port) in ports.into_iter().flatten() {
        reply.bulk(name.as_bytes());
        reply.integer(port.into());
    }
    text(reply, "ip", &endpoint.host);
    text(reply, "endpoint", endpoint.named(preferred));
    if !endpoint.hostname.is_empty() {
        text(reply, "hostname", &endpoint.hostname);
    }
    text(reply, "role", if endpoint.primary.is_some() { "replica" } else { "master" });
    reply.bulk(b"replication-offset");
    reply.integer(0);
    text(reply, "health", if endpoint.reachable { "online" } else { "fail" });
}

/// A line of `id ip:port@peer-port[,hostname] flags primary ping pong epoch link` and the ranges.
fn write_node(text: &mut String, endpoint: &Endpoint, flags: &str, led: &[Range]) {
    let Endpoint { id, host, hostname, port, peer_port, epoch, .. } = endpoint;
    let link = if endpoint.reachable { "connected" } else { "disconnected" };
    let primary = endpoint.primary.as_deref().unwrap_or("-");
    let comma = if hostname.is_empty() { "" } else { "," };
    // Writing to a string cannot fail.
    let _ =
        write!(text, "{id} {host}:{port}@{peer_port}{comma}{hostname} {flags} {primary} 0 0 {epoch} {link}");
    for Range { first, last } in led {
        let _ = if first == last { write!(text, " {first}") } else { write!(text, " {first}-{last}") };
    }
    text.push('\n');
}
