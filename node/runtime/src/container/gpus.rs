//! Adds the GPUs that a container requests to its plan.

use std::path::Path;

use boss_proto::intent::Reason;
use boss_sandbox::{Spec, Workload, container::RootFs, variables::escape};

use crate::{Error, WaitReason, devices::Devices};

const LIBRARY_PATH: &str = "LD_LIBRARY_PATH";

/// Allocates the GPUs. The sandbox waits while too few are free: a pod that the scheduler no longer
/// counts may still be stopping.
pub(super) fn add(
    devices: &Devices,
    dir: &Path,
    spec: &mut Spec,
    root: &mut RootFs,
) -> Result<(), Error> {
    let Workload::Container(container) = &mut spec.workload else { return Ok(()) };
    if container.gpus == 0 {
        return Ok(());
    }
    let (names, edits) = devices.allocate(dir, container.gpus as usize).map_err(|error| {
        let reason = Reason::InsufficientResources;
        Error::Waiting(WaitReason::new(reason, reason.as_str(), error.to_string()))
    })?;
    container.security.groups.extend(edits.groups);
    spec.env.extend(edits.env.into_iter().map(|(name, value)| (name, escape(&value))));
    if !edits.library_dirs.is_empty() {
        let existing = spec
            .env
            .iter()
            .rfind(|(name, _)| name == LIBRARY_PATH)
            .map(|variable| variable.1.clone());
        let driver = edits.library_dirs.iter().map(|dir| escape(dir));
        let dirs: Vec<String> =
            existing.into_iter().filter(|value| !value.is_empty()).chain(driver).collect();
        spec.env.push((LIBRARY_PATH.to_owned(), dirs.join(":")));
    }
    root.mounts.extend(edits.mounts);
    (root.device_names, root.devices, root.links) = (names, edits.nodes, edits.links);
    Ok(())
}
