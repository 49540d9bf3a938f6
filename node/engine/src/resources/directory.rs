//! Uses a directory of the node as a container's image.

use std::{fs, path::PathBuf};

use boss_node_images::{Image, ImageConfig, snapshot_digest};
use boss_node_runtime::Error;
use boss_proto::intent::{ArtifactType, Reason};
use boss_sandbox::container::Container;

/// Builds an image whose only layer is the directory. Overlayfs never writes to it.
pub(super) fn image(container: &Container) -> Result<Image, Error> {
    let artifact = container
        .artifact
        .as_ref()
        .filter(|artifact| artifact.kind == ArtifactType::RootFsImage.as_str());
    let Some(path) =
        artifact.map(|artifact| PathBuf::from(&artifact.path)).filter(|path| path.is_absolute())
    else {
        return Err(Error::sandbox(
            Reason::InvalidSpec,
            "a container needs an image: set its image field",
        ));
    };
    if let Err(error) = fs::read_dir(&path) {
        let message =
            format!("cannot use {} of the node as the root file system: {error}", path.display());
        return Err(Error::sandbox(Reason::CreateFailed, message));
    }
    Ok(Image {
        digest: snapshot_digest(path.as_os_str().as_encoded_bytes()),
        names: Vec::new(),
        config: ImageConfig::default(),
        layers: vec![path],
        size_bytes: 0,
        saved: None,
        is_imported: false,
    })
}
