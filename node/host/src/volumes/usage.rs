//! Enforces the size limits of volumes by measuring them. A volume with its own tmpfs needs no
//! measuring: writes fail when it is full.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use super::empty::is_mounted;

/// The interval between two measurements. A pod may write a lot in that time; the limit only keeps
/// it from filling a disk for hours.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
/// The block size that `stat` reports in, whatever the disk's block size is.
const BLOCK_BYTES: u64 = 512;

/// A volume that exceeds its size limit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "volume {name:?} holds {bytes} bytes, more than its sizeLimit of {bytes_max}: write less data, or raise the limit"
)]
pub struct SizeLimitExceeded {
    name: String,
    bytes: u64,
    bytes_max: u64,
}

pub(super) struct LimitedVolume {
    pub(super) name: String,
    pub(super) dir: PathBuf,
    pub(super) bytes_max: u64,
}

/// Waits until a volume exceeds its limit. Never resolves if there is nothing to measure.
pub(super) async fn wait_until_limit_exceeded(volumes: Vec<LimitedVolume>) -> SizeLimitExceeded {
    let mut measured = volumes;
    measured.retain(|volume| !is_mounted(&volume.dir).unwrap_or(false));
    while !measured.is_empty() {
        tokio::time::sleep(MEASURE_INTERVAL).await;
        let measurement = boss_base::tasks::spawn_blocking(move || {
            let exceeded = measured.iter().find_map(check_limit);
            (measured, exceeded)
        });
        match measurement.await {
            Ok((_, Some(exceeded))) => return exceeded,
            Ok((volumes, None)) => measured = volumes,
            // The agent is shutting down.
            Err(_) => break,
        }
    }
    std::future::pending().await
}

fn check_limit(volume: &LimitedVolume) -> Option<SizeLimitExceeded> {
    let LimitedVolume { name, dir, bytes_max } = volume;
    // A directory that is removed meanwhile counts as empty.
    let bytes = bytes_below(dir).unwrap_or(0);
    let exceeded = || SizeLimitExceeded { name: name.clone(), bytes, bytes_max: *bytes_max };
    (bytes > *bytes_max).then(exceeded)
}

/// Returns the allocated size of the files below a directory, so that holes in sparse files do not
/// count.
pub(super) fn bytes_below(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)?.flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        bytes += metadata.blocks() * BLOCK_BYTES;
        if metadata.is_dir() {
            bytes += bytes_below(&entry.path()).unwrap_or(0);
        }
    }
    Ok(bytes)
}
