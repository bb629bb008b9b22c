//! Writes all slots of a cluster into RDB files: the part that `backup` and `export` share.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use carousel_client::{ClusterClient, Intent, Options, RetryOptions};
use carousel_commands::{KeyRole, SlotKeys, Tables, key_role, revision_of};
use carousel_protocol::SlotId;
use carousel_store::rdb::file::FileWriter;
use carousel_store::{KeyHasher, Value, rdb};
use clap::Args;
use futures::StreamExt as _;

use super::manifest::{Contents, REVISION_FIELD};
use super::meter::Meter;
use super::partial::Partial;
use super::signal::unless_stopped;
use super::slots::{SLOTS_AHEAD, SlotReader, spread_order};
use super::spool::{PARTITION_BYTES, Spool};
use crate::ask::Target;
use crate::bandwidth::Rate;
use crate::human;

/// A node drops a read that is slower than this many bytes per second.
const RATE_MIN: u64 = 1_000_000;
/// A request may wait this long for a locked slot or a commit before it is sent again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

/// The options of `backup` and `export`.
#[derive(Debug, Args)]
pub struct SnapshotArgs {
    /// Read at most this many bytes per second from all nodes together, such as 50mb; 1m or more
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    max_bandwidth: Option<Rate>,

    /// Fail if a slot is not served for this long
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    timeout: u32,

    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,
}

fn parse_rate(text: &str) -> Result<Rate, &'static str> {
    let rate = text.parse().ok().filter(|Rate(rate)| *rate == 0 || *rate >= RATE_MIN);
    rate.ok_or("expected bytes per second, 1m or more, such as 50mb, or 'unlimited'")
}

/// What was written.
pub struct Snapshot {
    /// The counts.
    pub contents: Contents,
    /// The RDB version of the data file.
    pub rdb_version: u16,
    /// How often a slot had to be started again.
    pub restarts: u64,
}

/// Connects to the cluster.
///
/// # Errors
/// As [`Target::connect`].
pub async fn connect(target: &Target, args: &SnapshotArgs) -> Result<ClusterClient> {
    // Its errors say what to try.
    target.connect().await?;
    let deadline = Duration::from_secs(args.timeout.into());
    let retry = RetryOptions { deadline, attempt_timeout: ATTEMPT_TIMEOUT, ..RetryOptions::default() };
    let options =
        Options { connect: target.connect_options(), connections_per_node: 1, retry, ..Options::default() };
    Ok(ClusterClient::connect(vec![target.node.clone()], options).await?)
}

/// Writes the keys and libraries to `data`, and the revisions and the names of versioned keys to `coordination`.
///
/// # Errors
/// The cluster or the disk fails, or the process gets SIGINT or SIGTERM.
pub async fn take(
    client: ClusterClient,
    args: &SnapshotArgs,
    data: &Partial,
    coordination: Option<&Partial>,
) -> Result<Snapshot> {
    unless_stopped(Box::pin(write_all(client, args, data, coordination))).await
}

async fn write_all(
    client: ClusterClient,
    args: &SnapshotArgs,
    data: &Partial,
    coordination: Option<&Partial>,
) -> Result<Snapshot> {
    let mut output = Output {
        data: RdbFile::new(data)?,
        coordination: coordination.map(RdbFile::new).transpose()?,
        contents: Contents::default(),
    };
    for code in libraries(&client).await.context("cannot read the function libraries")? {
        output.data.write(|writer| writer.library(&code))?;
        output.contents.libraries += 1;
    }
    let reader = &SlotReader::new(client, args.max_bandwidth.map_or(0, |Rate(rate)| rate));
    let ahead = spread_order().map(|slot| async move { (slot, reader.read_ahead(slot).await) });
    let mut ahead = futures::stream::iter(ahead).buffered(SLOTS_AHEAD);
    let mut spool = Spool::new(data.directory(), PARTITION_BYTES);
    let mut tables = Tables::for_copies(KeyHasher::new(RandomState::new().hash_one(0)));
    let (mut meter, mut done) = (Meter::new(SlotId::COUNT.into()), 0);
    while let Some((slot, begun)) = ahead.next().await {
        let mut show = |keys| {
            meter.show(done, || {
                format!("{}, {} read", human::plural(keys, "key"), human::bytes(reader.bytes.get()))
            });
        };
        reader.read(slot, begun, &mut spool, || show(output.contents.keys)).await?;
        for (index, partition) in spool.split()?.iter().enumerate() {
            if index > 0 {
                // Lets signals in.
                tokio::task::yield_now().await;
            }
            spool.replay(partition, |database, effect| tables.apply(slot, database, &effect))?;
            output.write_keys(&tables, slot)?;
            drop(tables.replace(slot, SlotKeys::new()));
            while carousel_store::sweep(usize::MAX) {}
            show(output.contents.keys);
        }
        done += 1;
    }
    output.coordination.map(RdbFile::finish).transpose()?;
    let rdb_version = output.data.finish()?;
    Ok(Snapshot { contents: output.contents, rdb_version, restarts: reader.restarts.get() })
}

/// The sources of the function libraries.
async fn libraries(client: &ClusterClient) -> Result<Vec<Vec<u8>>> {
    let (node, reply) = client.run(Intent::Read, None, &[b"FUNCTION", b"DUMP"]).await?;
    let sources = reply.as_bytes().and_then(|payload| rdb::functions::load(payload).ok());
    sources.ok_or_else(|| anyhow!("{node} answers in a way that this version does not understand"))
}

struct Output<'a> {
    data: RdbFile<'a>,
    coordination: Option<RdbFile<'a>>,
    contents: Contents,
}

impl Output<'_> {
    /// Writes what `tables` has of a slot.
    fn write_keys(&mut self, tables: &Tables, slot: SlotId) -> Result<()> {
        if let (Some(file), Some(revision)) = (&mut self.coordination, revision_of(tables, slot)) {
            file.write(|writer| writer.aux(REVISION_FIELD, format!("{slot} {revision}").as_bytes()))?;
        }
        let (contents, mut payload) = (&mut self.contents, Vec::new());
        for (database, table) in tables.tables_of(slot) {
            for entry in table.iter() {
                let mut write = |file: &mut RdbFile<'_>, value, expires_at_ms| {
                    payload.clear();
                    assert!(rdb::save(value, &mut payload, usize::MAX), "there is no limit");
                    file.write(|writer| {
                        writer.key(database.get().into(), entry.key(), expires_at_ms, &payload)
                    })
                };
                match key_role(tables, slot, database, entry.key()) {
                    KeyRole::Plain => {}
                    KeyRole::Tracked => {
                        contents.versioned_keys += 1;
                        if let Some(file) = &mut self.coordination {
                            write(file, Value::String(b""), None)?;
                        }
                    }
                    KeyRole::Ephemeral => {
                        contents.ephemeral_keys_left_out += 1;
                        continue;
                    }
                    KeyRole::Lock => {
                        contents.locks_left_out += 1;
                        continue;
                    }
                }
                write(&mut self.data, entry.value(), entry.expire_at_ms())?;
                contents.keys += 1;
                if let Err(at) = contents.databases.binary_search(&database.get()) {
                    contents.databases.insert(at, database.get());
                }
            }
        }
        Ok(())
    }
}

type Writer<'a> = FileWriter<&'a File>;

/// An RDB file whose errors name it.
struct RdbFile<'a> {
    partial: &'a Partial,
    writer: Writer<'a>,
}

impl<'a> RdbFile<'a> {
    fn new(partial: &'a Partial) -> Result<Self> {
        let writer = FileWriter::new(partial.file());
        Ok(Self { partial, writer: writer.with_context(|| partial.cannot_write())? })
    }

    fn write(&mut self, write: impl FnOnce(&mut Writer<'a>) -> std::io::Result<()>) -> Result<()> {
        write(&mut self.writer).with_context(|| self.partial.cannot_write())
    }

    /// Returns the file's RDB version.
    fn finish(self) -> Result<u16> {
        let (_, version) = self.writer.finish().with_context(|| self.partial.cannot_write())?;
        Ok(version)
    }
}
