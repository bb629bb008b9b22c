//! The digests and signatures of requests to buckets, from OpenSSL.

use object_store::Result;
use object_store::client::{
    CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::pkey::{PKey, Private};
use openssl::sha::Sha256;

#[derive(Debug)]
pub(super) struct OpenSsl;

struct Digest {
    state: Sha256,
    result: [u8; 32],
}

struct Key(PKey<Private>);

/// An HMAC that collects its text first. The texts of requests are short.
struct Hmac {
    key: Key,
    text: Vec<u8>,
    result: Vec<u8>,
}

pub(super) fn failed(error: ErrorStack) -> object_store::Error {
    object_store::Error::Generic { store: "OpenSSL", source: error.into() }
}

fn only_if(is_known: bool) -> Result<()> {
    is_known
        .then_some(())
        .ok_or_else(|| object_store::Error::NotSupported { source: "an unknown algorithm".into() })
}

impl CryptoProvider for OpenSsl {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        only_if(algorithm == DigestAlgorithm::Sha256)?;
        Ok(Box::new(Digest { state: Sha256::new(), result: [0; 32] }))
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        only_if(algorithm == DigestAlgorithm::Sha256)?;
        Ok(Box::new(Hmac {
            key: Key(PKey::hmac(secret).map_err(failed)?),
            text: Vec::new(),
            result: Vec::new(),
        }))
    }

    fn sign(&self, algorithm: SigningAlgorithm, pem: &[u8]) -> Result<Box<dyn Signer>> {
        only_if(algorithm == SigningAlgorithm::RS256)?;
        Ok(Box::new(Key(PKey::private_key_from_pem(pem).map_err(failed)?)))
    }
}

impl DigestContext for Digest {
    fn update(&mut self, data: &[u8]) {
        self.state.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.result = std::mem::take(&mut self.state).finish();
        Ok(&self.result)
    }
}

impl HmacContext for Hmac {
    fn update(&mut self, data: &[u8]) {
        self.text.extend_from_slice(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.result = self.key.sign(&self.text)?;
        Ok(&self.result)
    }
}

impl Signer for Key {
    fn sign(&self, text: &[u8]) -> Result<Vec<u8>> {
        let mut signer = openssl::sign::Signer::new(MessageDigest::sha256(), &self.0).map_err(failed)?;
        signer.sign_oneshot_to_vec(text).map_err(failed)
    }
}
