//! Stops the unpacking or copying of files before it puts the node under disk pressure, or when it is
//! cancelled. An estimate beforehand is not enough: copies and pods write at the same time.

use std::{
    io::{self, Read},
    path::Path,
};

use boss_node_host::disk::Ledger;
use tokio_util::sync::CancellationToken;

/// The ledger is asked each time that this much has been read.
const CHECK_INTERVAL_BYTES: usize = 256 * 1024;

/// A reader whose data is written to the disk of `dir`.
pub(super) struct DiskGuardReader<'a, R> {
    source: R,
    ledger: Ledger,
    dir: &'a Path,
    cancelled: CancellationToken,
    unchecked_bytes: usize,
}

impl<'a, R> DiskGuardReader<'a, R> {
    pub(super) fn new(source: R, ledger: &Ledger, dir: &'a Path) -> Self {
        let (ledger, cancelled) = (ledger.clone(), CancellationToken::new());
        Self { source, ledger, dir, cancelled, unchecked_bytes: 0 }
    }

    pub(super) fn until(self, cancelled: CancellationToken) -> Self {
        Self { cancelled, ..self }
    }
}

impl<R: Read> Read for DiskGuardReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unchecked_bytes >= CHECK_INTERVAL_BYTES {
            if self.cancelled.is_cancelled() {
                return Err(io::Error::other("the copy was cancelled"));
            }
            self.ledger.ensure_blocking(self.dir, CHECK_INTERVAL_BYTES)?;
            self.unchecked_bytes = 0;
        }
        let count = self.source.read(buffer)?;
        self.unchecked_bytes += count;
        Ok(count)
    }
}
