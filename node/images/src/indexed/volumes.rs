//! Provides the StorageSnapshot of a claim as an image with one layer, for image volumes.

use std::{collections::BTreeSet, fs, io};

use boss_chunks::Index;
use boss_node_host::volumes::snapshots::Scratch;
use boss_proto::v1::image_index_request::Action;

use super::{IndexedLayer, Remote, Subject, failure, request};
use crate::{
    Digest, Error, ImageGuard, Images, digest,
    index::{Access, Record, Source},
    unpack::Unpacked,
};

impl Images {
    /// Returns the files of a snapshot that a pod of this node mounts.
    pub async fn volume_snapshot(&self, namespace: &str, name: &str) -> Result<ImageGuard, Error> {
        let subject =
            |uid| Subject::Volume { namespace: namespace.to_owned(), name: name.to_owned(), uid };
        let resolved =
            self.call_index(request(Action::Lookup, &subject(String::new()).to_proto())).await?;
        let uid = resolved.spec.and_then(|spec| spec.image).unwrap_or_default().id;
        let digest = digest::compute(format!("volume snapshot {uid}").as_bytes());
        let _guard = self.transfer_lock(&digest).lock_owned().await;
        if let Some(guard) = self.hold(&digest) {
            return Ok(guard);
        }
        let remote = self.remote(&subject(uid));
        remote.refresh().await?;
        let layer = remote.layers().await?.pop().ok_or_else(|| Error::NotFound(name.to_owned()))?;
        // Like a pulled image it is a cache, but no pod can find it by a name.
        let record = Record {
            digest: digest.clone(),
            names: BTreeSet::new(),
            config: Default::default(),
            layers: vec![layer.name.clone()],
            size_bytes: layer.size_bytes,
            last_used_s: self.now_s(),
            access: Access::Logins(BTreeSet::new()),
            source: Source::Registry,
            verified: BTreeSet::new(),
            snapshot: None,
            lazy: None,
        };
        if self.can_load_lazily() {
            match self.put_lazy(record.clone(), remote.clone()).await {
                Ok(guard) => return Ok(guard),
                Err(error) => tracing::warn!(name, %error, "cannot load the snapshot lazily"),
            }
        }
        let private_name = self.index().salted_digest(digest.as_str());
        let _used = self.uses().acquire([private_name.clone(), digest.clone()]);
        self.restore_layer(&remote, layer, private_name.clone()).await?;
        self.put(Record { layers: vec![private_name], ..record }).await?;
        self.hold(&digest).ok_or_else(|| Error::NotFound(name.to_owned()))
    }

    async fn restore_layer(
        &self,
        remote: &Remote,
        layer: IndexedLayer,
        name: Digest,
    ) -> Result<(), Error> {
        let failed = || Error::io("restore a snapshot in", &self.settings().dir);
        let scratch = Scratch::create(self.staging_path()).map_err(failed())?;
        let index = remote.index().await?;
        let blobs = Index::decode(&remote.read_blob(&index, layer.id).await?).map_err(failure)?;
        for id in [blobs.packs, blobs.manifest, vec![layer.id]].concat() {
            let (blob, dir) = (remote.read_blob(&index, id).await?, scratch.0.clone());
            let written =
                self.run_pooled(move |cluster| cluster.packs.put_temporary(&dir, id, &blob));
            written.await?.map_err(failed())?;
        }
        let (store, key, root) = (self.clone(), index.key.clone(), remote.subject().root());
        let restore = move || {
            store.layers().derive(&name, |target| {
                let files = Scratch::create(scratch.0.join("files"))?;
                let room = store.ledger().room_in(target);
                boss_chunks::restore(&scratch.0, &key, layer.id, &files.0, room)
                    .map_err(io::Error::other)?;
                fs::rename(files.0.join(root), target)?;
                Ok(Unpacked { size_bytes: layer.size_bytes, ..Unpacked::default() })
            })
        };
        self.run_blocking("snapshot-restore", restore).await
    }
}
