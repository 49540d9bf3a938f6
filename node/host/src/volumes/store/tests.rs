//! Tests of the claim store on a real disk.

use super::*;

fn claim(uid: &str) -> PersistentVolumeClaim {
    let metadata = ObjectMeta {
        uid: uid.to_owned(),
        namespace: "shop".to_owned(),
        name: format!("data-{uid}"),
        ..ObjectMeta::default()
    };
    PersistentVolumeClaim { metadata: Some(metadata), ..PersistentVolumeClaim::default() }
}

/// Returns a store in which claim `a` has a directory with one file.
fn store() -> (tempfile::TempDir, ClaimStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = ClaimStore::new(dir.path().join("claims"));
    assert!(store.provision(&claim("a"), true).unwrap());
    fs::write(store.directory(&"a".into()).join("rows"), "orders").unwrap();
    (dir, store)
}

fn rows(store: &ClaimStore, id: &str) -> Option<String> {
    fs::read_to_string(store.directory(&id.into()).join("rows")).ok()
}

#[test]
fn a_lost_claim_directory_is_never_recreated_empty() {
    let (_dir, store) = store();
    assert!(!store.provision(&claim("older"), false).unwrap());
    fs::remove_dir_all(store.directory(&"a".into())).unwrap();
    assert!(
        !store.provision(&claim("a"), true).unwrap(),
        "even if a restored registry reports the claim as new"
    );
    assert_eq!(store.entries().unwrap(), []);
}

#[test]
fn trashed_files_are_restored_to_another_claim_but_never_overwrite_its_files() {
    let (_dir, store) = store();
    for _ in 0..2 {
        store.release(&claim("a"), Reclaim::Trash, 7).unwrap();
    }
    let entry = store.entries().unwrap().remove(0);
    assert_eq!(
        (entry.is_trashed, &*entry.record.name, entry.record.released_at),
        (true, "data-a", Some(7))
    );
    assert!(store.usage_bytes(&entry) > 0);
    store.provision(&claim("taken"), true).unwrap();
    let error = store.restore(&entry, &claim("taken")).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
    store.restore(&entry, &claim("b")).unwrap();
    assert_eq!(rows(&store, "b").as_deref(), Some("orders"));
    assert_eq!(store.read_record(&"b".into()), Some(Record::from_claim(&claim("b"))));
}

#[test]
fn an_expiry_that_comes_after_a_restore_removes_nothing() {
    let (_dir, store) = store();
    store.release(&claim("a"), Reclaim::Trash, 7).unwrap();
    store.restore(&store.entries().unwrap()[0], &claim("a")).unwrap();
    store.purge_trashed(&"a".into()).unwrap();
    assert_eq!(rows(&store, "a").as_deref(), Some("orders"));
    assert_eq!(store.entries().unwrap()[0].record, Record::from_claim(&claim("a")));
}

#[test]
fn retained_files_stay_in_place_and_erased_ones_leave_nothing() {
    let (_dir, store) = store();
    store.release(&claim("a"), Reclaim::Retain, 7).unwrap();
    assert_eq!(rows(&store, "a").as_deref(), Some("orders"));
    store.release(&claim("a"), Reclaim::Erase, 8).unwrap();
    fs::create_dir_all(store.root.join("interrupted.erased/part")).unwrap();
    store.finish_purges().unwrap();
    assert_eq!(removal::entries(&store.root).unwrap(), [""; 0]);
}
