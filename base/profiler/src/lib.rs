//! CPU and heap profiles of the running process, in pprof format. No thread, timer or signal
//! handler exists before the first profile. Decision 0165 explains the design.

mod cpu;
mod elf;
mod heap;
mod pprof;
#[cfg(test)]
mod tests;

use std::{
    io,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use boss_base::clock::{Clock, SystemClock};
use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};

pub use self::heap::{Allocator, sample_heap_if_configured};

/// The longest duration of a profile.
pub const SECONDS_MAX: u32 = 3_600;
/// Deeper stacks lose their outermost frames.
const FRAMES_MAX: usize = 128;
/// The number of distinct stacks in a profile. Further samples are counted without their stacks.
const STACKS_MAX: usize = 65_536;
const CHUNK_BYTES: usize = 64 << 10;

/// Code addresses, innermost frame first. Empty if the stack was not recorded.
type Stack = Vec<u64>;

/// The reason why there is no profile.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kind is neither `cpu` nor `heap`.
    #[error("the kind of a profile must be cpu or heap")]
    UnknownKind,
    /// The duration is zero or above [`SECONDS_MAX`].
    #[error("the duration of a profile must be from 1 to {SECONDS_MAX} seconds")]
    InvalidDuration,
    /// A process collects one profile of each kind at a time.
    #[error("a profile of this kind is already being collected; try again when it has ended")]
    Busy,
    /// A system call failed.
    #[error("profiling failed: {0}")]
    Io(#[from] io::Error),
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Cpu,
    Heap,
}

/// A valid request for a profile.
#[derive(Debug, Clone, Copy)]
pub struct Request {
    kind: Kind,
    duration: Duration,
}

impl Request {
    /// Validates the kind and the duration.
    pub fn new(kind: &str, seconds: u32) -> Result<Self, Error> {
        let kind = match kind {
            "cpu" => Kind::Cpu,
            "heap" => Kind::Heap,
            _ => return Err(Error::UnknownKind),
        };
        if !(1..=SECONDS_MAX).contains(&seconds) {
            return Err(Error::InvalidDuration);
        }
        Ok(Self { kind, duration: Duration::from_secs(seconds.into()) })
    }

    /// Starts sampling on a dedicated thread, so that an overloaded runtime loses no samples.
    pub fn start(self) -> Result<Recording, Error> {
        static CPU: Semaphore = Semaphore::const_new(1);
        static HEAP: Semaphore = Semaphore::const_new(1);
        let permit = match self.kind {
            Kind::Cpu => CPU.try_acquire(),
            Kind::Heap => HEAP.try_acquire(),
        };
        let permit = permit.map_err(|_| Error::Busy)?;
        let (cancel_on_drop, cancelled) = mpsc::channel();
        let (sender, result) = oneshot::channel();
        thread::Builder::new().name("profiler".to_owned()).spawn(move || {
            let profile = self.collect(&Cancellation(cancelled));
            drop(permit);
            let _ = sender.send(profile);
        })?;
        Ok(Recording { result, _cancel_on_drop: cancel_on_drop })
    }

    fn collect(self, cancellation: &Cancellation) -> io::Result<Vec<u8>> {
        let modules = elf::loaded_modules()?;
        let samples = match self.kind {
            Kind::Cpu => cpu::collect(&modules, self.duration, cancellation)?,
            Kind::Heap => heap::collect(self.duration, cancellation)?,
        };
        pprof::encode(&samples, &modules, Duration::from_millis(SystemClock.unix_millis()))
    }
}

/// A profile that is being collected. Dropping it stops the sampling.
#[derive(Debug)]
pub struct Recording {
    result: oneshot::Receiver<io::Result<Vec<u8>>>,
    _cancel_on_drop: mpsc::Sender<()>,
}

impl Recording {
    /// Waits for the gzip-compressed profile, and returns it in chunks that fit in a message.
    pub async fn finish(self) -> Result<Vec<Bytes>, Error> {
        let profile =
            self.result.await.map_err(|_| io::Error::other("the profiler panicked"))??;
        Ok(profile.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice).collect())
    }
}

/// Tells the sampling thread that its [`Recording`] was dropped.
struct Cancellation(mpsc::Receiver<()>);

impl Cancellation {
    /// Sleeps, and fails as soon as the profile is cancelled.
    fn sleep(&self, duration: Duration) -> io::Result<()> {
        match self.0.recv_timeout(duration) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            _ => Err(io::ErrorKind::Interrupted.into()),
        }
    }
}
