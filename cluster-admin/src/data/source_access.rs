//! The options for a second cluster, which a command reads from.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use carousel_client::Address;
use clap::Args;

use crate::connect::access::AccessArgs;
use crate::connect::ask::Target;

#[derive(Debug, Args)]
#[command(next_help_heading = "Access to the source")]
pub struct SourceAccess {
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

impl SourceAccess {
    /// `node` with the login and the TLS options for the source.
    pub fn at(&self, node: &Address) -> Result<Target> {
        let access = AccessArgs {
            user: self.from_user.clone(),
            tls: self.from_tls,
            cacert: self.from_cacert.clone(),
            cacertdir: None,
            cert: self.from_cert.clone(),
            key: self.from_key.clone(),
            key_password: self.from_key_password.clone(),
            sni: self.from_sni.clone(),
            insecure: self.from_insecure,
        };
        access.target(node, self.from_password.as_deref(), "--from-key-password")
    }
}
