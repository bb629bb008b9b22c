//! Data directories of every released format open in the current server, with nothing missing.
//!
//! `tests/fixtures/write_format.py` writes the archives. A new format needs one more row in `formats!`.
//! [`releases`] has a cluster of each release.

mod backup;
mod fixture;
mod manifest;
mod nodes;
mod outdated;
mod password;
mod probe;
mod releases;
mod rewind;

use fixture::Fixture;

macro_rules! formats {
    ($($name:ident: $directory:literal;)*) => {
        $(mod $name {
            #[tokio::test]
            async fn a_lone_node_keeps_every_value() {
                super::keeps_every_value($directory, "lone").await;
            }

            #[tokio::test]
            #[ignore = "long: three starts of a filled cluster"]
            async fn a_cluster_keeps_every_value() {
                super::keeps_every_value($directory, "cluster").await;
            }
        })*
    };
}

formats! {
    format_1: "format-1";
    format_2: "format-2";
}

async fn keeps_every_value(format: &str, name: &str) {
    let Fixture { mut nodes, mut contents, lock } = Fixture::unpack(format, name);
    nodes.start().await;
    nodes.assert_holds(&contents).await;

    nodes.change_every_key(&mut contents).await;
    nodes.assert_holds(&contents).await;

    nodes.await_one_hash_seed().await;

    // The new writes are in the log only.
    nodes.kill();
    nodes.start().await;
    nodes.assert_holds(&contents).await;

    // Now everything is in a checkpoint of the current format.
    nodes.save().await;
    nodes.stop().await;
    nodes.start().await;
    nodes.assert_holds(&contents).await;

    drop(nodes);
    drop(lock);
}
