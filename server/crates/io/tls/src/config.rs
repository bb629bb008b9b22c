//! The TLS configurations in force, and how they follow from the settings.

use std::sync::Arc;

use openssl::x509::X509;
use tokio::sync::watch;

use super::context::{Builder, TlsContext, try_out};
use super::files::{self, Identity};
use super::{AuthClients, TlsSettings, Uses};

const NO_CA: &str = "neither tls-ca-cert-file nor tls-ca-cert-dir is set";

/// Everything that new connections need. The default has no TLS.
#[derive(Debug, Default)]
pub struct TlsConfig {
    for_clients: Option<TlsContext>,
    /// For `admin-port`.
    for_http: Option<TlsContext>,
    /// Both are `None` without a CA, because nodes always verify each other.
    for_peers: Option<TlsContext>,
    outgoing: Option<TlsContext>,
    is_between_nodes: bool,
    expires_unix_s: Option<u64>,
    issuer_expires_unix_s: Option<u64>,
    /// The chains as a server and as a client, and the CAs.
    certificates: [Vec<X509>; 3],
    /// Why a client that trusts only those CAs would refuse the node. That is allowed, because clients may trust others.
    distrust: Option<String>,
}

impl TlsConfig {
    /// Reads the files that the settings name. Blocks on the disk.
    ///
    /// # Errors
    /// One line for the operator, which names the setting at fault.
    pub fn load(tls: &TlsSettings, uses: Uses) -> Result<Self, String> {
        let is_between_nodes = uses.between_nodes;
        let is_only_for_http = tls.port == 0 && !is_between_nodes;
        if is_only_for_http && !uses.for_http {
            return Ok(Self::default());
        }
        let own = Identity::read("tls", &tls.cert_file, &tls.key_file, &tls.key_file_pass)?;
        let authorities = match files::authorities(tls) {
            // They would only complete the node's chain.
            Err(_) if is_only_for_http => Vec::new(),
            read => read?,
        };
        let has_authorities = !authorities.is_empty();
        let builder = Builder { tls, authorities };
        let for_http = builder.build(&own, AuthClients::No)?;
        let for_peers = builder.build(&own, AuthClients::Yes)?;
        let distrust = try_out((&for_http, &own), (&for_peers, &own)).err();
        if is_only_for_http {
            return Ok(Self {
                for_http: Some(for_http),
                distrust,
                expires_unix_s: Some(own.expires_unix_s),
                issuer_expires_unix_s: own.issuer_expiries_unix_s(&builder.authorities).into_iter().min(),
                certificates: [own.chain, Vec::new(), builder.authorities],
                ..Self::default()
            });
        }
        let as_client = match (&*tls.client_cert_file, &*tls.client_key_file) {
            ("", _) => own.clone(),
            (cert, key) => Identity::read("tls-client", cert, key, &tls.client_key_file_pass)?,
        };
        let outgoing = builder.build(&as_client, AuthClients::Yes)?;
        // A lone TLS-only node needs no CA, and may have a certificate of another CA than its clients.
        if tls.cluster || tls.replication || uses.is_member && is_between_nodes {
            if !has_authorities {
                return Err(format!("nodes verify each other's certificates, but {NO_CA}"));
            }
            try_out((&for_peers, &own), (&outgoing, &as_client))?;
        }
        if !has_authorities && tls.auth_clients != AuthClients::No {
            return Err(format!("{NO_CA}: name the CA of the clients, or set tls-auth-clients no"));
        }
        Ok(Self {
            for_clients: Some(builder.for_clients(&own)?),
            for_http: Some(for_http),
            distrust,
            for_peers: has_authorities.then_some(for_peers),
            outgoing: has_authorities.then_some(outgoing),
            is_between_nodes,
            expires_unix_s: Some(own.expires_unix_s.min(as_client.expires_unix_s)),
            issuer_expires_unix_s: [&own, &as_client]
                .iter()
                .flat_map(|identity| identity.issuer_expiries_unix_s(&builder.authorities))
                .min(),
            certificates: [own.chain, as_client.chain, builder.authorities],
        })
    }

    /// Whether both were made from the same certificates, and so from the same keys.
    pub fn has_certificates_of(&self, other: &Self) -> bool {
        self.certificates == other.certificates
    }

    /// Why clients that accept the certificate of `old` would refuse this one, as far as the configured CAs show it.
    pub fn regression_from(&self, old: &Self) -> Option<&str> {
        self.distrust.as_deref().filter(|_| old.distrust.is_none())
    }

    /// Whether connections to and from other nodes must use TLS.
    pub fn is_between_nodes(&self) -> bool {
        self.is_between_nodes
    }

    /// When the first of this node's own certificates expires.
    pub fn expires_unix_s(&self) -> Option<u64> {
        self.expires_unix_s
    }

    /// When the first of the CAs above those certificates expires, as far as the node has them.
    pub fn issuer_expires_unix_s(&self) -> Option<u64> {
        self.issuer_expires_unix_s
    }

    pub fn for_clients(&self) -> Result<TlsContext, String> {
        self.for_clients.clone().ok_or_else(|| self.why_missing())
    }

    /// Asks for no client certificate, which probes and browsers do not have.
    pub fn for_http(&self) -> Option<TlsContext> {
        self.for_http.clone()
    }

    pub fn for_peers(&self) -> Result<TlsContext, String> {
        self.for_peers.clone().ok_or_else(|| self.why_missing())
    }

    /// For connections to other nodes and to the targets of `MIGRATE`.
    pub fn outgoing(&self) -> Result<TlsContext, String> {
        self.outgoing.clone().ok_or_else(|| self.why_missing())
    }

    fn why_missing(&self) -> String {
        match self.for_clients {
            Some(_) => format!("this node cannot verify other nodes, because {NO_CA}"),
            None => "this node does not use TLS: give all nodes the same tls-cluster".into(),
        }
    }
}

/// The configuration in force, which a reload replaces. Clones are handles on the same one.
#[derive(Clone, Debug, Default)]
pub struct SharedTls(watch::Sender<Arc<TlsConfig>>);

impl SharedTls {
    pub fn load(&self) -> Arc<TlsConfig> {
        self.0.borrow().clone()
    }

    /// Established TLS connections keep their sessions.
    pub fn publish(&self, config: TlsConfig) {
        self.0.send_replace(Arc::new(config));
    }

    /// Completes when a connection between nodes must end because it is not encrypted.
    pub async fn revokes(&self, is_encrypted: bool) {
        if is_encrypted {
            return std::future::pending().await;
        }
        let _ = self.0.subscribe().wait_for(|config| config.is_between_nodes).await;
    }
}
