//! Mounts image layers whose content has not arrived yet. Synchronous.
//!
//! A [`Tree`] of files is laid out as a [`Device`]: an EROFS image of which only the metadata is
//! stored. The [`server`] process presents each device as a FUSE file, reads file content from the
//! [`Cache`], and reports each [`Miss`] to the agent. The agent's side is the [`Session`].

mod cache;
mod device;
mod erofs;
mod fuse;
mod kernel;
mod protocol;
pub mod server;
mod session;
#[cfg(test)]
mod tests;
mod tree;

use std::{
    io,
    sync::{Mutex, MutexGuard, PoisonError},
};

pub use self::{
    cache::{Cache, Retention},
    device::{Chunk, Device, Id},
    kernel::check_support,
    protocol::{Connection, Miss},
    session::Session,
    tree::Tree,
};

fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the image index is invalid: {problem}"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads a field of a fixed-size record.
fn field<const N: usize>(record: &[u8], at: usize) -> [u8; N] {
    *record[at..].first_chunk().expect("the field is within the record")
}

/// Writes a field of a fixed-size record.
fn set_field(record: &mut [u8], at: usize, value: impl AsRef<[u8]>) {
    record[at..][..value.as_ref().len()].copy_from_slice(value.as_ref());
}
