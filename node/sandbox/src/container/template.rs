//! A container without processes, which supplies the mounts and the network of a restored one.

use std::{fs::File, io, os::fd::OwnedFd};

use rustix::process::Pid;

use super::{
    ChildStatus, ContainerConfig, ExternalMount, Identity, StatusSender, external_mounts, fork,
    namespaces::{self, open_terminals},
};

/// A container that was built as for a start, and whose first process has exited.
pub(crate) struct Template {
    /// The user that its program would have.
    pub(crate) identity: Identity,
    pub(crate) mount_namespace: File,
    /// Its root directory.
    pub(crate) root: OwnedFd,
    pub(crate) mounts: Vec<ExternalMount>,
    pub(crate) network: File,
    /// Its `/dev/pts`.
    pub(crate) terminals: OwnedFd,
}

impl Template {
    pub(crate) fn build(config: ContainerConfig<'_>) -> io::Result<Self> {
        let child_main = |status: StatusSender| {
            let built = namespaces::build(config);
            let message =
                built.map_or_else(|error| namespaces::failure_status(&error), ChildStatus::Created);
            i32::from(status.send(&message).is_err())
        };
        let mut first = fork(namespaces::clone_flags(config), child_main)?;
        let mut template = Err(io::Error::other("the container's first process has exited"));
        let handled = first.handle(|pid, status| {
            template = match status {
                ChildStatus::Created(identity) => Self::open(pid, identity, config),
                ChildStatus::Failed { message, .. } => Err(io::Error::other(message)),
            };
            Ok(())
        });
        first.kill();
        handled.and(template)
    }

    fn open(pid: Pid, identity: Identity, config: ContainerConfig<'_>) -> io::Result<Self> {
        Ok(Self {
            identity,
            mount_namespace: File::open(format!("/proc/{pid}/ns/mnt"))?,
            root: File::open(format!("/proc/{pid}/root"))?.into(),
            mounts: external_mounts(pid, config.root)?,
            network: File::open(format!("/proc/{pid}/ns/net"))?,
            terminals: open_terminals(pid)?,
        })
    }
}
