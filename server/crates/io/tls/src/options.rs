//! What a TLS configuration is made from.

/// The values of the `tls-*` settings. An empty text stands for none, or for the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "each field is the setting of that name")]
pub struct TlsSettings {
    pub port: u16,
    pub announce_port: u16,
    pub cert_file: String,
    pub key_file: String,
    pub key_file_pass: Vec<u8>,
    pub client_cert_file: String,
    pub client_key_file: String,
    pub client_key_file_pass: Vec<u8>,
    pub ca_cert_file: String,
    pub ca_cert_dir: String,
    pub auth_clients: AuthClients,
    pub auth_clients_user: CertificateUser,
    pub cluster: bool,
    pub replication: bool,
    pub protocols: String,
    pub ciphers: String,
    pub ciphersuites: String,
    pub prefer_server_ciphers: bool,
    pub session_caching: bool,
    pub session_cache_size: u32,
    pub session_cache_timeout_s: u32,
    pub auto_reload_interval_s: u32,
}

/// Whether clients must show a certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum AuthClients {
    /// None is asked for.
    No,
    /// A valid one is required.
    #[default]
    Yes,
    /// One that is shown must be valid.
    Optional,
}

/// The field of a client's certificate that names its user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum CertificateUser {
    /// A certificate logs nobody in.
    #[default]
    Off,
    /// The subject's common name.
    CommonName,
    /// A URI among the alternative names.
    Uri,
}

/// What a node needs TLS for, besides `tls-port`.
#[derive(Clone, Copy, Debug)]
pub struct Uses {
    /// Connections between nodes must be encrypted.
    pub between_nodes: bool,
    /// `admin-port` serves HTTPS.
    pub for_http: bool,
    /// The node is a member of a cluster.
    pub is_member: bool,
}
