//! Gives the copy helper the file system, user and privileges that `exec` has in a container, even
//! one that has exited. The helper stays outside the PID namespace, so the container cannot reach
//! it and `/proc/self` does not resolve.

use std::{fs::File, io, os::fd::AsFd, path::PathBuf};

use rustix::thread::{CapabilitySet, capabilities, move_into_link_name_space};

use super::{
    Container, Context, Identity, PrivateUsers, Privileges, RootFs, root, root_dir::RootDir,
};
use crate::{files::Running, netns};

/// The container that a copy reads or writes.
pub(crate) struct CopyTarget<'a> {
    pub(crate) container: &'a Container,
    pub(crate) root: &'a RootFs,
    /// The main process, or `None` if it has exited.
    pub(crate) running: Option<&'a Running>,
    /// The user that was resolved at the start. If `None`, the user is looked up as the next start
    /// would do.
    pub(crate) identity: Option<Identity>,
    /// A different user to switch to, or empty for none.
    pub(crate) user: &'a str,
}

/// Enters the container. This process must be single-threaded. Returns the mount paths of the
/// volumes that no longer exist.
pub(crate) fn enter_for_copy(
    CopyTarget { container, root, running, identity, user }: CopyTarget<'_>,
    is_writable: bool,
) -> io::Result<Vec<PathBuf>> {
    let mut missing = Vec::new();
    match running {
        Some(running) => join(root, running)?,
        None => {
            let users = root.users.map(PrivateUsers::create).transpose()?;
            missing.extend(
                root::enter_stopped(root, users.as_ref(), is_writable)?.into_iter().map(Into::into),
            );
            if container.security.read_only_root {
                root::make_read_only().context("make the root read-only")?;
            }
            if let Some(users) = users {
                move_into_link_name_space(users.namespace().as_fd(), None)?;
            }
        }
    }
    let root_dir = || File::open("/").map(|root| RootDir::new(root.into()));
    let identity = match identity {
        _ if !user.is_empty() => Identity::find_for_exec(&root_dir()?, user, &container.security)?,
        Some(identity) => identity,
        None => Identity::find(&root_dir()?, &root.user, &container.security)?,
    };
    let mut privileges = Privileges::new(&container.security)?;
    // Docker copies files with the daemon's privileges. A caller who may name root could name each owner too.
    if container.has_dockerenv && !user.is_empty() {
        privileges = privileges.with_file_access();
    }
    privileges.apply(&identity)?;
    Ok(missing)
}

/// Joins the container's mount namespace, because only inside it does the kernel protect mount
/// points from being replaced.
fn join(root: &RootFs, running: &Running) -> io::Result<()> {
    let open = |name: &str| match netns::open_namespace(running, name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(io::Error::new(io::ErrorKind::NotConnected, "the sandbox has ended"))
        }
        opened => opened.context("enter the container"),
    };
    let users = open("user")?;
    let mounts = open("mnt")?;
    if root.users.is_some() || !capabilities(None)?.effective.contains(CapabilitySet::SYS_ADMIN) {
        move_into_link_name_space(users.as_fd(), None).context("enter the container")?;
    }
    move_into_link_name_space(mounts.as_fd(), None).context("enter the container")
}
