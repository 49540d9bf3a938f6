//! Tests that after a crash at any step of a generation swap, one complete generation is current
//! and the rest is removed.

use std::path::Path;

use boss_raft_state::rows::Row;
use tempfile::TempDir;

use super::*;

fn row(value: &str) -> Row {
    Row { key: b"1k".to_vec(), value: Some(bytes::Bytes::copy_from_slice(value.as_bytes())) }
}

/// The metadata of the current generation after a restart. This polls, because sled releases its
/// lock shortly after its last user is dropped, without any notification.
fn meta_after_restart(directory: &Path) -> Option<String> {
    let mut generations = SledGenerations::open(directory).unwrap();
    let store = loop {
        match generations.open_current() {
            Err(StoreError::Locked) => {
                std::thread::park_timeout(std::time::Duration::from_millis(10))
            }
            opened => break opened.unwrap(),
        }
    };
    generations.remove_others();
    assert!(
        fs::read_dir(directory).unwrap().count() <= 2,
        "only the pointer file and one generation should remain"
    );
    store
        .and_then(|store| store.meta().unwrap())
        .map(|meta| String::from_utf8(meta.to_vec()).unwrap())
}

/// Generations whose current one is `old`.
fn setup_old_generation() -> (TempDir, SledGenerations, SledStorage) {
    let directory = tempfile::tempdir().unwrap();
    let mut generations = SledGenerations::open(directory.path()).unwrap();
    let mut store = generations.reset().unwrap();
    store.write(&[row("old")], Some(b"old")).unwrap();
    store.flush().unwrap();
    (directory, generations, store)
}

#[test]
fn a_crash_before_the_first_adoption_leaves_no_current_generation() {
    let directory = tempfile::tempdir().unwrap();
    let mut generations = SledGenerations::open(directory.path()).unwrap();
    let mut store = generations.create().unwrap();
    store.write(&[row("new")], Some(b"new")).unwrap();
    drop((store, generations));
    assert_eq!(meta_after_restart(directory.path()), None);
}

#[test]
fn a_crash_while_the_new_generation_is_written_leaves_the_old_one() {
    let (directory, mut generations, old) = setup_old_generation();
    let mut fresh = generations.create().unwrap();
    fresh.write(&[row("new")], None).unwrap();
    drop((fresh, old, generations));
    assert_eq!(meta_after_restart(directory.path()).as_deref(), Some("old"));
}

#[test]
fn a_crash_after_the_new_generation_is_complete_but_not_adopted_leaves_the_old_one() {
    let (directory, mut generations, old) = setup_old_generation();
    let mut fresh = generations.create().unwrap();
    fresh.write(&[row("new")], Some(b"new")).unwrap();
    fresh.flush().unwrap();
    drop((fresh, old, generations));
    assert_eq!(meta_after_restart(directory.path()).as_deref(), Some("old"));
}

#[test]
fn a_crash_before_the_old_generation_is_removed_leaves_the_new_one() {
    let (directory, mut generations, old) = setup_old_generation();
    let mut fresh = generations.create().unwrap();
    fresh.write(&[row("new")], Some(b"new")).unwrap();
    fresh.flush().unwrap();
    generations.adopt().unwrap();
    drop((fresh, old, generations));
    assert_eq!(meta_after_restart(directory.path()).as_deref(), Some("new"));
}

#[test]
fn a_torn_replacement_of_the_pointer_leaves_the_old_one() {
    let (directory, generations, old) = setup_old_generation();
    drop((old, generations));
    fs::write(directory.path().join(".current.0123456789abcdef"), b"2").unwrap();
    assert_eq!(meta_after_restart(directory.path()).as_deref(), Some("old"));
}

#[test]
fn an_unreadable_pointer_is_ignored_and_the_next_generation_gets_a_new_number() {
    let (directory, generations, old) = setup_old_generation();
    drop((old, generations));
    fs::write(directory.path().join(POINTER), b"\xff\xfe").unwrap();
    let mut generations = SledGenerations::open(directory.path()).unwrap();
    assert!(generations.open_current().unwrap().is_none());
    drop(generations.reset().unwrap());
    assert_eq!(generations.current_dir(), Some(directory.path().join("00000002")));
}

#[test]
fn the_layout_of_older_builds_is_ignored_and_removed() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("db"), b"sled").unwrap();
    fs::create_dir(directory.path().join("blobs")).unwrap();
    assert_eq!(meta_after_restart(directory.path()), None);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
