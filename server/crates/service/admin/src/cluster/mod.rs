//! CLUSTER: what clients ask about the cluster. `slot_map` writes the map.
//!
//! [`meet`] and [`request`] parse the subcommands that the control thread answers.

pub mod meet;
pub mod request;

use carousel_commands::subcommand::{help, subcommand};
use carousel_node::clients::session::Session;
use carousel_node::{Coverage, LOADING, MapView, NodeView, Unfit};
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::key_slot;
use carousel_protocol::resp::{Argv, ReplyWriter};

use super::slot_map::SlotMapReplies;

pub(super) fn cluster(
    spec: &'static CommandSpec,
    argv: Argv<'_>,
    session: &Session,
    node: &NodeView,
    reply: &mut ReplyWriter<'_>,
) {
    let Some(sub) = subcommand(spec, argv, reply) else { return };
    if !node.is_cluster() {
        return reply.error("ERR This instance has cluster support disabled");
    }
    let map = node.map();
    let settings = node.settings();
    let lacks_map = node.unfit() == Some(Unfit::NoMap);
    // An error sends a client to its next seed.
    if lacks_map && matches!(sub.name, "SLOTS" | "SHARDS" | "NODES") {
        return reply.error(if node.loading.is_active() {
            LOADING
        } else {
            "CLUSTERDOWN This node waits for its cluster's slot map"
        });
    }
    // Redisson would accept a list of nodes without slots, and fail to start.
    if let ("NODES", Some(why)) = (sub.name, &*node.refusal.load())
        && node.health.is_taken_for_member.load(std::sync::atomic::Ordering::Relaxed)
    {
        return reply.error(&format!("CLUSTERDOWN {why}"));
    }
    let is_refusing = lacks_map || node.refusal.load().is_some();
    let slot_map = SlotMapReplies { map: &map, settings: &settings, session, is_refusing };
    match sub.name {
        "KEYSLOT" => reply.integer(key_slot(argv.get(2)).get().into()),
        "MYID" => reply.bulk(slot_map.my_id().to_string().as_bytes()),
        "MYSHARDID" => reply.bulk(slot_map.my_shard_id().as_bytes()),
        "REPLICAS" | "SLAVES" => slot_map.replicas(&String::from_utf8_lossy(argv.get(2)), reply),
        "INFO" => {
            let mut coverage = map.coverage(&settings, is_refusing, node.has_lease());
            if session.kind().only_shard().is_some() {
                (coverage.members, coverage.primaries) = slot_map.count_endpoints();
            }
            reply.verbatim("txt", info(&map, coverage).as_bytes());
        }
        "SLOTS" => slot_map.slots(reply),
        "SHARDS" => slot_map.shards(reply),
        "NODES" => {
            let open_slots = node.slot_moves.lock().open_slots(&map);
            reply.verbatim("txt", slot_map.nodes(&open_slots).as_bytes());
        }
        // The links between nodes are not those of Redis' bus.
        "LINKS" => reply.array(0),
        "HELP" => help(reply, HELP),
        other => unreachable!("CLUSTER {other} is in the table and has no handler"),
    }
}

fn info(map: &MapView, coverage: Coverage) -> String {
    let Coverage { assigned, ok, suspect, recovering: failed, members: known, primaries: size, is_ok } =
        coverage;
    let state = if is_ok { "ok" } else { "fail" };
    let current_epoch = map.state.last_epoch;
    let my_epoch = map.epoch_of(map.me);
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_ok:{ok}\r\n\
         cluster_slots_pfail:{suspect}\r\ncluster_slots_fail:{failed}\r\ncluster_known_nodes:{known}\r\n\
         cluster_size:{size}\r\ncluster_current_epoch:{current_epoch}\r\ncluster_my_epoch:{my_epoch}\r\n\
         cluster_stats_messages_sent:0\r\ncluster_stats_messages_received:0\r\n\
         total_cluster_links_buffer_limit_exceeded:0\r\n"
    )
}

const HELP: &str = "\
CLUSTER <subcommand> [<argument> ...], where <subcommand> is one of:
COUNTKEYSINSLOT <slot>
    Count this node's keys in <slot>.
GETKEYSINSLOT <slot> <count>
    List up to <count> of this node's keys in <slot>.
INFO
    Report the cluster's health, size and epoch as this node sees them.
KEYSLOT <key>
    Compute which slot <key> belongs to.
MEET <host> <port> [<bus-port>]
    Bring this node and the one at the address into one cluster, or find a member that has moved.
MYID
    Report this node's ID.
MYSHARDID
    Report this node's ID, or on the replica port that of its primary.
REPLICAS <node-id>
SLAVES <node-id>
    Describe the replica ports that are listed under a primary, as NODES does.
NODES
    Describe each node and the slots that it leads, one node per line.
SLOTS
    List slot ranges with the addresses that serve them, the primary first.
SHARDS
    List each node as a shard, with the slots that it leads.
LINKS
    Reply with an empty list: Carousel has no Redis cluster bus.
SLOT-STATS (SLOTSRANGE <first> <last> | ORDERBY KEY-COUNT [LIMIT <count>] [ASC | DESC])
    Count the keys of each slot that this node leads.
ADDSLOTS <slot> [<slot> ...]
ADDSLOTSRANGE <first> <last> [<first> <last> ...]
    On a lone node, note slots that it will lead after MEET.
DELSLOTS <slot> [<slot> ...]
DELSLOTSRANGE <first> <last> [<first> <last> ...]
FLUSHSLOTS
    On a lone node, take back noted slots.
SETSLOT <slot> (IMPORTING <node-id> | MIGRATING <node-id> | NODE <node-id> | STABLE)
    Hand a slot to another node. MIGRATING moves the whole slot before it replies.
MIGRATESLOTS SLOTSRANGE <first> <last> [<first> <last> ...] NODE <node-id> [SLOTSRANGE ...]
    Start to hand ranges of this node's slots to other nodes.
GETSLOTMIGRATIONS
    List the running and recent migrations from this node.
CANCELSLOTMIGRATIONS
    Cancel the running ones. Slots that have moved stay where they are.
REPLICATE <node-id>
    Give this node a copy of every slot that the other node leads.
FORGET <node-id>
    Move the copies of a node that leads no slot, then remove it from the cluster.
RESET [SOFT | HARD]
    Confirm that this node is in no cluster, and take back its noted slots.
BUMPEPOCH
SAVECONFIG
SET-CONFIG-EPOCH <epoch>
    Change nothing: the config group assigns the epochs and stores every change.
HELP
    Show this list.";

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;

    use carousel_cluster::config::{ClusterState, Member, MemberSpec, ShardPorts};
    use carousel_protocol::{Epoch, Incarnation, NodeId, ShardId, SlotId, SlotMap, SlotRun};

    use super::*;
    use crate::commands::testing::{Tester, check};

    fn id(n: u8) -> NodeId {
        NodeId([n; 20])
    }

    fn member(n: u8) -> (NodeId, Member) {
        let spec = MemberSpec {
            id: id(n),
            host: format!("10.0.0.{n}"),
            port: 7000 + u16::from(n),
            peer_port: 17_000 + u16::from(n),
            shards: 2,
            weight: 2,
            zone: String::new(),
            process: 1,
        };
        (id(n), Member { spec, incarnation: Incarnation(1) })
    }

    fn run(first: u16, last: u16, replicas: &[u8], epoch: u64) -> SlotRun {
        let [first, last] = [first, last].map(|slot| SlotId::new(slot).unwrap());
        SlotRun {
            first,
            last,
            replicas: replicas.iter().map(|&n| id(n)).collect(),
            epoch: Epoch(epoch),
            recovering: false,
        }
    }

    /// Three nodes that lead slots and a fourth that does not yet. Neighbouring runs of one primary differ in replicas.
    fn state() -> ClusterState {
        let runs = vec![
            run(0, 99, &[1, 2], 1),
            run(100, 5000, &[1, 3], 4),
            run(5001, 5001, &[3, 1], 5),
            run(5002, 12_000, &[2, 3], 1),
            run(12_001, 16_383, &[3, 1], 1),
        ];
        ClusterState {
            cluster_id: Some(id(99)),
            version: 9,
            replicas: 2,
            write_quorum: 2,
            members: (1..=4).map(member).collect::<BTreeMap<_, _>>(),
            slots: SlotMap::new(runs),
            last_epoch: Epoch(6),
            ..ClusterState::default()
        }
    }

    fn tester(me: u8, state: ClusterState, unreachable: &[u8]) -> Tester {
        let tester = Tester::new();
        let unreachable: BTreeSet<_> = unreachable.iter().map(|&n| id(n)).collect();
        tester.node.map.publish(MapView::new(Arc::new(state), id(me), unreachable));
        tester
    }

    #[test]
    fn a_lone_node_shows_itself_where_the_client_reached_it() {
        let mut tester = Tester::new();
        let me = "07".repeat(20);
        check(
            &mut tester,
            &[
                ("CLUSTER MYID", &format!("$40|{me}|")),
                ("CLUSTER KEYSLOT foo", ":12182|"),
                ("CLUSTER LINKS", "*0|"),
                ("CLUSTER SLOTS", &format!("*1|*3|:0|:16383|*4|$8|10.1.1.1|:6379|$40|{me}|*0|")),
                (
                    "CLUSTER NODES",
                    &format!("$101|{me} 10.1.1.1:6379@16379 myself,master - 0 0 0 connected 0-16383\n|"),
                ),
                (
                    "CLUSTER SHARDS",
                    &format!(
                        "*1|*4|$5|slots|*2|:0|:16383|$5|nodes|*1|*14|$2|id|$40|{me}|$4|port|:6379|$2|ip|$8|10.1.1.1|\
                         $8|endpoint|$8|10.1.1.1|$4|role|$6|master|$18|replication-offset|:0|$6|health|$6|online|"
                    ),
                ),
            ],
        );
        let info = tester.run("CLUSTER INFO");
        for line in
            ["state:ok", "slots_assigned:16384", "slots_ok:16384", "known_nodes:1", "size:1", "my_epoch:0"]
        {
            assert!(info.contains(&format!("cluster_{line}\r\n")), "{line}: {info}");
        }
        tester
            .node
            .settings
            .update(|settings| {
                settings.cluster_announce_ip = "10.9.8.7".into();
                Ok::<_, ()>(())
            })
            .unwrap();
        assert!(tester.run("CLUSTER SLOTS").contains("$8\r\n10.9.8.7\r\n"));
    }

    #[test]
    fn a_node_that_the_state_does_not_know_yet_is_alone() {
        let mut tester = tester(7, state(), &[]);
        assert!(tester.run("CLUSTER INFO").contains("cluster_known_nodes:1\r\n"));
        assert_eq!(
            tester.run("CLUSTER NODES").lines().filter(|line| line.contains(" connected ")).count(),
            1
        );
    }

    #[test]
    fn slots_have_one_range_per_run_of_a_primary_and_no_replicas() {
        let range =
            |first, last, n: u8| format!("*3|:{first}|:{last}|*4|$8|10.0.0.{n}|:700{n}|$40|{}|*0|", id(n));
        let all = [range(0, 5000, 1), range(5001, 5001, 3), range(5002, 12_000, 2), range(12_001, 16_383, 3)];
        let expected = format!("*4|{}", all.concat());
        for me in 1..=4 {
            let mut tester = tester(me, state(), &[]);
            // Twice: the second comes from the cache.
            check(&mut tester, &[("CLUSTER SLOTS", &expected), ("CLUSTER SLOTS", &expected)]);
            tester.run("HELLO 3");
            check(&mut tester, &[("CLUSTER SLOTS", &expected.replace("|*0|", "|%0|"))]);
        }
    }

    #[test]
    fn nodes_differ_between_nodes_in_myself_only() {
        let lines = |me: u8| {
            let reply = tester(me, state(), &[]).run("CLUSTER NODES");
            reply.split("\r\n").nth(1).unwrap().to_string()
        };
        let expected = format!(
            "{} 10.0.0.1:7001@17001 master - 0 0 4 connected 0-5000\n\
             {} 10.0.0.2:7002@17002 myself,master - 0 0 1 connected 5002-12000\n\
             {} 10.0.0.3:7003@17003 master - 0 0 5 connected 5001 12001-16383\n\
             {} 10.0.0.4:7004@17004 master - 0 0 0 connected\n",
            id(1),
            id(2),
            id(3),
            id(4)
        );
        assert_eq!(lines(2), expected);
        for me in [1, 3, 4] {
            let theirs = lines(me);
            assert_eq!(theirs.replace("myself,", ""), expected.replace("myself,", ""));
            assert_eq!(theirs.matches("myself,").count(), 1);
        }
    }

    #[test]
    fn who_is_not_reached_is_shown_as_failing() {
        let mut tester = tester(1, state(), &[3]);
        let nodes = tester.run("CLUSTER NODES");
        assert!(
            nodes.contains("10.0.0.3:7003@17003 master,fail? - 0 0 5 disconnected 5001 12001-16383\n"),
            "{nodes}"
        );
        assert!(tester.run("CLUSTER SHARDS").contains("$6\r\nhealth\r\n$4\r\nfail\r\n"));
        let info = tester.run("CLUSTER INFO");
        for line in [
            "state:ok",
            "slots_ok:12000",
            "slots_pfail:4384",
            "known_nodes:4",
            "size:3",
            "current_epoch:6",
            "my_epoch:4",
        ] {
            assert!(info.contains(&format!("cluster_{line}\r\n")), "{line}: {info}");
        }
    }

    #[test]
    fn a_process_that_is_not_registered_leads_nothing() {
        let mut tester = Tester::new();
        let view = MapView::new(Arc::new(state()), id(2), BTreeSet::new()).with_registered(false);
        tester.node.map.publish(view);
        let info = tester.run("CLUSTER INFO");
        for line in ["state:fail", "slots_fail:0", "slots_pfail:6999", "slots_ok:9385"] {
            assert!(info.contains(&format!("cluster_{line}\r\n")), "{line}: {info}");
        }
    }

    #[test]
    fn slots_in_recovery_fail_the_state_only_with_full_coverage() {
        let mut state = state();
        state.slots.set(SlotRun { recovering: true, ..run(0, 99, &[1, 2], 1) });
        let mut tester = tester(2, state, &[1]);
        let info = tester.run("CLUSTER INFO");
        for line in
            ["state:ok", "slots_fail:100", "slots_pfail:4901", "slots_ok:11383", "slots_assigned:16384"]
        {
            assert!(info.contains(&format!("cluster_{line}\r\n")), "{line}: {info}");
        }
        assert!(tester.run("CLUSTER SLOTS").starts_with("*4\r\n"), "clients still see every slot once");
        assert_eq!(tester.run("CONFIG SET cluster-require-full-coverage yes"), "+OK\r\n");
        assert!(tester.run("CLUSTER INFO").contains("cluster_state:fail\r\n"));
    }

    #[test]
    fn shards_list_every_node_with_its_ranges() {
        let mut tester = tester(1, state(), &[]);
        let reply = tester.run("CLUSTER SHARDS");
        assert!(reply.starts_with("*4\r\n*4\r\n$5\r\nslots\r\n*2\r\n:0\r\n:5000\r\n"));
        assert!(reply.contains("slots\r\n*4\r\n:5001\r\n:5001\r\n:12001\r\n:16383\r\n"));
        assert!(reply.contains("slots\r\n*0\r\n"), "a node without slots is listed");
        assert_eq!(reply.matches("role\r\n$6\r\nmaster\r\n").count(), 4);
    }

    #[test]
    fn nodes_are_named_by_the_preferred_endpoint_type() {
        let mut state = state();
        state.slots = SlotMap::new(vec![run(0, 9, &[1], 1), run(10, 16_383, &[2], 1)]);
        state.members.get_mut(&id(2)).unwrap().spec.host = "fd00::2".into();
        state.hostnames.insert(id(1), "kv-1".into());
        let mut tester = tester(1, state, &[]);
        for (preferred, [first, first_more, second, second_more], endpoint) in [
            ("ip", ["$8|10.0.0.1", "*2|$8|hostname|$4|kv-1", "$7|fd00::2", "*0"], "$8|10.0.0.1"),
            ("hostname", ["$4|kv-1", "*2|$2|ip|$8|10.0.0.1", "$1|?", "*2|$2|ip|$7|fd00::2"], "$4|kv-1"),
            (
                "unknown-endpoint",
                ["$-1", "*4|$2|ip|$8|10.0.0.1|$8|hostname|$4|kv-1", "$-1", "*2|$2|ip|$7|fd00::2"],
                "$0|",
            ),
        ] {
            assert_eq!(
                tester.run(&format!("CONFIG SET cluster-preferred-endpoint-type {preferred}")),
                "+OK\r\n"
            );
            let slots = format!(
                "*2|*3|:0|:9|*4|{first}|:7001|$40|{}|{first_more}|*3|:10|:16383|*4|{second}|:7002|$40|{}|{second_more}|",
                id(1),
                id(2)
            );
            check(&mut tester, &[("CLUSTER SLOTS", &slots)]);
            let shards = tester.run("CLUSTER SHARDS").replace("\r\n", "|");
            assert!(shards.contains(&format!("|$8|endpoint|{endpoint}|$8|hostname|$4|kv-1|")), "{shards}");
        }
        let nodes = tester.run("CLUSTER NODES");
        assert!(
            nodes.contains(" 10.0.0.1:7001@17001,kv-1 myself")
                && nodes.contains(" fd00::2:7002@17002 master")
        );
    }

    #[test]
    fn announced_shards_are_listed_in_place_of_their_node() {
        let mut state = state();
        state.slots = SlotMap::new(vec![run(0, 9, &[1], 1), run(10, 50, &[2], 2), run(51, 16_383, &[1], 1)]);
        state.members.retain(|node, _| *node <= id(2));
        state.shard_ports.insert(id(2), ShardPorts { count: 2, port: 8000, tls_port: 0 });
        let shard_id = |last: &str| "02".repeat(19) + last;
        let listed = format!(
            "{} 10.0.0.1:7001@17001 master - 0 0 1 connected 0-9 51-16383\n\
             {} 10.0.0.2:8000@17002 master - 0 0 2 connected 10-15 32-47\n\
             {} 10.0.0.2:8001@17002 master - 0 0 2 connected 16-31 48-50\n",
            id(1),
            shard_id("03"),
            shard_id("00")
        );
        let own_line = format!("{} 10.0.0.2:7002@17002 myself,noflags - 0 0 2 connected\n", id(2));
        for (me, shard, my_id, nodes) in [
            (1, None, id(1).to_string(), listed.replace("17001 ", "17001 myself,")),
            (2, None, id(2).to_string(), listed.clone() + &own_line),
            (2, Some(ShardId(1)), shard_id("00"), listed.replace("8001@17002 ", "8001@17002 myself,")),
        ] {
            let mut tester = tester(me, state.clone(), &[]);
            if let Some(shard) = shard {
                tester.session.set_shard_port(shard);
            }
            assert_eq!(tester.run("CLUSTER NODES").split("\r\n").nth(1).unwrap(), nodes);
            check(&mut tester, &[("CLUSTER MYID", &format!("$40|{my_id}|"))]);
            let slots = tester.run("CLUSTER SLOTS").replace("\r\n", "|");
            let last =
                format!("|:48|:50|*4|$8|10.0.0.2|:8001|$40|{}|*2|$9|node-port|$4|7002|", shard_id("00"));
            assert!(slots.starts_with("*6|") && slots.contains(&last), "{slots}");
        }
    }

    #[test]
    fn a_node_that_refuses_data_claims_no_slot() {
        let mut tester = Tester::new();
        tester.node.refusal.publish(Some("waiting".to_owned()));
        check(&mut tester, &[("CLUSTER SLOTS", "*0|")]);
        assert!(tester.run("CLUSTER NODES").contains(" connected\n"));
        let info = tester.run("CLUSTER INFO");
        assert!(info.contains("cluster_state:fail\r\ncluster_slots_assigned:0\r\n"), "{info}");
    }

    #[test]
    fn a_new_map_replaces_what_was_rendered() {
        let mut tester = tester(1, state(), &[]);
        assert!(tester.run("CLUSTER SLOTS").starts_with("*4\r\n"));
        let mut later = state();
        later.slots.set(run(0, 16_383, &[1, 2], 7));
        tester.node.map.publish(MapView::new(Arc::new(later), id(1), BTreeSet::new()));
        assert!(tester.run("CLUSTER SLOTS").starts_with("*1\r\n"));
    }
}
