//! Adds a seccomp profile that is installed on the node to a container's plan.

use std::{
    fs, io,
    path::{Component, Path},
};

use boss_proto::intent::Reason;
use boss_sandbox::{
    Spec, Workload,
    container::{LocalhostProfile, SeccompFilter},
};

use crate::{Error, WaitReason};

/// The directory of the profiles, in the node's state directory.
pub(super) const DIR: &str = "seccomp";
const PROFILE_BYTES_MAX: u64 = 1 << 20;

/// Compiles the profile that the container names. The container waits until it is valid.
pub(super) fn load(dir: &Path, spec: &mut Spec) -> Result<(), Error> {
    let Workload::Container(container) = &mut spec.workload else { return Ok(()) };
    let security = &mut container.security;
    let Some(LocalhostProfile { name, .. }) = security.localhost_profile.clone() else {
        return Ok(());
    };
    let kernel = rustix::system::uname().release().to_string_lossy().into_owned();
    let filter = read(dir, &name)
        .and_then(|json| SeccompFilter::compile(&json, security, &kernel))
        .map_err(|error| {
            let message = format!(
                "cannot load the seccomp profile {name:?}: {error}; install a valid profile in {} on the node",
                dir.display()
            );
            Error::Waiting(WaitReason::new(Reason::ConfigMissing, "CreateContainerError", message))
        })?;
    security.localhost_profile = Some(LocalhostProfile { name, filter });
    Ok(())
}

fn read(dir: &Path, name: &str) -> io::Result<Vec<u8>> {
    if Path::new(name)
        .components()
        .any(|part| matches!(part, Component::RootDir | Component::ParentDir))
    {
        return Err(io::Error::other("the path leaves the directory of profiles"));
    }
    let path = dir.join(name);
    let metadata = fs::metadata(&path)?;
    if !metadata.is_file() || metadata.len() > PROFILE_BYTES_MAX {
        return Err(io::Error::other("not a regular file of at most 1 MiB"));
    }
    fs::read(path).map(boss_base::text::normalize)
}
