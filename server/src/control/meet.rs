//! Requests that bring two nodes together: `CLUSTER MEET`, and `CAROUSEL SETASIDE` before a replacement.

use std::sync::Arc;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;

use super::probe::probe;
use super::request::QuorumOptions;
use super::run::Control;
use crate::settings::HostPort;

/// A request of this module. All are answered with a status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinRequest(Kind);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Kind {
    /// `CLUSTER MEET host port [bus-port]`
    Meet { address: HostPort, peer_port: Option<u16> },
    /// `CAROUSEL SETASIDE`
    SetAside,
}

impl JoinRequest {
    /// `None` for any other request.
    pub(super) fn parse(spec: &CommandSpec, argv: Argv<'_>) -> Result<Option<Self>, String> {
        if spec.id == CommandId::Carousel && argv.len() == 2 && argv.get(1).eq_ignore_ascii_case(b"SETASIDE")
        {
            return Ok(Some(Self(Kind::SetAside)));
        }
        if spec.id != CommandId::Cluster {
            return Ok(None);
        }
        let words: Vec<_> = argv.iter().skip(2).map(String::from_utf8_lossy).collect();
        let (host, port, peer_port) = match &words[..] {
            [host, port] => (host, port, None),
            [host, port, peer_port] => (host, port, Some(peer_port)),
            _ => return Err("ERR wrong number of arguments for 'cluster|meet' command".into()),
        };
        let invalid = || format!("ERR Invalid node address specified: {host}:{port}");
        port.parse::<i64>().map_err(|_| format!("ERR Invalid base port specified: {port}"))?;
        let address = format!("{host}:{port}").parse().map_err(|_| invalid())?;
        let peer_port = peer_port.map(|text| {
            text.parse()
                .ok()
                .filter(|port| *port != 0)
                .ok_or(format!("ERR Invalid bus port specified: {text}"))
        });
        Ok(Some(Self(Kind::Meet { address, peer_port: peer_port.transpose()? })))
    }
}

impl Control {
    pub(super) async fn answer_join(self: &Arc<Self>, request: JoinRequest) -> Result<String, String> {
        match request.0 {
            Kind::Meet { address, peer_port } => self.meet(&address, peer_port).await?,
            Kind::SetAside => self.set_keys_aside().await?,
        }
        Ok("OK".into())
    }

    /// Afterwards this node and the one at `address` are members of one cluster, and know where to find each other.
    async fn meet(self: &Arc<Self>, address: &HostPort, peer_port: Option<u16>) -> Result<(), String> {
        let error = |why: String| format!("ERR {why}");
        let text = address.to_string();
        let other = probe(&text, self.view.settings().password()).await.map_err(error)?;
        if other.id == self.me.to_string() {
            return Ok(());
        }
        let own_cluster = self.group.state().borrow().cluster_id.map(|id| id.to_string());
        match (own_cluster, &other.cluster_id) {
            (Some(own), Some(theirs)) if own != *theirs => {
                Err(format!("ERR {address} is a member of cluster {theirs}, and this node of cluster {own}"))
            }
            (Some(_), None) if !other.was_member => self.add_node(text).await.map(drop),
            (None, Some(_)) if !self.was_member => self.ask_to_be_added(address).await.map_err(error),
            (None, None) if !self.was_member && !other.was_member => {
                let own = self.address_towards(address).await.map_err(error)?;
                self.create(vec![own.to_string(), text], QuorumOptions::default()).await.map(drop)
            }
            _ => {
                let port = peer_port.unwrap_or(other.peer_port);
                self.find_member_at(&HostPort { port, ..address.clone() }).await.map_err(error)
            }
        }
    }
}
