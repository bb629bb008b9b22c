//! Asking a node with the `CAROUSEL` command, and saying clearly why there is no answer.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use carousel_client::{Address, ClientError, ClusterClient, ConnectOptions, Connection, Options, Reply};
use carousel_protocol::text::odd_space_name;
use serde::de::DeserializeOwned;

use super::access::tls_hint;
use super::code::Code;
use super::version::{VersionCheck, requirement};

/// The value of `--node`.
#[derive(Debug, Clone)]
pub struct Nodes {
    /// The one that is tried first.
    pub first: Address,
    /// The addresses that are tried after it.
    pub others: Vec<Address>,
}

impl std::str::FromStr for Nodes {
    type Err = <Address as std::str::FromStr>::Err;

    /// A password or a path may have commas too. So only commas before plain addresses separate, and only those behind a login.
    fn from_str(mut text: &str) -> Result<Self, Self::Err> {
        let mut others = Vec::new();
        while let Some((front, last)) = text.rsplit_once(',')
            && !last.contains(['@', '/'])
            && let Ok(address) = last.trim().parse()
        {
            others.insert(0, address);
            text = front.trim_end();
        }
        Ok(Self { first: text.parse()?, others })
    }
}

/// The node that the user named, and what it takes to talk to it.
#[derive(Debug, Clone)]
pub struct Target {
    /// `--node`, with the TLS options and the user.
    pub node: Address,
    /// The other addresses of `--node`.
    fallbacks: Vec<Address>,
    /// `--password`.
    pub password: Option<String>,
    /// How long a node may take to accept a connection and its login.
    pub connect_timeout: Duration,
    /// `None` if any version will do. Clones share it.
    version_check: Option<Arc<VersionCheck>>,
}

impl Target {
    /// A target with the client library's timeout.
    pub fn new(node: Address, password: Option<String>) -> Self {
        Self {
            node,
            fallbacks: Vec::new(),
            password,
            connect_timeout: ConnectOptions::default().connect_timeout,
            version_check: None,
        }
    }

    /// The same target, to which [`Self::connect`] fails if the node is too old for this program.
    pub fn with_version_check(self) -> Self {
        Self { version_check: Some(Arc::default()), ..self }
    }

    /// Gives [`Self::first_that_answers`] further nodes.
    pub fn set_fallbacks(&mut self, fallbacks: Vec<Address>) {
        self.fallbacks = fallbacks;
    }

    /// The first of the named nodes that accepts the login and is not loading its data. If none does, the first one.
    pub async fn first_that_answers(&self) -> Self {
        if self.fallbacks.is_empty() {
            return self.clone();
        }
        let all = || std::iter::once(&self.node).chain(&self.fallbacks).cloned();
        for node in all() {
            let target = Self { fallbacks: all().collect(), ..self.at(node) };
            let ping = async { target.connect().await.ok()?.request(&[b"PING"]).await.ok() };
            if let Ok(Some(reply)) = tokio::time::timeout(self.connect_timeout, ping).await
                && reply.as_error().is_none_or(|text| Code::of(text) != Code::Loading)
            {
                return target;
            }
        }
        self.clone()
    }

    /// The same target with another [`Self::connect_timeout`].
    pub fn with_connect_timeout(self, connect_timeout: Duration) -> Self {
        Self { connect_timeout, ..self }
    }

    /// The same login and TLS options at another node.
    pub fn at(&self, node: Address) -> Self {
        Self { node: node.with_access_of(&self.node), ..self.clone() }
    }

    /// How the client library connects.
    pub fn connect_options(&self) -> ConnectOptions {
        ConnectOptions {
            password: self.password.clone(),
            connect_timeout: self.connect_timeout,
            ..ConnectOptions::default()
        }
    }

    /// Connects.
    ///
    /// # Errors
    /// One line with the address, the fault and what to try.
    pub async fn connect(&self) -> Result<Connection> {
        self.connect_with(&self.connect_options()).await
    }

    /// For a command that waits through outages.
    ///
    /// # Errors
    /// Only if the node refuses the login, which no waiting mends.
    pub async fn check_login(&self) -> Result<()> {
        match self.connect().await {
            Err(error) if Code::behind(&error).is_refused_login() => Err(error),
            _ => Ok(()),
        }
    }

    /// A client for one database of the node's whole cluster.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn cluster_client(&self, database: u16) -> Result<ClusterClient> {
        // Its errors say what to try.
        self.connect().await?;
        let options =
            Options { connect: self.connect_options(), connections_per_node: 1, ..Options::default() };
        Ok(ClusterClient::connect_to_database(vec![self.node.clone()], options, database).await?)
    }

    /// Connects with options that began as [`Self::connect_options`].
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_with(&self, options: &ConnectOptions) -> Result<Connection> {
        let connection =
            Connection::connect(&self.node, options).await.map_err(|error| self.with_advice(&error))?;
        if let Some(check) = &self.version_check {
            check.run(&connection, self.connect_timeout).await?;
        }
        Ok(connection)
    }

    fn with_advice(&self, error: &ClientError) -> anyhow::Error {
        let node = &self.node;
        let text = error.to_string();
        let code = if let ClientError::Connect { why, .. } = error { Code::of(why) } else { Code::Other };
        let hint = match code {
            Code::ProtectedMode => {
                return code.error(format!(
                    "{node} is in protected mode and refuses other machines: set requirepass, the same on all nodes, or \
                     protected-mode no"
                ));
            }
            // The reply quotes the password.
            Code::UnknownCommand => {
                return code.error(format!(
                    "cannot log in to {node}: rename-command has renamed or disabled AUTH there"
                ));
            }
            Code::NoAuth => "give its password with --password or CAROUSEL_PASSWORD",
            Code::MaxClients => "raise its maxclients, or name another node with --node HOST:PORT",
            Code::WrongPass if self.password.as_deref().is_some_and(has_invisible_part) => {
                "the password contains a carriage return, a byte order mark or a no-break space: check the file that it came from"
            }
            Code::WrongPass | Code::BadLogin => "check --password or CAROUSEL_PASSWORD",
            _ => tls_hint(&text).unwrap_or("is the node running? Name another one with --node HOST:PORT"),
        };
        code.error(format!("{text}; {hint}"))
    }

    /// Sends `CAROUSEL` and `words`; the JSON of the reply as a `T`.
    ///
    /// # Errors
    /// One line: no connection, a refusal in the node's own words, no answer within `timeout`, or an answer
    /// of another version.
    pub async fn carousel<T: DeserializeOwned>(&self, words: &[&str], timeout: Duration) -> Result<T> {
        let connection = self.connect().await?;
        let Some(reply) = self.request(&connection, words, timeout).await? else {
            bail!(
                "{} did not answer CAROUSEL {} within {} s; the outcome is unknown. Check with `cluster-admin --node {} status`",
                self.node,
                words.join(" "),
                timeout.as_secs(),
                self.node
            );
        };
        self.read(reply)
    }

    /// As [`Self::carousel`], for a request that changes nothing and a node that the user did not name.
    ///
    /// # Errors
    /// As [`Self::carousel`], without advice.
    pub async fn read_json<T: DeserializeOwned>(&self, words: &[&str], timeout: Duration) -> Result<T> {
        let connection = Connection::connect(&self.node, &self.connect_options()).await?;
        let reply = self.request(&connection, words, timeout).await?;
        self.read(reply.with_context(|| format!("no answer within {} s", timeout.as_secs()))?)
    }

    /// `None` if there is no reply within `timeout`.
    async fn request(
        &self,
        connection: &Connection,
        words: &[&str],
        timeout: Duration,
    ) -> Result<Option<Reply>> {
        let mut args: Vec<&[u8]> = vec![b"CAROUSEL"];
        args.extend(words.iter().map(|word| word.as_bytes()));
        let reply = tokio::time::timeout(timeout, connection.request(&args)).await.ok();
        reply.transpose().with_context(|| format!("{} broke the connection", self.node))
    }

    fn read<T: DeserializeOwned>(&self, reply: Reply) -> Result<T> {
        let node = &self.node;
        let Reply::Error(text) = reply else {
            return serde_json::from_slice(reply.as_bytes().unwrap_or_default())
                .with_context(|| format!("{node} answers in a way that this version does not understand"));
        };
        let code = Code::of(&text);
        Err(code.error(match code {
            Code::UnknownCommand => format!(
                "{node} is not a Carousel node, or rename-command has disabled CAROUSEL there: it answers '{text}'"
            ),
            Code::UnknownSubcommand => {
                format!("{node} does not support this request; {}", requirement())
            }
            Code::Loading => format!("{node} is still loading its data. Try again in a moment"),
            _ => text.strip_prefix("ERR ").unwrap_or(&text).to_owned(),
        }))
    }
}

fn has_invisible_part(password: &str) -> bool {
    password.contains(|c| c == '\r' || odd_space_name(c).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use carousel_client::mock::{Act, MockServer};
    use carousel_protocol::admin::Plan;

    async fn fault(act: Act) -> String {
        let server = MockServer::start(move |_| act.clone()).await;
        let target = Target::new(server.address().clone(), None);
        let result = target.carousel::<Plan>(&["REBALANCE"], Duration::from_secs(5)).await;
        format!("{:#}", result.unwrap_err()).replace(server.address().as_str(), "NODE")
    }

    #[test]
    fn commas_separate_addresses_but_not_the_parts_of_a_password() {
        for (text, password, others) in [
            ("a:1", None, 0),
            ("a:1, b:2,c:3", None, 2),
            ("redis://:x,y:2@a:1", Some("x,y:2"), 0),
            ("redis://:x,y:2@a:1,b:2", Some("x,y:2"), 1),
        ] {
            let nodes: Nodes = text.parse().unwrap();
            assert_eq!(
                (nodes.first.as_str(), nodes.first.password(), nodes.others.len()),
                ("a:1", password, others)
            );
        }
    }

    #[tokio::test]
    async fn each_kind_of_refusal_is_one_clear_line() {
        assert_eq!(fault(Act::error("ERR a rebalance runs already")).await, "a rebalance runs already");
        assert_eq!(
            fault(Act::error("ERR unknown command 'CAROUSEL', with args beginning with:")).await,
            "NODE is not a Carousel node, or rename-command has disabled CAROUSEL there: it answers 'ERR unknown command 'CAROUSEL', with args beginning with:'"
        );
        assert!(
            fault(Act::bulk(b"{}")).await.starts_with("NODE answers in a way that this version does not")
        );
        let older =
            fault(Act::error("ERR unknown subcommand or wrong number of arguments for 'QUORUM'.")).await;
        assert!(older.ends_with("this cluster-admin needs Carousel 0.7.0 or later"), "{older}");
        assert!(fault(Act::ok()).await.starts_with("NODE answers in a way"));
        assert!(fault(Act::Drop).await.starts_with("NODE broke the connection"));
    }

    #[tokio::test]
    async fn only_a_carousel_node_before_0_7_is_too_old() {
        let info = |line: &str| Act::bulk(format!("# Server\r\n{line}\r\n").as_bytes());
        for (answer, is_too_old) in [
            (info("carousel_version:0.6.0"), true),
            (info("carousel_version:0.1.12"), true),
            (info("carousel_version:0.7.0"), false),
            (info("carousel_version:0.10.0-rc.1"), false),
            (info("carousel_version:1.0.0"), false),
            (info("redis_version:0.1.0"), false),
            (Act::error("NOPERM User backup has no permissions to run the 'info' command"), false),
        ] {
            let server = MockServer::start(move |_| answer.clone()).await;
            let target = Target::new(server.address().clone(), None).with_version_check();
            for _ in 0..2 {
                assert_eq!(target.connect().await.is_err(), is_too_old);
            }
            assert_eq!(server.count("INFO server"), if is_too_old { 2 } else { 1 });
        }
    }

    #[tokio::test]
    async fn a_node_that_is_down_or_locked_comes_with_a_hint() {
        let node = carousel_client::mock::dead_address();
        let target = Target::new(node.clone(), None);
        let error = target.connect().await.unwrap_err().to_string();
        assert_eq!(
            error,
            format!(
                "cannot connect to {node}: connection refused; is the node running? Name another one with --node \
                 HOST:PORT"
            )
        );
        let server = MockServer::start(|_| Act::error("WRONGPASS invalid username-password pair")).await;
        let target = Target::new(server.address().clone(), Some("x".into()));
        assert!(
            target
                .connect()
                .await
                .unwrap_err()
                .to_string()
                .ends_with("; check --password or CAROUSEL_PASSWORD")
        );
    }

    #[tokio::test]
    async fn a_node_that_takes_no_connection_says_why() {
        for (said, hint) in [
            ("DENIED running in protected mode", "or protected-mode no"),
            (
                "ERR max number of clients reached",
                "raise its maxclients, or name another node with --node HOST:PORT",
            ),
            ("NOAUTH Authentication required.", "; give its password with --password or CAROUSEL_PASSWORD"),
        ] {
            let (listener, node) = carousel_client::mock::listener().await;
            let target = Target::new(node.clone(), None);
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.readable().await.unwrap();
                let line = format!("-{said}\r\n");
                tokio::io::AsyncWriteExt::write_all(&mut stream, line.as_bytes()).await.unwrap();
                stream
            };
            let (connected, _stream) = tokio::join!(target.connect(), serve);
            let fault = connected.unwrap_err().to_string();
            assert!(fault.contains(node.as_str()) && fault.ends_with(hint), "{fault}");
        }
    }
}
