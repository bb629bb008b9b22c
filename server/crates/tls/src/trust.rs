//! Verifies the certificates of clients and of other servers against the configured CAs.
//!
//! As in Redis, names are not checked. A node is known by its id and may change its address.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};

#[derive(Clone, Debug)]
pub(super) struct Trust {
    authorities: Arc<[CertificateDer<'static>]>,
    roots: Arc<RootCertStore>,
    of_clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
    is_mandatory: bool,
}

impl Trust {
    pub(super) fn new(
        provider: &Arc<CryptoProvider>,
        authorities: Vec<CertificateDer<'static>>,
    ) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let roots = Arc::new(roots);
        let of_clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|_| "tls-ca-cert-file and tls-ca-cert-dir have no valid X.509 certificate")?;
        let algorithms = provider.signature_verification_algorithms;
        Ok(Self { authorities: authorities.into(), roots, of_clients, algorithms, is_mandatory: true })
    }

    /// Also accepts clients that have no certificate.
    pub(super) fn optional(&self) -> Self {
        Self { is_mandatory: false, ..self.clone() }
    }

    /// Verifies a chain, which must not be empty, as another node would.
    pub(super) fn verify_server(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        self.verify_server_at(&chain[0], &chain[1..], UnixTime::now())
    }

    /// As [`Self::verify_server`], for the dialling side.
    pub(super) fn verify_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        self.verify_client_cert(&chain[0], &chain[1..], UnixTime::now()).map(drop)
    }

    fn verify_server_at(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )
        .or_else(|error| self.accept_if_authority(own, error))
    }

    /// `openssl req -x509` marks a self-signed certificate as a CA, which webpki refuses for an endpoint. It is accepted
    /// if it is itself among the trusted certificates. webpki has checked its dates before it gives this error.
    fn accept_if_authority(&self, own: &CertificateDer<'_>, error: Error) -> Result<(), Error> {
        let Error::InvalidCertificate(CertificateError::Other(other)) = &error else { return Err(error) };
        if other.to_string() != "CaUsedAsEndEntity" {
            return Err(error);
        }
        match self.authorities.iter().any(|authority| authority.as_ref() == own.as_ref()) {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_server_at(own, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Trust {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    /// None, because the names in a large CA directory would not fit a handshake message.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.of_clients
            .verify_client_cert(own, intermediates, now)
            .or_else(|error| self.accept_if_authority(own, error).map(|()| ClientCertVerified::assertion()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.of_clients.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.of_clients.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
