//! Certificates for tests, made by rcgen.

use std::cell::Cell;

use carousel_client::{Tls, TlsBuilder};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;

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
    issuer: Issuer<'static, KeyPair>,
    issued: Cell<u32>,
    dir: TempDir,
}

impl Authority {
    pub fn new() -> Self {
        Self::with(|_| {})
    }

    pub fn expired() -> Self {
        Self::with(expire)
    }

    fn with(change: impl FnOnce(&mut CertificateParams)) -> Self {
        let (dir, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, dir.path().display().to_string());
        change(&mut params);
        let file = write(&dir, "ca.crt", &params.self_signed(&key).unwrap().pem());
        let key_file = write(&dir, "ca.key", &key.serialize_pem());
        Self { file, key_file, issuer: Issuer::new(params, key), issued: Cell::new(0), dir }
    }

    pub fn dir(&self) -> String {
        self.dir.path().display().to_string()
    }

    /// A certificate for 127.0.0.1, as a server or as a client.
    pub fn issue(&self) -> Files {
        self.issue_for("127.0.0.1")
    }

    pub fn issue_for(&self, name: &str) -> Files {
        self.sign(CertificateParams::new([name.to_owned()]).unwrap())
    }

    pub fn issue_expired(&self) -> Files {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        expire(&mut params);
        self.sign(params)
    }

    fn sign(&self, params: CertificateParams) -> Files {
        let (number, key) = (self.issued.replace(self.issued.get() + 1), KeyPair::generate().unwrap());
        let pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        Files {
            cert: write(&self.dir, &format!("{number}.crt"), &pem),
            key: write(&self.dir, &format!("{number}.key"), &key.serialize_pem()),
        }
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

fn expire(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2001, 1, 1);
}

fn write(dir: &TempDir, name: &str, pem: &str) -> String {
    let path = dir.path().join(name);
    std::fs::write(&path, pem).unwrap();
    path.display().to_string()
}
