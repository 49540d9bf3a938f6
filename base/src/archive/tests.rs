//! Tests that archives round-trip and never write outside of their target.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::Path,
    time::{Duration, SystemTime},
};

use super::*;

fn copy(from: &Path, to: &Path, place: Place) -> Result<Totals, Error> {
    let mut archive = Vec::new();
    pack(from, &mut archive)?;
    unpack(&archive[..], to, place)
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

/// Creates a directory with a file, an executable, a hard link, symbolic links and an empty
/// directory.
fn create_app_dir(root: &Path) -> PathBuf {
    let app = root.join("app");
    fs::create_dir_all(app.join("empty")).unwrap();
    fs::write(app.join("file"), "content").unwrap();
    fs::hard_link(app.join("file"), app.join("same")).unwrap();
    symlink("file", app.join("link")).unwrap();
    symlink("/nowhere", app.join("dangling")).unwrap();
    fs::write(app.join("run"), "#!/bin/sh").unwrap();
    fs::set_permissions(app.join("run"), fs::Permissions::from_mode(0o750)).unwrap();
    fs::set_permissions(app.join("empty"), fs::Permissions::from_mode(0o500)).unwrap();
    let long_ago = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    fs::File::open(app.join("run")).unwrap().set_modified(long_ago).unwrap();
    app
}

#[test]
fn a_directory_is_copied_with_its_links_modes_and_times() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let app = create_app_dir(from.path());
    let totals = copy(&app, to.path(), Place::Named).unwrap();
    assert_eq!((totals.entries, totals.bytes, totals.skipped), (7, 16, 0));
    let copied = to.path().join("app");
    assert_eq!(read(copied.join("link")), "content");
    assert_eq!(fs::read_link(copied.join("dangling")).unwrap(), Path::new("/nowhere"));
    let inode = |name| fs::metadata(copied.join(name)).unwrap().ino();
    assert_eq!(inode("file"), inode("same"));
    let run = fs::metadata(copied.join("run")).unwrap();
    assert_eq!((run.mode() & 0o7777, run.mtime()), (0o750, 1_000_000_000));
    assert_eq!(fs::metadata(copied.join("empty")).unwrap().mode() & 0o7777, 0o500);
}

#[test]
fn a_missing_target_is_created_and_an_existing_file_is_replaced() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let app = create_app_dir(from.path());
    copy(&app, &to.path().join("other"), Place::Named).unwrap();
    assert_eq!(read(to.path().join("other/file")), "content");
    copy(&app.join("file"), &to.path().join("new"), Place::Named).unwrap();
    fs::write(to.path().join("old"), "before").unwrap();
    copy(&app.join("file"), &to.path().join("old"), Place::Named).unwrap();
    assert_eq!(
        (read(to.path().join("new")), read(to.path().join("old"))),
        ("content".into(), "content".into())
    );
    let missing = copy(&app.join("file"), &to.path().join("missing/"), Place::Named).unwrap_err();
    assert!(missing.to_string().contains("no such directory"), "{missing}");
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 3, "nothing else is left");
}

#[test]
fn the_contents_of_a_directory_can_be_copied_without_it() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let contents = create_app_dir(from.path()).join(".");
    copy(&contents, &to.path().join("new"), Place::Inside).unwrap();
    assert_eq!(read(to.path().join("new/file")), "content");
    copy(&contents, &to.path().join("named"), Place::Named).unwrap();
    assert_eq!(read(to.path().join("named/file")), "content");
}

#[test]
fn a_directory_with_one_file_stays_a_directory_for_any_path_spelling() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    fs::create_dir(from.path().join("one")).unwrap();
    fs::write(from.path().join("one/file"), "content").unwrap();
    for (source, target) in [("one/.", "a"), ("one", "b/"), ("one/.", "c/"), ("one/", "d")] {
        copy(&from.path().join(source), &to.path().join(target), Place::Named).unwrap();
        assert_eq!(read(to.path().join(target).join("file")), "content", "{source} {target}");
    }
}

#[test]
fn directories_keep_their_full_mode_and_files_lose_setuid_and_setgid() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let app = create_app_dir(from.path());
    fs::set_permissions(app.join("empty"), fs::Permissions::from_mode(0o3777)).unwrap();
    fs::set_permissions(app.join("run"), fs::Permissions::from_mode(0o6755)).unwrap();
    copy(&app, to.path(), Place::Named).unwrap();
    let mode = |name| fs::metadata(to.path().join(name)).unwrap().mode() & 0o7777;
    assert_eq!((mode("app/empty"), mode("app/run")), (0o3777, 0o755));
}

#[test]
fn a_dangling_link_is_copied_unchanged() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let app = create_app_dir(from.path());
    copy(&app.join("dangling"), to.path(), Place::Named).unwrap();
    assert_eq!(fs::read_link(to.path().join("dangling")).unwrap(), Path::new("/nowhere"));
    assert!(copy(&app.join("missing"), to.path(), Place::Named).is_err());
}

/// Builds a malicious archive: a symbolic link, followed by a file whose path goes through it.
fn archive_with_symlink_escape(link: &str) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Symlink);
    header.set_size(0);
    archive.append_link(&mut header, "way", link).unwrap();
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(4);
    archive.append_data(&mut header, "way/file", &b"evil"[..]).unwrap();
    archive.into_inner().unwrap()
}

#[test]
fn an_archive_cannot_write_outside_of_its_target_directory() {
    let outside = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let archive = archive_with_symlink_escape(outside.path().to_str().unwrap());
    assert!(unpack(&archive[..], to.path(), Place::Inside).is_err());
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);

    let mut header = tar::Header::new_gnu();
    header.set_size(4);
    header.as_gnu_mut().unwrap().name[..7].copy_from_slice(b"../evil");
    header.set_cksum();
    let mut archive = tar::Builder::new(Vec::new());
    archive.append(&header, &b"evil"[..]).unwrap();
    let refused = unpack(&archive.into_inner().unwrap()[..], to.path(), Place::Inside);
    assert!(matches!(refused, Err(Error::Outside(_))), "{refused:?}");
}

#[test]
fn in_a_sandbox_existing_links_are_followed_and_those_of_the_archive_are_not() {
    let [from, to, outside] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    symlink(outside.path(), to.path().join("app")).unwrap();
    let mut archive = Vec::new();
    pack(&create_app_dir(from.path()), &mut archive).unwrap();
    let refused = unpack(&archive[..], to.path(), Place::Named);
    assert!(matches!(refused, Err(Error::Outside(_))), "{refused:?}");
    unpack_in_sandbox(&archive[..], to.path(), Place::Named, Owners::Caller).unwrap();
    assert_eq!(read(outside.path().join("same")), "content");
    assert!(to.path().join("app").is_symlink());

    let archive = archive_with_symlink_escape(outside.path().to_str().unwrap());
    let refused = unpack_in_sandbox(&archive[..], to.path(), Place::Named, Owners::Caller);
    assert!(matches!(refused, Err(Error::Outside(_))), "{refused:?}");
    assert_eq!(read(outside.path().join("file")), "content");
}

#[test]
fn a_truncated_archive_does_not_create_the_target() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let mut archive = Vec::new();
    pack(&create_app_dir(from.path()).join("file"), &mut archive).unwrap();
    let target = to.path().join("target");
    assert!(unpack(&archive[..514], &target, Place::Named).is_err());
    assert_eq!(fs::read_dir(to.path()).unwrap().count(), 0);
}

fn list_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_directory_with_hard_links_can_be_copied_over_an_earlier_copy() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let app = create_app_dir(from.path());
    copy(&app, to.path(), Place::Named).unwrap();
    fs::write(app.join("file"), "newer").unwrap();
    copy(&app, to.path(), Place::Named).unwrap();
    let copied = to.path().join("app");
    assert_eq!(read(copied.join("same")), "newer");
    let inode = |name| fs::metadata(copied.join(name)).unwrap().ino();
    assert_eq!(inode("file"), inode("same"));
    assert_eq!(list_names(&copied), list_names(&app));
}

#[test]
fn an_interrupted_copy_keeps_the_old_file_and_leaves_no_partial_one() {
    let from = tempfile::tempdir().unwrap();
    let mut archive = Vec::new();
    pack(&create_app_dir(from.path()).join("file"), &mut archive).unwrap();
    let to = tempfile::tempdir().unwrap();
    assert!(unpack(&archive[..514], to.path(), Place::Named).is_err());
    assert_eq!(list_names(to.path()), [""; 0]);
    let old = to.path().join("file");
    fs::write(&old, "before").unwrap();
    for target in [to.path(), &old] {
        assert!(unpack(&archive[..514], target, Place::Named).is_err());
        assert_eq!(
            (list_names(to.path()), read(&old)),
            (vec!["file".to_owned()], "before".to_owned())
        );
    }
}

#[test]
fn a_directory_does_not_replace_a_file() {
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();
    let old = to.path().join("old");
    fs::write(&old, "before").unwrap();
    assert!(copy(&create_app_dir(from.path()), &old, Place::Named).is_err());
    assert_eq!((list_names(to.path()).len(), read(old)), (1, "before".to_owned()));
}

#[test]
fn no_hard_link_leads_outside_of_the_directory() {
    let outside = tempfile::tempdir().unwrap();
    let secret = outside.path().join("secret");
    fs::write(&secret, "secret").unwrap();
    let to = outside.path().join("to");
    fs::create_dir(&to).unwrap();
    symlink(outside.path(), to.join("way")).unwrap();
    for source in [secret.as_path(), Path::new("../secret"), Path::new("way/secret")] {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Link);
        header.set_size(0);
        archive.append_link(&mut header, "link", source).unwrap();
        assert!(unpack(&archive.into_inner().unwrap()[..], &to, Place::Inside).is_err());
        assert_eq!(list_names(&to), ["way"], "{source:?}");
    }
}
