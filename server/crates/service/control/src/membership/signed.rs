//! Calls between nodes on their client ports, signed with a password that both know. Neither side sends it. See decision 89.
//!
//! | request | reply |
//! |---|---|
//! | `CAROUSEL NODECALL` | a [`Challenge`] |
//! | `CAROUSEL NODECALL call`, with a signed [`Call`] | a signed [`Answer`] |
//!
//! A proof covers the whole message and a number of each side. So whoever answers at an address can at most pass that very call on.

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_acl::{Account, DEFAULT_USER};
use carousel_admin::control_request::ControlRequest;
use carousel_cluster::config::ClusterSecret;
use carousel_node::NodeView;
use carousel_node::password::required_password;
use carousel_peer::secret::{Key, Proof};
use carousel_protocol::Database;
use carousel_protocol::command_table::CommandId;
use carousel_runtime::random::random_bytes;
use carousel_settings::scope::REQUIREPASS;
use carousel_settings::{PasswordDigest, password_bytes};
use carousel_shard::command::OwnedCommand;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::error::{RequestError, Result};
use crate::run::Control;

/// How many answered challenges are remembered. Older ones are refused.
const ANSWERED_MAX: usize = 1024;
/// The reply to a call that proves no password of a user who may make it.
pub(super) const REFUSED: &str = "WRONGPASS this node has another password, or its user may not do that";

/// Makes a call valid once, at one process.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Challenge {
    process: u64,
    number: u64,
}

/// The challenges of this process. Only a valid call takes memory.
#[derive(Default)]
pub(crate) struct Challenges {
    issued: u64,
    answered: BTreeSet<u64>,
}

impl Challenges {
    pub(crate) fn issue(&mut self, process: u64) -> Challenge {
        self.issued += 1;
        Challenge { process, number: self.issued }
    }

    /// Whether the challenge was open.
    fn close(&mut self, number: u64) -> bool {
        let is_forgotten =
            self.answered.len() == ANSWERED_MAX && self.answered.first().is_some_and(|first| number < *first);
        if is_forgotten || number > self.issued || !self.answered.insert(number) {
            return false;
        }
        if self.answered.len() > ANSWERED_MAX {
            self.answered.pop_first();
        }
        true
    }
}

/// What a node wants of another.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Execute this `CAROUSEL` or `CLUSTER` command. A secret comes only with a reservation.
    Command(Vec<String>),
    /// This member and you keep the newer of your secrets.
    ShareSecret(carousel_protocol::NodeId),
}

/// A reply, or the text of an error reply.
pub(crate) type Answer = Result<String, String>;

/// Which exchange a message belongs to, and its direction.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Context {
    challenge: Challenge,
    nonce: [u8; 16],
    is_answer: bool,
}

impl Context {
    pub(super) fn of_call(challenge: Challenge) -> Self {
        Self { challenge, nonce: random_bytes(), is_answer: false }
    }

    pub(super) fn of_answer(self) -> Self {
        Self { is_answer: true, ..self }
    }

    /// Encrypts or decrypts the keys of a secret.
    fn mask(self, key: &Key, mut secret: ClusterSecret) -> ClusterSecret {
        for (index, bytes) in secret.keys.iter_mut().enumerate() {
            let pad = key.prove(&encode(&("mask", self, index)));
            bytes.0.iter_mut().zip(pad).for_each(|(byte, pad)| *byte ^= pad);
        }
        secret
    }
}

/// A message, with the sender's cluster secret if it gives that.
#[derive(Serialize, Deserialize)]
pub(crate) struct Signed<T> {
    context: Context,
    pub(super) message: T,
    masked_secret: ClusterSecret,
    proof: Proof,
}

impl<T: Serialize> Signed<T> {
    pub(super) fn new(key: &Key, context: Context, message: T, secret: ClusterSecret) -> Self {
        let masked_secret = context.mask(key, secret);
        let proof = key.prove(&encode(&("proof", context, &message, &masked_secret)));
        Self { context, message, masked_secret, proof }
    }

    /// The secret in a message that was signed with this key for this exchange. `None` for any other message.
    pub(super) fn open(&self, key: &Key, context: Context) -> Option<ClusterSecret> {
        let is_valid =
            key.verifies(&encode(&("proof", context, &self.message, &self.masked_secret)), &self.proof);
        is_valid.then(|| context.mask(key, self.masked_secret.clone()))
    }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(message).expect("plain data always encodes")
}

/// A password that a node proves and accepts.
pub(super) struct Credential {
    pub(super) key: Key,
    /// Whose rights a caller gets with it. `None` if that user is off, or has another password.
    account: Option<Arc<Account>>,
}

/// A node's credentials. One that needs no password, or knows none, has the empty password.
pub(super) fn credentials(view: &NodeView) -> Vec<Credential> {
    let settings = view.settings();
    let table = view.acl.table.load();
    // A member may need the password of an edited line to reach the majority that makes it count.
    let edited = settings.line_password.clone().filter(|_| view.lasting().is_edited(REQUIREPASS));
    let known = [
        required_password(&settings, &table).cloned(),
        PasswordDigest::of_text(&settings.requirepass),
        edited,
    ];
    let mut digests = Vec::from_iter(known.into_iter().flatten());
    digests.dedup();
    let credential =
        |digest: &PasswordDigest, account| Credential { key: Key::new(digest.node_key.as_bytes()), account };
    let default = Some(table.default_user().clone()).filter(|account| account.user.is_enabled);
    let if_open = default.clone().filter(|_| view.is_open());
    let mut all = Vec::from_iter(digests.iter().map(|digest| credential(digest, default.clone())));
    if let Some(digest) = PasswordDigest::of_text(&settings.masterauth) {
        let name = if settings.masteruser.is_empty() {
            DEFAULT_USER.into()
        } else {
            password_bytes(&settings.masteruser)
        };
        let account = view.authenticate(&table, &name, &password_bytes(&settings.masterauth));
        all.push(credential(&digest, account.cloned().or(if_open.clone())));
    }
    if all.is_empty() || if_open.is_some() {
        all.push(credential(&PasswordDigest::of(b""), if_open));
    }
    all
}

impl Call {
    /// The command that the caller's user must be allowed. `None` if it is none that nodes send.
    fn command(&self) -> Option<OwnedCommand> {
        let words: Vec<&[u8]> = match self {
            Self::Command(words) => words.iter().map(String::as_bytes).collect(),
            Self::ShareSecret(_) => vec![b"CAROUSEL", b"ADDNODE", b""],
        };
        let id = match words[..] {
            [b"CAROUSEL", b"PROBE" | b"RESERVE" | b"SETASIDE" | b"ADDNODE" | b"CREATE", ..] => {
                CommandId::Carousel
            }
            [b"CLUSTER", b"SETSLOT", _, _, _] => CommandId::Cluster,
            _ => return None,
        };
        Some(OwnedCommand::new(id.spec(), Database::MAIN, &words))
    }
}

impl Control {
    /// The future is boxed, because it answers a request in turn.
    pub(crate) fn answer_node_call<'a>(
        self: &'a Arc<Self>,
        text: &'a str,
    ) -> BoxFuture<'a, Result<Signed<Answer>>> {
        async move {
            let refused = || RequestError::Reply(REFUSED.into());
            let call: Signed<Call> = serde_json::from_str(text).map_err(|_| refused())?;
            let command = call.message.command().ok_or_else(refused)?;
            let context = Context { is_answer: false, ..call.context };
            let admit = |Credential { key, account }| {
                let secret = call.open(&key, context)?;
                account?.user.check(command.spec, command.argv(), command.database).ok()?;
                Some((key, secret))
            };
            let Some((key, secret)) = credentials(&self.view).into_iter().find_map(admit) else {
                self.view.log_refused_node();
                return Err(refused());
            };
            if context.challenge.process != self.process
                || !self.challenges.lock().close(context.challenge.number)
            {
                return Err(refused());
            }
            let mut own_secret = ClusterSecret::default();
            let answer = match call.message {
                Call::ShareSecret(member) => {
                    own_secret = self.share_secret(member, secret).await;
                    Ok(String::new())
                }
                Call::Command(_) => {
                    self.answer_command(&command, secret).await.map_err(|error| error.to_string())
                }
            };
            Ok(Signed::new(&key, context.of_answer(), answer, own_secret))
        }
        .boxed()
    }

    async fn answer_command(
        self: &Arc<Self>,
        command: &OwnedCommand,
        secret: ClusterSecret,
    ) -> Result<String> {
        let request = ControlRequest::parse(command.spec, command.argv()).map_err(RequestError::Reply)?;
        let is_reservation = matches!(request, ControlRequest::Reserve { ms: 1.., .. });
        let reply = self.clone().answer(request).await?;
        if is_reservation {
            self.hold_secret_as_newcomer(secret).await;
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use carousel_cluster::config::SecretKey;

    use super::*;

    #[test]
    fn a_message_opens_only_unchanged_with_its_key_and_in_its_exchange() {
        let key = Key::new(b"password");
        let mut challenges = Challenges::default();
        let context = Context::of_call(challenges.issue(1));
        let secret = ClusterSecret { keys: vec![SecretKey([7; 32]), SecretKey([7; 32])], version: 3 };
        let mut signed = Signed::new(&key, context, "message", secret.clone());
        assert_eq!(signed.open(&key, context), Some(secret.clone()));
        let masked = &signed.masked_secret.keys;
        assert!(masked[0] != secret.keys[0] && masked[0] != masked[1]);
        assert_eq!(signed.open(&Key::new(b"other"), context), None);
        assert_eq!(signed.open(&key, context.of_answer()), None);
        assert_eq!(signed.open(&key, Context { challenge: challenges.issue(1), ..context }), None);
        signed.message = "another";
        assert_eq!(signed.open(&key, context), None);
    }

    #[test]
    fn a_challenge_is_answered_once() {
        let mut challenges = Challenges::default();
        assert!(!challenges.close(1));
        let numbers = Vec::from_iter((0..2 * ANSWERED_MAX).map(|_| challenges.issue(1).number));
        assert!(numbers.iter().all(|number| challenges.close(*number)));
        assert!(!numbers.iter().any(|number| challenges.close(*number)));
        assert_eq!(challenges.answered.len(), ANSWERED_MAX);
    }
}
