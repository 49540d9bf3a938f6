//! Exports the writable layer of a build step as an archive, because the host never mounts a disk
//! that a guest has written to.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    os::fd::AsRawFd,
    path::Path,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::process::{Pid, Signal, kill_process_group};

use crate::{
    pack::{Owners, Pack},
    protocol::machine::{Configuration, EXPORT_ARCHIVE, EXPORT_ERROR, EXPORT_VOLUME},
};

/// The largest FUSE write.
const BUFFER_BYTES: usize = 1 << 20;

/// The overlay's upper directory, which has no path once the overlay is the root.
pub(super) static UPPER: OnceLock<File> = OnceLock::new();
static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

pub(super) fn configure(pod: &Configuration) {
    IS_REQUESTED.store(pod.volumes.iter().any(|path| path == EXPORT_VOLUME), Ordering::Relaxed);
}

/// Exports the layer if the pod has the export volume. Call it when the main process has exited.
pub(in crate::agent) async fn export_layer() {
    if !IS_REQUESTED.load(Ordering::Relaxed) {
        return;
    }
    let export = || {
        // Signaling process group 1 signals all processes except the caller.
        let _ = kill_process_group(Pid::INIT, Signal::KILL);
        let volume = Path::new(EXPORT_VOLUME);
        write_archive(volume)
            .or_else(|error| fs::write(volume.join(EXPORT_ERROR), error.to_string()))
    };
    // The node notices a missing archive.
    let _ = boss_base::tasks::spawn_blocking(export).await;
}

fn write_archive(volume: &Path) -> io::Result<()> {
    let upper = UPPER.get().ok_or(io::ErrorKind::NotFound)?.as_raw_fd();
    let mut pack = Pack::open(Path::new(&format!("/proc/self/fd/{upper}")), Owners::Host)?;
    let partial = volume.join("partial");
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, File::create(&partial)?);
    if let Err(error) = io::copy(&mut pack, &mut file) {
        return Err(pack.failure().map_or(error, io::Error::other));
    }
    file.flush()?;
    fs::rename(partial, volume.join(EXPORT_ARCHIVE))
}
