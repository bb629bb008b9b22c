//! TLS errors in words that an operator can act on.

use std::io;

use carousel_tls_core::{Alert, CertificateFault, Failure};

/// Why a connection failed. "It" is the other side.
pub fn explain(error: &io::Error) -> String {
    match Failure::of(error) {
        Some(Failure::Certificate(fault)) => format!("its certificate {}", certificate_fault(*fault)),
        Some(Failure::NoCertificate) => "it sent no client certificate, and this node requires one".into(),
        Some(Failure::Alert(Alert::UnknownIssuer)) => {
            "it does not trust the CA of this node's certificate".into()
        }
        Some(Failure::Alert(Alert::Expired)) => "it finds this node's certificate expired".into(),
        Some(Failure::Alert(Alert::BadCertificate | Alert::CertificateRequired)) => {
            "it rejected this node's certificate".into()
        }
        Some(Failure::Incompatible(why)) => {
            format!("it has no protocol version or cipher suite in common with this node ({why})")
        }
        Some(Failure::NotTls) => "it does not speak TLS".into(),
        Some(Failure::Other(_)) | None => error.to_string(),
    }
}

/// Follows the words "the certificate".
pub(super) fn certificate_fault(fault: CertificateFault) -> String {
    match fault {
        CertificateFault::UnknownIssuer => {
            "is not signed by a CA in tls-ca-cert-file or tls-ca-cert-dir, or the root of that CA is missing there"
                .into()
        }
        other => other.to_string(),
    }
}
