//! Reads what is attached to an image in its repository, such as signatures.

use bytes::Bytes;
use http::{Method, StatusCode};

use super::{RegistryRequest, Repository, blob, manifest};
use crate::{Digest, Error};

impl Repository {
    /// Fetches the manifest or index whose tag is derived from a digest, if it exists.
    pub(crate) async fn tagged(
        &self,
        subject: &Digest,
        suffix: &str,
    ) -> Result<Option<Bytes>, Error> {
        let tag = format!("{}{suffix}", subject.as_str().replace(':', "-"));
        match self.resolve(&tag, None).await {
            Ok(digest) => self.manifest(&digest).await.map(Some),
            Err(Error::NoSuchImage { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fetches the index of the manifests that refer to a digest. A registry without the referrers
    /// API has it under a tag.
    pub(crate) async fn referrers(&self, subject: &Digest) -> Result<Option<Bytes>, Error> {
        let request =
            RegistryRequest { path: format!("referrers/{subject}"), ..manifest(Method::GET, "") };
        let response = self.exchange(&request).await?.response;
        if response.status() == StatusCode::OK {
            return self.read_document(response, "referrers").await.map(Some);
        }
        self.tagged(subject, "").await
    }

    /// Fetches the blob of a signature.
    pub(crate) async fn signature(&self, digest: &Digest) -> Result<Bytes, Error> {
        self.document(&blob(digest, 0), digest, "signature").await
    }
}
