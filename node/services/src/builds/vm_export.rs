//! Receives the writable layer of a step in a microVM. The guest agent writes it to a volume, which
//! is kept like a cache mount of that pod alone. Its contents are untrusted.

use std::{
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
};

use boss_dockerfile::Access;
use boss_guest::protocol::machine::{EXPORT_ARCHIVE, EXPORT_ERROR, EXPORT_VOLUME};
use boss_node_images::build::Area;
use boss_proto::{ids::Uid, intent::SandboxClass};
use boss_sandbox::container::{Container, Mount};

use super::{Builds, Error, cache_mounts::Cache};
use crate::sandbox::Sandbox;

const ERROR_BYTES_MAX: u64 = 1_000;

impl Builds {
    /// Mounts the export volume if the pod is a microVM.
    pub(super) fn add_export_volume(
        &self,
        namespace: &str,
        pod: &Uid,
        container: &mut Container,
    ) -> Option<Cache> {
        let volume = self.export_volume(namespace, &self.sandbox(pod.as_str())?)?;
        container.mounts.push(Mount {
            source: volume.data(),
            target: EXPORT_VOLUME.into(),
            ..Mount::default()
        });
        Some(volume)
    }

    /// Unpacks the layer of a microVM, and returns its directory. `None` for other sandboxes.
    pub(super) async fn exported_layer(
        &self,
        namespace: &str,
        sandbox: &Sandbox,
    ) -> Result<Option<PathBuf>, Error> {
        let Some(volume) = self.export_volume(namespace, sandbox) else { return Ok(None) };
        if sandbox.runtime.inspect(&sandbox.id)?.exit.is_none() {
            return Err(Error::Other(
                "the files of a step in a microVM cannot be read while it runs",
            ));
        }
        let Some(archive) = open_regular(&volume.data().join(EXPORT_ARCHIVE)) else {
            let mut cause = Vec::new();
            if let Some(file) = open_regular(&volume.data().join(EXPORT_ERROR)) {
                file.take(ERROR_BYTES_MAX).read_to_end(&mut cause)?;
            }
            let cause = String::from_utf8_lossy(&cause);
            let message = format!("the microVM did not export the step's files: {cause:?}");
            return Err(boss_node_images::Error::Snapshot(message).into());
        };
        Ok(Some(self.images.unpack_export(archive, volume.dir).await?))
    }

    /// Removes the export volume of a stored step. Garbage collection removes any others.
    pub(super) async fn remove_export(&self, namespace: &str, sandbox: &Sandbox) {
        if let Some(volume) = self.export_volume(namespace, sandbox) {
            let _ = self.images.remove_build_files(volume.dir).await;
        }
    }

    fn export_volume(&self, namespace: &str, sandbox: &Sandbox) -> Option<Cache> {
        (sandbox.runtime.description().class() == SandboxClass::Microvm).then(|| Cache {
            dir: self.images.build_dir(Area::CacheMounts, namespace).join(&sandbox.id.uid),
            is_locked: false,
            access: Access { uid: 0, gid: 0, mode: 0o700 },
        })
    }
}

fn open_regular(path: &Path) -> Option<File> {
    fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file)?;
    File::open(path).ok()
}
