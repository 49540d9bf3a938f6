//! Answers the cache misses that the file server reports, and reports the reads that fail.

use std::{fs, ops::Range, sync::Arc, time::Duration};

use boss_base::metric_definitions::node::IMAGE_MISS_SECONDS;
use boss_imagefs::{Connection, Miss, Session};
use tokio::sync::{mpsc, oneshot};

use super::{fetch::Cause, lock};
use crate::{Error, ImageGuard, Images, layers::LazyLayer};

/// A miss fetches the aligned part of this size of its file.
const WINDOW_BYTES: u64 = 512 << 10;
/// The number of sequential misses after which the following files are fetched too.
const STREAK_MIN: u32 = 6;
/// A sequential reader skips the chunks that are cached.
const GAP_CHUNKS_MAX: usize = 4;
const READAHEAD_CHUNKS_MAX: usize = 256;
const READAHEAD_BYTES_MAX: u64 = 8 << 20;
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A read that no source could serve. It returns its error when this value is dropped, so its pod
/// can be failed before the program exits.
pub struct ReadFailure {
    layers: Vec<Arc<LazyLayer>>,
    /// Whether it came from a loop device, which the redirects of a merged layer bypass.
    is_loop: bool,
    /// The cgroups of the reader, as in `/proc/PID/cgroup`. Empty if the reader is unknown.
    pub cgroups: String,
    /// Why the content could not be fetched.
    pub cause: String,
    _handled: oneshot::Sender<()>,
}

impl ReadFailure {
    /// Whether the image has the content.
    pub fn affects(&self, image: &ImageGuard) -> bool {
        self.layers.iter().any(|layer| {
            let is_stacked = image.layers.iter().any(|dir| dir.starts_with(&layer.mount_point));
            is_stacked || (!self.is_loop && image.lazy_layers.contains(&layer.name))
        })
    }
}

/// Detects that a layer is read in the order of its paths, as by `tar` or a data loader.
#[derive(Default)]
pub(crate) struct Readahead {
    last: Range<usize>,
    streak: u32,
}

impl Readahead {
    /// Returns the chunks to fetch for a miss. `lengths` are those of the chunks after it.
    fn extend(&mut self, missed: Range<usize>, lengths: impl Iterator<Item = u64>) -> Range<usize> {
        if self.last.start <= missed.start && missed.end <= self.last.end {
            return missed;
        }
        let is_sequential =
            (self.last.start..=self.last.end + GAP_CHUNKS_MAX).contains(&missed.start);
        self.streak = if is_sequential { self.streak.saturating_add(1) } else { 0 };
        let doubled = |times| 4_usize.saturating_mul(2_usize.saturating_pow(times));
        let count = self.streak.checked_sub(STREAK_MIN).map_or(0, doubled);
        let mut bytes = 0;
        let ahead = lengths.take(count.min(READAHEAD_CHUNKS_MAX)).take_while(|len| {
            bytes += len;
            bytes <= READAHEAD_BYTES_MAX
        });
        self.last = missed.start..missed.end + ahead.count();
        self.last.clone()
    }
}

/// Ends the thread that waits on a connection.
struct CloseOnDrop(Arc<Connection>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Images {
    /// Returns the failed reads. Only the first caller receives them.
    pub fn read_failures(&self) -> mpsc::UnboundedReceiver<ReadFailure> {
        let (sender, failures) = mpsc::unbounded_channel();
        if self.lazy().is_session_lost {
            let _ = sender.send(ReadFailure {
                layers: self.layers().lazy.all(),
                is_loop: false,
                cgroups: String::new(),
                cause: "the agent and both processes of its file server were killed at once".into(),
                _handled: oneshot::channel().0,
            });
        }
        self.lazy().failures.get_or_init(|| sender);
        failures
    }

    /// Serves the file server, and each of its successors.
    pub(super) async fn serve_misses(self, session: Arc<Session>, first: Connection) {
        let mut next = Ok(first);
        loop {
            let error = match next {
                Ok(connection) => self.serve_connection(Arc::new(connection)).await.err(),
                Err(error) => {
                    tokio::time::sleep(RECONNECT_DELAY).await;
                    Some(error)
                }
            };
            tracing::warn!(
                error = error.map(tracing::field::display),
                "reconnecting to the image file server"
            );
            let session = Arc::clone(&session);
            let mounts = self.layers().lazy.mounts.clone();
            let reconnect = move || session.reconnect().map_err(Error::io("serve", &mounts));
            next = self.run_blocking("image-server", reconnect).await;
        }
    }

    async fn serve_connection(&self, connection: Arc<Connection>) -> Result<(), Error> {
        let _close = CloseOnDrop(Arc::clone(&connection));
        let store = self.clone();
        let receive = move || {
            while let Ok(miss) = connection.next_miss() {
                store.spawn("image-miss", store.clone().answer_miss(Arc::clone(&connection), miss));
            }
            Ok(())
        };
        self.run_blocking("image-misses", receive).await
    }

    async fn answer_miss(self, connection: Arc<Connection>, miss: Miss) {
        let started_at = self.settings().clock.monotonic();
        let bytes = miss.bytes.start / WINDOW_BYTES * WINDOW_BYTES
            ..miss.bytes.end.next_multiple_of(WINDOW_BYTES);
        let mut found = Vec::new();
        for (layer, device) in lock(&self.lazy().active).values() {
            let chunks = device.chunks_of(miss.object, &bytes);
            found.extend(chunks.map(|chunks| (Arc::clone(layer), Arc::clone(device), chunks)));
        }
        // Equal files are one object, so the reader may use any of these layers.
        if found.iter().any(|(layer, ..)| self.uses().is_in_use(&layer.name)) {
            found.retain(|(layer, ..)| self.uses().is_in_use(&layer.name));
        }
        found.sort_by_cached_key(|(layer, ..)| std::cmp::Reverse(lock(&layer.state).last_used_s));
        let mut result = Err(Error::NotFound(miss.object.to_string()));
        let layers: Vec<_> = found.iter().map(|(layer, ..)| Arc::clone(layer)).collect();
        if let Some((layer, device, missed)) = found.first() {
            self.record_reads(device, missed.clone());
            let following = (missed.end..device.chunk_count()).map(|at| device.chunk(at).len);
            let chunks = lock(&layer.state).readahead.extend(missed.clone(), following);
            result = self.fetch_chunks(layer, device, chunks.collect(), Cause::Read).await;
            if !matches!(result, Ok(()) | Err(Error::DiskFull(_))) {
                let (chunks, cause) = (missed.clone().collect(), Cause::Retry(&layers));
                result = self.fetch_chunks(layer, device, chunks, cause).await;
            }
        }
        let waited = self.settings().clock.monotonic().saturating_sub(started_at);
        metrics::histogram!(IMAGE_MISS_SECONDS).record(waited);
        if let Err(error) = &result {
            // The read waits for the next agent.
            if self.settings().tasks.token().is_cancelled() {
                return;
            }
            self.report_failure(layers, miss.pid, error).await;
        }
        // If this fails, the next server reports the miss again.
        let _ = connection.answer(&miss, result.is_ok());
    }

    async fn report_failure(&self, layers: Vec<Arc<LazyLayer>>, pid: u32, error: &Error) {
        tracing::warn!(pid, %error, "cannot fetch content of a lazily loaded image");
        let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
        let has_exited = pid != 0 && cgroups.is_err();
        let is_agent = fs::exists(format!("/proc/self/task/{pid}")).unwrap_or_default();
        if let Some(failures) = self.lazy().failures.get().filter(|_| !has_exited && !is_agent) {
            let (sender, handled) = oneshot::channel();
            let _ = failures.send(ReadFailure {
                layers,
                is_loop: fs::read_link(format!("/proc/{pid}/exe")).is_err(),
                cgroups: cgroups.unwrap_or_default(),
                cause: error.to_string(),
                _handled: sender,
            });
            let _ = handled.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat;

    use super::*;

    #[test]
    fn only_sequential_misses_are_read_ahead() {
        let mut readahead = Readahead::default();
        for start in (1..50).map(|step| step * 100) {
            assert_eq!(readahead.extend(start..start + 1, repeat(1)).len(), 1);
        }
        let mut fetched = 0..0;
        for _ in 0..100 {
            fetched = readahead.extend(fetched.end..fetched.end + 1, repeat(1));
        }
        assert_eq!(fetched.len(), 1 + READAHEAD_CHUNKS_MAX);
        let large = readahead.extend(fetched.end..fetched.end + 1, repeat(READAHEAD_BYTES_MAX / 2));
        assert_eq!(large.len(), 3);
        assert_eq!(readahead.extend(7..8, repeat(1)), 7..8);
    }
}
