//! Coordinates the concurrent requests for one container.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use boss_proto::v1;
use tokio::sync::watch;

use crate::error::Error;

#[derive(Default)]
pub(super) struct Session {
    /// Held during a start or restart, so that auto-removal does not take a restart for an exit.
    pub(super) starting: tokio::sync::Mutex<()>,
    /// The terminal's size. Each attached client holds a receiver.
    pub(super) attached: watch::Sender<Option<v1::TerminalSize>>,
    /// Each client that is reading output holds a receiver, which delays auto-removal.
    pub(super) readers: watch::Sender<()>,
    /// Why the last auto-removal has failed, for the clients that wait for it.
    pub(super) removal_error: watch::Sender<Option<Error>>,
}

/// Values by key, each of which exists for as long as a request holds it.
#[derive(Default)]
pub(super) struct Registry<T>(Mutex<HashMap<String, Weak<T>>>);

impl<T: Default> Registry<T> {
    pub(super) fn get(&self, key: &str) -> Arc<T> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(value) = entries.get(key).and_then(Weak::upgrade) {
            return value;
        }
        if entries.len() == entries.capacity() {
            entries.retain(|_, value| value.strong_count() > 0);
        }
        let value = Arc::default();
        entries.insert(key.to_owned(), Arc::downgrade(&value));
        value
    }
}
