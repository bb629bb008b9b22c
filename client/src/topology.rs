//! The reply of `CLUSTER SLOTS`.

use std::collections::HashMap;

use carousel_protocol::SlotId;
use carousel_protocol::resp::Reply;

use crate::Address;

/// Neighbouring slots with one primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotRange {
    /// First slot.
    pub first: SlotId,
    /// Last slot, inclusive.
    pub last: SlotId,
    /// Who serves them.
    pub primary: Address,
}

/// The reply is not a slot map.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopologyError {
    /// The server answered with an error.
    #[error("{0}")]
    Refused(String),
    /// Not the documented shape; says where.
    #[error("CLUSTER SLOTS answered something that is no slot map: {0}")]
    Shape(&'static str),
}

impl TopologyError {
    /// Does the answer mean that the server knows no cluster at all, so that all slots are its own?
    pub(crate) fn is_single_server(&self) -> bool {
        match self {
            Self::Refused(text) => {
                text.contains("cluster support disabled")
                    || text.to_lowercase().starts_with("err unknown command")
            }
            Self::Shape(_) => false,
        }
    }
}

/// Reads the reply that `asked` gave to `CLUSTER SLOTS`.
///
/// Entries are `[first, last, [host, port, ...], replicas...]`. A null or empty host means the host that was
/// asked (as in the Redis documentation), `?` an unknown one; ranges of the latter are left out.
pub fn parse_cluster_slots(reply: &Reply, asked: &Address) -> Result<Vec<SlotRange>, TopologyError> {
    parse_with_shards(reply, asked).map(|(ranges, _)| ranges)
}

/// For each endpoint that is one shard of a node, the address of that node.
pub(crate) type ShardEndpoints = HashMap<Address, Address>;

/// As [`parse_cluster_slots`], and finds the endpoints of nodes with `announce-shards`.
pub(crate) fn parse_with_shards(
    reply: &Reply,
    asked: &Address,
) -> Result<(Vec<SlotRange>, ShardEndpoints), TopologyError> {
    let entries = match reply {
        Reply::Array(entries) => entries,
        Reply::Error(text) => return Err(TopologyError::Refused(text.to_string())),
        _ => return Err(TopologyError::Shape("not an array")),
    };
    let mut ranges = Vec::with_capacity(entries.len());
    let mut nodes = Vec::new();
    for entry in entries {
        let Reply::Array(fields) = entry else {
            return Err(TopologyError::Shape("an entry is not an array"));
        };
        let [first, last, primary, ..] = fields.as_slice() else {
            return Err(TopologyError::Shape("an entry has less than three fields"));
        };
        let (Some(first), Some(last)) = (slot(first), slot(last)) else {
            return Err(TopologyError::Shape("a slot is not a number below 16384"));
        };
        if first > last {
            return Err(TopologyError::Shape("a range ends before it starts"));
        }
        let Reply::Array(node) = primary else { return Err(TopologyError::Shape("a node is not an array")) };
        let [host, Reply::Integer(port), ..] = node.as_slice() else {
            return Err(TopologyError::Shape("a node has no host and port"));
        };
        let host = match host {
            Reply::Null => "",
            Reply::Bulk(bytes) => {
                std::str::from_utf8(bytes).map_err(|_| TopologyError::Shape("a host is not text"))?
            }
            _ => return Err(TopologyError::Shape("a host is not a string")),
        };
        if host == "?" {
            continue;
        }
        let host = if host.is_empty() { asked.host() } else { host };
        ranges.push((first, last));
        nodes.push((host, *port, node.get(3).and_then(node_port)));
    }
    // Whoever asks the only node by its socket goes on to do so: it need not listen elsewhere.
    let whole = |index: usize| (nodes[index].0, nodes[index].2.unwrap_or(nodes[index].1));
    let is_alone = asked.unix_path().is_some() && (0..nodes.len()).all(|index| whole(index) == whole(0));
    let primary = |(host, port): (&str, i64)| match u16::try_from(port) {
        _ if is_alone => Ok(asked.clone()),
        Ok(0) => {
            Err(TopologyError::Shape("a node of several listens on no port, and cannot be reached by others"))
        }
        port => port
            .ok()
            .and_then(|port| Address::new(host, port))
            .ok_or(TopologyError::Shape("a node's address is not one")),
    };
    let mut found = Vec::with_capacity(ranges.len());
    #[expect(
        clippy::mutable_key_type,
        reason = "an address is compared by its host and port, which never change"
    )]
    let mut shards = ShardEndpoints::new();
    for ((first, last), (host, port, node_port)) in ranges.into_iter().zip(nodes) {
        let endpoint = primary((host, port))?;
        if let Some(port) = node_port {
            shards.insert(endpoint.clone(), primary((host, port))?);
        }
        found.push(SlotRange { first, last, primary: endpoint });
    }
    Ok((found, shards))
}

/// The `node-port` among an endpoint's further names.
fn node_port(names: &Reply) -> Option<i64> {
    let is_it = |name: &Reply| name.as_bytes() == Some(b"node-port".as_slice());
    let port = match names {
        Reply::Array(flat) => &flat.chunks_exact(2).find(|pair| is_it(&pair[0]))?[1],
        Reply::Map(pairs) => &pairs.iter().find(|pair| is_it(&pair.0))?.1,
        _ => return None,
    };
    port.as_str()?.parse().ok()
}

fn slot(reply: &Reply) -> Option<SlotId> {
    match reply {
        Reply::Integer(raw) => u16::try_from(*raw).ok().and_then(SlotId::new),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use carousel_protocol::resp::parse_reply;

    fn parse(wire: &str) -> Result<Vec<SlotRange>, TopologyError> {
        let (reply, _) = parse_reply(wire.as_bytes()).unwrap().unwrap();
        parse_cluster_slots(&reply, &"asked:7000".parse().unwrap())
    }

    #[test]
    fn ranges_and_primaries_are_read_and_replicas_ignored() {
        let wire = "*2\r\n\
            *4\r\n:0\r\n:5460\r\n*3\r\n$9\r\n127.0.0.1\r\n:7000\r\n$2\r\nid\r\n*3\r\n$1\r\nr\r\n:7003\r\n$2\r\nid\r\n\
            *3\r\n:5461\r\n:16383\r\n*2\r\n$0\r\n\r\n:7001\r\n";
        let ranges = parse(wire).unwrap();
        assert_eq!(ranges.len(), 2);
        assert_eq!((ranges[0].first.get(), ranges[0].last.get()), (0, 5460));
        assert_eq!(ranges[0].primary.as_str(), "127.0.0.1:7000");
        assert_eq!(ranges[1].primary.as_str(), "asked:7001", "an empty host is the one asked");
    }

    #[test]
    fn the_only_node_is_asked_by_its_socket_again() {
        let of = |wire: &str| {
            let (reply, _) = parse_reply(wire.as_bytes()).unwrap().unwrap();
            parse_cluster_slots(&reply, &"/run/a.sock".parse().unwrap())
        };
        let alone = of("*1\r\n*3\r\n:0\r\n:16383\r\n*2\r\n$9\r\n127.0.0.1\r\n:0\r\n").unwrap();
        assert_eq!(alone[0].primary.unix_path(), Some("/run/a.sock"));
        let node = |first, port| format!("*3\r\n:{first}\r\n:{}\r\n*2\r\n$1\r\na\r\n:{port}\r\n", first + 9);
        let several = of(&format!("*2\r\n{}{}", node(0, 7000), node(10, 7001))).unwrap();
        assert_eq!(several[1].primary.as_str(), "a:7001");
        assert!(of(&format!("*2\r\n{}{}", node(0, 0), node(10, 7001))).is_err());
    }

    #[test]
    fn the_endpoints_of_shards_name_their_node() {
        let shard = |first, port| {
            format!(
                "*3\r\n:{first}\r\n:{first}\r\n*4\r\n$1\r\na\r\n:{port}\r\n$2\r\nid\r\n*2\r\n$9\r\nnode-port\r\n$4\r\n7000\r\n"
            )
        };
        let (reply, _) =
            parse_reply(format!("*2\r\n{}{}", shard(0, 7001), shard(1, 7002)).as_bytes()).unwrap().unwrap();
        let (ranges, shards) = parse_with_shards(&reply, &"a:7000".parse().unwrap()).unwrap();
        assert_eq!((ranges[1].primary.as_str(), shards[&ranges[1].primary].as_str()), ("a:7002", "a:7000"));
        let by_socket = parse_cluster_slots(&reply, &"/run/a.sock".parse().unwrap()).unwrap();
        assert_eq!(by_socket[1].primary.unix_path(), Some("/run/a.sock"));
    }

    #[test]
    fn unknown_hosts_are_left_out() {
        assert_eq!(parse("*1\r\n*3\r\n:0\r\n:1\r\n*2\r\n$1\r\n?\r\n:7001\r\n"), Ok(vec![]));
    }

    #[test]
    fn a_server_without_cluster_is_told_from_a_fault() {
        for (wire, single) in [
            ("-ERR This instance has cluster support disabled\r\n", true),
            ("-ERR unknown command 'CLUSTER', with args\r\n", true),
            ("-LOADING Redis is loading the dataset in memory\r\n", false),
            ("-CLUSTERDOWN no\r\n", false),
            ("+OK\r\n", false),
            ("*1\r\n*3\r\n:0\r\n:16384\r\n*2\r\n$1\r\nh\r\n:1\r\n", false),
            ("*1\r\n*3\r\n:9\r\n:1\r\n*2\r\n$1\r\nh\r\n:1\r\n", false),
            ("*1\r\n*3\r\n:0\r\n:1\r\n*2\r\n$1\r\nh\r\n:0\r\n", false),
        ] {
            assert_eq!(parse(wire).unwrap_err().is_single_server(), single, "{wire}");
        }
    }
}
