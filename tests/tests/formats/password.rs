//! A cluster from before 0.7.0 keeps its password through the migration, and then gets a secret.

use carousel_protocol::resp::Reply;
use carousel_tests::{Raw, eventually, ok, same, until};

use crate::formats::fixture::Fixture;
use crate::formats::nodes::Node;

/// The password of the fixture `0.6.0-password`.
pub const PASSWORD: &str = "current";
/// What the nodes' settings still have.
const REPLACED_PASSWORD: &str = "replaced";

#[tokio::test]
async fn a_cluster_of_0_6_0_keeps_its_password_and_gets_a_secret() {
    let Fixture { mut nodes, contents, lock } = Fixture::unpack("releases", "0.6.0-password");
    nodes.0[0].spawn();
    let log = async || nodes.0[0].server.log();
    until("the first node waits for the others", log, |log| log.contains("serves nothing until")).await;
    let mut early = connect(&nodes.0[0]).await;
    assert_ne!(early.call(&format!("AUTH {REPLACED_PASSWORD}")).await, ok());

    nodes.0.iter_mut().for_each(Node::spawn);
    for node in &nodes.0 {
        let status = async || node.admin(&["--password", PASSWORD, "status"]).await;
        until("the node reports a healthy state", status, |said| said.code == 0).await;
        let log = async || node.server.log();
        until("the secret is enforced", log, |log| log.contains("all members have the cluster secret")).await;

        let mut client = connect(node).await;
        assert_eq!(code_of(&client.call("DBSIZE").await), Some("NOAUTH"));
        assert_eq!(code_of(&client.call(&format!("AUTH {REPLACED_PASSWORD}")).await), Some("WRONGPASS"));
        assert_eq!(client.call(&format!("AUTH {PASSWORD}")).await, ok());
        let keys = Reply::Integer(contents.key_count(0) as i64);
        eventually("the keys are there", async || same(&client.call("DBSIZE").await, &keys)).await;
    }
    drop(nodes);
    drop(lock);
}

async fn connect(node: &Node) -> Raw {
    Raw::connect_to(node.address.ip(), node.address.port()).await.expect("the node listens")
}

fn code_of(reply: &Reply) -> Option<&str> {
    reply.as_error()?.split(' ').next()
}
