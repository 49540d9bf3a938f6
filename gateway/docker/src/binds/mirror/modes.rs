//! Copies changes to the modes of directories. They are kept apart from the base, in which a
//! directory has no metadata.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    super::{
        Failure,
        local::copied_mode,
        plan::{Modes, below},
    },
    Mirror,
};

/// The extension of the file that holds the [`KnownModes`].
pub(super) const MODES: &str = "modes";

/// The local and the remote mode of each directory at the last synchronization.
pub(super) type KnownModes = BTreeMap<String, (u32, u32)>;

impl Mirror<'_> {
    /// Gives each scanned directory the mode of the side that has changed it. If both have, that of
    /// this machine wins.
    pub(super) async fn copy_modes(
        &mut self,
        scope: &[String],
        local: &Modes,
        remote: &Modes,
    ) -> Result<(), Failure> {
        let scanned =
            |top| below(&self.modes, top).chain(below(local, top)).chain(below(remote, top));
        let paths: BTreeSet<String> = scope.iter().flat_map(|top| scanned(top)).cloned().collect();
        let mut has_written = false;
        for path in paths {
            let known = self.modes.get(&path).copied();
            let modes = match (local.get(&path).copied(), remote.get(&path).copied(), known) {
                (Some(here), Some(there), Some(known))
                    if here != there && (here, there) != known =>
                {
                    if !self.has_same_volume().await? {
                        return Ok(());
                    }
                    has_written = true;
                    let is_upload = self.bind.read_only || here != known.0;
                    let result = self.copy_mode(&path, (here, there), is_upload).await;
                    Some(self.tolerate(&path, result)?.unwrap_or((here, there)))
                }
                (Some(here), Some(there), _) => Some((here, there)),
                // The directory is about to be copied with this mode, or removed.
                (here, there, _) => here.or(there).map(|mode| (mode, mode)),
            };
            self.is_saved &= modes == known;
            match modes {
                Some(modes) => self.modes.insert(path, modes),
                None => self.modes.remove(&path),
            };
        }
        if has_written {
            // The next task must not take these writes for changes.
            self.remote.save_json(MODES, &self.modes).await?;
        }
        Ok(())
    }

    /// Returns the modes that both sides then have. The kernel may drop setgid from the copy.
    async fn copy_mode(
        &self,
        path: &str,
        (here, there): (u32, u32),
        is_upload: bool,
    ) -> Result<(u32, u32), Failure> {
        if is_upload {
            let files = self.remote.files().clone().in_place();
            let copy = files.make_dir(&self.remote.path(path), Some(here)).await?;
            return Ok((here, copied_mode(copy.mode)));
        }
        let path = path.to_owned();
        let set = self.blocking(move |local| {
            local.set_directory_mode(&path, there)?;
            local.directory_mode(&path)
        });
        Ok((set.await?, there))
    }
}
