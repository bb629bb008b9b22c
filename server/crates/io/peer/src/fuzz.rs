//! Entry points for the fuzz target `peer`, which cannot reach the private decoders.

use carousel_protocol::NodeId;
use futures::executor::block_on;
use tokio::io::{join, sink};

use super::frame::{put_frame, read_frame};
use super::handshake::{admit, introduce};
use super::hello::{Hello, RpcHello};
use super::secret::{Guard, Secret};

const ME: NodeId = NodeId([1; 20]);

/// A node without a secret, and one that requires a secret which the input cannot know.
fn guards() -> [Guard; 2] {
    let strict = Guard::new(Some(Secret::new(b"unknown")));
    strict.require();
    [Guard::new(None), strict]
}

/// The bytes as all that a dialler sends.
///
/// # Panics
/// If they pass without the secret, or change when they are decoded and encoded.
pub fn from_dialler(bytes: &[u8]) {
    let Ok(Some((hello, length))) = Hello::decode(bytes) else { return };
    let again = hello.encode();
    assert_eq!(Hello::decode(&again), Ok(Some((hello.clone(), again.len()))));
    let mut rest = &bytes[length..];
    for guard in guards() {
        let admitted =
            block_on(admit(&mut join(rest, sink()), &hello, ME, &guard, || assert!(!guard.is_required())));
        assert!(!matches!(admitted, Ok(true)));
    }
    let whole = rest;
    let mut frames = Vec::new();
    while let Ok(Some((call, body))) = block_on(read_frame(&mut rest)) {
        put_frame(&mut frames, call, &body);
    }
    assert!(whole.starts_with(&frames));
}

/// The bytes as a listener's side of the handshake.
///
/// # Panics
/// If they pass without the secret.
pub fn from_listener(bytes: &[u8]) {
    for guard in guards() {
        let hello = Hello::Rpc(RpcHello { has_secret: guard.is_required(), ..RpcHello::new(ME, None) });
        if let Ok(is_proven) = block_on(introduce(&mut join(bytes, sink()), &hello, &guard)) {
            assert!(!is_proven && !guard.is_required());
        }
    }
}
