//! The user names in a client's certificate.

use openssl::nid::Nid;

use super::{CertificateUser, Socket};

impl Socket {
    /// The values of this field in the certificate that the handshake has verified.
    pub fn certified_names(&self, field: CertificateUser) -> Vec<String> {
        let Some(certificate) = self.session.as_ref().and_then(|session| session.ssl().peer_certificate())
        else {
            return Vec::new();
        };
        match field {
            CertificateUser::Off => Vec::new(),
            // As in Redis, only the first counts. A NUL in it stays, so that it cannot pass for a shorter name.
            CertificateUser::CommonName => {
                let first = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).next();
                first.and_then(|entry| entry.data().to_string().ok()).into_iter().collect()
            }
            CertificateUser::Uri => {
                let names = certificate.subject_alt_names();
                names.iter().flatten().filter_map(|name| name.uri().map(String::from)).collect()
            }
        }
    }
}
