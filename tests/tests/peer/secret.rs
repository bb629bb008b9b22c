//! `cluster-secret-file`.

use carousel_tests::cluster::{admin, try_admin};
use carousel_tests::wait::same;
use carousel_tests::{Cluster, Load, Server, eventually, keys};
use tempfile::NamedTempFile;

use super::lines_with;

fn secret_file(content: &str) -> NamedTempFile {
    let file = NamedTempFile::with_prefix("a name with spaces").unwrap();
    std::fs::write(&file, content).unwrap();
    file
}

fn use_secret(node: &mut Server, file: &NamedTempFile) {
    node.set("cluster-secret-file", file.path().to_str().unwrap());
}

#[tokio::test]
#[ignore = "long: rolling restarts"]
async fn a_secret_file_is_introduced_by_a_rolling_restart_and_then_required_of_newcomers() {
    let secret = secret_file("correct horse\n");
    let mut cluster = Cluster::create(3).await;
    let load = Load::start(&cluster, 2).await;
    for index in 0..3 {
        use_secret(&mut cluster.nodes[index], &secret);
        cluster.nodes[index].restart().await;
        cluster.settled().await;
        load.await_progress().await;
    }
    for node in &cluster.nodes {
        assert_eq!(lines_with(node, "cluster-secret-file"), 0, "no connection was refused");
    }
    load.await_progress().await;
    load.stop().await.assert_nothing_lost(&cluster).await;

    let mut new = Server::new(&[]);
    new.start().await;
    let said = try_admin(&cluster.nodes[0], &["add-node", &new.address()]).await;
    assert!(said.fault().contains("has no cluster secret"), "{said:?}");
    use_secret(&mut new, &secret);
    new.restart().await;
    admin(&cluster.nodes[0], &["add-node", &new.address()]).await;
    cluster.nodes.push(new);
    cluster.settled().await;
}

#[tokio::test]
async fn a_member_without_the_secret_file_stays_out_after_a_restart_of_all() {
    let secret = secret_file("correct horse\n");
    let mut nodes = Vec::from_iter((0..3).map(|_| Server::new(&[])));
    nodes.iter_mut().for_each(|node| use_secret(node, &secret));
    let mut cluster = Cluster::create_from(nodes).await;

    // All restart, so only their disks remember that the secret is required.
    cluster.kill_all();
    cluster.nodes[2].set("cluster-secret-file", "");
    cluster.start_all().await;
    cluster.nodes[2].await_log("requires a cluster secret, but this node has none").await;
    cluster.nodes[0].await_log("has no cluster secret, but this node requires one").await;
    eventually("the node without the secret is unreachable", async || {
        same(cluster.status().await.nodes.iter().filter(|node| !node.reachable).count(), 1)
    })
    .await;
    use_secret(&mut cluster.nodes[2], &secret);
    cluster.nodes[2].crash_and_restart().await;
    cluster.settled().await;
}

#[tokio::test]
async fn a_node_with_another_secret_or_none_cannot_be_added() {
    let (right, wrong, without_newline) =
        (secret_file("right\n"), secret_file("wrong\n"), secret_file("right"));
    let mut first = Server::new(&[]);
    use_secret(&mut first, &right);
    let mut cluster = Cluster::create_from(vec![first]).await;
    keys::write(&cluster, 100).await;

    let mut new = Server::new(&[]);
    new.start().await;
    let said = try_admin(&cluster.nodes[0], &["add-node", &new.address()]).await;
    assert!(said.fault().contains("has no cluster secret"), "{said:?}");
    use_secret(&mut new, &wrong);
    new.restart().await;
    for _ in 0..3 {
        let said = try_admin(&cluster.nodes[0], &["add-node", &new.address()]).await;
        assert!(said.fault().contains("has a different cluster secret"), "{said:?}");
    }
    new.await_log("has a different cluster secret").await;
    assert_eq!(lines_with(&new, "has a different cluster secret"), 1);
    assert_eq!(cluster.status().await.nodes.len(), 1);

    use_secret(&mut new, &without_newline);
    new.restart().await;
    admin(&cluster.nodes[0], &["add-node", &new.address()]).await;
    cluster.nodes.push(new);
    assert_eq!(cluster.status().await.nodes.len(), 2);
    keys::assert_right(&cluster, 100).await;
}

#[tokio::test]
async fn a_file_without_a_secret_stops_the_start() {
    let empty = secret_file("\n");
    let missing = empty.path().with_extension("missing");
    for (path, fault) in [(empty.path(), "is empty"), (&missing, "cannot read")] {
        let (status, printed) =
            Server::new(&[("cluster-secret-file", path.to_str().unwrap())]).start_in_vain().await;
        assert!(!status.success());
        assert!(printed.lines().count() == 1 && printed.contains(fault), "{printed}");
    }
}
