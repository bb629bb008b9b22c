//! The command line of `bridge`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use carousel_client::Address;
use carousel_protocol::size::parse_memory;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, value_parser};

use crate::connect::access::AccessArgs;
use crate::connect::ask::Target;
use crate::data::flavour::{Flavour, Module};
use crate::time;

const AFTER_HELP: &str = "\
Examples:
  cluster-admin --node 10.0.0.1:6379 bridge --listen 127.0.0.1:6400 --for valkey-9   then REPLICAOF 127.0.0.1 6400
  cluster-admin --node 10.0.0.1:6379 bridge --to redis-1:6379     a Redis Cluster, or a hosted server
  cluster-admin bridge --status                                   the followers and their lag
  cluster-admin --node 10.0.0.1:6379 bridge --finish              a switch that loses nothing

The bridge holds one copy of the data in memory. Run --status and --finish on its machine, with the same --dir.
After --finish, the cluster refuses writes until `cluster-admin standby --promote`.

--status exits with 3 if a follower is missing or more than 10 s behind. All forms exit with 3 if keys are left out.";

/// The actions that talk to a running bridge.
const REQUESTS: [&str; 2] = ["status", "finish"];
const NOT_LISTEN: [&str; 3] = ["to", "status", "finish"];
const NOT_FINISH: [&str; 3] = ["listen", "to", "status"];

/// `bridge`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, group(ArgGroup::new("action").required(true).args(["listen", "to", "status", "finish"])))]
pub struct BridgeArgs {
    /// Show the cluster as one Redis primary at this address, for REPLICAOF and redis-cli --rdb
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,

    /// Write to this Redis or Valkey, or to its cluster: an address, or a redis:// or rediss:// URL
    #[arg(long, value_name = "HOST:PORT")]
    pub to: Option<Address>,

    /// Show the followers of the running bridge
    #[arg(long)]
    pub status: bool,

    /// Make the cluster refuse writes, wait until the followers have all of them, and end the bridge
    #[arg(long)]
    pub finish: bool,

    /// The directory for the bridge's state and temporary files. Keep it across restarts
    #[arg(long, value_name = "DIR", default_value = "carousel-bridge")]
    pub dir: PathBuf,

    /// The oldest server that follows [default: redis-7.0, or what --to reports]
    #[arg(long = "for", value_name = "SERVER", conflicts_with_all = REQUESTS)]
    pub flavour: Option<Flavour>,

    /// The modules that the followers have
    #[arg(long, value_name = "MODULES", value_delimiter = ',', conflicts_with_all = REQUESTS)]
    pub with: Vec<Module>,

    /// How many databases the followers have [default: 16, or what --to reports]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u16).range(1..), conflicts_with_all = REQUESTS)]
    pub databases: Option<u16>,

    /// Go on without the keys that the followers cannot hold, and name them
    #[arg(long, conflicts_with_all = REQUESTS)]
    pub leave_out: bool,

    /// With --to: delete or overwrite ALL keys and function libraries of the target. Without this, one that has any is refused
    #[arg(long, conflicts_with_all = ["listen", "status", "finish"])]
    pub replace: bool,

    /// With --finish: do not wait for this follower, which is gone for good
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = NOT_FINISH)]
    pub without: Vec<String>,

    /// With --finish: trust the followers' acknowledgements, and do not check them for errors, Sentinel, limits or incomplete indexes
    #[arg(long, conflicts_with_all = NOT_FINISH)]
    pub no_check: bool,

    /// With --finish, while the cluster is down: only end the bridge for good. The last writes may be missing, so it exits with 3
    #[arg(long, conflicts_with_all = NOT_FINISH)]
    pub force: bool,

    /// With --finish: how long the followers may take to catch up
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = time::parse_duration, conflicts_with_all = NOT_FINISH)]
    pub timeout: Duration,

    /// Print the report of --status or --finish as JSON
    #[arg(long, conflicts_with_all = ["listen", "to"])]
    pub json: bool,

    #[command(flatten)]
    pub listener: ListenerArgs,

    #[command(flatten)]
    pub access: FollowerAccess,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "With --listen")]
pub struct ListenerArgs {
    /// The followers' masterauth, required beyond loopback. Prefer the variable: other users can see arguments
    #[arg(long, value_name = "PASSWORD", env = "CAROUSEL_LISTEN_PASSWORD", hide_env_values = true)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub listen_password: Option<String>,

    /// Accept only TLS, with the certificate in this PEM file
    #[arg(long, value_name = "FILE", conflicts_with_all = NOT_LISTEN)]
    pub listen_cert: Option<PathBuf>,

    /// PEM file with its key [default: the file of --listen-cert]
    #[arg(long, value_name = "FILE", requires = "listen_cert")]
    pub listen_key: Option<PathBuf>,

    /// Password of that key, if it is encrypted
    #[arg(long, value_name = "PASSWORD", env = "CAROUSEL_LISTEN_KEY_PASSWORD", hide_env_values = true)]
    pub listen_key_password: Option<OsString>,

    /// Disk space for recent commands. A follower that is further behind needs a new snapshot
    #[arg(long, value_name = "SIZE", default_value = "1gb", value_parser = parse_backlog, conflicts_with_all = NOT_LISTEN)]
    pub backlog: u64,
}

fn parse_backlog(text: &str) -> Result<u64, &'static str> {
    parse_memory(text).filter(|bytes| *bytes >= 1_000_000).ok_or("expected a size of 1m or more, such as 4gb")
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Access to the target of --to, and to replicas for their checks")]
pub struct FollowerAccess {
    /// ACL user, instead of `default`
    #[arg(long, value_name = "NAME")]
    to_user: Option<String>,

    /// Password. Prefer the environment variable, because other users can see arguments
    #[arg(long, value_name = "PASSWORD", env = "CAROUSEL_TO_PASSWORD", hide_env_values = true)]
    to_password: Option<String>,

    /// Connect over TLS. A rediss:// address, or any of the following options, implies this
    #[arg(long)]
    to_tls: bool,

    /// PEM file with the CAs that sign the servers' certificates [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    to_cacert: Option<PathBuf>,

    /// PEM file with the client certificate
    #[arg(long, value_name = "FILE")]
    to_cert: Option<PathBuf>,

    /// PEM file with the key of the client certificate [default: the file of --to-cert]
    #[arg(long, value_name = "FILE", requires = "to_cert")]
    to_key: Option<PathBuf>,

    /// Password of that key, if it is encrypted
    #[arg(long, value_name = "PASSWORD", env = "CAROUSEL_TO_KEY_PASSWORD", hide_env_values = true)]
    to_key_password: Option<OsString>,

    /// Name to expect in the servers' certificates [default: each server's host]
    #[arg(long, value_name = "NAME")]
    to_sni: Option<String>,

    /// Do not verify the servers' certificates
    #[arg(long)]
    to_insecure: bool,
}

impl FollowerAccess {
    /// `node` with this login and these TLS options.
    pub fn at(&self, node: &Address) -> Result<Target> {
        let access = AccessArgs {
            user: self.to_user.clone(),
            tls: self.to_tls,
            cacert: self.to_cacert.clone(),
            cacertdir: None,
            cert: self.to_cert.clone(),
            key: self.to_key.clone(),
            key_password: self.to_key_password.clone(),
            sni: self.to_sni.clone(),
            insecure: self.to_insecure,
        };
        access.target(node, self.to_password.as_deref(), "--to-key-password")
    }
}
