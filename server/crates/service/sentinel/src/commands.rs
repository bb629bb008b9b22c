//! The commands of the Sentinel port.

use std::collections::BTreeSet;
use std::net::IpAddr;

use carousel_cluster::config::host_port;
use carousel_commands::{Case, glob_match};
use carousel_node::CAROUSEL_VERSION;
use carousel_protocol::resp::{ReplyWriter, Version};
use carousel_settings::{Settings, password_bytes};
use sha2::{Digest as _, Sha256};

use super::Sentinel;
use super::directory::{Directory, Endpoint};
use super::watch::Event;

/// Bytes of the channels and patterns of one connection.
const SUBSCRIBED_BYTES_MAX: usize = 4096;

const NO_SUCH_MASTER: &str = "ERR No such master with that name";
/// A nil or "no such master" would end the search of some clients. After this code they ask the next Sentinel.
const OUTDATED: &str =
    "IDONTKNOW This node is loading, or has no contact with its cluster. Ask another Sentinel";
const SUBCOMMANDS: &str =
    "MASTERS, MASTER, GET-MASTER-ADDR-BY-NAME, SENTINELS, REPLICAS, SLAVES, CKQUORUM and MYID";

/// The text of an error reply.
type Outcome = Result<(), String>;

/// The state of one connection.
pub(super) struct Client {
    /// The address that it has connected to.
    local: IpAddr,
    is_tls: bool,
    pub(super) version: Version,
    pub(super) is_closing: bool,
    is_authenticated: bool,
    name: Option<Vec<u8>>,
    /// Its channels, and its patterns.
    subscribed: [BTreeSet<Vec<u8>>; 2],
}

fn upper(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(64)]).to_ascii_uppercase().replace(['\r', '\n'], " ")
}

/// A subcommand of `SENTINEL` in capitals. Valkey's spellings become those of Redis.
pub(super) fn subcommand_of(word: &[u8]) -> String {
    upper(word).replace("PRIMARIES", "MASTERS").replace("PRIMARY", "MASTER")
}

fn bulks(reply: &mut ReplyWriter<'_>, texts: &[&str]) {
    texts.iter().for_each(|text| reply.bulk(text.as_bytes()));
}

impl Client {
    pub(super) fn new(local: IpAddr, is_tls: bool) -> Self {
        let version = Version::Resp2;
        let subscribed = Default::default();
        Self { local, is_tls, version, is_closing: false, is_authenticated: false, name: None, subscribed }
    }

    /// Appends the reply to a request.
    pub(super) fn execute(&mut self, sentinel: &Sentinel, args: &[&[u8]], out: &mut Vec<u8>) {
        let Some((name, args)) = args.split_first() else { return };
        let directory = Directory::new(&sentinel.view, self.is_tls);
        let mut reply = ReplyWriter::new(out, self.version);
        if let Err(text) = self.run(sentinel, &directory, &upper(name), args, &mut reply) {
            reply.error(&text);
        }
    }

    fn run(
        &mut self,
        sentinel: &Sentinel,
        directory: &Directory,
        name: &str,
        args: &[&[u8]],
        reply: &mut ReplyWriter<'_>,
    ) -> Outcome {
        match (name, args) {
            ("AUTH", [password] | [_, password]) => {
                self.authenticate(directory, password).map(|()| reply.ok())?
            }
            // Lettuce asks the next Sentinel only if its handshake fails, and redis-py would raise an error reply.
            ("HELLO" | "PING", _) if directory.is_outdated() => self.is_closing = true,
            ("HELLO", _) => self.hello(directory, args, reply)?,
            ("QUIT", _) => {
                self.is_closing = true;
                reply.ok();
            }
            _ if !self.may_ask(&directory.settings) => return Err("NOAUTH Authentication required.".into()),
            ("PING", [] | [_]) if self.version == Version::Resp2 && self.subscription_count() > 0 => {
                reply.array(2);
                reply.bulk(b"pong");
                reply.bulk(args.first().unwrap_or(&&b""[..]));
            }
            ("PING", []) => reply.simple("PONG"),
            ("PING" | "ECHO", [text]) => reply.bulk(text),
            ("SENTINEL", [subcommand, args @ ..]) => {
                self.sentinel(directory, &subcommand_of(subcommand), args, reply)?
            }
            ("INFO", _) => reply.verbatim("txt", self.info(sentinel, directory).as_bytes()),
            ("ROLE", []) => {
                reply.array(2);
                reply.bulk(b"sentinel");
                reply.array(directory.settings.sentinel_names().count());
                directory.settings.sentinel_names().for_each(|(name, _)| reply.bulk(name.as_bytes()));
            }
            ("CLIENT", [subcommand, args @ ..]) => match (&upper(subcommand)[..], args, &self.name) {
                ("SETNAME", [name], _) => {
                    self.name = Some(name.to_vec());
                    reply.ok();
                }
                ("SETINFO", [_, _], _) => reply.ok(),
                ("GETNAME", [], Some(name)) => reply.bulk(name),
                ("GETNAME", [], None) => reply.null(),
                (other, ..) => return Err(format!("ERR unknown subcommand '{other}' on the Sentinel port")),
            },
            ("SUBSCRIBE" | "PSUBSCRIBE", [_, ..]) | ("UNSUBSCRIBE" | "PUNSUBSCRIBE", _) => {
                self.subscribe(name, args, reply)?
            }
            _ => {
                return Err(format!(
                    "ERR unknown command '{name}', or wrong number of arguments. This is a Sentinel port; keys are on the port that SENTINEL MASTERS names"
                ));
            }
        }
        Ok(())
    }

    pub(super) fn may_ask(&self, settings: &Settings) -> bool {
        self.is_authenticated || settings.sentinel_password.is_empty()
    }

    /// Without `sentinel-password` any password is right, because some clients send the one of the data ports.
    fn authenticate(&mut self, directory: &Directory, password: &[u8]) -> Outcome {
        let wanted = &directory.settings.sentinel_password;
        // The time to compare digests tells nothing about the password.
        if !wanted.is_empty() && Sha256::digest(password) != Sha256::digest(password_bytes(wanted)) {
            return Err("WRONGPASS invalid username-password pair or user is disabled.".into());
        }
        self.is_authenticated = true;
        Ok(())
    }

    fn hello(&mut self, directory: &Directory, args: &[&[u8]], reply: &mut ReplyWriter<'_>) -> Outcome {
        let (version, mut options) = match args {
            [] => (self.version, args),
            [b"2", options @ ..] => (Version::Resp2, options),
            [b"3", options @ ..] => (Version::Resp3, options),
            _ => return Err("NOPROTO unsupported protocol version".into()),
        };
        while let Some((option, rest)) = options.split_first() {
            options = match (&upper(option)[..], rest) {
                ("AUTH", [_, password, rest @ ..]) => {
                    self.authenticate(directory, password).map(|()| rest)?
                }
                ("SETNAME", [name, rest @ ..]) => {
                    self.name = Some(name.to_vec());
                    rest
                }
                (other, _) => return Err(format!("ERR Syntax error in HELLO option '{other}'")),
            };
        }
        if !self.may_ask(&directory.settings) {
            return Err("NOAUTH Authentication required.".into());
        }
        self.version = version;
        reply.version = version;
        reply.map(6);
        bulks(reply, &["server", "redis", "version", directory.settings.redis_version, "proto"]);
        reply.integer(version.number());
        reply.bulk(b"id");
        reply.integer(0);
        bulks(reply, &["mode", "sentinel", "modules"]);
        reply.array(0);
        Ok(())
    }

    fn host(&self, endpoint: &Endpoint) -> String {
        if endpoint.host.is_empty() { self.local.to_string() } else { endpoint.host.clone() }
    }

    fn info(&self, sentinel: &Sentinel, directory: &Directory) -> String {
        let uptime_s = sentinel.started.elapsed().as_secs();
        let uptime_days = uptime_s / 86_400;
        let clients = sentinel.connections_max - sentinel.places.available_permits();
        let masters = masters(directory);
        let sentinels = directory.other_sentinels().len() + 1;
        let version = directory.settings.redis_version;
        let mut text = format!(
            "# Server\r\nredis_version:{version}\r\ncarousel_version:{CAROUSEL_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\n\
             uptime_in_seconds:{uptime_s}\r\nuptime_in_days:{uptime_days}\r\n\r\n\
             # Clients\r\nconnected_clients:{clients}\r\n\r\n\
             # Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n",
            directory.map.me,
            masters.len()
        );
        for (index, (name, master)) in masters.iter().enumerate() {
            let status = if master.is_down { "sdown" } else { "ok" };
            let host = self.host(master);
            let port = master.port;
            let replicas = directory.replicas(name.as_bytes(), master).len();
            text += &format!(
                "master{index}:name={name},status={status},address={host}:{port},slaves={replicas},sentinels={sentinels}\r\n"
            );
        }
        text
    }

    fn sentinel(
        &self,
        directory: &Directory,
        subcommand: &str,
        args: &[&[u8]],
        reply: &mut ReplyWriter<'_>,
    ) -> Outcome {
        directory.refusal().map_or(Ok(()), Err)?;
        let master = |name| directory.master(name).ok_or(NO_SUCH_MASTER);
        match (subcommand, args) {
            ("MASTER" | "GET-MASTER-ADDR-BY-NAME" | "REPLICAS" | "SLAVES", [_])
                if directory.is_outdated() =>
            {
                return Err(OUTDATED.into());
            }
            ("SENTINELS" | "CKQUORUM", [_]) if directory.is_outdated() && !directory.map.joined() => {
                return Err(OUTDATED.into());
            }
            ("MYID", []) => reply.bulk(directory.map.me.to_string().as_bytes()),
            ("MASTERS", []) => {
                let masters = masters(directory);
                reply.array(masters.len());
                masters.iter().for_each(|(name, master)| self.master_record(directory, name, master, reply));
            }
            ("MASTER", [name]) => {
                self.master_record(directory, &String::from_utf8_lossy(name), &master(name)?, reply)
            }
            // A master that is down is still named. ioredis gives up for good if a switch is announced while it is searching.
            ("GET-MASTER-ADDR-BY-NAME", [name]) => match directory.master(name) {
                Some(master) => {
                    reply.array(2);
                    bulks(reply, &[&self.host(&master), &master.port.to_string()]);
                }
                None => reply.null_array(),
            },
            ("REPLICAS" | "SLAVES", [name]) => {
                let master = master(name)?;
                let replicas = directory.replicas(name, &master);
                let fields = [
                    ("role-reported", "slave".into()),
                    ("master-link-down-time", "0".into()),
                    ("master-link-status", "ok".into()),
                    ("master-host", self.host(&master)),
                    ("master-port", master.port.to_string()),
                ];
                reply.array(replicas.len());
                for replica in &replicas {
                    self.record((&host_port(&replica.host, replica.port), "slave"), replica, &fields, reply);
                }
            }
            ("SENTINELS", [name]) => {
                let sentinels = master(name).map(|_| directory.other_sentinels())?;
                reply.array(sentinels.len());
                sentinels
                    .iter()
                    .for_each(|one| self.record((&one.node.to_string(), "sentinel"), one, &[], reply));
            }
            ("CKQUORUM", [name]) => {
                let (members, map) =
                    master(name).map(|_| (directory.map.state.members.len().max(1), &directory.map))?;
                let usable =
                    members - map.state.members.keys().filter(|node| map.unreachable.contains(node)).count();
                if 2 * usable <= members {
                    return Err(format!(
                        "NOQUORUM {usable} usable Sentinels. Most nodes of the cluster cannot be reached"
                    ));
                }
                reply.simple(&format!(
                    "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
                ));
            }
            ("FAILOVER", [name]) => {
                let address = directory.map.state.address_of(master(name)?.node);
                return Err(format!(
                    "ERR The master follows its slot. Run: cluster-admin failover {address}"
                ));
            }
            _ => {
                return Err(format!(
                    "ERR unknown subcommand '{subcommand}', or wrong number of arguments. Carousel has {SUBCOMMANDS}"
                ));
            }
        }
        Ok(())
    }

    fn master_record(
        &self,
        directory: &Directory,
        name: &str,
        master: &Endpoint,
        reply: &mut ReplyWriter<'_>,
    ) {
        let state = &directory.map.state;
        let others = directory.other_sentinels().len();
        let fields = [
            ("down-after-milliseconds", state.health_of(master.node).lease_ms.to_string()),
            ("role-reported", "master".into()),
            ("config-epoch", state.version.to_string()),
            ("num-slaves", directory.replicas(name.as_bytes(), master).len().to_string()),
            ("num-other-sentinels", others.to_string()),
            ("quorum", (others.div_ceil(2) + 1).to_string()),
        ];
        self.record((name, "master"), master, &fields, reply);
    }

    fn record(
        &self,
        (name, role): (&str, &str),
        endpoint: &Endpoint,
        more: &[(&str, String)],
        reply: &mut ReplyWriter<'_>,
    ) {
        let fields = [
            ("name", name.to_owned()),
            ("ip", self.host(endpoint)),
            ("port", endpoint.port.to_string()),
            ("runid", endpoint.node.to_string()),
            ("flags", if endpoint.is_down { format!("s_down,{role}") } else { role.to_owned() }),
        ];
        reply.map(fields.len() + more.len());
        fields.iter().chain(more).for_each(|(field, value)| bulks(reply, &[field, value]));
    }

    fn subscription_count(&self) -> usize {
        self.subscribed.iter().map(BTreeSet::len).sum()
    }

    /// One of the four commands that subscribe and unsubscribe.
    fn subscribe(&mut self, command: &str, names: &[&[u8]], reply: &mut ReplyWriter<'_>) -> Outcome {
        let kind = usize::from(command.starts_with('P'));
        let adds = !command.contains("UN");
        let all = self.subscribed.iter().flatten().map(Vec::as_slice).chain(names.iter().copied());
        if adds && all.map(|name| name.len() + 1).sum::<usize>() > SUBSCRIBED_BYTES_MAX {
            return Err(format!(
                "LIMIT The channels of a Sentinel connection may have {SUBSCRIBED_BYTES_MAX} bytes together"
            ));
        }
        let mut names: Vec<_> = names.iter().map(|name| Some(name.to_vec())).collect();
        if names.is_empty() {
            names.extend(self.subscribed[kind].iter().cloned().map(Some));
            names.resize(names.len().max(1), None);
        }
        for name in names {
            reply.push(3);
            reply.bulk(command.to_ascii_lowercase().as_bytes());
            match name {
                Some(name) => {
                    reply.bulk(&name);
                    if adds {
                        self.subscribed[kind].insert(name)
                    } else {
                        self.subscribed[kind].remove(&name)
                    };
                }
                None => reply.null(),
            }
            reply.integer(self.subscription_count() as i64);
        }
        Ok(())
    }

    /// Appends the messages that an event is for this client.
    pub(super) fn tell(&self, Event { is_tls, channel, text }: &Event, out: &mut Vec<u8>) {
        let [channels, patterns] = &self.subscribed;
        let mut reply = ReplyWriter::new(out, self.version);
        if *is_tls != self.is_tls {
            return;
        }
        if channels.contains(channel.as_bytes()) {
            reply.push(3);
            bulks(&mut reply, &["message", channel, text]);
        }
        for pattern in
            patterns.iter().filter(|pattern| glob_match(pattern, channel.as_bytes(), Case::Sensitive))
        {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(pattern);
            bulks(&mut reply, &[channel, text]);
        }
    }
}

fn masters(directory: &Directory) -> Vec<(&str, Endpoint)> {
    let names = directory.settings.sentinel_names();
    names.filter_map(|(name, _)| Some((name, directory.master(name.as_bytes())?))).collect()
}
