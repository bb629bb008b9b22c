//! One call to another node's client port.

use std::time::Duration;

use carousel_admin::control_request::NODE_CALL;
use carousel_cluster::config::ClusterSecret;
use carousel_protocol::resp::{Reply, encode_request, parse_reply};
use carousel_tls::{ControlStream, NEEDS_TLS, explain};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::membership::access::Access;
use crate::membership::error::CallError;
use crate::membership::signed::{Answer, Call, Context, REFUSED, Signed};

/// More than any answer; the longest lists the nodes of a new cluster.
const REPLY_BYTES_MAX: usize = 1024 * 1024;

/// What a call has brought.
pub(super) struct Outcome {
    /// An error reply is [`Reply::Error`].
    pub(super) reply: Reply,
    /// The other node's, if it has given it.
    pub(super) secret: ClusterSecret,
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        Self { reply, secret: ClusterSecret::default() }
    }
}

/// Sends a command, and returns its reply.
///
/// # Errors
/// What is wrong with that address.
pub(crate) async fn call_within(
    address: &str,
    access: &Access,
    words: &[&str],
    timeout: Duration,
) -> Result<Reply, CallError> {
    let call = Call::Command(words.iter().map(|word| word.to_string()).collect());
    Ok(send(address, access, call, ClusterSecret::default(), timeout).await?.reply)
}

/// Makes a call, and gives the secret with it. The other node must have proved the password before, unless the secret is empty.
pub(super) async fn send(
    address: &str,
    access: &Access,
    call: Call,
    secret: ClusterSecret,
    timeout: Duration,
) -> Result<Outcome, CallError> {
    let use_tls = access.settings.calls_over_tls();
    let talk = async {
        let mut line = Line::open(address, access, use_tls).await?;
        let mut challenge = line.ask_for_challenge().await?;
        // The operator may have named a TLS port.
        if challenge.as_error() == Some(NEEDS_TLS) && !use_tls && access.tls.outgoing().is_ok() {
            line = Line::open(address, access, true).await?;
            challenge = line.ask_for_challenge().await?;
        }
        match challenge {
            Reply::Bulk(challenge) => line.call_signed(access, &challenge, call, secret).await,
            Reply::Error(text) if lacks_signed_calls(&text) => {
                Err(CallError::Outdated { address: address.into() })
            }
            Reply::Error(text) => Ok(Reply::Error(text).into()),
            other => Err(CallError::ForeignReply { address: address.into(), other }),
        }
    };
    tokio::time::timeout(timeout, talk).await.map_err(|_| {
        let hint = if use_tls { " over TLS: check that this is its tls-port" } else { "" };
        CallError::Timeout { address: address.into(), seconds: timeout.as_secs(), hint }
    })?
}

/// Whether this error, as the reply to the request for a challenge, is that of a version without signed calls.
fn lacks_signed_calls(text: &str) -> bool {
    text.starts_with("ERR unknown subcommand") || text.starts_with("NOAUTH")
}

fn request(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_request(&mut bytes, args);
    bytes
}

/// A connection to another node's client port.
struct Line<'a> {
    address: &'a str,
    stream: ControlStream,
    unread: Vec<u8>,
}

impl<'a> Line<'a> {
    async fn open(address: &'a str, access: &Access, use_tls: bool) -> Result<Self, CallError> {
        Ok(Self { address, stream: access.connect(address, use_tls).await?, unread: Vec::new() })
    }

    async fn ask_for_challenge(&mut self) -> Result<Reply, CallError> {
        self.ask(&request(&[b"CAROUSEL", NODE_CALL.as_bytes()])).await
    }

    /// Tries each key. A refused call leaves its challenge open.
    async fn call_signed(
        &mut self,
        access: &Access,
        challenge: &[u8],
        call: Call,
        secret: ClusterSecret,
    ) -> Result<Outcome, CallError> {
        let address = self.address;
        let garbled = |error: serde_json::Error| CallError::Incompatible {
            address: address.into(),
            why: error.to_string(),
        };
        let challenge = serde_json::from_slice(challenge).map_err(garbled)?;
        for key in &access.keys {
            let context = Context::of_call(challenge);
            let signed =
                serde_json::to_vec(&Signed::new(key, context, &call, secret.clone())).map_err(garbled)?;
            let answer: Signed<Answer> =
                match self.ask(&request(&[b"CAROUSEL", NODE_CALL.as_bytes(), &signed])).await? {
                    Reply::Bulk(answer) => serde_json::from_slice(&answer).map_err(garbled)?,
                    Reply::Error(text) if text == REFUSED => continue,
                    Reply::Error(text) => return Ok(Reply::Error(text).into()),
                    other => return Err(CallError::ForeignReply { address: address.into(), other }),
                };
            let Some(secret) = answer.open(key, context.of_answer()) else { break };
            let reply = answer.message.map_or_else(Reply::Error, |text| Reply::Bulk(text.into_bytes()));
            return Ok(Outcome { reply, secret });
        }
        Ok(Reply::Error(REFUSED.into()).into())
    }

    async fn ask(&mut self, request: &[u8]) -> Result<Reply, CallError> {
        let address = self.address;
        let broken = |error: std::io::Error| match error.kind() {
            // In TLS 1.3, a refusal of this node's certificate arrives after the handshake.
            std::io::ErrorKind::InvalidData => {
                CallError::Tls { address: address.into(), why: explain(&error) }
            }
            _ => CallError::Broken { address: address.into(), error },
        };
        self.stream.write_all(request).await.map_err(broken)?;
        self.stream.flush().await.map_err(broken)?;
        loop {
            let parsed = parse_reply(&self.unread)
                .map_err(|error| CallError::NotResp { address: address.into(), error })?;
            if let Some((reply, used)) = parsed {
                self.unread.drain(..used);
                return Ok(reply);
            }
            if self.unread.len() > REPLY_BYTES_MAX {
                return Err(CallError::Endless { address: address.into() });
            }
            if self.stream.read_buf(&mut self.unread).await.map_err(broken)? == 0 {
                return Err(CallError::Closed { address: address.into() });
            }
        }
    }
}
