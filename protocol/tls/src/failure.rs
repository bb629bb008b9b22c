//! Why a TLS session failed. The server and the client put it into their own words.

use std::{fmt, io};

use openssl::error::ErrorStack;
use openssl::x509::X509VerifyResult;
use openssl_sys as ffi;

/// The cause inside an [`io::Error`] of a session. "It" is the other side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// Its certificate is refused.
    Certificate(CertificateFault),
    /// It sent no certificate, and one is required.
    NoCertificate,
    /// It ended the session.
    Alert(Alert),
    /// It sent something other than TLS records.
    NotTls,
    /// It has no version or algorithm in common with this side. The text is OpenSSL's.
    Incompatible(String),
    /// OpenSSL's reason.
    Other(String),
}

/// What is wrong with a certificate or its chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CertificateFault {
    /// It or one of its CAs has expired.
    Expired,
    /// It or one of its CAs is not valid yet.
    NotValidYet,
    /// No chain leads to a trusted, self-signed CA.
    UnknownIssuer,
    /// Its key usages, or those of a CA, exclude this role.
    WrongPurpose,
    /// It is for another host.
    WrongName,
    /// OpenSSL's reason.
    Other(&'static str),
}

/// Why the other side ended a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Alert {
    /// It does not trust the CA of this side's certificate.
    UnknownIssuer,
    /// It finds this side's certificate expired.
    Expired,
    /// It needs a certificate.
    CertificateRequired,
    /// It refuses this side's certificate for another reason.
    BadCertificate,
}

impl Failure {
    /// The failure inside an error, if a session has caused it.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// `verified` is the result of verifying the other side's certificate.
    pub(super) fn new(errors: &ErrorStack, verified: X509VerifyResult) -> Self {
        const LIBRARY_SSL: i32 = 20;
        let code = errors.errors().iter().find(|error| error.library_code() == LIBRARY_SSL);
        // The `SSL_R_` constants, which the bindings lack. 1000 + n is the alert n of RFC 8446.
        match code.map_or(0, |error| error.reason_code()) {
            134 => Self::Certificate(verified.into()),
            199 => Self::NoCertificate,
            155 | 156 | 198 | 267 => Self::NotTls,
            118 | 193 | 258 | 376 | 410 | 1070 => Self::Incompatible(reason(errors)),
            1048 | 1051 => Self::Alert(Alert::UnknownIssuer),
            1045 => Self::Alert(Alert::Expired),
            1116 => Self::Alert(Alert::CertificateRequired),
            1042 | 1043 | 1046 => Self::Alert(Alert::BadCertificate),
            _ => Self::Other(reason(errors)),
        }
    }
}

impl From<X509VerifyResult> for CertificateFault {
    fn from(result: X509VerifyResult) -> Self {
        match result.as_raw() {
            ffi::X509_V_ERR_CERT_HAS_EXPIRED => Self::Expired,
            ffi::X509_V_ERR_CERT_NOT_YET_VALID => Self::NotValidYet,
            ffi::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
            | ffi::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY
            | ffi::X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE
            | ffi::X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT
            | ffi::X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN
            | ffi::X509_V_ERR_CERT_SIGNATURE_FAILURE => Self::UnknownIssuer,
            ffi::X509_V_ERR_INVALID_PURPOSE => Self::WrongPurpose,
            ffi::X509_V_ERR_HOSTNAME_MISMATCH | ffi::X509_V_ERR_IP_ADDRESS_MISMATCH => Self::WrongName,
            _ => Self::Other(result.error_string()),
        }
    }
}

/// Follows the words "the certificate".
impl fmt::Display for CertificateFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "has expired, or one of its CAs has",
            Self::NotValidYet => "is not valid yet, or one of its CAs is not: check the clocks",
            Self::UnknownIssuer => "is not signed by a trusted CA",
            Self::WrongPurpose => "or one of its CAs has key usages that do not allow this role",
            Self::WrongName => "is not valid for the name",
            Self::Other(why) => return write!(f, "is not valid: {why}"),
        })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Certificate(fault) => write!(f, "the other side's certificate {fault}"),
            Self::NoCertificate => f.write_str("the other side sent no certificate"),
            Self::Alert(alert) => write!(f, "the other side refused the certificate ({alert:?})"),
            Self::NotTls => f.write_str("the other side does not speak TLS"),
            Self::Incompatible(why) | Self::Other(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for Failure {}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        Self::new(io::ErrorKind::InvalidData, failure)
    }
}

/// The first cause that OpenSSL gives, without its codes and source lines.
pub fn reason(errors: &ErrorStack) -> String {
    errors.errors().iter().find_map(|error| error.reason()).unwrap_or("unknown error in OpenSSL").into()
}
