//! A connection that sends requests which are already encoded, and needs no allocation for a reply of `OK`.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use carousel_client::{Reply, Transport};
use carousel_protocol::resp::{ReplyParser, encode_request};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::timeout;

use crate::connect::ask::Target;
use crate::connect::code::Code;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A server that owes a reply and sends nothing for this long counts as gone.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const READ_BYTES: usize = 64 * 1024;

/// A buffer that grew beyond this for one large value is freed.
pub const BUFFER_KEPT_BYTES_MAX: usize = 2 << 20;

/// Makes a node of a standalone cluster answer as a cluster node.
pub const AS_NODE: &[&[u8]] = &[b"CLIENT", b"FORWARD", b"CLUSTER"];

const OK: &[u8] = b"+OK\r\n";

/// An authenticated connection in RESP2. It is of no further use after an error.
pub struct Wire {
    input: Input,
    writer: WriteHalf<Transport>,
}

struct Input {
    reader: ReadHalf<Transport>,
    bytes: Vec<u8>,
    start: usize,
    parser: ReplyParser,
}

impl Wire {
    /// Connects and authenticates.
    ///
    /// # Errors
    /// The fault, in the operating system's or the server's words.
    pub async fn connect(target: &Target) -> Result<Self> {
        let opened = timeout(CONNECT_TIMEOUT, Box::pin(Self::open(target))).await;
        opened
            .unwrap_or_else(|_| Err(anyhow!("no answer within {} s", CONNECT_TIMEOUT.as_secs())))
            .with_context(|| format!("cannot connect to {}", target.node))
    }

    /// As [`Self::connect`], to a Carousel node that is to answer for itself, also in a standalone cluster.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_to_node(target: &Target) -> Result<Self> {
        let mut wire = Self::connect(target).await?;
        wire.call(AS_NODE).await?;
        Ok(wire)
    }

    async fn open(target: &Target) -> Result<Self> {
        let (reader, writer) = tokio::io::split(Transport::connect(&target.node).await?);
        let input = Input { reader, bytes: Vec::new(), start: 0, parser: ReplyParser::new() };
        let mut wire = Self { input, writer };
        let password = target.password.as_deref().or(target.node.password());
        let reply = match (target.node.user(), password) {
            (Some(user), _) => {
                wire.call(&[b"AUTH", user.as_bytes(), password.unwrap_or_default().as_bytes()]).await?
            }
            (None, Some(password)) => wire.call(&[b"AUTH", password.as_bytes()]).await?,
            (None, None) => wire.call(&[b"PING"]).await?,
        };
        match reply {
            // This reply quotes the password.
            Reply::Error(text) if password.is_some() && Code::of(&text) == Code::UnknownCommand => {
                bail!("rename-command has renamed or disabled AUTH there")
            }
            Reply::Error(text) if !matches!(Code::of(&text), Code::Loading | Code::NoPerm) => bail!(text),
            _ => Ok(wire),
        }
    }

    /// Sends one request and returns its reply. An error reply is a reply.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn call(&mut self, args: &[&[u8]]) -> Result<Reply> {
        let mut request = Vec::new();
        encode_request(&mut request, args);
        self.send(&request).await?;
        self.reply().await
    }

    /// Sends encoded requests. They must be few enough for the server to read them before its replies are read.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn send(&mut self, requests: &[u8]) -> Result<()> {
        timeout(SILENCE_MAX, write(&mut self.writer, requests)).await.context("the server does not read")?
    }

    /// Reads the next reply.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn reply(&mut self) -> Result<Reply> {
        loop {
            match self.input.parse()? {
                Some(reply) => return Ok(reply),
                None => self.input.fill().await?,
            }
        }
    }

    /// Sends `count` encoded requests while it reads their replies. `take` gets `None` for `OK`.
    pub async fn exchange(
        &mut self,
        requests: &[u8],
        count: usize,
        mut take: impl FnMut(Option<Reply>),
    ) -> Result<()> {
        let Self { input, writer } = self;
        let read = async {
            let mut left = count;
            while left > 0 {
                if input.bytes[input.start..].starts_with(OK) {
                    input.start += OK.len();
                    take(None);
                } else if let Some(reply) = input.parse()? {
                    take(Some(reply));
                } else {
                    input.fill().await?;
                    continue;
                }
                left -= 1;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(write(writer, requests), read).map(drop)
    }

    /// The socket, for a protocol that is not request and reply. No reply may be outstanding.
    pub fn into_halves(self) -> (ReadHalf<Transport>, WriteHalf<Transport>) {
        (self.input.reader, self.writer)
    }
}

async fn write(writer: &mut WriteHalf<Transport>, bytes: &[u8]) -> Result<()> {
    writer.write_all(bytes).await?;
    Ok(writer.flush().await?)
}

impl Input {
    fn parse(&mut self) -> Result<Option<Reply>> {
        let parsed = self.parser.parse(&self.bytes[self.start..]);
        let parsed = parsed.context("the server does not speak the Redis protocol")?;
        Ok(parsed.map(|(reply, consumed)| {
            self.start += consumed;
            if consumed > BUFFER_KEPT_BYTES_MAX {
                self.bytes = self.bytes[std::mem::take(&mut self.start)..].to_vec();
            }
            reply
        }))
    }

    async fn fill(&mut self) -> Result<()> {
        self.bytes.drain(..std::mem::take(&mut self.start));

        self.bytes.reserve(READ_BYTES);
        match timeout(SILENCE_MAX, self.reader.read_buf(&mut self.bytes)).await {
            Ok(Ok(0)) => bail!("the server closed the connection"),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => bail!(Transport::describe(&error)),
            Err(_) => bail!("no answer within {} s", SILENCE_MAX.as_secs()),
        }
    }
}

/// The value of a field in the reply of `INFO` or `CLUSTER INFO`.
pub fn info_field<'a>(info: &'a Reply, name: &str) -> Option<&'a str> {
    let mut lines = info.as_bytes()?.split(|byte| *byte == b'\n');
    let value = lines.find_map(|line| line.strip_prefix(name.as_bytes())?.strip_prefix(b":"))?;
    std::str::from_utf8(value.trim_ascii_end()).ok()
}

/// Each database and its number of keys, from the reply of `INFO keyspace`.
pub fn keys_by_database(info: &Reply) -> Vec<(u64, u64)> {
    let parse = |line: &str| {
        let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    };
    info.as_str().unwrap_or_default().lines().filter_map(parse).collect()
}

/// The cursor and the keys in the reply of `SCAN` or `CLUSTERSCAN`.
///
/// # Errors
/// The reply is an error, or has another shape.
pub fn scan_page(reply: Reply) -> Result<(Vec<u8>, Vec<Vec<u8>>)> {
    let bulk = |item| if let Reply::Bulk(key) = item { Some(key) } else { None };
    match reply {
        Reply::Array(items) => match <[Reply; 2]>::try_from(items) {
            Ok([Reply::Bulk(cursor), Reply::Array(keys)]) => {
                Ok((cursor, keys.into_iter().filter_map(bulk).collect()))
            }
            _ => bail!("the reply to SCAN is not a cursor and keys"),
        },
        Reply::Error(text) => bail!("SCAN was refused: {text}"),
        _ => bail!("the reply to SCAN is not an array"),
    }
}
