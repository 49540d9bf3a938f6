//! Verifies cosign signatures by public key, in both formats: simple signing payloads under the tag
//! `sha256-HEX.sig`, and Sigstore bundles among the image's referrers. No transparency log is read.

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_base::public_key::PublicKey;
use serde_json::Value;

use super::{
    Digest, Error, Reference,
    documents::{Descriptor, Index, Manifest},
    registry::Repository,
};

const SIGNATURE_ANNOTATION: &str = "dev.cosignproject.cosign/signature";
const BUNDLE_TYPE_PREFIX: &str = "application/vnd.dev.sigstore.bundle";
const STATEMENT_TYPE: &str = "application/vnd.in-toto+json";
/// Attestations are bundles too, but signing a report about an image does not approve the image.
const SIGNATURE_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
/// The number of entries that are read from a list of signatures or referrers, last first.
const ENTRIES_MAX: usize = 100;
/// Larger blobs are attestations, such as SBOMs.
const SIGNATURE_BYTES_MAX: u64 = 256 * 1024;

/// A signature of a message that names the image.
struct Signed {
    message: Vec<u8>,
    signature: Vec<u8>,
}

/// A search for a valid signature of one digest.
struct Search<'a> {
    repository: &'a Repository,
    digest: &'a Digest,
    keys: &'a [String],
    has_signatures: bool,
    /// The last failed request. It matters only if no other signature is valid.
    error: Option<Error>,
}

/// Returns the key that has signed `digest`. The keys are in base64.
pub(super) async fn verify(
    repository: &Repository,
    name: &Reference,
    digest: &Digest,
    keys: &[String],
) -> Result<String, Error> {
    let mut search = Search { repository, digest, keys, has_signatures: false, error: None };
    if let Some(key) = search.in_tag().await {
        return Ok(key);
    }
    if let Some(key) = search.in_referrers().await {
        return Ok(key);
    }
    let problem = if search.has_signatures {
        "has no valid signature by one of its keys"
    } else {
        "has no signature"
    };
    let image = name.at(digest.clone()).to_string();
    Err(search.error.unwrap_or(Error::Unsigned { image, problem }))
}

impl Search<'_> {
    async fn in_tag(&mut self) -> Option<String> {
        let fetched = self.repository.tagged(self.digest, ".sig").await;
        let manifest: Manifest = serde_json::from_slice(&self.record(fetched)??).ok()?;
        for layer in manifest.layers.iter().rev().take(ENTRIES_MAX) {
            if let Some(key) = self.in_layer(layer).await {
                return Some(key);
            }
        }
        None
    }

    async fn in_referrers(&mut self) -> Option<String> {
        let fetched = self.repository.referrers(self.digest).await;
        let index: Index = serde_json::from_slice(&self.record(fetched)??).ok()?;
        // The index cannot be filtered by artifact type: under the tag, cosign writes a wrong one.
        for referrer in index.manifests.iter().rev().take(ENTRIES_MAX) {
            let fetched = self.repository.manifest(&referrer.digest).await;
            if let Some(bytes) = self.record(fetched)
                && let Ok(manifest) = serde_json::from_slice::<Manifest>(&bytes)
                && let Some(layer) = manifest.layers.last()
                && let Some(key) = self.in_layer(layer).await
            {
                return Some(key);
            }
        }
        None
    }

    async fn in_layer(&mut self, layer: &Descriptor) -> Option<String> {
        let detached = layer.annotations.as_ref().and_then(|all| all.get(SIGNATURE_ANNOTATION));
        let is_bundle =
            layer.media_type.as_ref().is_some_and(|kind| kind.starts_with(BUNDLE_TYPE_PREFIX));
        if layer.size > SIGNATURE_BYTES_MAX || (detached.is_none() && !is_bundle) {
            return None;
        }
        let fetched = self.repository.signature(&layer.digest).await;
        let blob = self.record(fetched).filter(|blob| blob.len() as u64 == layer.size)?;
        self.has_signatures = true;
        let signed = match detached {
            Some(signature) => Signed::from_payload(&blob, signature, self.digest),
            None => Signed::from_bundle(&blob, self.digest),
        }?;
        self.keys.iter().find(|key| signed.is_by(key)).cloned()
    }

    /// Keeps the error of a request, unless a listed entry has merely been deleted.
    fn record<T>(&mut self, fetched: Result<T, Error>) -> Option<T> {
        match fetched {
            Ok(value) => return Some(value),
            Err(Error::NoSuchImage { .. }) => {}
            Err(error) => self.error = Some(error),
        }
        None
    }
}

impl Signed {
    fn from_payload(payload: &[u8], signature: &str, digest: &Digest) -> Option<Self> {
        let claims: Value = serde_json::from_slice(payload).ok()?;
        let signature = STANDARD.decode(signature).ok()?;
        (claims["critical"]["image"]["docker-manifest-digest"] == digest.as_str())
            .then(|| Self { message: payload.to_vec(), signature })
    }

    fn from_bundle(bundle: &[u8], digest: &Digest) -> Option<Self> {
        let bundle: Value = serde_json::from_slice(bundle).ok()?;
        let envelope = &bundle["dsseEnvelope"];
        let payload = STANDARD.decode(envelope["payload"].as_str()?).ok()?;
        // The envelope of a bundle has exactly one signature.
        let signature = STANDARD.decode(envelope["signatures"][0]["sig"].as_str()?).ok()?;
        let statement: Value = serde_json::from_slice(&payload).ok()?;
        let (algorithm, hex) = digest.as_str().split_once(':')?;
        let subjects = statement["subject"].as_array()?;
        let is_match = statement["predicateType"] == SIGNATURE_PREDICATE
            && subjects.iter().any(|subject| subject["digest"][algorithm] == hex);
        // DSSE's pre-authentication encoding.
        let header = format!("DSSEv1 {} {STATEMENT_TYPE} {} ", STATEMENT_TYPE.len(), payload.len());
        is_match.then(|| Self { message: [header.as_bytes(), &payload[..]].concat(), signature })
    }

    fn is_by(&self, key: &str) -> bool {
        let key = STANDARD.decode(key).ok().and_then(|der| PublicKey::from_der(&der));
        key.is_some_and(|key| key.verifies(&self.message, &self.signature))
    }
}
