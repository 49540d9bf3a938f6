//! Makes a suspended guest the checkpoint of its pod, so that a later sandbox can resume it.

use std::{fs, io, path::Path};

use boss_proto::intent::Reason;
use boss_sandbox::{
    checkpoint::{Checkpoint, MAIN_OUTPUT},
    commands::RESTORED,
    files,
};
use boss_vm::{
    hardware::{Host, SavedGuest, Shape},
    shim,
};
use serde::{Deserialize, Serialize};

use super::{
    compatibility::{self, requirements},
    helper::{EROFS, MACHINE, Machine},
    snapshot::command_records,
};
use crate::Error;

/// The file of a checkpoint with the [`SavedMachine`].
const STATE: &str = "machine.json";

/// What a host needs to resume a guest.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedMachine {
    pub(super) shape: Shape,
    version: String,
    cpu_features: Vec<String>,
}

/// Links the files of the suspended guest in `dir` into its pod's checkpoint. Its disk stays in the
/// writable layer.
pub(super) async fn save(dir: &Path) -> io::Result<Checkpoint> {
    let checkpoint = Checkpoint::of_pod(dir);
    if checkpoint.is_usable() {
        return Ok(checkpoint);
    }
    let machine: Machine = files::read(dir, MACHINE)?.ok_or(io::ErrorKind::NotFound)?;
    if matches!(machine.plan.guest, shim::Guest::DiskImage(_)) {
        return Err(io::Error::other(
            "a VM with its own kernel cannot be given a new address: suspend or stop it instead",
        ));
    }
    checkpoint.create()?;
    let suspended = shim::suspended_guest(dir);
    let saved = SavedGuest::in_dir(checkpoint.dir());
    fs::hard_link(&suspended.memory, &saved.memory)?;
    fs::hard_link(&suspended.devices, &saved.devices)?;
    fs::hard_link(dir.join(EROFS), checkpoint.dir().join(EROFS))?;
    let mut running = command_records(dir).await?;
    running.retain(|record| record.end.is_none());
    files::write_without_sync(checkpoint.dir(), RESTORED, &running)?;
    let (version, cpu_features) = requirements(&machine.plan.host);
    let state = SavedMachine { shape: machine.plan.shape, version, cpu_features };
    files::write_without_sync(checkpoint.dir(), STATE, &state)?;
    checkpoint.complete()?;
    Ok(checkpoint)
}

/// If the pod has a checkpoint, links its root file system and its commands into the sandbox's
/// directory.
pub(super) fn adopt(dir: &Path) -> Result<Option<SavedMachine>, Error> {
    let checkpoint = Checkpoint::of_pod(dir);
    if !checkpoint.is_usable() {
        return Ok(None);
    }
    let link = || {
        for name in [EROFS, RESTORED] {
            let _ = fs::remove_file(dir.join(name));
            fs::hard_link(checkpoint.dir().join(name), dir.join(name))?;
        }
        let _ = fs::hard_link(checkpoint.dir().join(MAIN_OUTPUT), dir.join(MAIN_OUTPUT));
        files::read(checkpoint.dir(), STATE)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    };
    link().map(Some).map_err(|error: io::Error| {
        Error::sandbox(Reason::RestoreFailed, format!("cannot read the saved guest: {error}"))
    })
}

impl SavedMachine {
    /// Fails unless the host can resume the guest.
    pub(super) fn check(&self, host: &Host) -> Result<(), Error> {
        let (version, _) = requirements(host);
        let cpu_features = compatibility::satisfied(&self.cpu_features);
        let missing = self.cpu_features.iter().find(|feature| !cpu_features.contains(feature));
        let problem = match missing {
            _ if version != self.version => format!("runs guests {version}"),
            Some(feature) => format!("lacks the CPU feature {feature}"),
            None => return Ok(()),
        };
        let message = format!(
            "the guest was saved {}, and this node {problem}: move the pod to a node like its \
             source, or stop and start it to boot from its disk",
            self.version
        );
        Err(Error::sandbox(Reason::RestoreFailed, message))
    }
}
