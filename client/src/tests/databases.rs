//! Databases other than 0, and unsharded ones.

use std::collections::HashSet;

use carousel_protocol::prefixes::{Rule, Rules};
use carousel_protocol::{Database, SlotId};

use super::*;

fn layout_of(database: Database) -> Act {
    Act::bulk(&serde_json::to_vec(&database).unwrap())
}

/// Two nodes of a standalone cluster. The second is primary of slot 7 only. `layout` answers `CLIENT FORWARD LAYOUT`.
async fn standalone(layout: Act) -> [MockServer; 2] {
    let [(first, a), (second, b)] = [listener().await, listener().await];
    [first, second].map(|socket| {
        let slots = Act::slots(&[(0, 6, &a), (7, 7, &b), (8, 16383, &a)]);
        let layout = layout.clone();
        let mut cluster_clients = HashSet::new();
        MockServer::on(socket, move |seen| match seen.words.as_str() {
            "CLIENT FORWARD CLUSTER" => {
                cluster_clients.insert(seen.connection);
                Act::ok()
            }
            "CLUSTER SLOTS" if cluster_clients.contains(&seen.connection) => slots.clone(),
            "CLUSTER SLOTS" => Act::error("ERR This instance has cluster support disabled"),
            "CLIENT FORWARD LAYOUT" => layout.clone(),
            _ => Act::ok(),
        })
    })
}

#[tokio::test]
async fn a_write_reaches_the_primary_of_an_unsharded_database_with_its_settings() {
    let [other, primary] = standalone(layout_of(Database::new(3).unwrap().with_home(SlotId::new(7)))).await;
    let client = ClusterClient::connect_to_database(vec![other.address().clone()], quick(), 3).await.unwrap();
    client.with_write_quorum(2).set(b"k", b"v").await.unwrap();
    let seen = primary.seen();
    let connection = seen.iter().find(|seen| seen.words == "SET k v").unwrap().connection;
    let words: Vec<_> =
        seen.iter().filter(|seen| seen.connection == connection).map(|seen| seen.words.as_str()).collect();
    assert_eq!(words, ["CLIENT FORWARD ALL", "SELECT 3", "CLIENT QUORUM W 2", "SET k v"]);
    assert_eq!(client.primaries(), [primary.address().clone()]);
}

#[tokio::test]
async fn a_read_of_a_slot_goes_to_the_primary_of_that_slot_and_not_of_the_home() {
    let [other, of_home] = standalone(layout_of(Database::MAIN.with_home(SlotId::new(7)))).await;
    let client = client_of(&other, quick()).await;
    let slot = SlotId::new(8).unwrap();
    client.read_at_slot(slot, &[b"CAROUSEL", b"READSLOT", b"8"]).await.unwrap();
    assert_eq!([&other, &of_home].map(|node| node.count("CAROUSEL READSLOT 8")), [1, 0]);
}

#[tokio::test]
async fn the_rule_chooses_the_node_in_a_partly_sharded_database() {
    let rules = Rules::of(&Rule::Only(vec!["cache:".into()]));
    let layout = layout_of(Database::MAIN.with_rules(SlotId::new(7).unwrap(), 0, rules));
    let [other, of_home] = standalone(layout).await;
    let client = client_of(&other, quick()).await;
    for key in ["cache:1", "job"] {
        client.set(key.as_bytes(), b"v").await.unwrap();
    }
    client.command(&[b"CO.OPEN", b"cache:1", b"1000"]).await.unwrap();
    let counts =
        [other.count("SET cache:1 v"), of_home.count("SET job v"), of_home.count("CO.OPEN cache:1 1000")];
    assert_eq!(counts, [1; 3]);
}

#[tokio::test]
async fn keys_choose_the_node_in_a_sharded_database_and_where_nodes_do_not_tell_the_mode() {
    for layout in [layout_of(Database::MAIN), Act::error("NOPERM no")] {
        let [first, second] = standalone(layout).await;
        let client = client_of(&second, quick()).await;
        client.set(b"k", b"v").await.unwrap();
        assert_eq!((first.count("SET k v"), client.primaries().len()), (1, 2));
    }
}

#[tokio::test]
async fn an_unsharded_database_whose_home_the_cluster_does_not_tell_is_an_error() {
    let server = whole(|seen| match seen.words.as_str() {
        "CLIENT FORWARD CLUSTER" => Act::ok(),
        "CLIENT FORWARD LAYOUT" => Act::error("NOPERM no"),
        _ => Act::error("ERR Database 0 is unsharded, so it is served only on the proxy port"),
    })
    .await;
    let error = client_of(&server, quick()).await.set(b"k", b"v").await.unwrap_err();
    assert_eq!((error.kind(), server.count("SET k v")), ("ERR", 1));
}
