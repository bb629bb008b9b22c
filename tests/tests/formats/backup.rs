//! A backup of every released version restores, with nothing missing.
//!
//! A fixture is what `cluster-admin backup` wrote of a lone node after `cluster-admin cli < commands.txt`.

use carousel_protocol::resp::Reply;
use carousel_tests::Server;
use carousel_tests::cluster::admin;

/// All strings and numbers of a reply, separated by spaces.
fn words(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => items.iter().map(words).collect::<Vec<_>>().join(" "),
        Reply::Integer(number) => number.to_string(),
        Reply::Null => "nil".into(),
        other => other.as_str().map_or_else(|| format!("{other:?}"), String::from),
    }
}

#[tokio::test]
async fn a_backup_of_version_1_restores_every_value() {
    let node = Server::start_new(&[]).await;
    let said = admin(&node, &["restore", concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/backup-1")]).await;
    assert!(
        said.contains("restored 8 keys and 1 function library") && said.contains("1 key that had"),
        "{said}"
    );
    let mut raw = node.raw().await;
    for (request, expected) in [
        ("FCALL hello 0", "hello"),
        ("MGET text lasting expired", "hello 7 nil"),
        ("PEXPIRETIME lasting", "4000000000000"),
        ("LRANGE list 0 -1", "a b c"),
        ("SORT set", "1 2 3"),
        ("ZRANGE sorted 0 -1 WITHSCORES", "a 1.5 b inf"),
        ("HMGET hash a b", "1 2"),
        ("HPEXPIRETIME hash FIELDS 2 a b", "4000000000000 -1"),
        ("XRANGE stream - +", "1-1 n 1"),
        ("XPENDING stream group", "1 1-1 1-1 reader 1"),
        ("SELECT 5", "OK"),
        // The saved revision ends in 2. The restore takes one to raise it, and one for the key.
        ("CO.GET {app} PREFIX", "4000000000000004 {app}config 4000000000000004 4000000000000004 nil v1"),
    ] {
        assert_eq!(words(&raw.call(request).await), expected, "{request}");
    }
}
