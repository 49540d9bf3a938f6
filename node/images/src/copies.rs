//! Gets the image of a sandbox that has come from another node, when its registry no longer serves
//! it: from its index, or from a node. Another node's word does not prove a digest, so a copy gets no
//! name that a pod can use and grants no access: only a sandbox that has run on that digest finds it.

use std::collections::BTreeSet;

use boss_proto::{image::copy_name, v1};
use serde::{Deserialize, Serialize};

use super::{
    Digest, Error, ImageConfig, ImageGuard, Images, Peers, Reference, check_architecture,
    index::{Access, Record, Source},
    indexed::{FirstUse, Subject},
};

/// What a node needs beside the index of a pulled image, to load it without its registry.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PulledImage {
    is_private: bool,
    config: ImageConfig,
}

impl Images {
    /// Describes an image for [`Self::load_copy`], if it has come from a registry.
    #[must_use]
    pub fn describe_pulled(&self, digest: &Digest) -> Option<PulledImage> {
        let index = self.index();
        let record = index.get(digest).filter(|record| record.source == Source::Registry)?;
        let is_private = match &record.lazy {
            Some(Subject::Pulled { is_private, .. }) => *is_private,
            _ => record.access != Access::Public,
        };
        Some(PulledImage { is_private, config: record.config.clone() })
    }

    /// Loads the image with this name and digest lazily, if it has an index.
    pub async fn load_copy(&self, name: &Reference, image: PulledImage) -> Option<ImageGuard> {
        let PulledImage { is_private, config } = image;
        let subject = Subject::Pulled { name: name.to_string(), is_private };
        let layers = self.remote(&subject).layers().await.ok()?;
        let record = Record {
            digest: name.digest()?.clone(),
            names: [copy_name(name)].into(),
            config,
            layers: layers.into_iter().map(|layer| layer.name).collect(),
            size_bytes: 0,
            last_used_s: self.now_s(),
            access: access_to_copy(is_private),
            source: Source::Registry,
            verified: BTreeSet::new(),
            snapshot: None,
            lazy: None,
        };
        match self.load_from_index(&subject, &record, false).await {
            FirstUse::Loaded(guard) => Some(*guard),
            FirstUse::Whole(_) => None,
        }
    }

    /// Describes the image with this name and digest for another node.
    pub(crate) async fn describe_for_copy(
        &self,
        name: &Reference,
    ) -> Result<v1::ImageContent, Error> {
        let not_found = || Error::NotFound(name.to_string());
        let digest = name.digest().ok_or_else(not_found)?;
        let guard = self.hold(digest).ok_or_else(not_found)?;
        let names = [name.to_string(), copy_name(name)];
        let record = self.index().get(digest).cloned();
        let record = record
            .filter(|record| names.iter().any(|name| record.names.contains(name)))
            .ok_or_else(not_found)?;
        let private_base =
            if record.access == Access::Public { String::new() } else { name.to_string() };
        let store = self.clone();
        let describe = move || {
            let _guard = guard;
            store.image_content(&record, &mut Vec::new())
        };
        let content = self.run_blocking("image-describe", describe).await?;
        Ok(v1::ImageContent { private_base, ..content })
    }

    /// Fetches the image with this name and digest from the nodes that have it.
    pub async fn fetch_copy(
        &self,
        name: &Reference,
        resolved: &v1::ResolvedImage,
        peers: &dyn Peers,
    ) -> Result<ImageGuard, Error> {
        let not_found = || Error::NotFound(name.to_string());
        let digest = name.digest().ok_or_else(not_found)?;
        let mut content = resolved.content.clone().ok_or_else(not_found)?;
        check_architecture(&content)?;
        let _used = self.uses().acquire([digest.clone()]);
        // The layers are stored like pulled ones, so that a later pull does not replace them under a
        // running sandbox.
        let is_private = !std::mem::take(&mut content.private_base).is_empty();
        content.files.clear();
        let blobs = self.fetch_blobs(&content, &resolved.nodes, peers).await?;
        if let Some(pulled_meanwhile) = self.hold(digest) {
            return Ok(pulled_meanwhile);
        }
        let record = Record {
            names: [copy_name(name)].into(),
            access: access_to_copy(is_private),
            source: Source::Registry,
            ..self.new_record(digest.clone(), &content, &blobs)?
        };
        self.put(record).await?;
        self.hold(digest).ok_or_else(not_found)
    }
}

fn access_to_copy(is_private: bool) -> Access {
    if is_private { Access::Logins(BTreeSet::new()) } else { Access::Public }
}
