//! The files of a microVM snapshot. They include the root file system, because the guest's memory
//! holds offsets into that exact file, and another node would lay out the same image differently.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use boss_node_images::{Capture, SavedState};
use boss_proto::{intent::Reason, snapshots::requirements::MEMORY_DEVICES};
use boss_sandbox::{
    commands::{RESTORED, Store, record::Record},
    files,
    process::Query,
    spec::Limits,
};
use boss_vm::{
    control::{self, Request, Snapshot},
    hardware::{self, Host, Shape},
};

use super::{
    compatibility::{self, requirements},
    helper::{EROFS, MACHINE, Machine},
};
use crate::{Error, Resources};

const MEMORY: &str = "memory";
const DEVICES: &str = "devices";
const DISK: &str = "disk";
const ROOT: &str = "root";
const SHAPE: &str = "shape";
/// The records of the running commands, if there are any.
const COMMANDS: &str = "commands";

/// Saves the running or suspended machine in `dir`.
pub(super) async fn capture(dir: &Path, destination: &mut Capture) -> Result<(), Error> {
    let captured = async {
        let machine: Machine = files::read(dir, MACHINE)?.ok_or(io::ErrorKind::NotFound)?;
        // Reserve the space first, because QEMU writes the memory file itself and cannot be
        // interrupted when the disk fills up.
        let memory_bytes = machine.plan.shape.ram_mib() << 20;
        let _reserved = destination.reserve(memory_bytes).await.map_err(io::Error::other)?;
        let (version, mut cpu_features) = requirements(&machine.plan.host);
        cpu_features.extend(machine.plan.shape.has_balloon.then(|| MEMORY_DEVICES.to_owned()));
        destination.set_requirements(&version, cpu_features);
        fs::write(destination.file(SHAPE), serde_json::to_vec(&machine.plan.shape)?)?;
        fs::hard_link(dir.join(EROFS), destination.file(ROOT))?;
        let saved = hardware::SavedGuest {
            memory: destination.file(MEMORY),
            devices: destination.file(DEVICES),
        };
        let request = Request::Snapshot(Snapshot { saved, disk: destination.file(DISK) });
        let mut finished_before = command_records(dir).await?;
        finished_before.retain(|record| record.end.is_some());
        control::send_request(dir, &request).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::UnexpectedEof => {
                io::Error::other("a microVM must be running for a snapshot: start the pod")
            }
            _ => error,
        })?;
        // Any other command may have been running at the moment of the snapshot.
        let mut running = command_records(dir).await?;
        running.retain(|record| finished_before.iter().all(|finished| finished.id != record.id));
        if !running.is_empty() {
            fs::write(destination.file(COMMANDS), serde_json::to_vec(&running)?)?;
        }
        io::Result::Ok(())
    };
    captured.await.map_err(|error| Error::sandbox(Reason::CreateFailed, error.to_string()))
}

/// Returns the records of the sandbox's commands, oldest first.
pub(super) async fn command_records(dir: &Path) -> io::Result<Vec<Record>> {
    let Some(store) = Store::open(dir) else { return Ok(Vec::new()) };
    let read = boss_base::tasks::spawn_blocking(move || store.records(&Query::Commands));
    let mut records = read.await.map_err(io::Error::other)??;
    records.sort_by_key(|record| record.started_at_us);
    Ok(records)
}

/// If the sandbox's image is a VM snapshot, links its root file system into the sandbox's directory
/// and applies its shape.
pub(super) fn adopt<'a>(
    resources: &'a Resources,
    dir: &Path,
    limits: &Limits,
    shape: &mut Shape,
) -> Result<Option<&'a SavedState>, Error> {
    let Some(saved) = resources.image.as_ref().and_then(|image| image.saved.as_ref()) else {
        return Ok(None);
    };
    let read = || {
        let _ = fs::remove_file(dir.join(EROFS));
        fs::hard_link(file(saved, ROOT)?, dir.join(EROFS))?;
        if let Ok(commands) = file(saved, COMMANDS) {
            let _ = fs::remove_file(dir.join(RESTORED));
            fs::hard_link(commands, dir.join(RESTORED))?;
        }
        io::Result::Ok(serde_json::from_slice::<Shape>(&fs::read(file(saved, SHAPE)?)?)?)
    };
    let saved_shape = read().map_err(super::create_failed)?;
    if limits.memory_bytes_max.is_some() && saved_shape.memory_mib != shape.memory_mib {
        let message = format!(
            "the snapshot is of a machine with {} MiB, and this memory limit needs one with {} MiB: use the limit of its source",
            saved_shape.memory_mib, shape.memory_mib
        );
        return Err(Error::sandbox(Reason::InvalidSpec, message));
    }
    *shape = saved_shape;
    Ok(Some(saved))
}

/// Returns the files to restore, or the reason why this host cannot restore them. That is not fatal
/// yet: a stopped pod boots from its own disk, on any host.
pub(super) fn check(saved: &SavedState, host: &Host) -> io::Result<Snapshot> {
    let (version, _) = requirements(host);
    saved
        .check(&version, &compatibility::satisfied(&saved.cpu_features))
        .map_err(io::Error::other)?;
    let file = |name| file(saved, name);
    Ok(Snapshot {
        saved: hardware::SavedGuest { memory: file(MEMORY)?, devices: file(DEVICES)? },
        disk: file(DISK)?,
    })
}

fn file(saved: &SavedState, name: &str) -> io::Result<PathBuf> {
    let missing = || io::Error::other(format!("the snapshot has no file {name}: take a new one"));
    saved.files.get(name).map(|file| file.path.clone()).ok_or_else(missing)
}
