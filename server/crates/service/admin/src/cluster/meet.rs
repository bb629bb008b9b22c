//! Parses `CLUSTER MEET` and `CAROUSEL SETASIDE`.

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::Argv;
use carousel_settings::HostPort;

/// A request of this module. All are answered with a status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JoinRequest(pub Kind);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `CLUSTER MEET host port [bus-port]`
    Meet { address: HostPort, peer_port: Option<u16> },
    /// `CAROUSEL SETASIDE`
    SetAside,
}

impl JoinRequest {
    /// `None` for any other request.
    pub(crate) fn parse(spec: &CommandSpec, argv: Argv<'_>) -> Result<Option<Self>, String> {
        if spec.id == CommandId::Carousel && argv.len() == 2 && argv.get(1).eq_ignore_ascii_case(b"SETASIDE")
        {
            return Ok(Some(Self(Kind::SetAside)));
        }
        if spec.id != CommandId::Cluster || !argv.get(1).eq_ignore_ascii_case(b"MEET") {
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
