//! The TLS configurations in force, and how they follow from the settings.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, SupportedProtocolVersion};
use tokio::sync::watch;

use super::files::{self, Identity};
use super::sessions::Sessions;
use super::trust::Trust;
use super::{AuthClients, TlsSettings, Uses, suites};

const NO_CA: &str = "neither tls-ca-cert-file nor tls-ca-cert-dir is set";

/// Everything that new connections need. The default has no TLS.
#[derive(Debug, Default)]
pub struct TlsConfig {
    for_clients: Option<Arc<ServerConfig>>,
    /// For `admin-port`.
    for_http: Option<Arc<ServerConfig>>,
    /// Both are `None` without a CA, because nodes always verify each other.
    for_peers: Option<Arc<ServerConfig>>,
    outgoing: Option<Arc<ClientConfig>>,
    is_between_nodes: bool,
    expires_unix_s: Option<u64>,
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
        let (provider, versions) = suites::choose(tls)?;
        let builder = Builder { provider: Arc::new(provider), versions };
        let provider = &builder.provider;
        let own = Identity::read(provider, "tls", &tls.cert_file, &tls.key_file)?;
        let for_http = Some(Arc::new(builder.server(&own.key, Arc::new(rustls::server::NoClientAuth))?));
        if is_only_for_http {
            return Ok(Self { for_http, expires_unix_s: own.expires_unix_s, ..Self::default() });
        }
        let as_client = match (&*tls.client_cert_file, &*tls.client_key_file) {
            ("", "") => own.clone(),
            (cert, key) => Identity::read(provider, "tls-client", cert, key)?,
        };
        let authorities = files::authorities(tls)?;
        let trust = (!authorities.is_empty()).then(|| Trust::new(provider, authorities)).transpose()?;
        // A lone TLS-only node needs no CA, and may have a certificate of another CA than its clients.
        let has_peers = tls.cluster || tls.replication || uses.is_member && is_between_nodes;
        if has_peers {
            let trust =
                trust.as_ref().ok_or(format!("nodes verify each other's certificates, but {NO_CA}"))?;
            own.check(trust.verify_server(&own.key.cert))?;
            as_client.check(trust.verify_client(&as_client.key.cert))?;
        }
        let verifier: Arc<dyn ClientCertVerifier> = match (tls.auth_clients, &trust) {
            (AuthClients::No, _) => Arc::new(rustls::server::NoClientAuth),
            (AuthClients::Yes, Some(trust)) => Arc::new(trust.clone()),
            (AuthClients::Optional, Some(trust)) => Arc::new(trust.optional()),
            (_, None) => {
                return Err(format!("{NO_CA}: name the CA of the clients, or set tls-auth-clients no"));
            }
        };
        let mut for_clients = builder.server(&own.key, verifier)?;
        for_clients.ignore_client_order = tls.prefer_server_ciphers;
        // A resumed session skips verification, so a client could outlast its certificate by resuming again and again.
        if tls.session_caching && tls.auth_clients == AuthClients::No {
            for_clients.session_storage = Arc::new(Sessions::new(tls));
            for_clients.send_tls13_tickets = 2;
        }
        let for_peers = trust.clone().map(|trust| builder.server(&own.key, Arc::new(trust))).transpose()?;
        let outgoing = trust.map(|trust| builder.client(&as_client.key, trust)).transpose()?;
        Ok(Self {
            for_clients: Some(Arc::new(for_clients)),
            for_http,
            for_peers: for_peers.map(Arc::new),
            outgoing: outgoing.map(Arc::new),
            is_between_nodes,
            expires_unix_s: own.expires_unix_s.into_iter().chain(as_client.expires_unix_s).min(),
        })
    }

    /// Whether connections to and from other nodes must use TLS.
    pub fn is_between_nodes(&self) -> bool {
        self.is_between_nodes
    }

    /// When the first of this node's own certificates expires.
    pub fn expires_unix_s(&self) -> Option<u64> {
        self.expires_unix_s
    }

    pub fn for_clients(&self) -> Result<Arc<ServerConfig>, String> {
        self.for_clients.clone().ok_or_else(|| self.why_missing())
    }

    /// Asks for no client certificate, which probes and browsers do not have.
    pub fn for_http(&self) -> Option<Arc<ServerConfig>> {
        self.for_http.clone()
    }

    pub fn for_peers(&self) -> Result<Arc<ServerConfig>, String> {
        self.for_peers.clone().ok_or_else(|| self.why_missing())
    }

    /// For connections to other nodes and to the targets of `MIGRATE`.
    pub fn outgoing(&self) -> Result<Arc<ClientConfig>, String> {
        self.outgoing.clone().ok_or_else(|| self.why_missing())
    }

    fn why_missing(&self) -> String {
        match self.for_clients {
            Some(_) => format!("this node cannot verify other nodes, because {NO_CA}"),
            None => "this node does not use TLS: give all nodes the same tls-cluster".into(),
        }
    }
}

struct Builder {
    provider: Arc<CryptoProvider>,
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl Builder {
    /// Without session resumption.
    fn server(
        &self,
        key: &Arc<CertifiedKey>,
        verifier: Arc<dyn ClientCertVerifier>,
    ) -> Result<ServerConfig, String> {
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|error| format!("tls-protocols: {error}"))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone())));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    fn client(&self, key: &Arc<CertifiedKey>, trust: Trust) -> Result<ClientConfig, String> {
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|error| format!("tls-protocols: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(trust))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone())));
        config.resumption = Resumption::disabled();
        Ok(config)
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
