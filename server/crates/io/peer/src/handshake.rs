//! What follows the hello on every peer connection: both sides prove the secret, and the listener accepts or refuses.
//!
//! | sender | message | when |
//! |---|---|---|
//! | dialler | hello | always |
//! | listener | `Reply::Challenge` | both have a secret |
//! | dialler | `Response` | after a challenge |
//! | listener | `Reply::Accepted` or `Reply::Refused` | always |
//!
//! Each message is a `u16` length, little endian, and a body in postcard. A proof covers the sender's role, the hello and a
//! nonce of each side, so it is valid in no other handshake and not for the other role. The dialler proves first, so a stranger
//! who connects gets nothing to test guesses against.

use std::io;

use carousel_cluster::config::PEER_VERSION_MIN;
use carousel_protocol::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::hello::Hello;
use super::secret::{Guard, Key, Nonce, Proof, Shown};

/// No message of a handshake is longer.
const MESSAGE_BYTES_MAX: usize = 128;

/// A proof covers the hello as if it named this version, whichever it names.
const PROOF_VERSION: u16 = 2;

#[derive(Debug, Serialize, Deserialize)]
enum Reply {
    Challenge(Nonce),
    Accepted {
        /// Present after a challenge.
        proof: Option<Proof>,
        /// The listener knows that all members have the secret.
        is_complete: bool,
    },
    Refused(Refusal),
}

#[derive(Debug, Serialize, Deserialize)]
struct Response {
    nonce: Nonce,
    proof: Proof,
}

#[derive(Debug, Serialize, Deserialize)]
enum Refusal {
    /// This node listens here, not the one that the hello names.
    WrongNode(NodeId),
    SecretRequired,
    WrongSecret,
    NeedsTls,
}

#[derive(Clone, Copy, Serialize)]
enum Role {
    Dialler,
    Listener { is_complete: bool },
}

/// How the secrets of two nodes differ. The text follows the other node's address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SecretMismatch {
    /// Both have one.
    #[error(
        "has a different cluster secret: give all nodes the same password, and the same cluster-secret-file if any has one"
    )]
    Different,
    /// Only this node has one.
    #[error(
        "has no cluster secret, but this node requires one: give it the same password, and the same cluster-secret-file if this node has one"
    )]
    MissingThere,
    /// Only the other node has one.
    #[error(
        "requires a cluster secret, but this node has none: give it the cluster's password, and its cluster-secret-file if it has one"
    )]
    MissingHere,
}

/// The handshake did not succeed.
#[derive(Debug)]
pub enum HandshakeError {
    /// The secrets differ.
    Secret(SecretMismatch),
    /// The listener accepts only TLS.
    NeedsTls,
    /// This node answered instead of the one meant.
    WrongNode(NodeId),
    /// The connection failed. The kind is [`io::ErrorKind::InvalidData`] if the other side sent garbage.
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The dialler's side, including the hello. Returns whether the listener proved the secret.
pub async fn introduce<S>(stream: &mut S, hello: &Hello, guard: &Guard) -> Result<bool, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let secret = guard.secret();
    introduce_as(stream, PEER_VERSION_MIN, hello, guard, secret.as_ref().map(|secret| &secret.keys()[0]))
        .await
}

/// [`introduce`] for a member of a cluster that uses this peer protocol. A build that does not speak it refuses the connection.
/// `key` is the one of the guard's secrets to prove.
pub(super) async fn introduce_as<S>(
    stream: &mut S,
    version: u16,
    hello: &Hello,
    guard: &Guard,
    key: Option<&Key>,
) -> Result<bool, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    stream.write_all(&hello.encode_as(version)).await?;
    let mut reply = receive(stream).await?;
    let mut challenged = None;
    if let (Reply::Challenge(theirs), Some(secret)) = (&reply, key) {
        let nonces = [*theirs, guard.nonce()];
        let proof = secret.prove(&transcript(Role::Dialler, hello, &nonces));
        send(stream, &Response { nonce: nonces[1], proof }).await?;
        challenged = Some((secret, nonces));
        reply = receive(stream).await?;
    }
    let mismatch = |mismatch| Err(HandshakeError::Secret(mismatch));
    let shown = match (reply, challenged) {
        (Reply::Accepted { proof, is_complete }, Some((secret, nonces))) => {
            let message = transcript(Role::Listener { is_complete }, hello, &nonces);
            if !proof.is_some_and(|proof| secret.verifies(&message, &proof)) {
                return mismatch(SecretMismatch::Different);
            }
            Some(if is_complete { Shown::SecretOfAll } else { Shown::Secret })
        }
        (Reply::Accepted { .. }, None) if guard.is_required() => {
            return mismatch(SecretMismatch::MissingThere);
        }
        (Reply::Accepted { .. }, None) => None,
        (Reply::Refused(Refusal::WrongNode(node)), _) => return Err(HandshakeError::WrongNode(node)),
        (Reply::Refused(Refusal::SecretRequired), _) => return mismatch(SecretMismatch::MissingHere),
        (Reply::Refused(Refusal::WrongSecret), _) => return mismatch(SecretMismatch::Different),
        (Reply::Refused(Refusal::NeedsTls), _) => return Err(HandshakeError::NeedsTls),
        (Reply::Challenge(_), _) => return Err(garbage().into()),
    };
    if let Some(peer) = hello.callee() {
        guard.note(peer, shown);
    }
    Ok(shown.is_some())
}

/// The listener's side, after the hello. Returns whether the dialler proved the secret.
///
/// `on_admitted` is called once the dialler has passed the guard, even if it means another node than `me`.
pub async fn admit<S>(
    stream: &mut S,
    hello: &Hello,
    me: NodeId,
    guard: &Guard,
    on_admitted: impl FnOnce(),
) -> Result<bool, HandshakeError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let is_complete = guard.is_complete();
    let proof = match guard.secret().filter(|_| hello.has_secret()) {
        Some(secret) => {
            let ours = guard.nonce();
            send(stream, &Reply::Challenge(ours)).await?;
            let response: Response = receive(stream).await?;
            let nonces = [ours, response.nonce];
            let message = transcript(Role::Dialler, hello, &nonces);
            let Some(key) = secret.keys().iter().find(|key| key.verifies(&message, &response.proof)) else {
                let _ = send(stream, &Reply::Refused(Refusal::WrongSecret)).await;
                return Err(HandshakeError::Secret(SecretMismatch::Different));
            };
            Some(key.prove(&transcript(Role::Listener { is_complete }, hello, &nonces)))
        }
        None if guard.is_required() => {
            let _ = send(stream, &Reply::Refused(Refusal::SecretRequired)).await;
            return Err(HandshakeError::Secret(SecretMismatch::MissingThere));
        }
        None => None,
    };
    guard.note(hello.caller(), proof.map(|_| Shown::Secret));
    on_admitted();
    if hello.callee().is_some_and(|meant| meant != me) {
        send(stream, &Reply::Refused(Refusal::WrongNode(me))).await?;
        return Err(HandshakeError::WrongNode(me));
    }
    send(stream, &Reply::Accepted { proof, is_complete }).await?;
    Ok(proof.is_some())
}

/// The listener's answer to a hello in plain text, if it accepts only TLS.
pub(super) async fn demand_tls(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    send(stream, &Reply::Refused(Refusal::NeedsTls)).await
}

/// What a proof covers. The listener's nonce comes first.
fn transcript(role: Role, hello: &Hello, nonces: &[Nonce; 2]) -> Vec<u8> {
    postcard::to_stdvec(&(role, nonces, hello.encode_as(PROOF_VERSION))).expect("plain data always encodes")
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let body = postcard::to_stdvec(message).expect("plain data always encodes");
    stream.write_all(&[&(body.len() as u16).to_le_bytes()[..], &body].concat()).await
}

/// Reads one message and no byte more.
async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut body = [0; MESSAGE_BYTES_MAX];
    let body = body.get_mut(..stream.read_u16_le().await?.into()).ok_or_else(garbage)?;
    stream.read_exact(body).await?;
    match postcard::take_from_bytes(body) {
        Ok((message, [])) => Ok(message),
        Ok(_) | Err(_) => Err(garbage()),
    }
}

fn garbage() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the handshake is not that of a Carousel node")
}

#[cfg(test)]
mod tests;
