//! Keeps the recent input of a main process, so that a new connection can repeat what was lost.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use boss_proto::v1::AttachBegun;
use bytes::Bytes;

/// More than the buffers between a client and a process hold.
const BYTES_MAX: usize = 8 << 20;

/// The input that one caller has written to a main process, over all its connections. A terminal's
/// input is not kept. Clones share it.
#[derive(Clone, Default)]
pub struct InputHistory(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The process's count of its input before the first byte, and at the last attach.
    first_offset: Option<u64>,
    offset: Option<u64>,
    recent: VecDeque<u8>,
    /// The number of all written bytes.
    length: u64,
}

impl InputHistory {
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().length == 0
    }

    pub(crate) fn begin(&self, begun: &AttachBegun) {
        let mut state = self.lock();
        state.offset = begun.input_offset.filter(|_| !begun.terminal);
        if state.length == 0 {
            state.first_offset = state.offset;
        }
    }

    pub(super) fn record(&self, bytes: &[u8]) {
        let mut state = self.lock();
        if state.first_offset.is_some() {
            state.length += bytes.len() as u64;
            state.recent.extend(bytes);
            let excess = state.recent.len().saturating_sub(BYTES_MAX);
            state.recent.drain(..excess);
        }
    }

    /// Returns the bytes that the process lacked at the last attach, if they are known and kept.
    pub(super) fn lost(&self) -> Option<Bytes> {
        let State { first_offset, offset, recent, length } = &*self.lock();
        if *length == 0 {
            return Some(Bytes::new());
        }
        let received = offset.as_ref()?.checked_sub(*first_offset.as_ref()?)?;
        let missing = usize::try_from(length.checked_sub(received)?).ok()?;
        Some(recent.range(recent.len().checked_sub(missing)?..).copied().collect())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
