//! Reads the files that the settings name. Errors name the setting and the path.

use std::path::Path;

use carousel_tls_core::pem::{self, Unusable};
use openssl::asn1::Asn1Time;
use openssl::pkey::{PKey, Private};
use openssl::ssl::SslContextBuilder;
use openssl::x509::{X509, X509VerifyResult};

use super::TlsSettings;

const DAY_S: i64 = 86_400;

fn expiry_unix_s(certificate: &X509) -> u64 {
    let since_epoch = Asn1Time::from_unix(0).and_then(|epoch| epoch.diff(certificate.not_after()));
    since_epoch.map_or(0, |diff| (i64::from(diff.days) * DAY_S + i64::from(diff.secs)).max(0) as u64)
}

/// A certificate chain and its key.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) chain: Vec<X509>,
    key: PKey<Private>,
    pub(super) expires_unix_s: u64,
    /// The settings and their paths, for errors.
    source: String,
    key_source: String,
}

impl Identity {
    /// Reads the files of the settings `PREFIX-cert-file` and `PREFIX-key-file`.
    pub(super) fn read(
        prefix: &str,
        cert_path: &str,
        key_path: &str,
        password: &[u8],
    ) -> Result<Self, String> {
        if cert_path.is_empty() || key_path.is_empty() {
            return Err(format!(
                "TLS needs a certificate: set both {prefix}-cert-file and {prefix}-key-file"
            ));
        }
        let source = format!("{prefix}-cert-file {cert_path}");
        let key_source = format!("{prefix}-key-file {key_path}");
        let chain =
            regular(cert_path).and_then(pem::certificates).map_err(|why| format!("{source} {why}"))?;
        let key = regular(key_path)
            .and_then(|path| pem::private_key(path, password, &format!("{prefix}-key-file-pass")))
            .map_err(|why| format!("{key_source} {why}"))?;
        let seconds = |from: Result<Asn1Time, _>, to| match from.and_then(|from| from.diff(to)) {
            Ok(diff) => Ok(i64::from(diff.days) * DAY_S + i64::from(diff.secs)),
            Err(_) => Err(format!("the certificate in {source} has invalid dates")),
        };
        let first = chain[0].not_before();
        let last = chain[0].not_after();
        if let left_s @ ..0 = seconds(Asn1Time::days_from_now(0), last)? {
            return Err(format!("the certificate in {source} expired {} day(s) ago", -left_s / DAY_S));
        }
        if seconds(Asn1Time::days_from_now(0), first)? > 0 {
            return Err(format!("the certificate in {source} is not valid yet: check the clocks"));
        }
        let expires_unix_s = expiry_unix_s(&chain[0]);
        Ok(Self { chain, key, expires_unix_s, source, key_source })
    }

    /// When each CA between the certificate and its root expires. Of several certificates of one CA, the latest counts.
    pub(super) fn issuer_expiries_unix_s(&self, authorities: &[X509]) -> Vec<u64> {
        let mut path = vec![&self.chain[0]];
        loop {
            let known = self.chain.iter().chain(authorities);
            let issuers = known.filter(|issuer| issuer.issued(path[path.len() - 1]) == X509VerifyResult::OK);
            match issuers.max_by_key(|issuer| expiry_unix_s(issuer)) {
                Some(issuer) if !path.contains(&issuer) => path.push(issuer),
                _ => return path.into_iter().skip(1).map(expiry_unix_s).collect(),
            }
        }
    }

    /// Makes the sessions of `context` show it.
    pub(super) fn show(&self, context: &mut SslContextBuilder) -> Result<(), String> {
        pem::show(context, &self.chain, &self.key).map_err(|unusable| match unusable {
            Unusable::OtherKey => {
                format!("{} is not the key of the certificate in {}", self.key_source, self.source)
            }
            Unusable::Refused(why) => self.error(&format!("cannot be used: {why}")),
        })
    }

    /// `fault` follows the words "the certificate".
    pub(super) fn error(&self, fault: &str) -> String {
        format!("the certificate in {} {fault}", self.source)
    }
}

/// The certificates of `tls-ca-cert-file` and `tls-ca-cert-dir`. Empty if neither is set.
pub(super) fn authorities(tls: &TlsSettings) -> Result<Vec<X509>, String> {
    let file = &tls.ca_cert_file;
    let dir = &tls.ca_cert_dir;
    let mut found = Vec::new();
    if !file.is_empty() {
        let read = regular(file).and_then(pem::certificates);
        found.extend(read.map_err(|why| format!("tls-ca-cert-file {file} {why}"))?);
    }
    if !dir.is_empty() {
        match pem::certificates_in(dir.as_ref()) {
            Ok(more) => found.extend(more),
            Err(_) if !found.is_empty() && Path::new(dir).read_dir().is_ok() => {}
            Err(why) => return Err(format!("tls-ca-cert-dir {dir} {why}")),
        }
    }
    Ok(found)
}

/// Opening a pipe could block for ever.
fn regular(path: &str) -> Result<&Path, String> {
    match std::fs::metadata(path) {
        Ok(facts) if !facts.is_file() => Err("is not a regular file".into()),
        _ => Ok(path.as_ref()),
    }
}
