//! The conformance suite for state stores, run against both sled and the in-memory store.

use std::collections::BTreeMap;

use boss_raft::storage::{MemoryStorage, ROW_BYTES_MAX, SledStorage, Storage, StoreError};
use boss_raft_state::rows::Row;
use bytes::Bytes;

fn row(key: &str, value: Option<&str>) -> Row {
    Row {
        key: key.as_bytes().to_vec(),
        value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
    }
}

fn contents(storage: &impl Storage) -> Vec<(String, String)> {
    let mut found = BTreeMap::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    storage
        .scan(&mut |key, value| {
            found.entry(text(key)).or_insert_with(|| value.map(&text));
            Ok(())
        })
        .unwrap();
    found.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Runs every check on a fresh store.
fn run_conformance_suite<S: Storage>(new_store: impl Fn() -> S) {
    a_fresh_store_is_empty(&new_store());
    a_batch_writes_replaces_and_removes(new_store());
    the_last_row_of_a_key_wins(new_store());
    a_batch_without_meta_leaves_the_store_partially_written(new_store());
    a_scan_returns_every_row_newest_first(new_store());
    a_row_above_the_limit_is_refused_with_its_batch(new_store());
    an_error_of_the_reader_ends_the_scan(new_store());
    adopted_volumes_follow_the_existing_rows(new_store(), new_store());
}

fn a_fresh_store_is_empty(storage: &impl Storage) {
    assert!(storage.is_empty().unwrap());
    assert_eq!(storage.meta().unwrap(), None);
    assert_eq!(contents(storage), []);
}

fn a_batch_writes_replaces_and_removes(mut storage: impl Storage) {
    storage.write(&[row("1a", Some("x")), row("1b", Some("y"))], Some(b"one")).unwrap();
    storage.write(&[row("1a", Some("z")), row("1b", None), row("1c", None)], Some(b"two")).unwrap();
    storage.flush().unwrap();
    assert_eq!(contents(&storage), pairs(&[("1a", "z")]));
    assert_eq!(storage.meta().unwrap().as_deref(), Some(&b"two"[..]));
    assert!(!storage.is_empty().unwrap());
}

fn the_last_row_of_a_key_wins(mut storage: impl Storage) {
    let rows = [row("3", Some("c")), row("1", Some("a")), row("2", Some("b")), row("1", Some("d"))];
    storage.write(&rows, Some(b"m")).unwrap();
    storage.write(&[row("2", None), row("4", Some("e"))], Some(b"n")).unwrap();
    assert_eq!(contents(&storage), pairs(&[("1", "d"), ("3", "c"), ("4", "e")]));
}

fn a_batch_without_meta_leaves_the_store_partially_written(mut storage: impl Storage) {
    storage.write(&[row("1", Some("a"))], Some(b"m")).unwrap();
    storage.write(&[row("2", Some("b"))], None).unwrap();
    assert_eq!(storage.meta().unwrap(), None);
    assert!(!storage.is_empty().unwrap());
}

fn a_scan_returns_every_row_newest_first(mut storage: impl Storage) {
    storage.write(&[row("1", Some("a")), row("2", Some("b"))], None).unwrap();
    storage.write(&[row("1", None), row("1", Some("c"))], Some(b"m")).unwrap();
    let mut found = Vec::new();
    let scanned = storage.scan(&mut |key, value| {
        found.push(Row { key: key.to_vec(), value: value.map(Bytes::copy_from_slice) });
        Ok(())
    });
    scanned.unwrap();
    assert_eq!(
        found,
        [row("1", Some("c")), row("1", None), row("2", Some("b")), row("1", Some("a"))]
    );
}

fn a_row_above_the_limit_is_refused_with_its_batch(mut storage: impl Storage) {
    let value = |bytes| Row { key: b"1".to_vec(), value: Some(vec![7; bytes].into()) };
    let result = storage.write(&[row("0a", Some("a")), value(ROW_BYTES_MAX + 1)], Some(b"m"));
    assert!(matches!(result, Err(StoreError::TooLarge { .. })));
    assert!(storage.is_empty().unwrap());
    storage.write(&[value(ROW_BYTES_MAX)], Some(b"m")).unwrap();
}

fn an_error_of_the_reader_ends_the_scan(mut storage: impl Storage) {
    storage.write(&[row("1", Some("a")), row("2", Some("b"))], Some(b"m")).unwrap();
    let mut seen = 0;
    let result = storage.scan(&mut |_, _| {
        seen += 1;
        Err(StoreError::Corrupt("no".to_owned()))
    });
    assert!(matches!(result, Err(StoreError::Corrupt(_))));
    assert_eq!(seen, 1);
}

fn adopted_volumes_follow_the_existing_rows<S: Storage>(mut older: S, mut newer: S) {
    let value = |number: u32| Some(noise(number));
    let rows = |number: u32| {
        (0..10).map(move |n| Row { key: vec![b'k', n], value: value(number * 10 + u32::from(n)) })
    };
    let mut first = None;
    let mut reused_rows = Vec::new();
    for number in 0..60 {
        let rows: Vec<Row> = rows(number).collect();
        older.write(&rows, Some(b"old")).unwrap();
        // The first volume is not taken over.
        if older.volume() > 0 {
            first.get_or_insert(older.volume());
            reused_rows.extend(rows);
        }
    }
    let first = first.expect("a store starts new volumes as it grows");
    newer.write(&[row("before", Some("x"))], None).unwrap();
    let last = older.volume();
    let number = newer.reuse_volumes(&mut older, first).unwrap();
    assert!(
        newer.volume() > number + (last - first),
        "the volumes must keep their relative numbers"
    );
    older.write(&[row("not taken over", Some("x"))], Some(b"old")).unwrap();
    newer.write(&[row("after", Some("x"))], Some(b"new")).unwrap();
    newer.flush().unwrap();
    // Shared files can be open in only one store at a time.
    drop(older);
    let mut expected: Vec<Row> =
        [row("before", Some("x"))].into_iter().chain(reused_rows).collect();
    expected.push(row("after", Some("x")));
    expected.reverse();
    assert!(all_rows(&newer) == expected, "the rows differ");
    assert_eq!(newer.meta().unwrap().as_deref(), Some(&b"new"[..]));
}

/// Incompressible bytes.
fn noise(seed: u32) -> Bytes {
    let mut state = u64::from(seed) + 1;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    (0..2_000).map(|_| next()).collect()
}

/// All rows, newest first.
fn all_rows(storage: &impl Storage) -> Vec<Row> {
    loop {
        let mut rows = Vec::new();
        let scanned = storage.scan(&mut |key, value| {
            rows.push(Row { key: key.to_vec(), value: value.map(Bytes::copy_from_slice) });
            Ok(())
        });
        match scanned {
            Err(StoreError::Locked) => {
                std::thread::park_timeout(std::time::Duration::from_millis(10))
            }
            scanned => break scanned.map(|()| rows).unwrap(),
        }
    }
}

#[test]
fn memory_conforms() {
    run_conformance_suite(MemoryStorage::default);
}

#[test]
fn sled_conforms() {
    let directory = tempfile::tempdir().unwrap();
    let next = std::cell::Cell::new(0);
    run_conformance_suite(|| {
        next.set(next.get() + 1);
        SledStorage::with_volumes(&directory.path().join(next.get().to_string()), 256 * 1024)
            .unwrap()
    });
}

#[test]
fn sled_keeps_its_rows_and_its_lock() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("state");
    let mut storage = SledStorage::open(&path).unwrap();
    storage.write(&[row("1", Some("a"))], Some(b"m")).unwrap();
    assert!(matches!(SledStorage::open(&path), Err(StoreError::Locked)));
    drop(storage);
    let storage = open_once_unlocked(&path);
    assert_eq!(contents(&storage), pairs(&[("1", "a")]));
    assert_eq!(storage.meta().unwrap().as_deref(), Some(&b"m"[..]));
}

/// Polls, because sled releases its lock from a background thread, some time after the drop.
#[expect(clippy::disallowed_methods, reason = "there is no notification when the lock is released")]
fn open_once_unlocked(path: &std::path::Path) -> SledStorage {
    for _ in 0..1_000 {
        match SledStorage::open(path) {
            Err(StoreError::Locked) => std::thread::sleep(std::time::Duration::from_millis(10)),
            opened => return opened.unwrap(),
        }
    }
    panic!("the lock was not released");
}

#[test]
fn sled_rejects_a_store_with_an_incomplete_index_file() {
    let directory = tempfile::tempdir().unwrap();
    drop(SledStorage::open(directory.path()).unwrap());
    std::fs::write(directory.path().join("0").join("snap.0000000000000001.generating"), b"")
        .unwrap();
    assert!(matches!(SledStorage::open(directory.path()), Err(StoreError::Corrupt(_))));
}
