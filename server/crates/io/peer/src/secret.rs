//! The secret that the members of a cluster share, and whether a node insists on it.
//!
//! The members of a running cluster get a secret one after another, so a member that has it must accept members that do not have it yet. That
//! ends for good once all members have proved it. See `docs/decisions/0029-peers-prove-a-shared-secret.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use carousel_cluster::config::SecretKey;
use carousel_protocol::NodeId;
use carousel_protocol::text::{Quotes, find_odd_space};
use carousel_tls::SharedTls;
use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use super::log_limit::LogLimit;

/// A longer file is not a secret but a wrong path.
const SECRET_BYTES_MAX: usize = 4096;

/// A number that is used in one handshake only and cannot be predicted.
pub(super) type Nonce = [u8; 32];
/// An HMAC-SHA256.
pub type Proof = [u8; 32];

/// Bytes that two nodes share, and prove to each other.
#[derive(Clone)]
pub struct Key(Hmac<Sha256>);

/// The keys that a node accepts: at least one.
#[derive(Clone)]
pub struct Secret(Arc<[Key]>);

impl Secret {
    /// Reads the files that the settings name; `None` if they name none.
    ///
    /// # Errors
    /// One line for the operator.
    pub fn from_settings(path: &str, second_path: &str) -> Result<Option<Self>, String> {
        match (Key::read("cluster-secret-file", path)?, Key::read("cluster-second-secret-file", second_path)?)
        {
            (None, None) => Ok(None),
            (None, Some(_)) => Err("cluster-second-secret-file needs cluster-secret-file".into()),
            (first, second) => Ok(Some(Self(first.into_iter().chain(second).collect()))),
        }
    }

    /// A single secret.
    pub fn new(bytes: &[u8]) -> Self {
        Self([Key::new(bytes)].into())
    }

    /// In the order in which a dialler tries them.
    pub(super) fn keys(&self) -> &[Key] {
        &self.0
    }
}

impl Key {
    /// Line ends at the end of the file are ignored.
    fn read(setting: &str, path: &str) -> Result<Option<Self>, String> {
        if path.is_empty() {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(SECRET_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| format!("cannot read {setting} {path}: {error}"))?;
        if bytes.len() > SECRET_BYTES_MAX {
            return Err(format!("{setting} {path} is longer than {SECRET_BYTES_MAX} bytes: check the path"));
        }
        while bytes.pop_if(|last| matches!(last, b'\n' | b'\r')).is_some() {}
        if bytes.trim_ascii().is_empty() {
            return Err(format!("{setting} {path} is empty: write the cluster's secret into it"));
        }
        // Removing it would change the secret of a cluster whose members all have this file.
        if let Some(extra) = added_by_editor(&bytes) {
            tracing::warn!(
                "{setting} {path} contains {extra}, which is a part of the secret. Members whose file lacks it \
                 cannot connect: give all members the same bytes"
            );
        }
        Ok(Some(Self::new(&bytes)))
    }

    pub fn new(bytes: &[u8]) -> Self {
        Self(Hmac::new_from_slice(bytes).expect("HMAC takes keys of any length"))
    }

    pub fn prove(&self, message: &[u8]) -> Proof {
        self.0.clone().chain_update(message).finalize().into_bytes().into()
    }

    /// Compares in constant time.
    pub fn verifies(&self, message: &[u8], proof: &Proof) -> bool {
        self.0.clone().chain_update(message).verify_slice(proof).is_ok()
    }
}

/// Names what is in a secret but invisible in an editor.
fn added_by_editor(secret: &[u8]) -> Option<String> {
    match secret {
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => Some("the byte order mark of UTF-16".into()),
        [1..0x80, 0, 1..0x80, 0, ..] | [0, 1..0x80, 0, 1..0x80, ..] => {
            Some("NUL bytes, as UTF-16 does".into())
        }
        // Random bytes are a good secret.
        _ if std::str::from_utf8(secret).is_err() => None,
        _ if secret.contains(&b'\r') => Some("a carriage return between its lines".into()),
        _ => find_odd_space(secret, Quotes::Ignore),
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret(..)")
    }
}

/// What a peer showed in its last handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shown {
    /// It has the secret.
    Secret,
    /// It has the secret, and knows that all members have it.
    SecretOfAll,
}

/// A node's keys, by their origin.
struct Keys {
    of_cluster: Vec<Key>,
    of_files: Option<Secret>,
}

impl Keys {
    fn all(&self) -> Option<Secret> {
        let of_files = self.of_files.iter().flat_map(Secret::keys);
        let all: Arc<[Key]> = self.of_cluster.iter().chain(of_files).cloned().collect();
        (!all.is_empty()).then_some(Secret(all))
    }
}

/// Decides which connections a node accepts, in both directions.
pub struct Guard {
    keys: watch::Sender<Keys>,
    /// Peers without the secret are refused.
    required: watch::Sender<bool>,
    /// All members are known to have the secret.
    is_complete: AtomicBool,
    /// Only holders of the secret can add to it.
    shown: watch::Sender<BTreeMap<NodeId, Shown>>,
    /// The nodes that this one could not connect to, because their secrets differ.
    mismatched: watch::Sender<BTreeSet<NodeId>>,
    seed: [u8; 32],
    nonces: AtomicU64,
    pub log_limit: LogLimit,
    pub tls: SharedTls,
}

impl Guard {
    /// A guard that accepts peers without the secret until [`Self::require`] is called.
    pub fn new(of_files: Option<Secret>) -> Self {
        Self {
            keys: watch::Sender::new(Keys { of_cluster: Vec::new(), of_files }),
            required: watch::Sender::new(false),
            is_complete: AtomicBool::new(false),
            shown: watch::Sender::default(),
            mismatched: watch::Sender::default(),
            seed: carousel_runtime::random::random_bytes(),
            nonces: AtomicU64::new(0),
            log_limit: LogLimit::default(),
            tls: SharedTls::default(),
        }
    }

    pub fn with_tls(self, tls: SharedTls) -> Self {
        Self { tls, ..self }
    }

    pub fn secret(&self) -> Option<Secret> {
        self.keys.borrow().all()
    }

    /// Whether the node has `cluster-secret-file`.
    pub fn has_file(&self) -> bool {
        self.keys.borrow().of_files.is_some()
    }

    /// Completes when the node has a secret.
    pub async fn has_secret(&self) {
        let _ = self.keys.subscribe().wait_for(|keys| keys.all().is_some()).await;
    }

    /// New connections use this content of the files. Established ones continue.
    pub fn replace_secret(&self, of_files: Secret) {
        self.keys.send_modify(|keys| keys.of_files = Some(of_files));
    }

    /// The same for the secret that the cluster has made. A node that is left without any requires none.
    pub fn replace_cluster_keys(&self, of_cluster: &[SecretKey]) {
        self.keys
            .send_modify(|keys| keys.of_cluster = of_cluster.iter().map(|key| Key::new(&key.0)).collect());
        if self.secret().is_none() {
            self.required.send_replace(false);
        }
    }

    /// Refuses peers without the secret from now on, and ends their connections.
    pub fn require(&self) {
        assert!(self.secret().is_some(), "only a node with a secret can require it");
        self.required.send_replace(true);
    }

    /// Waits until connections have failed because the secrets differ, and returns the nodes meant since the last call.
    pub async fn take_mismatched(&self) -> BTreeSet<NodeId> {
        let _ = self.mismatched.subscribe().wait_for(|nodes| !nodes.is_empty()).await;
        self.mismatched.send_replace(BTreeSet::new())
    }

    pub(super) fn note_mismatch(&self, node: NodeId) {
        self.mismatched.send_if_modified(|nodes| nodes.insert(node));
    }

    pub fn is_required(&self) -> bool {
        *self.required.borrow()
    }

    /// Completes when a connection must end because it was made without the secret.
    pub(super) async fn revokes(&self, is_proven: bool) {
        if is_proven {
            return std::future::pending().await;
        }
        let _ = self.required.subscribe().wait_for(|required| *required).await;
    }

    /// All members have the secret. Peers that connect are told so.
    pub fn note_complete(&self) {
        self.is_complete.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Relaxed)
    }

    /// The peers whose last handshake proved the secret.
    pub fn shown(&self) -> watch::Receiver<BTreeMap<NodeId, Shown>> {
        self.shown.subscribe()
    }

    /// A handshake with `peer` has succeeded. `None` if it was made without the secret.
    pub(super) fn note(&self, peer: NodeId, shown: Option<Shown>) {
        self.shown.send_if_modified(|peers| match (peers.get(&peer).copied(), shown) {
            (_, None) => peers.remove(&peer).is_some(),
            (Some(Shown::SecretOfAll), Some(_)) => false,
            (_, Some(shown)) => peers.insert(peer, shown) != Some(shown),
        });
    }

    /// Derived from one random seed, so that a handshake needs no file descriptor.
    pub(super) fn nonce(&self) -> Nonce {
        let number = self.nonces.fetch_add(1, Ordering::Relaxed);
        Sha256::new().chain_update(self.seed).chain_update(number.to_le_bytes()).finalize().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(content: &[u8]) -> Result<Option<Key>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, content).unwrap();
        Key::read("setting", file.path().to_str().unwrap())
    }

    #[test]
    fn line_ends_at_the_end_of_the_file_are_ignored() {
        let proof = Key::new(b"two words").prove(b"message");
        for content in [&b"two words"[..], b"two words\n", b"two words\r\n\n"] {
            assert!(read(content).unwrap().unwrap().verifies(b"message", &proof));
        }
        assert!(!read(b"two words ").unwrap().unwrap().verifies(b"message", &proof));
    }

    #[test]
    fn a_file_without_a_secret_is_an_error() {
        assert!(Secret::from_settings("", "").unwrap().is_none());
        for content in [&b""[..], b"\n", b" \r\n"] {
            assert!(read(content).err().unwrap().contains("is empty"));
        }
        assert!(read(&[b'x'; SECRET_BYTES_MAX + 1]).err().unwrap().contains("is longer than"));
        let dir = tempfile::tempdir().unwrap();
        for path in [dir.path().to_owned(), dir.path().join("missing")] {
            assert!(
                Secret::from_settings(path.to_str().unwrap(), "").unwrap_err().starts_with("cannot read")
            );
        }
    }
}
