//! How an operator names a member, and which member is meant.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use carousel_client::Address;
use carousel_protocol::admin::{NodeStatus, StatusReport};

use crate::connect::ask::Target;

const ID_DIGITS: usize = 40;

/// `status` shows this many digits of an id.
const ID_DIGITS_MIN: usize = 8;

const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A member, as the operator names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeName {
    /// Its client address.
    Address(Address),
    /// Its id, or the start of it, in lower case.
    Id(String),
}

impl std::str::FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if (ID_DIGITS_MIN..=ID_DIGITS).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            return Ok(Self::Id(text.to_ascii_lowercase()));
        }
        let address = text.parse().ok().filter(|address: &Address| address.unix_path().is_none());
        address
            .map(Self::Address)
            .ok_or_else(|| "expected HOST:PORT or a node id, as `status` shows them".into())
    }
}

impl NodeName {
    /// The word that names the member in a request: its full id. An address that fits no member is passed on, because
    /// the nodes also know announced host names.
    ///
    /// # Errors
    /// No status, or the name fits several members, or an id fits none.
    pub async fn resolve(&self, target: &Target) -> Result<String> {
        let report: StatusReport = target.carousel(&["STATUS"], STATUS_TIMEOUT).await?;
        let nodes = &report.status.nodes;
        match self {
            Self::Id(start) => {
                match nodes.iter().filter(|node| node.id.starts_with(start)).collect::<Vec<_>>()[..] {
                    [node] => Ok(node.id.clone()),
                    [] => {
                        bail!("no member's id starts with {start}; `cluster-admin status` lists the members")
                    }
                    _ => bail!("several members' ids start with {start}; name the node by HOST:PORT"),
                }
            }
            Self::Address(address) => {
                let mut found = members_at(address, nodes).await;
                // A replacement may have the address of the node that it replaces.
                if found.iter().any(|node| !report.moves.leaving.contains(&node.id)) {
                    found.retain(|node| !report.moves.leaving.contains(&node.id));
                }
                match found[..] {
                    [node] => Ok(node.id.clone()),
                    [] => Ok(address.to_string()),
                    _ => {
                        bail!("{address} fits several members; name the node by its id, as `status` shows it")
                    }
                }
            }
        }
    }
}

/// The members with this address, or else those whose address resolves to the same socket.
pub async fn members_at<'a>(address: &Address, nodes: &'a [NodeStatus]) -> Vec<&'a NodeStatus> {
    let with_port = |node: &'a NodeStatus| {
        node.address.parse::<Address>().ok().filter(|own| own.port() == address.port()).map(|own| (node, own))
    };
    let candidates: Vec<_> = nodes.iter().filter_map(with_port).collect();
    let is_same = |own: &Address| own.host().eq_ignore_ascii_case(address.host());
    let mut found: Vec<_> =
        candidates.iter().filter(|(_, own)| is_same(own)).map(|(node, _)| *node).collect();
    if !found.is_empty() || candidates.is_empty() {
        return found;
    }
    let wanted = lookup(address).await;
    for (node, own) in &candidates {
        if !wanted.is_empty() && !lookup(own).await.is_disjoint(&wanted) {
            found.push(node);
        }
    }
    found
}

/// Empty if the name does not resolve.
async fn lookup(address: &Address) -> BTreeSet<SocketAddr> {
    let lookup = tokio::net::lookup_host((address.host(), address.port()));
    tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.into_iter().flatten().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manage::follow::tests::{answer, node, report, status};
    use carousel_client::mock::MockServer;

    fn id(start: &str) -> String {
        format!("{start:0<40}")
    }

    async fn resolve(name: &str) -> Result<String, String> {
        let member = |(start, address)| NodeStatus { id: id(start), ..node(address, 0, 0) };
        let members = [
            ("abcdef011", "127.0.0.1:1"),
            ("abcdef012", "[::1]:2"),
            ("12345678", "127.0.0.1:3"),
            ("99999999", "127.0.0.1:3"),
            ("55555555", "localhost:4"),
        ];
        let mut report = report(status(members.map(member).to_vec(), None));
        report.moves.leaving.push(id("12345678"));
        let server = MockServer::start(move |_| answer(&report)).await;
        let target = Target::new(server.address().clone(), None);
        name.parse::<NodeName>()?.resolve(&target).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn ids_addresses_and_host_names_give_the_full_id() {
        for (name, start) in [
            ("12345678", "12345678"),
            (&id("ABCDEF012"), "abcdef012"),
            ("127.0.0.1:1", "abcdef011"),
            ("localhost:1", "abcdef011"),
            ("[0:0::1]:2", "abcdef012"),
            ("127.0.0.1:3", "99999999"),
            ("127.0.0.1:4", "55555555"),
        ] {
            assert_eq!(resolve(name).await, Ok(id(start)), "{name}");
        }
        assert_eq!(resolve("127.0.0.2:1").await.unwrap(), "127.0.0.2:1", "left to the node");
    }

    #[tokio::test]
    async fn a_name_that_fits_no_member_or_several_is_refused() {
        for (name, part) in [
            ("ABCDEF01", "several members' ids start with abcdef01"),
            ("ffffffff", "no member's id starts with ffffffff"),
            ("7001", "expected HOST:PORT or a node id"),
            ("ALL", "expected HOST:PORT or a node id"),
        ] {
            let error = resolve(name).await.unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
