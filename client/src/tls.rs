//! TLS for the client's connections, with rustls.

mod verify;

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::{fmt, io};

use carousel_protocol::text;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{AlertDescription as Alert, CertificateError, ClientConfig, Error};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use self::verify::Verifier;

/// How to connect over TLS: give it to [`crate::Address::with_tls`]. Cheap to clone.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use carousel_client::{Address, ClusterClient, Options, Tls};
///
/// let tls = Tls::builder().ca_file("ca.crt").identity_files("app.crt", "app.key").build()?;
/// let seed: Address = "rediss://app:secret@db-1:6380".parse()?;
/// let client = ClusterClient::connect(vec![seed.with_tls(tls)], Options::default()).await?;
/// # Ok(())
/// # }
/// ```
///
/// The default trusts the system's CAs and shows no client certificate.
#[derive(Clone, Default)]
pub struct Tls {
    /// `None` for the default, whose CAs are read at the first connection.
    config: Option<Arc<ClientConfig>>,
    server_name: Option<ServerName<'static>>,
}

/// Collects the options of a [`Tls`]. All files are in PEM format.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct TlsBuilder {
    ca_files: Vec<PathBuf>,
    ca_dirs: Vec<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
    server_name: Option<String>,
    is_insecure: bool,
}

/// A file or name given to a [`TlsBuilder`] cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

impl Tls {
    /// Begins with the options of the default.
    pub fn builder() -> TlsBuilder {
        TlsBuilder::default()
    }

    /// Does the handshake with the server at `host`.
    pub(crate) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, String> {
        static DEFAULT: LazyLock<Result<Arc<ClientConfig>, TlsError>> =
            LazyLock::new(|| Tls::builder().config());
        let config = self.config.clone().map_or_else(|| DEFAULT.clone(), Ok).map_err(|error| error.0)?;
        let name = self.server_name.clone().map_or_else(|| server_name(host), Ok).map_err(|error| error.0)?;
        let connected = TlsConnector::from(config).connect(name, stream).await;
        connected.map_err(|error| {
            let closed = || format!("no TLS handshake ({error}): check that this is the server's TLS port");
            explain(&error).unwrap_or_else(closed)
        })
    }
}

// It never changes after it is built, and an `Address` that holds it must stay unwind safe.
impl std::panic::UnwindSafe for Tls {}
impl std::panic::RefUnwindSafe for Tls {}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("server_name", &self.server_name).finish_non_exhaustive()
    }
}

impl TlsBuilder {
    /// Trusts the CAs in this file instead of the system's. May be repeated.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca_files.push(path.into());
        self
    }

    /// Trusts the CAs in the files of this directory instead of the system's. May be repeated.
    pub fn ca_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca_dirs.push(path.into());
        self
    }

    /// Shows this client certificate to servers that ask for one. The key must not be encrypted.
    pub fn identity_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    /// Sends this name (SNI) to every node and expects it in every certificate, instead of the node's host.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Accepts any certificate. Whoever can redirect the connection can then read it, including the password.
    pub fn insecure(mut self) -> Self {
        self.is_insecure = true;
        self
    }

    /// Reads the files.
    ///
    /// # Errors
    /// A file is unreadable or has the wrong content, the key does not match its certificate, or the name is invalid.
    pub fn build(self) -> Result<Tls, TlsError> {
        let server_name = self.server_name.as_deref().map(server_name).transpose()?;
        Ok(Tls { config: Some(self.config()?), server_name })
    }

    fn config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        #[allow(deprecated, reason = "deprecated only because ring has no post-quantum key exchange")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let authorities = (!self.is_insecure).then(|| self.authorities()).transpose()?;
        let verifier = Arc::new(Verifier::new(&provider, authorities));
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let Some((cert_path, key_path)) = &self.identity else {
            return Ok(Arc::new(builder.with_no_client_auth()));
        };
        let chain = certificates(cert_path)?;
        let key = PrivateKeyDer::from_pem_slice(&read_pem(key_path)?)
            .map_err(|_| missing(key_path, "unencrypted private key"))?;
        let (cert_path, key_path) = (cert_path.display(), key_path.display());
        builder.with_client_auth_cert(chain, key).map(Arc::new).map_err(|error| {
            TlsError(match error {
                Error::InconsistentKeys(_) => {
                    format!("{key_path} is not the key of the certificate in {cert_path}")
                }
                Error::InvalidCertificate(fault) => {
                    format!("the certificate in {cert_path} {}", words(&fault))
                }
                other => format!("the key in {key_path} cannot be used: {other}"),
            })
        })
    }

    fn authorities(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let mut found = Vec::new();
        for path in &self.ca_files {
            found.extend(certificates(path)?);
        }
        for dir in &self.ca_dirs {
            // Files without certificates are skipped. Opening a pipe could block for ever.
            let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
            let in_dir: Vec<_> = paths
                .filter(|path| path.is_file())
                .filter_map(|path| certificates(&path).ok())
                .flatten()
                .collect();
            if in_dir.is_empty() {
                return Err(TlsError(format!(
                    "{} is not a directory with certificates in PEM format",
                    dir.display()
                )));
            }
            found.extend(in_dir);
        }
        Ok(if found.is_empty() { rustls_native_certs::load_native_certs().certs } else { found })
    }
}

fn server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned())
        .map_err(|_| TlsError(format!("'{name}' is not a valid TLS server name")))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read = CertificateDer::pem_slice_iter(&read_pem(path)?).collect::<Result<Vec<_>, _>>();
    read.and_then(|found| if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) })
        .map_err(|_| missing(path, "certificate"))
}

fn read_pem(path: &Path) -> Result<Vec<u8>, TlsError> {
    let shown = path.display();
    let bytes = std::fs::read(path).map_err(|error| TlsError(format!("cannot read {shown}: {error}")))?;
    text::normalize(&bytes).map_err(|error| TlsError(format!("{shown} {error}")))
}

fn missing(path: &Path, expected: &str) -> TlsError {
    TlsError(format!("{} has no {expected} in PEM format", path.display()))
}

/// Describes an error of TLS. `None` for other errors.
pub(crate) fn explain(error: &io::Error) -> Option<String> {
    let why = match error.get_ref()?.downcast_ref::<Error>()? {
        Error::InvalidCertificate(fault) => format!("the server's certificate {}", words(fault)),
        Error::AlertReceived(Alert::CertificateRequired) => "the server requires a client certificate".into(),
        Error::AlertReceived(Alert::CertificateExpired) => "the client certificate has expired".into(),
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the server does not trust the CA of the client certificate".into()
        }
        Error::InvalidMessage(_) => "the server does not speak TLS on this port".into(),
        other => other.to_string(),
    };
    Some(format!("TLS failed: {why}"))
}

/// Follows the words "the certificate".
fn words(fault: &CertificateError) -> String {
    match fault {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired".into(),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet".into()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA".into()
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            format!("is not valid for the name {}", expected.to_str())
        }
        CertificateError::Other(other) if other.to_string() == "UnsupportedCertVersion" => {
            "is X.509 version 1, and only version 3 is supported".into()
        }
        other => format!("is not valid: {other}"),
    }
}
