//! Both sides of the handshake against each other, and against a side that lacks the secret.

use tokio::io::duplex;

use super::*;
use crate::HELLO_TIMEOUT;
use crate::hello::{RpcHello, read_hello};
use crate::secret::Secret;

const LISTENER: NodeId = NodeId([1; 20]);
const DIALLER: NodeId = NodeId([2; 20]);

fn optional(secret: &str) -> Guard {
    Guard::new(Some(Secret::new(secret.as_bytes())))
}

fn required(secret: &str) -> Guard {
    let guard = optional(secret);
    guard.require();
    guard
}

fn hello(has_secret: bool) -> Hello {
    Hello::Rpc(RpcHello { has_secret, ..RpcHello::new(DIALLER, Some(LISTENER)) })
}

/// Whether the secret was proved, or how the secrets differ. `Err(None)` is any other failure.
type Outcome = Result<bool, Option<SecretMismatch>>;

fn outcome(result: Result<bool, HandshakeError>) -> Outcome {
    result.map_err(|error| match error {
        HandshakeError::Secret(mismatch) => Some(mismatch),
        HandshakeError::WrongNode(_) | HandshakeError::NeedsTls | HandshakeError::Io(_) => None,
    })
}

async fn listen(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), guard: &Guard) -> Outcome {
    let hello = read_hello(stream, HELLO_TIMEOUT).await.unwrap();
    let mut is_admitted = false;
    let result = outcome(admit(stream, &hello, LISTENER, guard, || is_admitted = true).await);
    assert_eq!(is_admitted, result.is_ok());
    result
}

async fn shake(dialler: &Guard, listener: &Guard) -> (Outcome, Outcome) {
    let ((mut near, mut far), hello) = (duplex(1024), hello(dialler.secret().is_some()));
    let (dialled, listened) = tokio::join!(introduce(&mut near, &hello, dialler), listen(&mut far, listener));
    (outcome(dialled), listened)
}

#[tokio::test]
async fn each_pair_of_settings_has_its_outcome() {
    use SecretMismatch::{Different, MissingHere, MissingThere};
    let none = || Guard::new(None);
    for (row, (dialler, listener, expected)) in [
        (none(), none(), (Ok(false), Ok(false))),
        (optional("a"), none(), (Ok(false), Ok(false))),
        (none(), optional("a"), (Ok(false), Ok(false))),
        (optional("a"), required("a"), (Ok(true), Ok(true))),
        (required("a"), optional("a"), (Ok(true), Ok(true))),
        (optional("a"), optional("b"), (Err(Some(Different)), Err(Some(Different)))),
        (none(), required("a"), (Err(Some(MissingHere)), Err(Some(MissingThere)))),
        (required("a"), none(), (Err(Some(MissingThere)), Ok(false))),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(shake(&dialler, &listener).await, expected, "row {row}");
    }
}

#[tokio::test]
async fn a_guard_knows_what_each_peer_showed_last() {
    let dialler = optional("a");
    let listener = optional("a");
    listener.note_complete();
    assert_eq!(shake(&dialler, &listener).await, (Ok(true), Ok(true)));
    assert_eq!(dialler.shown().borrow().get(&LISTENER), Some(&Shown::SecretOfAll));
    assert_eq!(listener.shown().borrow().get(&DIALLER), Some(&Shown::Secret));
    assert_eq!(shake(&Guard::new(None), &listener).await, (Ok(false), Ok(false)));
    assert!(listener.shown().borrow().is_empty());
}

/// Relays one good handshake, and returns its messages after the hello.
async fn record(dialler: &Guard, listener: &Guard) -> (Reply, Response, Reply) {
    let (mut near, mut left) = duplex(1024);
    let (mut right, mut far) = duplex(1024);
    let relay = async {
        let hello = read_hello(&mut left, HELLO_TIMEOUT).await.unwrap();
        right.write_all(&hello.encode()).await.unwrap();
        let challenge: Reply = receive(&mut right).await.unwrap();
        send(&mut left, &challenge).await.unwrap();
        let response: Response = receive(&mut left).await.unwrap();
        send(&mut right, &response).await.unwrap();
        let accepted: Reply = receive(&mut right).await.unwrap();
        send(&mut left, &accepted).await.unwrap();
        (challenge, response, accepted)
    };
    let hello = hello(true);
    let (dialled, listened, messages) =
        tokio::join!(introduce(&mut near, &hello, dialler), listen(&mut far, listener), relay);
    assert_eq!((outcome(dialled), listened), (Ok(true), Ok(true)));
    messages
}

#[tokio::test]
async fn a_recorded_handshake_convinces_neither_side() {
    let dialler = required("a");
    let listener = required("a");
    let (challenge, response, accepted) = record(&dialler, &listener).await;

    let (mut near, mut far) = duplex(1024);
    near.write_all(&hello(true).encode()).await.unwrap();
    send(&mut near, &response).await.unwrap();
    assert_eq!(listen(&mut far, &listener).await, Err(Some(SecretMismatch::Different)));

    let (mut near, mut far) = duplex(1024);
    send(&mut far, &challenge).await.unwrap();
    send(&mut far, &accepted).await.unwrap();
    let dialled = introduce(&mut near, &hello(true), &dialler).await;
    assert_eq!(outcome(dialled), Err(Some(SecretMismatch::Different)));
}

#[tokio::test]
async fn a_dialler_accepts_neither_its_own_proof_nor_a_missing_one() {
    for is_reflected in [true, false] {
        let ((mut near, mut far), hello, guard) = (duplex(1024), hello(true), optional("a"));
        let mirror = async {
            read_hello(&mut far, HELLO_TIMEOUT).await.unwrap();
            send(&mut far, &Reply::Challenge([7; 32])).await.unwrap();
            let response: Response = receive(&mut far).await.unwrap();
            let proof = is_reflected.then_some(response.proof);
            send(&mut far, &Reply::Accepted { proof, is_complete: false }).await.unwrap();
        };
        let (dialled, ()) = tokio::join!(introduce(&mut near, &hello, &guard), mirror);
        assert_eq!(outcome(dialled), Err(Some(SecretMismatch::Different)));
    }
}
