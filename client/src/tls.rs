//! TLS for the client's connections, with OpenSSL.

mod renewal;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::{fmt, io};

use carousel_tls_core::pem::{self, Unusable};
use carousel_tls_core::{Alert, CertificateFault, Failure, Session, TlsStream, reason};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::ssl::{Ssl, SslContext, SslVerifyMode};
use openssl::x509::verify::{X509CheckFlags, X509VerifyFlags};
use openssl::x509::{X509, X509Ref};
use tokio::net::TcpStream;

use self::renewal::Renewable;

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
    config: Option<Arc<Renewable>>,
    server_name: Option<String>,
}

/// Collects the options of a [`Tls`]. All files are in PEM format.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct TlsBuilder {
    ca_files: Vec<PathBuf>,
    ca_dirs: Vec<PathBuf>,
    identity: Option<(PathBuf, PathBuf)>,
    key_password: Password,
    server_name: Option<String>,
    is_insecure: bool,
    reloads: bool,
}

#[derive(Clone, Default)]
struct Password(Vec<u8>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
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
    pub(crate) async fn connect(&self, host: &str, stream: TcpStream) -> Result<TlsStream, String> {
        static DEFAULT: LazyLock<Result<SslContext, TlsError>> = LazyLock::new(|| Tls::builder().config());
        let config = match &self.config {
            Some(config) => config.current(),
            None => DEFAULT.clone().map_err(|error| error.0)?,
        };
        let name = self.server_name.clone().map_or_else(|| server_name(host), Ok).map_err(|error| error.0)?;
        let connected = async {
            let mut stream = TlsStream::new(stream, Session::client(expecting(&config, &name)?)?);
            stream.handshake().await.map(|()| stream)
        };
        connected.await.map_err(|error| match (explain(&error), Failure::of(&error)) {
            (Some(why), Some(Failure::Certificate(CertificateFault::WrongName))) => format!("{why} {name}"),
            (Some(why), _) => why,
            (None, _) => format!("no TLS handshake ({error}): check that this is the server's TLS port"),
        })
    }
}

/// A session that accepts only a certificate for `name`.
fn expecting(config: &SslContext, name: &str) -> Result<Ssl, ErrorStack> {
    let mut ssl = Ssl::new(config)?;
    let Ok(ip) = name.parse::<IpAddr>() else {
        ssl.set_hostname(name)?;
        ssl.param_mut().set_hostflags(X509CheckFlags::NO_PARTIAL_WILDCARDS);
        ssl.param_mut().set_host(name)?;
        return Ok(ssl);
    };
    ssl.param_mut().set_ip(ip)?;
    ssl.set_verify_callback(config.verify_mode(), move |is_valid, store| {
        is_valid
            || CertificateFault::from(store.error()) == CertificateFault::WrongName
                && store.current_cert().is_some_and(|certificate| has_only_common_name(certificate, ip))
    });
    Ok(ssl)
}

/// A version 1 certificate cannot have alternative names. OpenSSL then compares the common name, but only with host names.
fn has_only_common_name(certificate: &X509Ref, ip: IpAddr) -> bool {
    let mut names = certificate.subject_name().entries_by_nid(Nid::COMMONNAME);
    certificate.subject_alt_names().is_none()
        && names.any(|name| name.data().to_string().is_ok_and(|name| name.parse() == Ok(ip)))
}

// Its context is only ever replaced whole, and an `Address` that holds it must stay unwind safe.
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

    /// Shows this client certificate to servers that ask for one.
    pub fn identity_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some((certificate.into(), key.into()));
        self
    }

    /// Decrypts the key of [`Self::identity_files`] with this password.
    pub fn key_password(mut self, password: impl Into<Vec<u8>>) -> Self {
        self.key_password = Password(password.into());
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

    /// Reads the files again before a new connection if they have changed, so that a renewal needs no restart. While they cannot
    /// be used, such as a new certificate beside its old key, connections use the last good ones.
    pub fn reload_files(mut self) -> Self {
        self.reloads = true;
        self
    }

    /// Reads the files.
    ///
    /// # Errors
    /// A file is unreadable or has the wrong content, the key does not match its certificate, or the name is invalid.
    pub fn build(self) -> Result<Tls, TlsError> {
        let server_name = self.server_name.as_deref().map(server_name).transpose()?;
        Ok(Tls { config: Some(Arc::new(Renewable::new(self)?)), server_name })
    }

    fn config(&self) -> Result<SslContext, TlsError> {
        let internal = |errors| TlsError(format!("cannot set up TLS: {}", reason(&errors)));
        let mut context = carousel_tls_core::context().map_err(internal)?;
        if !self.is_insecure {
            context.set_verify(SslVerifyMode::PEER);
            // An intermediate CA may be trusted without its root.
            context.verify_param_mut().set_flags(X509VerifyFlags::PARTIAL_CHAIN).map_err(internal)?;
            for authority in self.authorities()? {
                context.cert_store_mut().add_cert(authority).map_err(internal)?;
            }
        }
        if let Some((cert_path, key_path)) = &self.identity {
            let chain = pem::certificates(cert_path).map_err(about(cert_path))?;
            let key = pem::private_key(key_path, &self.key_password.0, "the key password option")
                .map_err(about(key_path))?;
            let (cert_path, key_path) = (cert_path.display(), key_path.display());
            pem::show(&mut context, &chain, &key).map_err(|unusable| {
                TlsError(match unusable {
                    Unusable::OtherKey => {
                        format!("{key_path} is not the key of the certificate in {cert_path}")
                    }
                    Unusable::Refused(why) => format!("the certificate in {cert_path} cannot be used: {why}"),
                })
            })?;
        }
        Ok(context.build())
    }

    fn authorities(&self) -> Result<Vec<X509>, TlsError> {
        let mut found = Vec::new();
        for path in &self.ca_files {
            found.extend(pem::certificates(path).map_err(about(path))?);
        }
        for dir in &self.ca_dirs {
            found.extend(pem::certificates_in(dir).map_err(about(dir))?);
        }
        if found.is_empty() {
            // The OpenSSL in this program does not know where the system keeps them.
            let of_system = rustls_native_certs::load_native_certs().certs;
            found.extend(of_system.iter().filter_map(|der| X509::from_der(der).ok()));
        }
        Ok(found)
    }
}

fn about(path: &Path) -> impl Fn(String) -> TlsError {
    move |why| TlsError(format!("{} {why}", path.display()))
}

/// An IP address, or a host name without its final dot.
fn server_name(name: &str) -> Result<String, TlsError> {
    let host = name.strip_suffix('.').unwrap_or(name);
    let is_label = |label: &str| {
        (1..64).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if name.parse::<IpAddr>().is_ok() || host.len() < 254 && host.split('.').all(is_label) {
        return Ok(host.into());
    }
    Err(TlsError(format!("'{name}' is not a valid TLS server name")))
}

/// Describes an error of TLS. `None` for other errors.
pub(crate) fn explain(error: &io::Error) -> Option<String> {
    let why = match Failure::of(error)? {
        Failure::Certificate(fault) => format!("the server's certificate {fault}"),
        Failure::Alert(Alert::CertificateRequired) => "the server requires a client certificate".into(),
        Failure::Alert(Alert::Expired) => "the client certificate has expired, or one of its CAs has".into(),
        Failure::Alert(Alert::UnknownIssuer) => {
            "the server does not trust the CA of the client certificate".into()
        }
        Failure::Alert(Alert::BadCertificate) => "the server rejected the client certificate".into(),
        Failure::NotTls => "the server does not speak TLS on this port".into(),
        other => other.to_string(),
    };
    Some(format!("TLS failed: {why}"))
}
