//! Adds the devices of `spec.security.hostDevices` to a container's plan.

use std::{fs, os::unix::fs::FileTypeExt};

use boss_proto::intent::Reason;
use boss_sandbox::{
    Spec, Workload,
    container::{Mount, RootFs},
};

use crate::Error;

/// Fails if a path is not a device node on this host.
pub(super) fn add(spec: &Spec, root: &mut RootFs) -> Result<(), Error> {
    let Workload::Container(container) = &spec.workload else { return Ok(()) };
    for path in &container.host_devices {
        let kind = fs::metadata(path).map(|metadata| metadata.file_type());
        if !kind.is_ok_and(|kind| kind.is_char_device() || kind.is_block_device()) {
            let message = format!(
                "spec.security.hostDevices: {} is not a device on this node: load its driver, or \
                 choose another node with nodeSelector",
                path.display()
            );
            return Err(Error::sandbox(Reason::CreateFailed, message));
        }
        // A read-only mount prevents chmod and chown of the host's node, but not writes to the device.
        let source = path.clone();
        root.devices.push(Mount {
            source,
            target: path.clone(),
            read_only: true,
            ..Mount::default()
        });
    }
    Ok(())
}
