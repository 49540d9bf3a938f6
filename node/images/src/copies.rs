//! Copies the image of a sandbox that has come from another node, when its registry no longer
//! serves it. Another node's word does not prove a digest, so a copy gets no name that a pod can use
//! and grants no access: only a sandbox whose files are on top of that digest finds it.

use std::collections::BTreeSet;

use boss_proto::{image::copy_name, v1};

use super::{
    Error, ImageGuard, Images, Peers, Reference, check_architecture,
    index::{Access, Record, Source},
};

impl Images {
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
            access: if is_private { Access::Logins(BTreeSet::new()) } else { Access::Public },
            source: Source::Registry,
            ..self.new_record(digest.clone(), &content, &blobs)?
        };
        self.put(record).await?;
        self.hold(digest).ok_or_else(not_found)
    }
}
