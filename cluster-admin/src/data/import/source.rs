//! The Redis or Valkey that is copied: its primaries, and ordinary requests to one of them.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use carousel_client::{Address, Reply, parse_cluster_slots};
use carousel_protocol::resp::encode_request;
use carousel_protocol::text::printable;
use carousel_protocol::{Database, SlotId};
use carousel_store::rdb;

use super::slots::{CUT_OFF, Role, Slots, is_cut_off, own_role};
use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::connect::wire::{Wire, info_field, keys_by_database};
use crate::data::loader::unix_ms;

/// Keys whose values are asked for at once. The source holds their replies until they are read.
pub(super) const FETCH_KEYS_MAX: usize = 100;

const LAYOUT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Product {
    Carousel,
    Valkey,
    /// Also any other server that speaks its protocol.
    Redis,
}

pub(super) struct Source {
    pub(super) seed: Target,
    pub(super) product: Product,
    /// Product, version and address.
    pub(super) name: String,
    pub(super) is_cluster: bool,
    /// Whether it has `PEXPIRETIME`, which came with Redis 7.0.
    pub(super) has_expire_time: bool,
    /// Whether it is KeyDB, whose `DUMP` omits the expiry times of members.
    pub(super) is_keydb: bool,
    /// Nodes to ask for the slot map.
    known: RefCell<Vec<Address>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Primary {
    pub(super) node: Address,
    pub(super) slots: Slots,
}

/// A key as the source has it.
pub(super) struct Item {
    pub(super) database: u64,
    pub(super) key: Vec<u8>,
    /// `None` if the key does not exist.
    pub(super) payload: Option<Vec<u8>>,
    pub(super) expires_at_ms: Option<u64>,
}

impl Source {
    pub(super) async fn connect(seed: Target) -> Result<Self> {
        let mut wire = Wire::connect(&seed).await.map_err(|error| {
            let text = format!("{error:#}");
            let hint = match ["AUTH", "WRONGPASS"].iter().any(|word| text.contains(word)) {
                true => "check --from-user, and --from-password or CAROUSEL_FROM_PASSWORD",
                false => {
                    "check --from, and the options --from-tls, --from-cacert and --from-cert if it uses TLS"
                }
            };
            anyhow!("the source: {text}; {hint}")
        })?;
        let info = wire.call(&[b"INFO"]).await?;
        if let Reply::Error(text) = &info {
            bail!("the source {} refuses INFO: {text}", seed.node);
        }
        ensure!(
            [info_field(&info, "redis_mode"), info_field(&info, "server_mode")]
                .iter()
                .all(|mode| *mode != Some("sentinel")),
            "{} is a Sentinel. Name the primary that it watches",
            seed.node
        );
        let products = [
            (Product::Carousel, "Carousel", "carousel_version"),
            (Product::Valkey, "Valkey", "valkey_version"),
            (Product::Redis, "Redis", "redis_version"),
        ];
        let (product, title) = products
            .iter()
            .find_map(|(product, name, field)| {
                Some((*product, format!("{name} {}", info_field(&info, field)?)))
            })
            .unwrap_or((Product::Redis, "the server".into()));
        let is_cluster = info_field(&info, "cluster_enabled") == Some("1");
        let probe = wire.call(&[b"PEXPIRETIME", b"key"]).await?;
        Ok(Self {
            name: format!("{title} at {}", seed.node),
            product,
            is_cluster,
            has_expire_time: !probe
                .as_error()
                .is_some_and(|text| text.starts_with("ERR") || text.starts_with("NOPERM")),
            is_keydb: info_field(&info, "mvcc_depth").is_some(),
            known: RefCell::new(vec![seed.node.clone()]),
            seed,
        })
    }

    pub(super) fn at(&self, node: &Address) -> Target {
        self.seed.at(node.clone())
    }

    /// Adds a node to those that are asked for the slot map. One that has taken over from another is asked first.
    pub(super) fn learn(&self, node: &Address, has_taken_over: bool) {
        let mut known = self.known.borrow_mut();
        if has_taken_over {
            known.retain(|other| other != node);
            known.insert(0, node.clone());
        } else if !known.contains(node) {
            known.push(node.clone());
        }
    }

    /// The primaries, which together have every slot.
    pub(super) async fn primaries(&self) -> Result<Vec<Primary>> {
        if !self.is_cluster {
            return Ok(vec![Primary { node: self.seed.node.clone(), slots: Slots::all() }]);
        }
        let (known, mut fault) = (self.known.borrow().clone(), anyhow!("no node is known"));
        for node in &known {
            match tokio::time::timeout(LAYOUT_TIMEOUT, self.primaries_from(node)).await {
                Ok(Ok(primaries)) => {
                    primaries.iter().for_each(|primary| self.learn(&primary.node, false));
                    return Ok(primaries);
                }
                Ok(Err(error)) => fault = error,
                Err(_) => fault = anyhow!("{node} does not answer"),
            }
        }
        Err(fault.context("cannot read the source's slot map"))
    }

    async fn primaries_from(&self, asked: &Address) -> Result<Vec<Primary>> {
        let mut client = self.client(asked).await?;
        ensure!(!is_cut_off(&client.nodes().await?), "{asked}: {CUT_OFF}");
        let reply = client.wire.call(&[b"CLUSTER", b"SLOTS"]).await?;
        let mut primaries: Vec<Primary> = Vec::new();
        for range in parse_cluster_slots(&reply, asked)? {
            let index = primaries.iter().position(|known| known.node == range.primary).unwrap_or_else(|| {
                primaries.push(Primary { node: range.primary.clone(), slots: Slots::none() });
                primaries.len() - 1
            });
            primaries[index].slots.add(range.first, range.last);
        }
        let covered: u32 = primaries.iter().map(|primary| primary.slots.count()).sum();
        ensure!(
            covered == u32::from(SlotId::COUNT),
            "only {covered} of its {} slots have a primary",
            SlotId::COUNT
        );
        primaries.sort_by(|one, other| one.node.cmp(&other.node));
        Ok(primaries)
    }

    pub(super) async fn client(&self, node: &Address) -> Result<Client> {
        let target = self.at(node);
        let mut wire = Wire::connect(&target).await?;
        if self.product == Product::Carousel {
            // For unsharded databases. If this is refused, so is any request in one.
            wire.call(&[b"CLIENT", b"FORWARD", b"ON"]).await?;
        }
        Ok(Client {
            wire,
            target,
            second: None,
            database: 0,
            is_cluster: self.is_cluster,
            has_expire_time: self.has_expire_time,
        })
    }
}

/// A connection to one node of the source. It is of no further use after an error.
pub(super) struct Client {
    pub(super) wire: Wire,
    target: Target,
    /// For requests while `wire` has replies outstanding.
    second: Option<Wire>,
    database: u64,
    is_cluster: bool,
    has_expire_time: bool,
}

impl Client {
    /// An error reply is an error.
    pub(super) async fn ask(&mut self, args: &[&[u8]]) -> Result<Reply> {
        accepted(self.wire.call(args).await?).with_context(|| format!("{} was refused", printable(args[0])))
    }

    /// A standalone server counts as the primary of all slots.
    pub(super) async fn role(&mut self) -> Result<Role> {
        if !self.is_cluster {
            return Ok(Role::Primary(Slots::all()));
        }
        own_role(&self.nodes().await?).context("the reply to CLUSTER NODES does not describe the node itself")
    }

    /// The reply to `CLUSTER NODES`.
    pub(super) async fn nodes(&mut self) -> Result<String> {
        let nodes = self.ask(&[b"CLUSTER", b"NODES"]).await?;
        Ok(String::from_utf8_lossy(nodes.as_bytes().unwrap_or_default()).into_owned())
    }

    /// The end of its replication stream.
    pub(super) async fn offset(&mut self) -> Result<u64> {
        let info = self.ask(&[b"INFO", b"replication"]).await?;
        // A replica that is paused or cut off would look like an idle source, whatever its primary does.
        if let (Some(host), Some(port)) = (info_field(&info, "master_host"), info_field(&info, "master_port"))
        {
            bail!("it is a replica, and --follow needs its primary, {host}:{port}");
        }
        offset_in(&info)
    }

    /// Whether `INFO` counts any function libraries.
    pub(super) async fn has_libraries(&mut self) -> Result<bool> {
        let info = self.ask(&[b"INFO", b"memory"]).await?;
        Ok(info_field(&info, "number_of_libraries").is_some_and(|count| count != "0"))
    }

    /// Each database that has keys, and how many.
    pub(super) async fn databases(&mut self) -> Result<Vec<(u64, u64)>> {
        Ok(keys_by_database(&self.ask(&[b"INFO", b"keyspace"]).await?))
    }

    /// The source code of its function libraries, or the text with which it refuses to tell.
    pub(super) async fn libraries(&mut self) -> Result<Result<Vec<Vec<u8>>, String>> {
        Ok(match self.wire.call(&[b"FUNCTION", b"DUMP"]).await? {
            // Before Redis 7.0 there were no functions.
            Reply::Error(text) if Code::of(&text) == Code::UnknownCommand && !self.has_expire_time => {
                Ok(Vec::new())
            }
            Reply::Error(text) => Err(text),
            reply => {
                rdb::functions::load(reply.as_bytes().unwrap_or_default()).map_err(|error| error.to_string())
            }
        })
    }

    /// The databases that `SELECT` accepts, whether or not they have keys.
    pub(super) async fn selectable_databases(&mut self) -> Result<Vec<u64>> {
        let mut found = Vec::new();
        for database in 0..u64::from(Database::COUNT_MAX) {
            match self.wire.call(&[b"SELECT", database.to_string().as_bytes()]).await? {
                Reply::Error(text) => match Code::of(&text) {
                    Code::Unsharded if database > 0 => {}
                    Code::NoPerm if !Code::forbids_command(&text) => {}
                    Code::Loading | Code::Busy => bail!(text),
                    // A connection begins there, so it needs no `SELECT`.
                    _ if database == 0 => found.push(0),
                    _ => break,
                },
                _ => {
                    self.database = database;
                    found.push(database);
                }
            }
        }
        Ok(found)
    }

    pub(super) async fn select(&mut self, database: u64) -> Result<()> {
        if database != self.database {
            self.ask(&[b"SELECT", database.to_string().as_bytes()]).await?;
            self.database = database;
        }
        Ok(())
    }

    /// Appends the requests for a key, whose replies [`Self::take`] reads.
    pub(super) fn encode_fetch(&self, out: &mut Vec<u8>, key: &[u8]) {
        let expiry: &[u8] = if self.has_expire_time { b"PEXPIRETIME" } else { b"PTTL" };
        encode_request(out, &[b"DUMP", key]);
        encode_request(out, &[expiry, key]);
    }

    pub(super) async fn take(&mut self, key: Vec<u8>) -> Result<Item> {
        let dump = self.wire.reply().await?;
        let expiry = self.wire.reply().await?;
        let mut item = self.item(key, dump, expiry)?;
        self.convert_json(&mut item).await?;
        Ok(item)
    }

    /// Asks for keys, and for the replication offset before and after each. Returns the first offset. Call
    /// [`Self::take_with_offset`] for each key. A transaction would give exact offsets, but a full Redis 7.0 refuses it.
    pub(super) async fn fetch_with_offsets(
        &mut self,
        database: u64,
        keys: impl Iterator<Item = &[u8]>,
    ) -> Result<u64> {
        self.select(database).await?;
        let mut out = Vec::new();
        encode_request(&mut out, &[b"INFO", b"replication"]);
        for key in keys {
            self.encode_fetch(&mut out, key);
            encode_request(&mut out, &[b"INFO", b"replication"]);
        }
        self.wire.send(&out).await?;
        offset_in(&accepted(self.wire.reply().await?)?)
    }

    /// The next key, and the offset after it was read.
    pub(super) async fn take_with_offset(&mut self, key: &[u8]) -> Result<(Item, u64)> {
        let dump = self.wire.reply().await?;
        let expiry = self.wire.reply().await?;
        let mut item = self.item(key.to_vec(), dump, expiry)?;
        let mut info = self.wire.reply().await?;
        if let Some(second) = self.convert_json(&mut item).await? {
            info = second.call(&[b"INFO", b"replication"]).await?;
        }
        Ok((item, offset_in(&accepted(info)?)?))
    }

    /// Reads a JSON document again as text, if its dump is binary. Returns the connection that has read it.
    async fn convert_json(&mut self, item: &mut Item) -> Result<Option<&mut Wire>> {
        if !item.payload.as_deref().is_some_and(rdb::is_binary_json) {
            return Ok(None);
        }
        let second = match &mut self.second {
            Some(wire) => wire,
            none => none.insert(Box::pin(Wire::connect(&self.target)).await?),
        };
        if item.database != 0 {
            accepted(second.call(&[b"SELECT", item.database.to_string().as_bytes()]).await?)?;
        }
        match second.call(&[b"JSON.GET", &item.key]).await? {
            Reply::Bulk(text) => item.payload = Some(rdb::json_payload(&text)),
            Reply::Null => item.payload = None,
            // The target then refuses the dump, and the key is named.
            _ => {}
        }
        if item.database != 0 {
            accepted(second.call(&[b"SELECT", b"0"]).await?)?;
        }
        Ok(Some(second))
    }

    fn item(&self, key: Vec<u8>, dump: Reply, expiry: Reply) -> Result<Item> {
        let context = || format!("cannot read key \"{}\"", printable(&key));
        let time = accepted(expiry).with_context(context)?.as_integer().with_context(context)?;
        let payload = match accepted(dump).with_context(context)? {
            Reply::Bulk(payload) if time != -2 => Some(payload),
            _ => None,
        };
        let base_ms = if self.has_expire_time { 0 } else { unix_ms() };
        let expires_at_ms = u64::try_from(time).ok().map(|time| base_ms + time);
        Ok(Item { database: self.database, key, payload, expires_at_ms })
    }
}

fn accepted(reply: Reply) -> Result<Reply> {
    if let Reply::Error(text) = reply { Err(anyhow!(text)) } else { Ok(reply) }
}

fn offset_in(info: &Reply) -> Result<u64> {
    info_field(info, "master_repl_offset")
        .and_then(|text| text.parse().ok())
        .context("INFO has no master_repl_offset")
}

/// The name in a function library's first line.
pub(super) fn library_name(source: &[u8]) -> Option<Vec<u8>> {
    let line = source.split(|byte| *byte == b'\n').next()?;
    let words = carousel_protocol::resp::split_words(line).ok()?;
    words.iter().find_map(|word| word.get(..5)?.eq_ignore_ascii_case(b"name=").then(|| word[5..].to_vec()))
}
