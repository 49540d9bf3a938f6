//! The files in a sandbox's directory that are mounted over the image's: those of `/etc`, and the termination message.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use boss_sandbox::{
    container::{Container, Mount},
    files::TERMINATION_MESSAGE,
};

use crate::EtcFile;

/// Writes the files, and returns their mounts.
pub(super) fn write(
    dir: &Path,
    container: &Container,
    etc_files: &[EtcFile],
) -> io::Result<Vec<Mount>> {
    let etc = dir.join("etc");
    fs::create_dir_all(&etc)?;
    let write = |file: &EtcFile| {
        let source = etc.join(file.name);
        fs::write(&source, &file.content)?;
        // Every user of the container must be able to read them, whatever the agent's umask is.
        fs::set_permissions(&source, fs::Permissions::from_mode(0o644))?;
        Ok(Mount { source, target: Path::new("/etc").join(file.name), ..Mount::default() })
    };
    etc_files.iter().map(write).chain(message_file(dir, container)).collect()
}

/// The file for the termination message, which every user of the container may write.
fn message_file(dir: &Path, container: &Container) -> Option<io::Result<Mount>> {
    let target = container.termination_message.clone();
    // A privileged container has the host's /dev, where the mount point would be a host file.
    let is_in_host_dev = container.security.privileged && target.starts_with("/dev");
    let create = || {
        let source = dir.join(TERMINATION_MESSAGE);
        fs::File::create(&source)?;
        fs::set_permissions(&source, fs::Permissions::from_mode(0o666))?;
        Ok(Mount { source, target, ..Mount::default() })
    };
    (!container.termination_message.as_os_str().is_empty() && !is_in_host_dev).then(create)
}
