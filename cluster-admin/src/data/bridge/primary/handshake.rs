//! Answers a connection's requests until it asks for data.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, timeout_at};

use super::Primary;
use super::socket::{Reader, SILENCE_MAX, Writer};
use crate::data::flavour::Flavour;

/// A connection that has not given the password by then is closed.
pub const LOGIN_PATIENCE: Duration = Duration::from_secs(5);

/// A `SYNC` or `PSYNC`, with what the follower has said of itself before.
pub struct SyncRequest {
    pub address: String,
    /// `PSYNC` rather than `SYNC`. Such a follower acknowledges what it has applied.
    pub has_offsets: bool,
    pub wants_stream: bool,
    /// The offset up to which it has the stream, if the backlog has the rest.
    pub resumes_at: Option<u64>,
}

enum Action {
    Reply(String),
    Sync(SyncRequest),
}

struct Handshake<'a> {
    primary: &'a Primary,
    is_authenticated: bool,
    host: String,
    port: u16,
    wants_stream: bool,
}

pub(super) async fn run(
    primary: &Primary,
    peer: IpAddr,
    reader: &mut Reader,
    writer: &mut Writer,
) -> Result<SyncRequest> {
    let is_authenticated = primary.password.is_none();
    let mut handshake =
        Handshake { primary, is_authenticated, host: peer.to_string(), port: 0, wants_stream: true };
    let login_deadline = Instant::now() + LOGIN_PATIENCE;
    loop {
        let deadline = if handshake.is_authenticated { Instant::now() + SILENCE_MAX } else { login_deadline };
        anyhow::ensure!(Instant::now() < deadline, "it has not logged in");
        let words = timeout_at(deadline, reader.request()).await??;
        let Some((name, args)) = words.split_first() else { continue };
        match handshake.answer(&name.to_ascii_uppercase(), args) {
            Action::Reply(reply) => {
                timeout_at(deadline, writer.send(format!("{reply}\r\n").as_bytes())).await??
            }
            Action::Sync(request) => return Ok(request),
        }
    }
}

impl Handshake<'_> {
    fn answer(&mut self, name: &str, args: &[String]) -> Action {
        Action::Reply(match (name, args) {
            ("AUTH", [password] | [_, password]) => self.log_in(password).to_owned(),
            _ if !self.is_authenticated => "-NOAUTH Authentication required.".to_owned(),
            ("PING", _) => "+PONG".to_owned(),
            ("INFO", _) => {
                let info = self.info();
                format!("${}\r\n{info}", info.len())
            }
            ("REPLCONF", _) => self.configure(args).to_owned(),
            ("SYNC", []) | ("PSYNC", [_, _]) => return self.sync(args),
            _ => "-ERR unknown command: this is a bridge of Carousel, which only serves replicas".to_owned(),
        })
    }

    fn log_in(&mut self, given: &str) -> &'static str {
        // The time of a comparison of digests says nothing of the password.
        if self.primary.password.as_ref().is_some_and(|own| Sha256::digest(own) != Sha256::digest(given)) {
            return "-WRONGPASS invalid username-password pair or user is disabled.";
        }
        self.is_authenticated = true;
        "+OK"
    }

    fn configure(&mut self, args: &[String]) -> &'static str {
        let is_host = |text: &str| {
            text.len() < 256 && text.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c))
        };
        for [option, value] in args.as_chunks().0 {
            match option.to_ascii_lowercase().as_str() {
                "listening-port" => self.port = value.parse().unwrap_or(0),
                "ip-address" if is_host(value) => self.host.clone_from(value),
                "rdb-only" => self.wants_stream = value == "0",
                "rdb-filter-only" => return "-ERR the bridge sends only complete snapshots",
                // Capabilities only offer forms that the primary may choose.
                _ => {}
            }
        }
        "+OK"
    }

    fn sync(&self, position: &[String]) -> Action {
        let Primary { bridge, backlog, .. } = self.primary;
        let progress = bridge.progress.borrow();
        let resumes_at = match position {
            [id, next] if *id == progress.replication_id && self.wants_stream => next
                .parse::<u64>()
                .ok()
                .and_then(|next| next.checked_sub(1))
                .filter(|offset| backlog.has(*offset)),
            _ => None,
        };
        if progress.is_stalled() && resumes_at.is_none_or(|offset| offset == backlog.end()) {
            return Action::Reply("-NOMASTERLINK the bridge gets no new moment from its cluster".to_owned());
        }
        let Self { host, port, wants_stream, .. } = self;
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        Action::Sync(SyncRequest {
            address,
            has_offsets: !position.is_empty(),
            wants_stream: *wants_stream,
            resumes_at,
        })
    }

    fn info(&self) -> String {
        let progress = self.primary.bridge.progress.borrow();
        let report = progress.report();
        let connected: Vec<_> = report.followers.iter().filter(|follower| follower.is_connected).collect();
        let version = match self.primary.flavour {
            Flavour::Redis70 => "7.0.0",
            Flavour::Redis72 | Flavour::Valkey8 | Flavour::Valkey9 => "7.2.0",
            Flavour::Redis74 | Flavour::Redis8 => "7.4.0",
        };
        let mut lines = vec![
            "# Server".to_owned(),
            format!("redis_version:{version}"),
            "redis_mode:standalone".to_owned(),
            format!("run_id:{}", progress.replication_id),
            "\r\n# Replication".to_owned(),
            "role:master".to_owned(),
            format!("connected_slaves:{}", connected.len()),
        ];
        for (index, follower) in connected.iter().enumerate() {
            let (host, port) = follower.address.rsplit_once(':').unwrap_or_default();
            let state = if follower.lag_seconds.is_some() { "online" } else { "send_bulk" };
            let lag = follower.lag_seconds.unwrap_or(0.0) as u64;
            lines.push(format!(
                "slave{index}:ip={host},port={port},state={state},offset={},lag={lag}",
                follower.offset
            ));
        }
        lines.push(format!("master_replid:{}", progress.replication_id));
        lines.push(format!("master_repl_offset:{}", self.primary.backlog.end()));
        if let Some(moment) = progress.latest() {
            lines.push(format!("bridge_lag_ms:{}", moment.includes.elapsed().as_millis()));
        }
        lines.push(format!("bridge_keys_left_out:{}", progress.left_out.keys_left_out));
        lines.join("\r\n") + "\r\n"
    }
}
