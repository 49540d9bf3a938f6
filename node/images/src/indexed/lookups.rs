//! Stores the servers' last response about each lazily loaded image, in `lazy/lookups`. With it, a
//! restarted agent reads the image while no server responds, and after the image's pods have left.

use std::{collections::HashSet, fs, path::PathBuf};

use boss_base::files::{PRIVATE, create_private_directory, write_atomic};
use boss_proto::{image_indexes, v1};
use prost::Message;

use super::{Subject, lock};
use crate::Images;

impl Images {
    /// Stores a response in the background. Only one with an access token is stored, so the key of a
    /// namespace's volumes never reaches the disk.
    pub(super) fn store_lookup(&self, image: &v1::IndexedImage, response: &v1::ResolvedImageIndex) {
        if response.access_token.is_empty() {
            return;
        }
        let (dir, name, bytes) =
            (self.lookups_dir(), image_indexes::name(image), response.encode_to_vec());
        let write = move || {
            let written = create_private_directory(&dir)
                .and_then(|()| write_atomic(&dir.join(name), &bytes, PRIVATE));
            if let Err(error) = written {
                tracing::warn!(%error, "cannot store the sources of an image");
            }
        };
        self.spawn("image-lookup", async move {
            let _ = boss_base::tasks::spawn_blocking(write).await;
        });
    }

    pub(super) fn stored_lookup(&self, image: &v1::IndexedImage) -> Option<v1::ResolvedImageIndex> {
        let bytes = fs::read(self.lookups_dir().join(image_indexes::name(image))).ok()?;
        v1::ResolvedImageIndex::decode(&*bytes).ok()
    }

    /// Removes the responses about images that the node no longer has. Blocks.
    pub(super) fn remove_unused_lookups(&self) {
        let files: Vec<_> =
            fs::read_dir(self.lookups_dir()).into_iter().flatten().flatten().collect();
        let Some(cluster) = self.cluster().ok().filter(|_| !files.is_empty()) else { return };
        // An image has a reader before it has a record.
        let mut subjects: Vec<Subject> = lock(&cluster.remotes).subjects().cloned().collect();
        subjects.extend(self.index().all().filter_map(|record| record.lazy.clone()));
        subjects.extend(self.layers().lazy.all().iter().map(|layer| layer.subject.clone()));
        let names: HashSet<String> =
            subjects.iter().map(|subject| image_indexes::name(&subject.to_proto())).collect();
        // The temporary file of a write in progress has the name in its own.
        let is_needed = |file: &str| file.split('.').any(|part| names.contains(part));
        for file in files.iter().filter(|file| !is_needed(&file.file_name().to_string_lossy())) {
            let _ = fs::remove_file(file.path());
        }
    }

    fn lookups_dir(&self) -> PathBuf {
        self.layers().lazy.dir.join("lookups")
    }
}
