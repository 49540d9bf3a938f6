//! The images that pods need although no container holds them, such as the image under a sandbox
//! that is hibernated in the bucket. The servers list them.

use std::time::Duration;

use boss_client::Error as ClientError;
use boss_proto::{image::copy_name, v1::ImageUse};

use super::{Error, Images, Reference, index::Record, uses::UseGuard};

/// A write that waits for room should not wait longer for the servers.
pub(super) const SERVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The uses of images by pods without containers.
#[derive(Default)]
pub(super) struct NeededImages(Vec<(Reference, ImageUse)>);

impl NeededImages {
    /// Returns a pod that needs the image.
    pub(super) fn by(&self, record: &Record) -> Option<&str> {
        let is_needed = |(name, used): &&(Reference, ImageUse)| {
            let is_version = |other: Reference| {
                (other.registry(), other.repository()) == (name.registry(), name.repository())
            };
            name.digest() == Some(&record.digest)
                || [name.to_string(), copy_name(name)]
                    .iter()
                    .any(|name| record.names.contains(name))
                || (used.any_version
                    && record.names.iter().flat_map(|name| name.parse()).any(is_version))
        };
        self.0.iter().find(is_needed).map(|(_, used)| &*used.pod)
    }
}

impl Images {
    pub(super) async fn needed_images(&self) -> Result<NeededImages, Error> {
        let Some(client) = self.0.client.get() else { return Ok(NeededImages::default()) };
        let uses = match client.image_uses().await {
            Ok(uses) => uses,
            // The servers of release 0.4.0 lack the call.
            Err(ClientError::Internal(_)) => Vec::new(),
            Err(error) => {
                let message = format!("cannot ask the servers which images are needed: {error}");
                return Err(Error::Snapshot(message));
            }
        };
        let parse = |used: ImageUse| Some((used.image.parse().ok()?, used));
        Ok(NeededImages(uses.into_iter().filter_map(parse).collect()))
    }

    /// Protects the images that this node keeps for pods that have left it, even if a registry had
    /// them. Without an answer from the servers, all images are protected.
    pub(super) async fn hold_pinned(&self) -> UseGuard {
        let needed = tokio::time::timeout(SERVER_TIMEOUT, self.needed_images()).await;
        let mut needed = needed.ok().and_then(Result::ok);
        needed.iter_mut().for_each(|needed| needed.0.retain(|(_, used)| used.is_pinned));
        let index = self.index();
        let is_pinned =
            |record: &&Record| needed.as_ref().is_none_or(|needed| needed.by(record).is_some());
        self.uses().acquire(index.all().filter(is_pinned).map(|record| record.digest.clone()))
    }
}
