//! Reads certificates and keys from PEM files, and refuses those that no peer would accept.

use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use carousel_protocol::text;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, RootCertStore};

use super::TlsSettings;
use super::explain::certificate_fault;

/// A longer file is a wrong path. A system's bundle of CAs has about 200 KiB.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A certificate chain and its key.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) key: Arc<CertifiedKey>,
    pub(super) expires_unix_s: Option<u64>,
    /// The setting and the path, for errors.
    source: String,
}

impl Identity {
    /// Reads the files of the settings `PREFIX-cert-file` and `PREFIX-key-file`.
    pub(super) fn read(
        provider: &CryptoProvider,
        prefix: &str,
        cert_path: &str,
        key_path: &str,
    ) -> Result<Self, String> {
        if cert_path.is_empty() || key_path.is_empty() {
            return Err(format!(
                "TLS needs a certificate: set both {prefix}-cert-file and {prefix}-key-file"
            ));
        }
        let source = format!("{prefix}-cert-file {cert_path}");
        let key_source = format!("{prefix}-key-file {key_path}");
        let chain = certificates(Path::new(cert_path)).map_err(|why| format!("{source} {why}"))?;
        let key = private_key(Path::new(key_path)).map_err(|why| format!("{key_source} {why}"))?;
        let key = CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
            Error::InconsistentKeys(_) => {
                format!("{key_source} is not the key of the certificate in {source}")
            }
            Error::InvalidCertificate(fault) => {
                format!("the certificate in {source} {}", certificate_fault(&fault))
            }
            _ => format!(
                "{key_source} has an unsupported key: use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519"
            ),
        })?;
        let expires_unix_s = match validity_fault(&key.cert[0], UnixTime::since_unix_epoch(Duration::MAX)) {
            Some(CertificateError::ExpiredContext { not_after, .. }) => Some(not_after.as_secs()),
            _ => None,
        };
        let this = Self { key: Arc::new(key), expires_unix_s, source };
        this.check(
            validity_fault(&this.key.cert[0], UnixTime::now()).map_or(Ok(()), |fault| Err(fault.into())),
        )?;
        Ok(this)
    }

    /// Turns the result of verifying this certificate into an error for the operator.
    pub(super) fn check(&self, verified: Result<(), Error>) -> Result<(), String> {
        verified.map_err(|error| match error {
            Error::InvalidCertificate(fault) => {
                format!("the certificate in {} {}", self.source, certificate_fault(&fault))
            }
            other => format!("{}: {other}", self.source),
        })
    }
}

/// The fault of a certificate that is not valid at `time`. The verifier checks the dates before it looks for an issuer.
fn validity_fault(certificate: &CertificateDer<'_>, time: UnixTime) -> Option<CertificateError> {
    use CertificateError::{Expired, ExpiredContext, NotValidYetContext};
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    match verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], time, &[]) {
        Err(Error::InvalidCertificate(
            fault @ (Expired | ExpiredContext { .. } | NotValidYetContext { .. }),
        )) => Some(fault),
        _ => None,
    }
}

/// The certificates of `tls-ca-cert-file` and `tls-ca-cert-dir`. Empty if neither is set.
pub(super) fn authorities(tls: &TlsSettings) -> Result<Vec<CertificateDer<'static>>, String> {
    let (file, dir) = (&tls.ca_cert_file, &tls.ca_cert_dir);
    let mut found = Vec::new();
    if !dir.is_empty() {
        let entries = std::fs::read_dir(dir)
            .map_err(|error| format!("tls-ca-cert-dir {dir} cannot be read: {error}"))?;
        let paths = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_file());
        // Such a directory may hold other files too.
        found.extend(paths.filter_map(|path| certificates(&path).ok()).flatten());
        if found.is_empty() {
            return Err(format!("tls-ca-cert-dir {dir} has no file with a certificate in PEM format"));
        }
    }
    if !file.is_empty() {
        found.extend(certificates(Path::new(file)).map_err(|why| format!("tls-ca-cert-file {file} {why}"))?);
    }
    // `openssl rehash` adds a link to each file.
    found.sort_by(|a, b| a.as_ref().cmp(b.as_ref()));
    found.dedup();
    Ok(found)
}

/// At least one. The error follows the file's name.
fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) => Err("has no certificate in PEM format".into()),
        Err(_) => Err("is not a complete PEM file".into()),
    }
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let pem = read(path)?;
    if pem.windows(9).any(|word| word == b"ENCRYPTED") {
        return Err("is encrypted, which is not supported: decrypt it with 'openssl pkey'".into());
    }
    // The parser's error may quote the file, so it is not shown.
    PrivateKeyDer::from_pem_slice(&pem).map_err(|_| "has no private key in PEM format".into())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error| format!("cannot be read: {error}");
    // Opening a pipe could block for ever.
    if !std::fs::metadata(path).map_err(unreadable)?.is_file() {
        return Err("is not a regular file".into());
    }
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(unreadable)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("is longer than {FILE_BYTES_MAX} bytes: check the path"));
    }
    text::normalize(&bytes).map_err(|error| error.to_string())
}
