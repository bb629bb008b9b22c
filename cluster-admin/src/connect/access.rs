//! The options for TLS and for the user, and advice when they do not fit the node.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use carousel_client::{Address, Tls};
use clap::Args;

use super::ask::Target;

/// How to connect to the nodes. Each TLS option implies `--tls`.
#[derive(Debug, Args)]
pub struct AccessArgs {
    /// ACL user to authenticate as, instead of `default`
    #[arg(long, global = true, display_order = 102, value_name = "NAME", env = "CAROUSEL_USER")]
    pub user: Option<String>,

    /// Connect over TLS. A rediss:// address, or any of the following options, implies this
    #[arg(long, global = true, display_order = 103)]
    pub tls: bool,

    /// PEM file with the CAs that sign the nodes' certificates [default: the system's CAs]
    #[arg(long, global = true, display_order = 104, value_name = "FILE", env = "CAROUSEL_CACERT")]
    pub cacert: Option<PathBuf>,

    /// Directory of PEM files with such CAs
    #[arg(long, global = true, display_order = 105, value_name = "DIR")]
    pub cacertdir: Option<PathBuf>,

    /// PEM file with the client certificate
    #[arg(long, global = true, display_order = 106, value_name = "FILE", env = "CAROUSEL_CERT")]
    pub cert: Option<PathBuf>,

    /// PEM file with the key of the client certificate [default: the file of --cert]
    #[arg(
        id = "tls_key",
        long = "key",
        global = true,
        display_order = 107,
        value_name = "FILE",
        env = "CAROUSEL_KEY"
    )]
    pub key: Option<PathBuf>,

    /// Password of that key, if it is encrypted. Prefer the variable: other users can see arguments
    #[arg(long, global = true, display_order = 107, value_name = "PASSWORD")]
    #[arg(env = "CAROUSEL_KEY_PASSWORD", hide_env_values = true)]
    pub key_password: Option<OsString>,

    /// Name to send to every node and to expect in its certificate [default: the node's host]
    #[arg(long, global = true, display_order = 108, value_name = "NAME")]
    pub sni: Option<String>,

    /// Do not verify the nodes' certificates
    #[arg(long, global = true, display_order = 109)]
    pub insecure: bool,
}

impl AccessArgs {
    /// A second server of a command, with these options. A password in its URL overrides `password`.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn target(self, node: &Address, password: Option<&str>, password_option: &str) -> Result<Target> {
        let node = self.apply(node.clone(), password_option)?;
        let password = node.password().or(password).map(String::from);
        Ok(Target::new(node, password))
    }

    /// The address with these options.
    ///
    /// # Errors
    /// A file cannot be used. An error about the key's password names `password_option`.
    pub fn apply(self, mut node: Address, password_option: &str) -> Result<Address> {
        let Self { user, tls, cacert, cacertdir, cert, key, key_password, sni, insecure } = self;
        if let Some(user) = user {
            node = node.with_user(user);
        }
        anyhow::ensure!(key.is_none() || cert.is_some(), "--key needs its certificate: give --cert too");
        if !tls
            && !insecure
            && sni.is_none()
            && [&cacert, &cacertdir, &cert].iter().all(|path| path.is_none())
        {
            return Ok(node);
        }
        let mut builder = Tls::builder().reload_files();
        if let Some(path) = cacert {
            builder = builder.ca_file(path);
        }
        if let Some(path) = cacertdir {
            builder = builder.ca_dir(path);
        }
        if let Some(cert) = cert {
            builder = builder.identity_files(&cert, key.as_ref().unwrap_or(&cert));
        }
        if let Some(password) = key_password {
            builder = builder.key_password(password.into_encoded_bytes());
        }
        if let Some(name) = sni {
            builder = builder.server_name(name);
        }
        if insecure {
            builder = builder.insecure();
        }
        let tls = builder
            .build()
            .map_err(|error| error.to_string().replace("the key password option", password_option));
        Ok(node.with_tls(tls.map_err(anyhow::Error::msg)?))
    }
}

/// What to try after a connection has failed because of TLS. `None` for other failures.
pub fn tls_hint(error: &str) -> Option<&'static str> {
    const HINTS: [(&str, &str); 6] = [
        ("this port requires TLS", "name its CA with --cacert"),
        ("not signed by a trusted CA", "name the CA with --cacert"),
        ("not valid for the name", "connect by a name in the certificate, or give one with --sni"),
        ("client certificate", "give a valid one with --cert and --key"),
        ("server's certificate", "replace the node's certificate"),
        ("TLS", "see the node's log"),
    ];
    HINTS.iter().find(|(words, _)| error.contains(words)).map(|(_, hint)| *hint)
}

/// The text of an error about a value, without the user and password if the value is a URL.
pub fn without_login(error: &clap::Error) -> String {
    let value =
        error.get(clap::error::ContextKind::InvalidValue).map(ToString::to_string).unwrap_or_default();
    match value.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@')) {
        Some((login, _)) => error.to_string().replace(&format!("://{login}@"), "://...@"),
        None => error.to_string(),
    }
}
