//! TLS with OpenSSL, as far as the server and the client share it. This crate is their internals.
//!
//! | job | module |
//! |---|---|
//! | certificates and keys from files | `pem` |
//! | a connection's state, without I/O | `session` |
//! | a session on a tokio socket | `stream` |
//! | why a session failed | `failure` |
//!
//! See `docs/decisions/0053-tls-uses-openssl.md`.

mod failure;
#[allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "it reads files")]
pub mod pem;
mod session;
mod stream;

pub use failure::{Alert, CertificateFault, Failure, reason};
pub use session::{Session, context};
pub use stream::TlsStream;
