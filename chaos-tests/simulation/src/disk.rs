//! The disks of simulated servers. A batch becomes durable after a delay, and a crash before that
//! loses all or part of it. The data is in an in-memory file system that outlives the simulated
//! server.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use boss_raft::log::{Disk, PendingBatch};
use boss_verify::checkers::generate::Random;
use futures_util::future::BoxFuture;
use tokio::time::sleep;

/// The duration of a sync on a healthy disk.
const SYNC_US: u64 = 1_500;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// The simulation's handle to one server's disk. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct Device(Arc<DeviceState>);

#[derive(Debug)]
struct DeviceState {
    /// The current duration of a sync.
    sync_us: AtomicU64,
    /// The batch that is being written.
    in_flight: Mutex<Option<InFlightWrite>>,
}

#[derive(Debug)]
struct InFlightWrite {
    file: File,
    offset: u64,
    bytes: Vec<u8>,
}

impl Default for Device {
    fn default() -> Self {
        Self(Arc::new(DeviceState {
            sync_us: AtomicU64::new(SYNC_US),
            in_flight: Mutex::default(),
        }))
    }
}

impl Device {
    pub(super) fn slow_down(&self, sync: Duration) {
        self.0.sync_us.store(u64::try_from(sync.as_micros()).unwrap_or(u64::MAX), Ordering::SeqCst);
    }

    pub(super) fn recover(&self) {
        self.0.sync_us.store(SYNC_US, Ordering::SeqCst);
    }

    /// Simulates a crash. Of the batch in flight, nothing, a prefix or random sectors reach the
    /// disk.
    pub(super) fn tear(&self, random: &mut Random) -> io::Result<()> {
        let Some(InFlightWrite { file, offset, bytes }) = self.in_flight().take() else {
            return Ok(());
        };
        match random.below(3) {
            0 => Ok(()),
            1 => file.write_all_at(&bytes[..random.below(bytes.len() + 1)], offset),
            _ => sectors(offset, &bytes)
                .filter(|_| random.below(2) == 0)
                .try_for_each(|(at, sector)| file.write_all_at(sector, at)),
        }
    }

    fn in_flight(&self) -> MutexGuard<'_, Option<InFlightWrite>> {
        self.0.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Splits a write at `offset` along the disk's sector boundaries.
fn sectors(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let into_first = usize::try_from(offset % SECTOR_BYTES as u64).unwrap_or_default();
    let (first, rest) = bytes.split_at((SECTOR_BYTES - into_first).min(bytes.len()));
    let rest_at = offset + first.len() as u64;
    let rest = rest.chunks(SECTOR_BYTES).zip(0_u64..);
    std::iter::once((offset, first))
        .chain(rest.map(move |(part, n)| (rest_at + n * SECTOR_BYTES as u64, part)))
}

/// The log's disk in a simulation. A batch stays in the server's memory until its delay has passed.
pub(super) struct SimulatedDisk(pub(super) Device);

impl Disk for SimulatedDisk {
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.in_flight().take();
        file.write_all_at(bytes, offset)
    }

    fn sync(&mut self, _file: &File) -> io::Result<()> {
        Ok(())
    }

    fn before_batch(&mut self, batch: PendingBatch<'_>) -> Option<BoxFuture<'static, ()>> {
        let in_flight =
            |file| InFlightWrite { file, offset: batch.offset, bytes: batch.bytes.to_vec() };
        *self.0.in_flight() = batch.file.try_clone().ok().map(in_flight);
        let duration = Duration::from_micros(self.0.0.sync_us.load(Ordering::SeqCst));
        Some(Box::pin(async move { sleep(duration).await }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_are_aligned_and_cover_the_whole_write() {
        let bytes: Vec<u8> = (0..2_000_usize).map(|n| u8::try_from(n % 251).unwrap()).collect();
        for offset in [0, 1, 511, 512, 700] {
            let parts: Vec<_> = sectors(offset, &bytes).collect();
            assert!(parts[1..].iter().all(|(at, _)| at % 512 == 0));
            assert!(parts.windows(2).all(|pair| pair[0].0 + pair[0].1.len() as u64 == pair[1].0));
            assert_eq!(
                parts.iter().flat_map(|(_, part)| part.iter().copied()).collect::<Vec<_>>(),
                bytes
            );
        }
        assert_eq!(sectors(700, &bytes[..10]).collect::<Vec<_>>(), [(700, &bytes[..10])]);
    }

    #[test]
    fn a_crash_keeps_completed_writes_and_part_of_the_one_in_flight() {
        let file = tempfile::tempfile().unwrap();
        file.set_len(4_096).unwrap();
        let device = Device::default();
        let mut found = std::collections::BTreeSet::new();
        let mut disk = SimulatedDisk(device.clone());
        for seed in 0..50 {
            drop(disk.before_batch(PendingBatch { file: &file, offset: 100, bytes: &[1; 3_000] }));
            disk.write_at(&file, &[1; 3_000], 100).unwrap();
            device.tear(&mut Random(seed)).unwrap();
            drop(disk.before_batch(PendingBatch { file: &file, offset: 100, bytes: &[2; 3_000] }));
            device.tear(&mut Random(seed)).unwrap();
            let mut all = vec![0; 4_096];
            file.read_exact_at(&mut all, 0).unwrap();
            assert!(all[..100].iter().chain(&all[3_100..]).all(|byte| *byte == 0));
            assert!(all[100..3_100].iter().all(|byte| *byte == 1 || *byte == 2));
            found.insert(all.iter().filter(|byte| **byte == 2).count());
        }
        assert!(found.contains(&0) && found.len() > 10, "{found:?}");
    }
}
