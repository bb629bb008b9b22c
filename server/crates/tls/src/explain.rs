//! TLS errors in words that an operator can act on.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error};

const DAY_S: u64 = 86_400;

/// Why a connection failed. "It" is the other side.
pub fn explain(error: &io::Error) -> String {
    let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return error.to_string();
    };
    match error {
        Error::InvalidCertificate(fault) => format!("its certificate {}", certificate_fault(fault)),
        Error::NoCertificatesPresented => "it sent no client certificate, and this node requires one".into(),
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "it does not trust the CA of this node's certificate".into()
        }
        Error::AlertReceived(Alert::CertificateExpired) => "it finds this node's certificate expired".into(),
        Error::AlertReceived(
            alert @ (Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate),
        ) => format!("it rejected this node's certificate ({alert:?})"),
        Error::PeerIncompatible(why) => {
            format!("it has no protocol version or cipher suite in common with this node ({why:?})")
        }
        Error::InvalidMessage(_) => "it does not speak TLS".into(),
        other => other.to_string(),
    }
}

/// Follows the words "the certificate".
pub(super) fn certificate_fault(fault: &CertificateError) -> String {
    match fault {
        CertificateError::ExpiredContext { time, not_after } => {
            format!("expired {} day(s) ago", time.as_secs().saturating_sub(not_after.as_secs()) / DAY_S)
        }
        CertificateError::NotValidYetContext { .. } => "is not valid yet: check the clocks".into(),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a CA in tls-ca-cert-file or tls-ca-cert-dir".into()
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("lacks the extended key usage for {required}")
        }
        CertificateError::Other(other) if other.to_string() == "UnsupportedCertVersion" => {
            "is X.509 version 1: issue it again with an extension, such as subjectAltName".into()
        }
        other => format!("is not valid: {other}"),
    }
}
