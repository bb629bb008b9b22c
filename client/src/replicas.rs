//! The replicas of each slot, from the reply to `CAROUSEL SLOTS`.

use carousel_protocol::SlotId;
use carousel_protocol::admin::ReplicaMap;
use carousel_protocol::resp::Reply;

use crate::Address;

/// The copies of each slot other than its primary.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    /// Sorted by slot.
    ranges: Vec<Range>,
    nodes: Vec<Address>,
}

#[derive(Debug)]
struct Range {
    first: u16,
    last: u16,
    replicas: Vec<Address>,
}

impl Replicas {
    /// Any reply that is not a map, such as the error of a server without the command, gives no replicas.
    pub(crate) fn parse(reply: &Reply) -> Self {
        let Some(map) = reply.as_bytes().and_then(|json| serde_json::from_slice::<ReplicaMap>(json).ok())
        else {
            return Self::default();
        };
        let mut ranges = Vec::with_capacity(map.ranges.len());
        for range in map.ranges {
            let replicas = range.replicas.iter().skip(1).filter_map(|text| text.parse().ok()).collect();
            ranges.push(Range { first: range.first, last: range.last, replicas });
        }
        ranges.sort_by_key(|range| range.first);
        let mut nodes: Vec<Address> = ranges.iter().flat_map(|range| range.replicas.clone()).collect();
        nodes.sort();
        nodes.dedup();
        Self { ranges, nodes }
    }

    pub(crate) fn of(&self, slot: SlotId) -> &[Address] {
        let index = self.ranges.partition_point(|range| range.last < slot.get());
        self.ranges.get(index).filter(|range| range.first <= slot.get()).map_or(&[], |range| &range.replicas)
    }

    /// The nodes that hold any replica.
    pub(crate) fn nodes(&self) -> &[Address] {
        &self.nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_the_replicas_of_its_range() {
        let json = r#"{"config_version":1,"ranges":[
            {"first":0,"last":9,"epoch":1,"replicas":["h:1","h:2","h:3"],"recovering":false},
            {"first":20,"last":16383,"epoch":1,"replicas":["h:2","h:3"],"recovering":false}]}"#;
        let replicas = Replicas::parse(&Reply::Bulk(json.into()));
        let ports = |slot| replicas.of(SlotId::new(slot).unwrap()).iter().map(Address::port).collect();
        let ports: [Vec<u16>; 4] = [9, 10, 20, 16383].map(ports);
        assert_eq!(ports, [vec![2, 3], vec![], vec![3], vec![3]]);
        assert_eq!(replicas.nodes().len(), 2);
    }

    #[test]
    fn a_reply_that_is_no_map_gives_no_replicas() {
        for reply in [Reply::Error("ERR unknown command".into()), Reply::Bulk(b"{".to_vec()), Reply::Null] {
            assert!(Replicas::parse(&reply).nodes().is_empty(), "{reply:?}");
        }
    }
}
