//! Public keys that verify detached signatures, such as those of images.

use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::{prelude::FromDer, public_key, x509::SubjectPublicKeyInfo};

const P256: &str = "1.2.840.10045.3.1.7";
const P384: &str = "1.3.132.0.34";

/// An ECDSA (P-256, P-384) or RSA (2048 to 8192 bits) public key.
#[derive(Debug, Clone)]
pub struct PublicKey {
    algorithms: Vec<&'static dyn VerificationAlgorithm>,
    bytes: Vec<u8>,
}

impl PublicKey {
    /// Parses a SubjectPublicKeyInfo; `None` if it is malformed or of an unsupported type.
    #[must_use]
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (rest, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
        let curve = info.algorithm.parameters.as_ref().and_then(|value| value.as_oid().ok());
        let kind = curve.as_ref().unwrap_or(&info.algorithm.algorithm).to_id_string();
        let algorithms: Vec<&'static dyn VerificationAlgorithm> = match (&*kind, info.parsed()) {
            (P256, _) => vec![&signature::ECDSA_P256_SHA256_ASN1],
            (P384, _) => {
                vec![&signature::ECDSA_P384_SHA256_ASN1, &signature::ECDSA_P384_SHA384_ASN1]
            }
            (_, Ok(public_key::PublicKey::RSA(key)))
                if (2_048..=8_192).contains(&key.key_size()) =>
            {
                vec![&signature::RSA_PKCS1_2048_8192_SHA256]
            }
            _ => return None,
        };
        let bytes = info.subject_public_key.data.to_vec();
        rest.is_empty().then_some(Self { algorithms, bytes })
    }

    /// Whether this key made the signature of the message.
    #[must_use]
    pub fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        self.algorithms.iter().any(|algorithm| {
            UnparsedPublicKey::new(*algorithm, &self.bytes).verify(message, signature).is_ok()
        })
    }
}
