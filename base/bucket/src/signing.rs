//! Provides the hashes for S3's request signatures. `object_store`'s own provider would enable
//! another feature of ring, so that builds with and without this crate would share no TLS code.

use object_store::{
    Result,
    client::{
        CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm,
    },
};
use ring::{digest, hmac};

/// SHA-256 and HMAC-SHA256 from ring.
#[derive(Debug)]
pub(crate) struct RingProvider;

/// A running hash, and its result once it is finished.
struct Hashing<C> {
    context: C,
    output: Vec<u8>,
}

impl CryptoProvider for RingProvider {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        require_sha256(&algorithm)?;
        Ok(Box::new(Hashing { context: digest::Context::new(&digest::SHA256), output: Vec::new() }))
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        require_sha256(&algorithm)?;
        let context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
        Ok(Box::new(Hashing { context, output: Vec::new() }))
    }

    fn sign(&self, algorithm: SigningAlgorithm, _pem: &[u8]) -> Result<Box<dyn Signer>> {
        Err(object_store::Error::NotSupported { source: format!("{algorithm:?}").into() })
    }
}

fn require_sha256(algorithm: &DigestAlgorithm) -> Result<()> {
    if *algorithm == DigestAlgorithm::Sha256 {
        return Ok(());
    }
    Err(object_store::Error::NotSupported { source: format!("{algorithm:?}").into() })
}

impl DigestContext for Hashing<digest::Context> {
    fn update(&mut self, data: &[u8]) {
        self.context.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.output = self.context.clone().finish().as_ref().to_vec();
        Ok(&self.output)
    }
}

impl HmacContext for Hashing<hmac::Context> {
    fn update(&mut self, data: &[u8]) {
        self.context.update(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.output = self.context.clone().sign().as_ref().to_vec();
        Ok(&self.output)
    }
}
