//! The command line of `import`.

use std::path::PathBuf;

use carousel_client::Address;
use clap::{ArgGroup, Args};

use crate::data::loader::REPLACE_HELP;
use crate::data::source_access::SourceAccess;

const AFTER_HELP: &str = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 import --rdb dump.rdb --verify
  cluster-admin --node 10.0.0.1:6379 import --rdb shard-1.rdb shard-2.rdb shard-3.rdb
  cluster-admin --node 10.0.0.1:6379 import --aof /var/lib/redis/appendonlydir
  cluster-admin --node 10.0.0.1:6379 import --from redis-1:6379                    copy a snapshot
  cluster-admin --node 10.0.0.1:6379 import --from redis-1:6379 --follow --verify  then follow until Ctrl-C
  cluster-admin --node 10.0.0.1:6379 import --from rediss://admin@redis-1:6380 --from-cacert ca.crt

--node, --password and the TLS options without `from` are for the target. The source is only read.

Several files are all checked first. If one is missing or damaged, or two hold the same key, nothing is changed.

With --follow, wait for `in sync`, stop the writes to the source, wait for `safe to switch`, press Ctrl-C, and
then point the clients at Carousel.

Exits with 3 if the copy is incomplete: a key, an expiry time, a command, a function library or a search index was
left out, --verify found a difference, or --follow was not possible.";

/// `import`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, group(ArgGroup::new("source").required(true).args(["rdb", "aof", "from"])))]
pub struct ImportArgs {
    /// A dump file of Redis or Valkey, or one for each shard of the source; - is standard input
    #[arg(long, value_name = "FILE|URL", num_args = 1..)]
    pub rdb: Vec<PathBuf>,

    /// An appendonlydir, or a single append-only file, or one for each shard. It is replayed in this process's memory
    #[arg(long, value_name = "PATH|URL", num_args = 1..)]
    pub aof: Vec<PathBuf>,

    /// A running Redis, Valkey or Carousel, or any node of a cluster: its address, or a redis:// or rediss:// URL
    #[arg(long, value_name = "HOST:PORT")]
    pub from: Option<Address>,

    /// After the snapshot, keep applying the source's writes until Ctrl-C or SIGTERM
    #[arg(long, conflicts_with_all = ["rdb", "aof"])]
    pub follow: bool,

    /// Stop following once the target is in sync and the source has had no write for this long
    #[arg(long, value_name = "SECONDS", requires = "follow", value_parser = clap::value_parser!(u32).range(1..))]
    pub until_idle: Option<u32>,

    /// Copy with SCAN and DUMP even if the source allows replication, so that it does not fork
    #[arg(long, conflicts_with_all = ["rdb", "aof", "follow"])]
    pub scan: bool,

    /// Delete the target's data first.
    #[arg(long, help = REPLACE_HELP)]
    pub replace: bool,

    /// Afterwards, compare the source and the target key by key
    #[arg(long)]
    pub verify: bool,

    /// Only compare; write nothing
    #[arg(long, conflicts_with_all = ["follow", "scan", "replace", "verify"])]
    pub verify_only: bool,

    /// How long to retry while the source or the target is unreachable
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub retry_for: u32,

    /// Print the report as JSON
    #[arg(long)]
    pub json: bool,

    #[command(flatten)]
    pub access: SourceAccess,
}

impl ImportArgs {
    /// The paths of `--rdb` or `--aof`. There are none with `--from`.
    pub(super) fn files(&self) -> &[PathBuf] {
        if self.rdb.is_empty() { &self.aof } else { &self.rdb }
    }
}
