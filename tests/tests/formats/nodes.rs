//! The nodes of a fixture, and a client for them. Stock cluster clients do not reach other databases than the first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use carousel_tests::cluster::{Said, run_admin};
use carousel_tests::wait::same;
use carousel_tests::{LIMIT, Server, eventually, until};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, RedisResult, cmd};

use crate::formats::manifest::{Contents, Entry, Kind};

/// The default of the setting `databases`.
const DATABASES: u16 = 16;

pub struct Node {
    pub server: Server,
    pub address: SocketAddr,
    pub peer_address: SocketAddr,
    /// Only a proxy port reaches the unsharded databases of a sharded cluster.
    proxy: Option<SocketAddr>,
    /// By database.
    connections: BTreeMap<u16, MultiplexedConnection>,
}

impl Node {
    pub fn new(server: Server, settings: &BTreeMap<String, String>) -> Self {
        let with_host = |port: &String| format!("{}:{port}", settings["bind"]).parse().expect("an address");
        let address = with_host(&settings["port"]);
        let proxy = settings.get("proxy-port").map(with_host);
        let peer_address = with_host(&settings["peer-port"]);
        Self { server, address, peer_address, proxy, connections: BTreeMap::new() }
    }

    /// Starts the process, unless it runs.
    pub fn spawn(&mut self) {
        if !self.server.is_running() {
            self.connections.clear();
            self.server.spawn();
        }
    }

    /// Makes the node take its unpacked config file for the original, as after an upgrade in place.
    ///
    /// A node with a copied file counts towards no majority until it has caught up, so two of them elect no leader.
    pub fn hide_copying(&self) {
        let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
        let path = self.server.data_dir().join("config/raft.redb");
        let database = redb::Database::open(path).expect("the config file opens");
        let write = database.begin_write().expect("a transaction begins");
        let had_identity = write.open_table(meta).unwrap().remove("identity").unwrap().is_some();
        assert!(had_identity, "the config file of {} has no identity", self.address);
        write.commit().expect("the config file can be written");
    }

    /// Runs `cluster-admin WORDS` against this node.
    pub async fn admin(&self, words: &[&str]) -> Said {
        run_admin(&[&["--node", &self.address.to_string()], words].concat()).await
    }

    /// Where the test sends commands on keys.
    pub fn data_address(&self) -> SocketAddr {
        self.proxy.unwrap_or(self.address)
    }

    async fn query<T: FromRedisValue>(&mut self, db: u16, command: &Cmd) -> RedisResult<T> {
        if !self.connections.contains_key(&db) {
            let config = AsyncConnectionConfig::new()
                .set_response_timeout(Some(LIMIT))
                .set_connection_timeout(Some(LIMIT));
            let client = redis::Client::open(format!("redis://{}/{db}", self.data_address()))?;
            self.connections.insert(db, client.get_multiplexed_async_connection_with_config(&config).await?);
        }
        command.query_async(self.connections.get_mut(&db).expect("just connected")).await
    }
}

pub struct Nodes(pub Vec<Node>);

impl Nodes {
    /// Starts the nodes that do not run, and waits until each reports that every slot is served and no copy is behind.
    pub async fn start(&mut self) {
        self.0.iter_mut().for_each(Node::spawn);
        for node in &self.0 {
            let status = async || node.admin(&["status"]).await;
            until(format!("{} reports a healthy state", node.address), status, |said| said.code == 0).await;
        }
    }

    pub fn running(&mut self) -> impl Iterator<Item = &mut Node> {
        self.0.iter_mut().filter(|node| node.server.is_running())
    }

    /// Waits until all nodes have stored the same hash seed, which older data directories do not have.
    pub async fn await_one_hash_seed(&self) {
        eventually("the nodes agree on a hash seed", async || {
            let seed =
                |node: &Node| std::fs::read(node.server.data_dir().join("hash-seed")).expect("it is stored");
            same(self.0.iter().map(seed).collect::<BTreeSet<_>>().len(), 1)
        })
        .await;
    }

    pub fn kill(&mut self) {
        self.0.iter_mut().for_each(|node| node.server.kill());
    }

    pub async fn stop(&mut self) {
        for node in &mut self.0 {
            node.server.stop().await;
        }
    }

    /// Has every node take a checkpoint.
    pub async fn save(&mut self) {
        for node in &mut self.0 {
            node.query::<()>(0, &cmd("SAVE")).await.expect("a checkpoint can be taken");
        }
    }

    /// Adds an item to each listed key, and adds some keys.
    pub async fn change_every_key(&mut self, contents: &mut Contents) {
        for entry in &mut contents.keys {
            let (command, arguments) = entry.grow();
            self.write(entry.db, command, &entry.key, &arguments).await;
        }
        for number in 0..100 {
            let key = format!("new:{number}").into_bytes();
            let items = vec![format!("value {number}").into_bytes()];
            self.write(0, "SET", &key, &items).await;
            contents.keys.push(Entry { db: 0, key, kind: Kind::String, items, expires_ms: None });
        }
    }

    async fn write(&mut self, db: u16, command: &str, key: &[u8], arguments: &[Vec<u8>]) {
        self.query::<()>(db, cmd(command).arg(key).arg(arguments)).await;
    }

    /// Checks the type, contents and expiry time of every key, that there are no other keys, and each probe at each node.
    pub async fn assert_holds(&mut self, contents: &Contents) {
        for Entry { db, key, kind, items, expires_ms } in &contents.keys {
            let name = format!("{} in database {db}", key.escape_ascii());
            // Each of these commands fails on a key of another type.
            let (command, arguments) = kind.read_command();
            let found = match self.query(*db, cmd(command).arg(key).arg(arguments)).await {
                redis::Value::Nil => Vec::new(),
                redis::Value::BulkString(value) => vec![value],
                other => redis::from_redis_value(other).expect("a list of strings"),
            };
            assert_eq!(kind.comparable(&found), kind.comparable(items), "contents of {name}");
            let expiry: i64 = self.query(*db, cmd("PEXPIRETIME").arg(key)).await;
            assert_eq!(expiry, expires_ms.unwrap_or(-1), "expiry time of {name}");
        }
        for db in 0..DATABASES {
            // A slot that changes its primary between two of the replies is counted twice or not at all.
            eventually(format!("database {db} has no other keys"), async || {
                let keys = self.count_keys(db).await.map_err(|error| error.to_string())?;
                same(keys, contents.key_count(db))
            })
            .await;
        }
        for node in self.running() {
            for probe in &contents.probes {
                probe.await_reply(node.data_address()).await;
            }
        }
    }

    async fn count_keys(&mut self, db: u16) -> RedisResult<usize> {
        let mut keys = 0;
        for node in self.running() {
            keys += node.query::<usize>(db, &cmd("DBSIZE")).await?;
            // A proxy port counts the keys of all nodes.
            if node.proxy.is_some() {
                break;
            }
        }
        Ok(keys)
    }

    /// Asks each node in turn, until one executes the command.
    async fn query<T: FromRedisValue>(&mut self, db: u16, command: &Cmd) -> T {
        eventually("a node serves the key", async || {
            let mut refusals = Vec::new();
            for node in self.running() {
                match node.query(db, command).await {
                    Ok(reply) => return Ok(reply),
                    Err(error) if was_not_executed(&error) => refusals.push(error.to_string()),
                    Err(error) => panic!("{}: {error}", node.address),
                }
            }
            Err(refusals.join("; "))
        })
        .await
    }
}

fn was_not_executed(error: &redis::RedisError) -> bool {
    matches!(error.code(), Some("MOVED" | "ASK" | "TRYAGAIN" | "CLUSTERDOWN" | "NOREPLICAS" | "LOADING"))
}
