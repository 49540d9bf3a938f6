//! Replaces the watcher on systems without inotify. Mounts are then polled, as on Linux when the user
//! has no watches left.

use std::{future::Pending, os::fd::BorrowedFd};

/// Watches nothing.
pub(super) struct Watcher;

impl Watcher {
    pub(super) fn new() -> Self {
        Self
    }

    pub(super) fn is_complete(&self) -> bool {
        false
    }

    pub(super) fn add(&self, _mount: usize, _dir: BorrowedFd<'_>, _path: &str) {}

    pub(super) fn changed(&self) -> Pending<()> {
        std::future::pending()
    }

    pub(super) fn take_changes(&self) -> Option<Vec<(usize, String)>> {
        Some(Vec::new())
    }
}
