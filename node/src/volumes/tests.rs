//! Volumes on a real disk and in real memory.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use boss_proto::v1::{ObjectMeta, PersistentVolumeClaim};
use bytes::Bytes;

use super::*;

struct World {
    dir: tempfile::TempDir,
    volumes: Volumes,
}

impl Drop for World {
    fn drop(&mut self) {
        self.volumes.leave_memory();
    }
}

fn world() -> World {
    let dir = tempfile::tempdir().unwrap();
    let id = dir.path().file_name().unwrap().to_string_lossy().into_owned();
    let volumes = Volumes::new(dir.path().join("volumes"), &id);
    let metadata = Some(ObjectMeta { uid: "c1".to_owned(), ..ObjectMeta::default() });
    let claim = PersistentVolumeClaim { metadata, ..PersistentVolumeClaim::default() };
    volumes.claims().provision(&claim, true).unwrap();
    World { dir, volumes }
}

fn files(all: &[(&str, &str)]) -> Content {
    let file = |(path, text): &(&str, &str)| {
        let bytes = Bytes::from((*text).to_owned());
        (PathBuf::from(path), File { bytes, mode: 0o640 })
    };
    Content::Files { medium: Medium::Memory, files: all.iter().map(file).collect() }
}

fn text(folder: &Path, path: &str) -> String {
    fs::read_to_string(folder.join(path)).unwrap_or_default()
}

#[test]
fn files_are_exchanged_as_a_whole_and_stay_if_they_are_the_same() {
    let world = world();
    let uid = Uid::from("u");
    let put = |all: &[(&str, &str)]| world.volumes.put(&uid, "v", &files(all), None).unwrap();
    let folder = put(&[("a", "1"), ("x/y", "1"), ("old", "1")]);
    let set = fs::read_link(folder.join("..data")).unwrap();
    assert_eq!((text(&folder, "a"), text(&folder, "x/y")), ("1".into(), "1".into()));
    assert_eq!(fs::metadata(folder.join("a")).unwrap().permissions().mode() & 0o777, 0o640);

    put(&[("a", "1"), ("x/y", "1"), ("old", "1")]);
    assert_eq!(fs::read_link(folder.join("..data")).unwrap(), set, "nothing has changed");

    // Whoever holds the former set finds all of it, or nothing.
    let former = fs::File::open(folder.join("..data/a")).unwrap();
    put(&[("a", "2"), ("x/y", "2"), ("new", "2")]);
    assert_eq!((text(&folder, "a"), text(&folder, "x/y")), ("2".into(), "2".into()));
    assert_eq!(std::io::read_to_string(former).unwrap(), "1");
    let mut names = removal::entries(&folder).unwrap();
    names.sort();
    assert_eq!(names, ["..2", "..data", "a", "new", "x"]);
}

#[test]
fn what_an_agent_left_half_done_is_made_whole() {
    let world = world();
    let uid = Uid::from("u");
    let folder = world.volumes.put(&uid, "v", &files(&[("a", "1")]), None).unwrap();
    fs::create_dir(folder.join("..2")).unwrap();
    fs::write(folder.join("..2/b"), "half").unwrap();
    std::os::unix::fs::symlink("..2", folder.join("..data.new")).unwrap();
    fs::write(folder.join("..data/a"), "torn").unwrap();
    world.volumes.put(&uid, "v", &files(&[("a", "1")]), None).unwrap();
    assert_eq!(text(&folder, "a"), "1");
    let mut names = removal::entries(&folder).unwrap();
    names.sort();
    assert_eq!(names, ["..2", "..data", "a"]);
}

#[test]
fn empty_volumes_keep_what_is_written_until_the_pod_is_gone() {
    let world = world();
    let uid = Uid::from("u");
    for medium in [Medium::Disk, Medium::Memory] {
        let content = Content::Empty { medium, bytes_max: Some(1 << 20) };
        let name = format!("{medium:?}").to_lowercase();
        let put = || world.volumes.put(&uid, &name, &content, None).unwrap();
        fs::write(put().join("file"), "kept").unwrap();
        assert_eq!(text(&put(), "file"), "kept", "{medium:?}");
        let mode = if medium == Medium::Memory { 0o1777 } else { 0o777 };
        assert_eq!(fs::metadata(put()).unwrap().mode() & 0o7777, mode);
    }
    let memory = world.volumes.0.memory.found().unwrap();
    assert!(memory.join("u").exists() && world.dir.path().join("volumes/u").exists());
    world.volumes.remove(&uid).unwrap();
    assert!(!memory.join("u").exists() && !world.dir.path().join("volumes/u").exists());
}

#[test]
fn volumes_of_pods_that_went_without_an_agent_are_swept() {
    let world = world();
    let content = Content::Empty { medium: Medium::Memory, bytes_max: None };
    let [stays, went] = ["stays", "went"].map(|uid| {
        let uid = Uid::from(uid);
        world.volumes.put(&uid, "v", &files(&[("a", "1")]), None).unwrap();
        world.volumes.put(&uid, "w", &content, None).unwrap()
    });
    // Another agent, after a restart.
    let id = world.dir.path().file_name().unwrap().to_string_lossy().into_owned();
    let next = Volumes::new(world.dir.path().join("volumes"), &id);
    next.sweep(&[Uid::from("stays")].into()).unwrap();
    assert!(stays.exists() && !went.exists());
}

#[test]
fn memory_is_bounded_by_its_own_file_system() {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("it needs root");
    }
    let world = world();
    let content = Content::Empty { medium: Medium::Memory, bytes_max: Some(64 << 10) };
    let folder = world.volumes.put(&Uid::from("u"), "v", &content, None).unwrap();
    let error = fs::write(folder.join("much"), vec![0; 128 << 10]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
}

#[test]
fn a_group_gets_what_is_made_for_it() {
    let world = world();
    let uid = Uid::from("u");
    // Only root can give a file to any group.
    let group = if rustix::process::geteuid().is_root() {
        4_711
    } else {
        rustix::process::getegid().as_raw()
    };
    let content = Content::Empty { medium: Medium::Disk, bytes_max: None };
    let empty = world.volumes.put(&uid, "v", &content, Some(group)).unwrap();
    let found = fs::metadata(&empty).unwrap();
    assert_eq!((found.gid(), found.mode() & 0o7777), (group, 0o2777));
    let folder = world.volumes.put(&uid, "w", &files(&[("a", "1")]), Some(group)).unwrap();
    assert_eq!(fs::metadata(folder.join("a")).unwrap().gid(), group);
}

#[test]
fn a_path_of_the_host_is_what_was_asked_for_or_is_made() {
    let world = world();
    let check = |name: &str, kind: &str| {
        let content =
            Content::Host { path: world.dir.path().join(name), kind: kind.parse().unwrap() };
        let placed = world.volumes.put(&Uid::from("u"), "v", &content, None);
        placed.map(drop).map_err(|error| error.to_string())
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
fn two_pods_of_one_name_never_have_the_same_files() {
    let world = world();
    let put = |pod: &str, holder: &str| {
        world.volumes.put(&Uid::from(pod), "data", &claimed("c1", holder), None).map(drop)
    };
    put("u1", "n/db-0").unwrap();
    put("u1", "n/db-0").unwrap();
    put("u2", "n/reader").unwrap();
    assert!(matches!(put("u3", "n/db-0"), Err(Error::Held)));
    // The next agent finds the former pod, and stops it.
    world.volumes.sweep(&[Uid::from("u1")].into()).unwrap();
    assert!(matches!(put("u3", "n/db-0"), Err(Error::Held)));
    world.volumes.remove(&Uid::from("u1")).unwrap();
    put("u3", "n/db-0").unwrap();
}

#[test]
fn files_of_a_claim_outlive_pods_and_agents_and_keep_the_modes_that_programs_gave_them() {
    let world = world();
    let claim = Uid::from("c1");
    let content = claimed("c1", "n/p");
    let folder = world.volumes.put(&Uid::from("u1"), "data", &content, None).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    assert_eq!(mode(&folder), 0o777);
    fs::write(folder.join("kept"), "kept").unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o700)).unwrap();

    world.volumes.remove(&Uid::from("u1")).unwrap();
    let id = world.volumes.id().to_owned();
    let next = Volumes::new(world.dir.path().join("volumes"), &id);
    next.sweep(&BTreeSet::new()).unwrap();
    assert_eq!(next.put(&Uid::from("u2"), "other", &content, None).unwrap(), folder);
    assert_eq!((text(&folder, "kept"), mode(&folder)), ("kept".to_owned(), 0o700));

    assert!(next.claims().is_held(&claim).unwrap());
    next.remove(&Uid::from("u2")).unwrap();
    assert!(!next.claims().is_held(&claim).unwrap());
    next.claims().purge(&claim).unwrap();
    assert!(matches!(next.put(&Uid::from("u3"), "data", &content, None), Err(Error::Missing)));
}

#[test]
fn an_empty_dir_keeps_the_mode_that_it_was_given_when_its_container_restarts() {
    let world = world();
    let content = Content::Empty { medium: Medium::Disk, bytes_max: None };
    let put = || world.volumes.put(&Uid::from("u"), "data", &content, None).unwrap();
    fs::set_permissions(put(), fs::Permissions::from_mode(0o700)).unwrap();
    assert_eq!(fs::metadata(put()).unwrap().mode() & 0o7777, 0o700);
}

#[test]
fn a_group_gets_all_files_of_a_claim_and_nothing_that_links_lead_to() {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("it needs root");
    }
    let world = world();
    let content = claimed("c1", "n/p");
    let put = |group| world.volumes.put(&Uid::from("u1"), "data", &content, group).unwrap();
    let folder = put(None);
    let outside = world.dir.path().join("outside");
    fs::write(&outside, "").unwrap();
    fs::create_dir(folder.join("below")).unwrap();
    fs::write(folder.join("below/file"), "").unwrap();
    fs::set_permissions(folder.join("below/file"), fs::Permissions::from_mode(0o600)).unwrap();
    std::os::unix::fs::symlink(&outside, folder.join("link")).unwrap();
    put(Some(4711));
    let found = |path: &Path| {
        let found = fs::metadata(path).unwrap();
        (found.gid(), found.mode() & 0o7777)
    };
    assert_eq!(found(&folder), (4711, 0o2777));
    assert_eq!(found(&folder.join("below/file")), (4711, 0o660));
    assert_eq!(found(&folder.join("below")).0, 4711);
    assert_ne!(found(&outside).0, 4711);
}
