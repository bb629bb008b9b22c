//! Nodes of this version and nodes from before the last release, in one cluster.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use carousel_protocol::NodeId;
use carousel_protocol::admin::HealthReport;
use carousel_protocol::note::NoteCode;
use carousel_tests::{Raw, eventually, until};

use crate::formats::fixture::Fixture;
use crate::formats::nodes::Node;
use crate::formats::password::PASSWORD;

const BOTH_VERSIONS: &str =
    concat!("is of version 0.6.0 (peer protocol 10), but this node is version ", env!("CARGO_PKG_VERSION"));
/// The header of a call that is too long. It makes a node close the connection.
const NOT_A_FRAME: &[u8] = &[0xff; 12];

#[tokio::test]
async fn a_node_without_a_majority_names_both_versions_and_leaves_its_data_alone() {
    let Fixture { mut nodes, lock, .. } = Fixture::unpack("releases", "0.6.0");
    let node = &mut nodes.0[0];
    let before = data_files(&node.server.data_dir());
    node.spawn();

    let said = until(
        "status explains the wait",
        async || node.admin(&["status"]).await,
        |said| said.err.contains(BOTH_VERSIONS),
    )
    .await;
    assert_ne!(said.code, 0);
    for text in [said.err, node.server.log()] {
        for part in [BOTH_VERSIONS, "stop all nodes", "one node at a time"] {
            assert!(text.contains(part), "{text}");
        }
    }
    let mut client = Raw::connect_to(node.address.ip(), node.address.port()).await.unwrap();
    let refusal = format!("{:?}", client.call("SET key value").await);
    assert!(refusal.contains("CLUSTERDOWN") && refusal.contains(BOTH_VERSIONS), "{refusal}");

    node.server.stop().await;
    assert!(data_files(&node.server.data_dir()) == before, "a file has changed");
    assert_eq!(config_format(&node.server.data_dir()), 10);
    drop(nodes);
    drop(lock);
}

#[tokio::test]
async fn status_names_a_member_that_has_stayed_at_an_old_version() {
    let Fixture { mut nodes, lock, .. } = Fixture::unpack("releases", "0.6.0-password");
    let identity = fs::read_to_string(nodes.0[2].server.data_dir().join("node-id")).unwrap();
    let old_id: NodeId = identity.split_whitespace().nth(1).unwrap().parse().unwrap();
    for node in &mut nodes.0[..2] {
        node.hide_copying();
        node.spawn();
    }
    let node = &nodes.0[0];
    let text = eventually("status has a note on the old node", async || {
        greet_as_old_member(old_id, node.peer_address).await;
        note_on_outdated_node(node).await
    })
    .await;
    assert!(text.starts_with(&format!("{} {BOTH_VERSIONS}", nodes.0[2].address)), "{text}");
    assert!(node.server.log().contains(&format!("the other side {BOTH_VERSIONS}")));

    // The old node also looks for members at its seeds, with the hello of a lone node of the last release.
    let mut peer = Raw::connect_to(node.peer_address.ip(), node.peer_address.port()).await.unwrap();
    peer.send(&hello_of_protocol_10(old_id, None)).await;
    peer.send(NOT_A_FRAME).await;
    assert_ne!(peer.until_closed().await, b"", "the hello is answered");
    assert_eq!(note_on_outdated_node(node).await, Ok(text));
    drop(nodes);
    drop(lock);
}

async fn note_on_outdated_node(node: &Node) -> Result<String, String> {
    let said = node.admin(&["--password", PASSWORD, "status", "--json"]).await;
    let health: HealthReport = serde_json::from_str(&said.out).map_err(|_| format!("{said:?}"))?;
    let position = health.note_codes.iter().position(|code| *code == NoteCode::OutdatedNode);
    position.map(|position| health.report.status.notes[position].clone()).ok_or(said.out)
}

/// Sends the hello with which a member of 0.6.0 opens a connection for calls, and waits for the refusal.
async fn greet_as_old_member(id: NodeId, peer_address: SocketAddr) {
    if let Ok(mut peer) = Raw::connect_to(peer_address.ip(), peer_address.port()).await {
        peer.send(&hello_of_protocol_10(id, Some(peer_address))).await;
        assert_eq!(peer.until_closed().await, b"");
    }
}

/// `member_at` is where the caller expects a member of its cluster.
fn hello_of_protocol_10(from: NodeId, member_at: Option<SocketAddr>) -> Vec<u8> {
    let mut body = [&[0], &from.0[..], &[0; 3]].concat();
    match member_at.map(|address| address.to_string()) {
        Some(address) => body.extend([&[1, address.len() as u8], address.as_bytes()].concat()),
        None => body.push(0),
    }
    [b"CRSL\x0a\x00", &(body.len() as u16).to_le_bytes()[..], &body].concat()
}

/// The files outside `config/`, with their bytes. The lock file only names the process.
fn data_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.ends_with("config") || path.ends_with("carousel.lock") {
            continue;
        }
        match path.is_dir() {
            true => files.extend(data_files(&path)),
            false => files.push((path.clone(), fs::read(path).unwrap())),
        }
    }
    files.sort();
    files
}

/// A version refuses a config file whose format is above its own peer protocol.
fn config_format(dir: &Path) -> u8 {
    use redb::ReadableDatabase as _;
    let database = redb::Database::open(dir.join("config/raft.redb")).unwrap();
    let meta =
        database.begin_read().unwrap().open_table(redb::TableDefinition::<&str, &[u8]>::new("meta")).unwrap();
    meta.get("format").unwrap().unwrap().value()[0]
}
