//! Bytes on the peer port that are not those of a node.

use carousel_tests::{Raw, Server};

use super::lines_with;

#[tokio::test]
async fn garbage_is_refused_and_logged_once() {
    let mut node = Server::new(&[]);
    node.start().await;
    let port = node.info("carousel_peer_port").await.parse().unwrap();
    drop(Raw::connect(port).await.unwrap());
    let garbage: [&[u8]; 4] = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"CRSL\x0c\x00\xff\xff",
        b"CRSL\x0c\x00\x02\x00\x07\x07",
        b"CRSL\x01\x00\x00\x00",
    ];
    for bytes in garbage.iter().cycle().take(200) {
        let mut raw = Raw::connect(port).await.unwrap();
        raw.send(bytes).await;
        assert_eq!(raw.until_closed().await, b"");
    }
    assert_eq!(node.call("SET key value").await.as_str(), Some("OK"));
    node.stop().await;
    assert_eq!(lines_with(&node, "not those of a Carousel node"), 1);
    assert_eq!(lines_with(&node, "is of version 0.1.0 (peer protocol 1)"), 1);
    assert_eq!(lines_with(&node, "closed a connection to the peer port"), 2);
}
