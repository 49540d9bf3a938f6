//! Imports the archives in the store's preload directory at agent startup, for nodes without a
//! registry. Each archive is deleted once its images are in the store.

use std::{fs, path::Path};

use super::Images;

/// The name of the preload directory, inside the store's directory.
pub(crate) const DIRECTORY: &str = "preload";

impl Images {
    /// Imports all preload archives. An invalid one is logged and left in place.
    pub async fn preload(&self) {
        let Ok(entries) = fs::read_dir(self.settings().dir.join(DIRECTORY)) else { return };
        for path in entries.flatten().map(|entry| entry.path()) {
            match self.import_file(&path).await {
                Ok(()) => {
                    tracing::info!(archive = %path.display(), "imported the archive's images")
                }
                Err(error) => {
                    tracing::warn!(archive = %path.display(), %error, "cannot import the archive's images")
                }
            }
        }
    }

    async fn import_file(&self, path: &Path) -> Result<(), super::Error> {
        let file = tokio::fs::File::open(path).await.map_err(super::Error::io("open", path))?;
        self.import(file, &[]).await?;
        fs::remove_file(path).map_err(super::Error::io("remove", path))
    }
}
