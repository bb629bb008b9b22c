//! OpenSSL's contexts. They have the options that Redis gives its own, so that both admit the same peers.

use std::ffi::c_long;
use std::io;

use carousel_tls_core::{Failure, Session, reason};
use openssl::error::ErrorStack;
use openssl::ssl::{
    Ssl, SslContext, SslContextBuilder, SslOptions, SslSessionCacheMode, SslVerifyMode, SslVersion,
};
use openssl::x509::X509;

use super::explain::certificate_fault;
use super::files::Identity;
use super::{AuthClients, TlsSettings};

/// Strangers can fill the cache, so even "unlimited" has a bound.
const SESSIONS_MAX: u32 = 256 * 1024;

unsafe extern "C" {
    fn SSL_CTX_set_timeout(context: *mut openssl_sys::SSL_CTX, seconds: c_long) -> c_long;
}

/// What the sessions of one kind of connection share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TlsContext(SslContext);

impl TlsContext {
    pub(super) fn accepting(&self) -> io::Result<Session> {
        Session::server(Ssl::new(&self.0)?)
    }

    /// As in Redis, the other side's names are not checked. A node is known by its id and may change its address.
    pub(super) fn connecting(&self) -> io::Result<Session> {
        Session::client(Ssl::new(&self.0)?)
    }
}

/// Makes contexts with the versions and ciphers of the settings, which trust these CAs.
pub(super) struct Builder<'a> {
    pub(super) tls: &'a TlsSettings,
    pub(super) authorities: Vec<X509>,
}

impl Builder<'_> {
    /// Without session resumption. `check` says whether the other side must show a certificate.
    pub(super) fn build(&self, own: &Identity, check: AuthClients) -> Result<TlsContext, String> {
        Ok(TlsContext(self.begin(own, check)?.build()))
    }

    pub(super) fn for_clients(&self, own: &Identity) -> Result<TlsContext, String> {
        let tls = self.tls;
        let mut context = self.begin(own, self.tls.auth_clients)?;
        // A resumed session skips verification, so a client could outlast its certificate by resuming again and again.
        if tls.session_caching && tls.auth_clients == AuthClients::No {
            let size = match tls.session_cache_size {
                0 => SESSIONS_MAX,
                size => size.min(SESSIONS_MAX),
            };
            context.set_session_cache_mode(SslSessionCacheMode::SERVER);
            context.set_session_cache_size(size as i32);
            context.clear_options(SslOptions::NO_TICKET);
            context.set_num_tickets(2).map_err(internal)?;
            // SAFETY: the context is alive, and not shared yet.
            unsafe { SSL_CTX_set_timeout(context.as_ptr(), tls.session_cache_timeout_s.into()) };
        }
        Ok(TlsContext(context.build()))
    }

    fn begin(&self, own: &Identity, check: AuthClients) -> Result<SslContextBuilder, String> {
        let tls = self.tls;
        let mut context = carousel_tls_core::context().map_err(internal)?;
        if !tls.protocols.trim().is_empty() {
            let (first, last) = versions(&tls.protocols)?;
            // The system's configuration can also turn single versions off.
            context.clear_options(SslOptions::NO_TLSV1_2 | SslOptions::NO_TLSV1_3);
            context.set_min_proto_version(Some(first)).map_err(internal)?;
            context.set_max_proto_version(Some(last)).map_err(internal)?;
        }
        let no_suite = |name| format!("{name} selects no supported cipher suite: see 'openssl ciphers'");
        // The list may set the security level, which applies to the certificate below.
        if !tls.ciphers.is_empty()
            && (tls.ciphers.contains('\0') || context.set_cipher_list(&tls.ciphers).is_err())
            && context.min_proto_version() == Some(SslVersion::TLS1_2)
        {
            return Err(no_suite("tls-ciphers"));
        }
        if !tls.ciphersuites.is_empty()
            && (tls.ciphersuites.contains('\0')
                || context.set_ciphersuites(&tls.ciphersuites.replace([',', ' '], ":")).is_err())
            && context.max_proto_version() != Some(SslVersion::TLS1_2)
        {
            return Err(no_suite("tls-ciphersuites"));
        }
        if tls.prefer_server_ciphers {
            context.set_options(SslOptions::CIPHER_SERVER_PREFERENCE);
        }
        // SAFETY: the context is alive, and not shared yet.
        unsafe { openssl_sys::SSL_CTX_set_dh_auto(context.as_ptr(), 1) };
        context.set_session_cache_mode(SslSessionCacheMode::OFF);
        context.set_options(SslOptions::NO_TICKET);
        context.set_num_tickets(0).map_err(internal)?;
        for authority in &self.authorities {
            context.cert_store_mut().add_cert(authority.clone()).map_err(internal)?;
        }
        context.set_verify(match check {
            AuthClients::No => SslVerifyMode::NONE,
            AuthClients::Optional => SslVerifyMode::PEER,
            AuthClients::Yes => SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT,
        });
        own.show(&mut context)?;
        Ok(context)
    }
}

/// Shakes hands in memory, to find out whether a node with the same settings could connect to this one.
pub(super) fn try_out(
    server: (&TlsContext, &Identity),
    client: (&TlsContext, &Identity),
) -> Result<(), String> {
    let accepting = server.0.accepting();
    let connecting = client.0.connecting();
    // Each side with the certificate that it verifies.
    let mut sides = [
        (connecting.map_err(|error| error.to_string())?, server.1),
        (accepting.map_err(|error| error.to_string())?, client.1),
    ];
    loop {
        let [(this, verified), (other, _)] = &mut sides;
        this.handshake().map_err(|error| match Failure::of(&error) {
            Some(Failure::Certificate(fault)) => verified.error(&certificate_fault(*fault)),
            _ => verified.error(&format!("cannot be used between nodes with these settings: {error}")),
        })?;
        if this.records().is_empty() {
            return Ok(());
        }
        other.receive(std::mem::take(this.records()));
        sides.reverse();
    }
}

fn internal(errors: ErrorStack) -> String {
    format!("cannot set up TLS: {}", reason(&errors))
}

/// The oldest and the newest version that `tls-protocols` allows.
fn versions(setting: &str) -> Result<(SslVersion, SslVersion), String> {
    let mut has_12 = false;
    let mut has_13 = false;
    for word in setting.split_ascii_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.3" => has_13 = true,
            "tlsv1.2" => has_12 = true,
            // Redis knows these. They are never negotiated.
            "tlsv1" | "tlsv1.1" => {}
            _ => {
                return Err(format!(
                    "tls-protocols: '{word}' is not a protocol: use TLSv1.2, TLSv1.3 or both"
                ));
            }
        }
    }
    match (has_12, has_13) {
        (true, true) => Ok((SslVersion::TLS1_2, SslVersion::TLS1_3)),
        (true, false) => Ok((SslVersion::TLS1_2, SslVersion::TLS1_2)),
        (false, true) => Ok((SslVersion::TLS1_3, SslVersion::TLS1_3)),
        (false, false) => Err("tls-protocols: only TLSv1.2 and TLSv1.3 are supported".into()),
    }
}
