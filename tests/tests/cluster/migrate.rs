//! MIGRATE out of a cluster and into one.

use carousel_protocol::resp::Reply;
use carousel_tests::{Cluster, Raw, Server, ok};

/// Sends keys of one slot from one node to another.
async fn migrate(from: &mut Raw, to: &Server, keys: &[&str]) -> Reply {
    let port = to.port().to_string();
    let place: [&[u8]; 7] = [b"MIGRATE", b"127.0.0.1", port.as_bytes(), b"", b"0", b"20000", b"KEYS"];
    from.call_args(&place.into_iter().chain(keys.iter().map(|key| key.as_bytes())).collect::<Vec<_>>()).await
}

#[tokio::test]
async fn keys_leave_a_cluster_and_enter_it_where_their_slot_is() {
    let mut cluster = Cluster::create(3).await;
    let lone = Server::start_new(&[]).await;
    let mut outside = lone.raw().await;
    let keys = ["{user:7}:name", "{user:7}:age", "{user:7}:none"];
    outside.call(&format!("MSET {} Ann {} 30", keys[0], keys[1])).await;

    // In: only one of them takes it, and the others say who.
    let mut home = None;
    for (n, node) in cluster.nodes.iter().enumerate() {
        match migrate(&mut outside, node, &keys).await {
            reply if reply == ok() => home = Some(n),
            Reply::Simple(text) if text == "NOKEY" => assert!(home.is_some(), "it is there already"),
            Reply::Error(text) => {
                assert!(text.starts_with("ERR Target instance replied with error: MOVED "), "{text}");
            }
            other => panic!("{other:?}"),
        }
    }
    let home = home.expect("one leads the slot");
    assert_eq!(outside.call("DBSIZE").await, Reply::Integer(0));

    // And out again, where all copies hear of it.
    for (n, node) in cluster.nodes.iter().enumerate() {
        let mut raw = node.raw().await;
        let crossing = migrate(&mut raw, &lone, &[keys[0], "elsewhere"]).await;
        assert_eq!(crossing.as_error(), Some("CROSSSLOT Keys in request don't hash to the same slot"));
        if n != home {
            let reply = migrate(&mut raw, &lone, &keys).await;
            assert!(reply.as_error().is_some_and(|text| text.starts_with("MOVED ")), "{reply:?}");
        }
    }
    assert_eq!(migrate(&mut cluster.nodes[home].raw().await, &lone, &keys).await, ok());
    assert_eq!(outside.call(&format!("GET {}", keys[0])).await, Reply::Bulk(b"Ann".to_vec()));
    cluster.kill_all();
    cluster.recover().await;
    let gone = cluster.nodes[home].call(&format!("EXISTS {} {}", keys[0], keys[1])).await;
    assert_eq!(gone, Reply::Integer(0));
}
