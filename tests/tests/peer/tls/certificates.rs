//! Certificates for tests.

use std::cell::Cell;

use carousel_client::{Tls, TlsBuilder};
use openssl::asn1::Asn1Time;
use openssl::bn::BigNum;
use openssl::ec::{EcGroup, EcKey};
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{PKey, Private};
use openssl::x509::extension::{BasicConstraints, SubjectAlternativeName};
use openssl::x509::{X509, X509Name};
use tempfile::TempDir;

const FAR: &str = "21000101000000Z";
const PAST: &str = "20010101000000Z";

type Pair = (X509, PKey<Private>);

/// Paths of a certificate and its key.
#[derive(Clone)]
pub struct Files {
    pub cert: String,
    pub key: String,
}

/// A CA. Its files, and those that it has issued, are removed when it is dropped.
pub struct Authority {
    /// Its certificate, which is also valid for 127.0.0.1, as `openssl req -x509` makes one.
    pub file: String,
    pub key_file: String,
    issuer: Pair,
    issued: Cell<u32>,
    dir: TempDir,
}

impl Authority {
    pub fn new() -> Self {
        Self::valid_until(FAR)
    }

    pub fn expired() -> Self {
        Self::valid_until(PAST)
    }

    fn valid_until(end: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let issuer = make(&dir.path().file_name().unwrap().to_string_lossy(), "127.0.0.1", end, None);
        let Files { cert: file, key: key_file } = write(&dir, "ca", &issuer);
        Self { file, key_file, issuer, issued: Cell::new(0), dir }
    }

    pub fn dir(&self) -> String {
        self.dir.path().display().to_string()
    }

    /// A certificate for 127.0.0.1, as a server or as a client.
    pub fn issue(&self) -> Files {
        self.issue_for("127.0.0.1")
    }

    pub fn issue_for(&self, name: &str) -> Files {
        self.sign(name, FAR)
    }

    pub fn issue_expired(&self) -> Files {
        self.sign("127.0.0.1", PAST)
    }

    fn sign(&self, host: &str, end: &str) -> Files {
        let name = self.issued.replace(self.issued.get() + 1).to_string();
        write(&self.dir, &name, &make(&name, host, end, Some(&self.issuer)))
    }

    /// Client options that trust this CA.
    pub fn trusted(&self) -> TlsBuilder {
        Tls::builder().ca_file(&self.file)
    }

    /// The same, with a client certificate.
    pub fn showing(&self, files: &Files) -> Tls {
        self.trusted().identity_files(&files.cert, &files.key).build().unwrap()
    }

    /// The same, with a valid certificate of this CA.
    pub fn client(&self) -> Tls {
        self.showing(&self.issue())
    }
}

/// Without an issuer, it is a self-signed CA.
fn make(common_name: &str, host: &str, end: &str, issuer: Option<&Pair>) -> Pair {
    let curve = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1).unwrap();
    let key = PKey::from_ec_key(EcKey::generate(&curve).unwrap()).unwrap();
    let mut name = X509Name::builder().unwrap();
    name.append_entry_by_nid(Nid::COMMONNAME, common_name).unwrap();
    let (name, mut builder) = (name.build(), X509::builder().unwrap());
    builder.set_version(2).unwrap();
    builder.set_serial_number(&BigNum::from_u32(1).unwrap().to_asn1_integer().unwrap()).unwrap();
    builder.set_subject_name(&name).unwrap();
    builder.set_issuer_name(issuer.map_or(&*name, |issuer| issuer.0.subject_name())).unwrap();
    builder.set_not_before(&Asn1Time::from_unix(0).unwrap()).unwrap();
    builder.set_not_after(&Asn1Time::from_str_x509(end).unwrap()).unwrap();
    builder.set_pubkey(&key).unwrap();
    let mut names = SubjectAlternativeName::new();
    let names = if host.parse::<std::net::IpAddr>().is_ok() { names.ip(host) } else { names.dns(host) };
    builder.append_extension(names.build(&builder.x509v3_context(None, None)).unwrap()).unwrap();
    if issuer.is_none() {
        builder.append_extension(BasicConstraints::new().critical().ca().build().unwrap()).unwrap();
    }
    builder.sign(issuer.map_or(&key, |issuer| &issuer.1), MessageDigest::sha256()).unwrap();
    (builder.build(), key)
}

fn write(dir: &TempDir, name: &str, (certificate, key): &Pair) -> Files {
    let path = |extension| dir.path().join(name).with_extension(extension).display().to_string();
    let files = Files { cert: path("crt"), key: path("key") };
    std::fs::write(&files.cert, certificate.to_pem().unwrap()).unwrap();
    std::fs::write(&files.key, key.private_key_to_pem_pkcs8().unwrap()).unwrap();
    files
}
