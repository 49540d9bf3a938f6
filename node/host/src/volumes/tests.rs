//! Tests of volumes on a real disk and a real tmpfs.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use boss_proto::v1::{ObjectMeta, PersistentVolumeClaim};
use bytes::Bytes;

use super::*;

struct Fixture {
    dir: tempfile::TempDir,
    volumes: Volumes,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.volumes.remove_memory_volumes();
    }
}

fn fixture() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let id = dir.path().file_name().unwrap().to_string_lossy().into_owned();
    let volumes = Volumes::new(dir.path().join("volumes"), &id, Ledger::default());
    let metadata = Some(ObjectMeta { uid: "c1".to_owned(), ..ObjectMeta::default() });
    let claim = PersistentVolumeClaim { metadata, ..PersistentVolumeClaim::default() };
    volumes.claims().provision(&claim, true).unwrap();
    Fixture { dir, volumes }
}

fn files(entries: &[(&str, &str)]) -> Content {
    let file = |(path, text): &(&str, &str)| {
        let bytes = Bytes::from((*text).to_owned());
        (PathBuf::from(path), File { bytes, mode: 0o640 })
    };
    Content::Files { medium: Medium::Memory, files: entries.iter().map(file).collect() }
}

fn text(dir: &Path, path: &str) -> String {
    fs::read_to_string(dir.join(path)).unwrap_or_default()
}

#[test]
fn files_are_replaced_atomically_and_only_when_changed() {
    let env = fixture();
    let uid = Uid::from("u");
    let put = |entries: &[(&str, &str)]| env.volumes.put(&uid, "v", &files(entries), None).unwrap();
    let dir = put(&[("a", "1"), ("x/y", "1"), ("old", "1")]);
    let version_dir = fs::read_link(dir.join("..data")).unwrap();
    assert_eq!((text(&dir, "a"), text(&dir, "x/y")), ("1".into(), "1".into()));
    assert_eq!(fs::metadata(dir.join("a")).unwrap().permissions().mode() & 0o777, 0o640);

    put(&[("a", "1"), ("x/y", "1"), ("old", "1")]);
    assert_eq!(fs::read_link(dir.join("..data")).unwrap(), version_dir, "nothing has changed");

    // A reader of the previous version sees all of it or nothing.
    let old_file = fs::File::open(dir.join("..data/a")).unwrap();
    put(&[("a", "2"), ("x/y", "2"), ("new", "2")]);
    assert_eq!((text(&dir, "a"), text(&dir, "x/y")), ("2".into(), "2".into()));
    assert_eq!(std::io::read_to_string(old_file).unwrap(), "1");
    let mut names = removal::entries(&dir).unwrap();
    names.sort();
    assert_eq!(names, ["..2", "..data", "a", "new", "x"]);
}

#[test]
fn interrupted_update_is_repaired() {
    let env = fixture();
    let uid = Uid::from("u");
    let dir = env.volumes.put(&uid, "v", &files(&[("a", "1")]), None).unwrap();
    fs::create_dir(dir.join("..2")).unwrap();
    fs::write(dir.join("..2/b"), "half").unwrap();
    std::os::unix::fs::symlink("..2", dir.join("..data.new")).unwrap();
    fs::write(dir.join("..data/a"), "torn").unwrap();
    env.volumes.put(&uid, "v", &files(&[("a", "1")]), None).unwrap();
    assert_eq!(text(&dir, "a"), "1");
    let mut names = removal::entries(&dir).unwrap();
    names.sort();
    assert_eq!(names, ["..2", "..data", "a"]);
}

#[test]
fn empty_volumes_keep_what_is_written_until_the_pod_is_gone() {
    let env = fixture();
    let uid = Uid::from("u");
    for medium in [Medium::Disk, Medium::Memory] {
        let content = Content::Empty { medium, bytes_max: Some(1 << 20), options: Vec::new() };
        let name = format!("{medium:?}").to_lowercase();
        let put = || env.volumes.put(&uid, &name, &content, None).unwrap();
        fs::write(put().join("file"), "kept").unwrap();
        assert_eq!(text(&put(), "file"), "kept", "{medium:?}");
        let mode = if medium == Medium::Memory { 0o1777 } else { 0o777 };
        assert_eq!(fs::metadata(put()).unwrap().mode() & 0o7777, mode);
    }
    let memory = env.volumes.0.memory.chosen_dir().unwrap();
    assert!(memory.join("u").exists() && env.dir.path().join("volumes/u").exists());
    env.volumes.remove(&uid).unwrap();
    assert!(!memory.join("u").exists() && !env.dir.path().join("volumes/u").exists());
}

#[test]
fn volumes_of_pods_deleted_while_the_agent_was_down_are_swept() {
    let env = fixture();
    let content = Content::Empty { medium: Medium::Memory, bytes_max: None, options: Vec::new() };
    let [existing_volume, deleted] = ["stays", "went"].map(|uid| {
        let uid = Uid::from(uid);
        env.volumes.put(&uid, "v", &files(&[("a", "1")]), None).unwrap();
        env.volumes.put(&uid, "w", &content, None).unwrap()
    });
    // Simulate an agent restart.
    let id = env.dir.path().file_name().unwrap().to_string_lossy().into_owned();
    let restarted = Volumes::new(env.dir.path().join("volumes"), &id, Ledger::default());
    restarted.sweep(&[Uid::from("stays")].into()).unwrap();
    assert!(existing_volume.exists() && !deleted.exists());
}

#[test]
fn memory_volume_size_is_limited_by_its_tmpfs() {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("requires root");
    }
    let env = fixture();
    let content =
        Content::Empty { medium: Medium::Memory, bytes_max: Some(64 << 10), options: Vec::new() };
    let dir = env.volumes.put(&Uid::from("u"), "v", &content, None).unwrap();
    let error = fs::write(dir.join("much"), vec![0; 128 << 10]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
}

#[test]
fn fs_group_is_applied_to_new_volumes() {
    let env = fixture();
    let uid = Uid::from("u");
    // Only root can give a file to any group.
    let group = if rustix::process::geteuid().is_root() {
        4_711
    } else {
        rustix::process::getegid().as_raw()
    };
    let content = Content::Empty { medium: Medium::Disk, bytes_max: None, options: Vec::new() };
    let empty = env.volumes.put(&uid, "v", &content, Some(group)).unwrap();
    let metadata = fs::metadata(&empty).unwrap();
    assert_eq!((metadata.gid(), metadata.mode() & 0o7777), (group, 0o2777));
    let dir = env.volumes.put(&uid, "w", &files(&[("a", "1")]), Some(group)).unwrap();
    assert_eq!(fs::metadata(dir.join("a")).unwrap().gid(), group);
}

#[test]
fn host_path_type_is_checked_and_missing_paths_are_created() {
    let env = fixture();
    let check = |name: &str, kind: &str| {
        let content =
            Content::Host { path: env.dir.path().join(name), kind: kind.parse().unwrap() };
        let result = env.volumes.put(&Uid::from("u"), "v", &content, None);
        result.map(drop).map_err(|error| error.to_string())
    };
    assert!(check("none", "Directory").unwrap_err().contains("none of the node does not exist"));
    check("any", "").unwrap();
    check("folder/below", "DirectoryOrCreate").unwrap();
    check("folder", "Directory").unwrap();
    check("file", "FileOrCreate").unwrap();
    check("file", "File").unwrap();
    assert!(check("file", "Directory").unwrap_err().contains("is not a directory"));
    assert!(check("folder", "Socket").unwrap_err().contains("is not a socket"));
    assert!(check("above/file", "FileOrCreate").is_err());
}

fn claimed(claim: &str, holder: &str) -> Content {
    Content::Claimed { claim: Uid::from(claim), holder: holder.to_owned(), read_only: false }
}

#[test]
fn two_pods_of_the_same_name_never_hold_a_claim_together() {
    let env = fixture();
    let put = |pod: &str, holder: &str| {
        env.volumes.put(&Uid::from(pod), "data", &claimed("c1", holder), None).map(drop)
    };
    put("u1", "n/db-0").unwrap();
    put("u1", "n/db-0").unwrap();
    put("u2", "n/reader").unwrap();
    assert!(matches!(put("u3", "n/db-0"), Err(Error::ClaimInUse)));
    // The next agent finds the previous pod, and stops it.
    env.volumes.sweep(&[Uid::from("u1")].into()).unwrap();
    assert!(matches!(put("u3", "n/db-0"), Err(Error::ClaimInUse)));
    env.volumes.remove(&Uid::from("u1")).unwrap();
    put("u3", "n/db-0").unwrap();
}

#[test]
fn claim_files_and_their_modes_outlive_pods_and_agents() {
    let env = fixture();
    let claim = Uid::from("c1");
    let content = claimed("c1", "n/p");
    let dir = env.volumes.put(&Uid::from("u1"), "data", &content, None).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    assert_eq!(mode(&dir), 0o777);
    fs::write(dir.join("kept"), "kept").unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o700)).unwrap();

    env.volumes.remove(&Uid::from("u1")).unwrap();
    let id = env.volumes.id().to_owned();
    let restarted = Volumes::new(env.dir.path().join("volumes"), &id, Ledger::default());
    restarted.sweep(&BTreeSet::new()).unwrap();
    assert_eq!(restarted.put(&Uid::from("u2"), "other", &content, None).unwrap(), dir);
    assert_eq!((text(&dir, "kept"), mode(&dir)), ("kept".to_owned(), 0o700));

    assert!(restarted.claims().is_held(&claim).unwrap());
    restarted.remove(&Uid::from("u2")).unwrap();
    assert!(!restarted.claims().is_held(&claim).unwrap());
    restarted.claims().purge(&claim).unwrap();
    assert!(matches!(
        restarted.put(&Uid::from("u3"), "data", &content, None),
        Err(Error::ClaimDirectoryMissing)
    ));
}

#[test]
fn an_empty_dir_keeps_the_mode_that_it_was_given_when_its_container_restarts() {
    let env = fixture();
    let content = Content::Empty { medium: Medium::Disk, bytes_max: None, options: Vec::new() };
    let put = || env.volumes.put(&Uid::from("u"), "data", &content, None).unwrap();
    fs::set_permissions(put(), fs::Permissions::from_mode(0o700)).unwrap();
    assert_eq!(fs::metadata(put()).unwrap().mode() & 0o7777, 0o700);
}

#[test]
fn fs_group_applies_to_all_claim_files_but_not_to_symlink_targets() {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("requires root");
    }
    let env = fixture();
    let content = claimed("c1", "n/p");
    let put = |group| env.volumes.put(&Uid::from("u1"), "data", &content, group).unwrap();
    let dir = put(None);
    let outside = env.dir.path().join("outside");
    fs::write(&outside, "").unwrap();
    fs::create_dir(dir.join("below")).unwrap();
    fs::write(dir.join("below/file"), "").unwrap();
    fs::set_permissions(dir.join("below/file"), fs::Permissions::from_mode(0o600)).unwrap();
    std::os::unix::fs::symlink(&outside, dir.join("link")).unwrap();
    put(Some(4711));
    let group_and_mode = |path: &Path| {
        let metadata = fs::metadata(path).unwrap();
        (metadata.gid(), metadata.mode() & 0o7777)
    };
    assert_eq!(group_and_mode(&dir), (4711, 0o2777));
    assert_eq!(group_and_mode(&dir.join("below/file")), (4711, 0o660));
    assert_eq!(group_and_mode(&dir.join("below")).0, 4711);
    assert_ne!(group_and_mode(&outside).0, 4711);
}
