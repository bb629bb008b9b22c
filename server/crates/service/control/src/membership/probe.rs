//! Asking another node, by its client address, who it is.

use std::collections::BTreeMap;
use std::time::Duration;

use carousel_cluster::config::{ClusterSecret, SlotRange};
use carousel_node::limits::SHARDS_MAX;
use carousel_protocol::NodeId;
use carousel_protocol::resp::Reply;
use carousel_tls::NEEDS_TLS;
use serde::{Deserialize, Serialize};

use crate::error::without_code;
use crate::membership::access::Access;
use crate::membership::call::{call_within, send};
use crate::membership::error::CallError;
use crate::membership::signed::Call;
use crate::tasks::join_all;

/// How long a node may take to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// What a node says of itself to those who may join it: the reply of `CAROUSEL PROBE`, as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Probe {
    /// Its software's version.
    pub carousel_version: String,
    /// The oldest peer protocol that it speaks.
    pub peer_protocol: u16,
    /// The newest one.
    pub(crate) peer_protocol_max: u16,
    /// Node id, 40 hex digits.
    pub id: String,
    /// The peer port that it announces.
    pub peer_port: u16,
    /// Number of shards.
    pub shards: u16,
    /// Placement weight.
    pub weight: u32,
    /// Failure zone.
    pub zone: String,
    /// Random number of its process.
    pub process: u64,
    /// Cluster that it is a member of.
    pub cluster_id: Option<String>,
    /// It follows the config group and redirects clients accordingly. Its function libraries have been merged.
    pub joined: bool,
    /// Keys that it holds.
    pub keys: u64,
    /// How many numbered databases it has.
    pub databases: u16,
    /// Its `cluster-announce-ip`.
    pub(crate) announced_host: String,
    /// Its `cluster-announce-port`.
    pub(crate) announced_port: u16,
    /// Bytes of the keys and values that it holds.
    pub(crate) bytes: u64,
    /// Bytes that its `maxmemory` leaves for them; 0 for no limit.
    pub(crate) bytes_max: u64,
    /// Its data directory is a member's, even if it does not know of which cluster.
    pub(crate) was_member: bool,
    /// A cluster has called it as one of its members, which it is not.
    pub(crate) has_wrong_identity: bool,
    /// The slots that it got from `CLUSTER ADDSLOTS` as a lone node.
    pub(crate) claimed_slots: Vec<SlotRange>,
    /// The slots that it leads beyond those, if it got any.
    pub(crate) unclaimed_slots: Vec<SlotRange>,
    /// It has been removed from its cluster.
    pub(crate) is_removed: bool,
    /// The settings that it offers to a new cluster, by name.
    pub(crate) settings: BTreeMap<String, String>,
    /// Whether the node uses the secret that its cluster makes, and none from a file.
    pub(crate) takes_secret: bool,
}

/// Asks the node at `address` who it is.
///
/// # Errors
/// As [`call_within`]; and where something else than Carousel answers.
pub(crate) async fn probe(address: &str, access: &Access) -> Result<Probe, CallError> {
    match call_within(address, access, &["CAROUSEL", "PROBE"], PROBE_TIMEOUT).await? {
        Reply::Bulk(json) => {
            read_probe(&json).map_err(|why| CallError::Incompatible { address: address.into(), why })
        }
        Reply::Error(text) => Err(if is_login_refused(&text) {
            CallError::Login { address: address.into() }
        } else if text.starts_with("DENIED") {
            CallError::Protected { address: address.into() }
        } else if text.starts_with("LOADING") {
            CallError::Loading { address: address.into() }
        } else if text == NEEDS_TLS {
            CallError::NeedsTls { address: address.into() }
        } else if text.starts_with("ERR max number of clients") {
            CallError::MaxClients { address: address.into() }
        } else {
            CallError::ForeignError { address: address.into(), text }
        }),
        other => Err(CallError::ForeignReply { address: address.into(), other }),
    }
}

/// Whether a node that has just been made a member knows that. It may then refuse the login that it accepted before,
/// because it has taken the cluster's users.
pub(crate) async fn has_joined(address: &str, access: &Access) -> bool {
    match call_within(address, access, &["CAROUSEL", "PROBE"], PROBE_TIMEOUT).await {
        Ok(Reply::Bulk(json)) => read_probe(&json).is_ok_and(|probe| probe.joined),
        Ok(Reply::Error(text)) => is_login_refused(&text),
        _ => false,
    }
}

fn is_login_refused(text: &str) -> bool {
    ["WRONGPASS", "NOPERM"].iter().any(|code| text.starts_with(code))
}

fn read_probe(json: &[u8]) -> Result<Probe, String> {
    let probe: Probe = serde_json::from_slice(json).map_err(|error| error.to_string())?;
    if !(1..=SHARDS_MAX).contains(&probe.shards) {
        return Err(format!("{} shards, where 1 to {SHARDS_MAX} are possible", probe.shards));
    }
    Ok(probe)
}

/// Keeps clients out of nodes that are about to join, for `duration` at most, unless another `token` does already. They get the secret.
///
/// # Errors
/// As [`call_within`]; and where a node holds keys, is a member, or is being joined by another. Then all of them are as they
/// were.
pub(crate) async fn reserve(
    addresses: &[String],
    access: &Access,
    duration: Duration,
    token: u64,
    secret: &ClusterSecret,
) -> Result<(), CallError> {
    for (i, address) in addresses.iter().enumerate() {
        if let Err(why) = reserve_one(address, access, duration, token, secret.clone()).await {
            release(&addresses[..i], access, token).await;
            return Err(why);
        }
    }
    Ok(())
}

/// Lets clients in again. A node that cannot be told so does it by itself when its time is over.
pub(crate) async fn release(addresses: &[String], access: &Access, token: u64) {
    let told = addresses
        .iter()
        .map(|address| reserve_one(address, access, Duration::ZERO, token, ClusterSecret::default()));
    join_all(told).await;
}

async fn reserve_one(
    address: &str,
    access: &Access,
    duration: Duration,
    token: u64,
    secret: ClusterSecret,
) -> Result<(), CallError> {
    let words =
        vec!["CAROUSEL".into(), "RESERVE".into(), duration.as_millis().to_string(), token.to_string()];
    match send(address, access, Call::Command(words), secret, PROBE_TIMEOUT).await?.reply {
        Reply::Bulk(_) => Ok(()),
        Reply::Error(text) => {
            Err(CallError::Refused { address: address.into(), why: without_code(&text).into() })
        }
        other => Err(CallError::ForeignReply { address: address.into(), other }),
    }
}

/// Gives a member that has been probed this node's secret, and returns that member's.
pub(super) async fn share_secret(
    address: &str,
    access: &Access,
    me: NodeId,
    own: ClusterSecret,
) -> Result<ClusterSecret, CallError> {
    Ok(send(address, access, Call::ShareSecret(me), own, PROBE_TIMEOUT).await?.secret)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn a_node_that_turns_others_away_is_told_from_something_else() {
        let outdated = carousel_cluster::config::migrate::advice_on_callee();
        for (said, why) in [
            (
                carousel_settings::DENIED,
                "is in protected mode: set requirepass, the same on all nodes, or protected-mode no",
            ),
            ("ERR max number of clients reached", "has reached maxclients. Raise it, or try again"),
            ("NOAUTH Authentication required.", &outdated),
            ("ERR unknown subcommand 'NODECALL'", &outdated),
            ("ERR unknown command", "is not a Carousel node: it answered 'ERR unknown command'"),
        ] {
            for password in ["", "secret"] {
                let settings =
                    carousel_settings::Settings { requirepass: password.into(), ..Default::default() };
                let access = Access { settings: settings.into(), ..Access::default() };
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
                let address = listener.local_addr().unwrap().to_string();
                let serve = async {
                    let (mut stream, _) = listener.accept().await.unwrap();
                    stream.write_all(format!("-{said}\r\n").as_bytes()).await.unwrap();
                    stream
                };
                let (fault, _stream) = tokio::join!(probe(&address, &access), serve);
                assert_eq!(fault.unwrap_err().to_string(), format!("{address} {why}"));
            }
        }
    }

    #[test]
    fn a_node_that_claims_an_impossible_number_of_shards_is_not_believed() {
        let probe = |shards| Probe {
            carousel_version: "0.1.0".into(),
            peer_protocol: 1,
            id: "a".repeat(40),
            peer_port: 17000,
            shards,
            weight: 1,
            zone: String::new(),
            process: 7,
            cluster_id: None,
            joined: false,
            keys: 0,
            databases: 16,
            ..Probe::default()
        };
        for (shards, possible) in [(0, false), (1, true), (SHARDS_MAX, true), (SHARDS_MAX + 1, false)] {
            let json = serde_json::to_vec(&probe(shards)).unwrap();
            assert_eq!(read_probe(&json).ok(), possible.then(|| probe(shards)));
        }
    }
}
