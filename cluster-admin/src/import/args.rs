//! The command line of `import`.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use carousel_client::{Address, Tls};
use clap::{ArgGroup, Args};

use crate::ask::Target;
use crate::loader::REPLACE_HELP;

const AFTER_HELP: &str = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 import --rdb dump.rdb --verify
  cluster-admin --node 10.0.0.1:6379 import --aof /var/lib/redis/appendonlydir
  cluster-admin --node 10.0.0.1:6379 import --from redis-1:6379                    copy a snapshot
  cluster-admin --node 10.0.0.1:6379 import --from redis-1:6379 --follow --verify  then follow until Ctrl-C
  cluster-admin --node 10.0.0.1:6379 import --from rediss://admin@redis-1:6380 --from-cacert ca.crt

--node, --password and the TLS options without `from` are for the target. The source is only read.

With --follow, wait for `in sync`, stop the writes to the source, wait for `safe to switch`, press Ctrl-C, and
then point the clients at Carousel.

Exits with 3 if the copy is incomplete: a key or a command was left out, --verify found a difference, or
--follow was not possible.";

/// `import`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, group(ArgGroup::new("source").required(true).args(["rdb", "aof", "from"])))]
pub struct ImportArgs {
    /// A dump file of Redis or Valkey; - is standard input
    #[arg(long, value_name = "FILE")]
    pub rdb: Option<PathBuf>,

    /// An appendonlydir, or a single append-only file. It is replayed in this process's memory
    #[arg(long, value_name = "PATH")]
    pub aof: Option<PathBuf>,

    /// A running Redis or Valkey, or any node of a cluster: its address, or a redis:// or rediss:// URL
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
    access: SourceAccess,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Access to the source")]
struct SourceAccess {
    /// ACL user, instead of `default`
    #[arg(long, value_name = "NAME")]
    from_user: Option<String>,

    /// Password. Prefer the environment variable, because other users can see arguments
    #[arg(long, value_name = "PASSWORD", env = "CAROUSEL_FROM_PASSWORD", hide_env_values = true)]
    from_password: Option<String>,

    /// Connect over TLS. A rediss:// address, or any of the following options, implies this
    #[arg(long)]
    from_tls: bool,

    /// PEM file with the CAs that sign the source's certificates [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,

    /// PEM file with the client certificate
    #[arg(long, value_name = "FILE")]
    from_cert: Option<PathBuf>,

    /// PEM file with the key of the client certificate [default: the file of --from-cert]
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,

    /// Password of that key, if it is encrypted
    #[arg(long, value_name = "PASSWORD", env = "CAROUSEL_FROM_KEY_PASSWORD", hide_env_values = true)]
    from_key_password: Option<OsString>,

    /// Name to expect in the source's certificates [default: each node's host]
    #[arg(long, value_name = "NAME")]
    from_sni: Option<String>,

    /// Do not verify the source's certificates
    #[arg(long)]
    from_insecure: bool,
}

impl ImportArgs {
    /// `node` with the login and the TLS options for the source.
    pub(super) fn source_at(&self, node: &Address) -> Result<Target> {
        let SourceAccess {
            from_user,
            from_password,
            from_tls,
            from_cacert,
            from_cert,
            from_key,
            from_key_password,
            from_sni,
            from_insecure,
        } = &self.access;
        let mut node = node.clone();
        if let Some(user) = from_user {
            node = node.with_user(user);
        }
        if *from_tls || *from_insecure || from_cacert.is_some() || from_cert.is_some() || from_sni.is_some() {
            let mut tls = Tls::builder();
            if let Some(path) = from_cacert {
                tls = tls.ca_file(path);
            }
            if let Some(cert) = from_cert {
                tls = tls.identity_files(cert, from_key.as_ref().unwrap_or(cert));
            }
            if let Some(password) = from_key_password {
                tls = tls.key_password(password.as_encoded_bytes());
            }
            if let Some(name) = from_sni {
                tls = tls.server_name(name);
            }
            if *from_insecure {
                tls = tls.insecure();
            }
            node = node.with_tls(crate::access::build_tls(tls, "--from-key-password")?);
        }
        let password = node.password().map(String::from).or_else(|| from_password.clone());
        Ok(Target { node, password })
    }
}
