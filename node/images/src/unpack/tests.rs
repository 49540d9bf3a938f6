//! Tests that valid layers unpack faithfully, and that no layer can escape its directory.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use tar::EntryType;

use super::*;
use crate::{decompress::Bounded, tests::builder::Layer};

fn ownership() -> Ownership {
    if rustix::process::geteuid().is_root() { Ownership::Preserved } else { Ownership::Recorded }
}

fn unpack_into(dir: &Path, layer: &Layer) -> Result<Unpacked, Error> {
    fs::create_dir_all(dir).unwrap();
    unpack_with_limit(1 << 20, dir, layer)
}

fn unpack_with_limit(bytes_max: u64, dir: &Path, layer: &Layer) -> Result<Unpacked, Error> {
    let budget = Budget::new(bytes_max);
    let archive = Bounded { source: &layer.tar()[..], budget: budget.clone() };
    unpack(archive, &budget, dir, ownership(), &discarding_split())
}

fn discarding_split() -> Split {
    Split::create(Path::new("/dev/null")).unwrap()
}

/// Unpacks into `root`, and asserts that the sibling directory `outside` is unchanged.
fn check_contained(layer: Layer) -> (tempfile::TempDir, Result<Unpacked, Error>) {
    let dir = tempfile::tempdir().unwrap();
    let outside = dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "untouched").unwrap();
    let unpacked = unpack_into(&dir.path().join("root"), &layer);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
    assert_eq!(fs::read(outside.join("file")).unwrap(), b"untouched");
    assert_eq!(fs::metadata(outside.join("file")).unwrap().nlink(), 1);
    (dir, unpacked)
}

fn is_opaque(dir: &Path) -> bool {
    let name = if ownership() == Ownership::Preserved {
        "trusted.overlay.opaque"
    } else {
        "user.overlay.opaque"
    };
    rustix::fs::lgetxattr(dir, name, &mut [0_u8; 1][..]).is_ok()
}

fn is_whiteout(path: &Path) -> bool {
    let metadata = fs::symlink_metadata(path).unwrap();
    (metadata.mode() & 0o170_000, metadata.rdev()) == (0o020_000, 0)
}

#[test]
fn no_entry_escapes_the_root() {
    let rejected = [
        Layer::new().file("../outside/new", b"x", 0o644),
        Layer::new().file("a/../../outside/file", b"x", 0o644),
        Layer::new().hard_link("mine", "../outside/file"),
        Layer::new().file(".wh...", b"", 0o644),
    ];
    for (number, layer) in rejected.into_iter().enumerate() {
        let (_dir, unpacked) = check_contained(layer);
        assert!(matches!(unpacked, Err(Error::Malformed { .. })), "{number}: {unpacked:?}");
    }
    // The target can now only be in a lower layer, where it is resolved with the same restrictions.
    let layer = Layer::new().link("up", "../outside").hard_link("mine", "up/file");
    let (dir, unpacked) = check_contained(layer);
    let root = dir.path().join("root");
    let links = unpacked.unwrap().lower_links;
    assert_eq!(links.len(), 1);
    let derived = dir.path().join("lent");
    fs::create_dir(&derived).unwrap();
    let rejected = resolve_links(&[root.clone(), root], &links, &derived, ownership()).unwrap_err();
    assert!(rejected.to_string().contains("no layer below it has"), "{rejected}");
    let absolute = |dir: &str| format!("{dir}/../outside");
    for target in ["../outside", "/../outside", "../../../../outside", &absolute("/x")] {
        let layer = Layer::new().link("up", target).file("up/file", b"changed", 0o644);
        let (dir, unpacked) = check_contained(layer);
        unpacked.unwrap();
        // The link resolves inside the root, where the directory is created.
        assert_eq!(fs::read(dir.path().join("root/up/file")).unwrap(), b"changed", "{target}");
    }
}

#[test]
fn an_existing_symlink_is_replaced_and_not_followed() {
    let layer = Layer::new()
        .link("file", "../outside/file")
        .file("file", b"mine", 0o644)
        .link("folder", "../outside")
        .directory("folder", 0o755)
        .file("folder/file", b"mine", 0o644);
    let (dir, unpacked) = check_contained(layer);
    unpacked.unwrap();
    assert_eq!(fs::read(dir.path().join("root/file")).unwrap(), b"mine");
    assert_eq!(fs::read(dir.path().join("root/folder/file")).unwrap(), b"mine");
}

#[test]
fn links_inside_the_root_are_followed_as_a_container_would() {
    let dir = tempfile::tempdir().unwrap();
    let layer = Layer::new()
        .directory("usr/lib", 0o755)
        .link("lib", "/usr/lib")
        .directory("lib/inner", 0o700)
        .file("lib/x.so", b"x", 0o644);
    unpack_into(dir.path(), &layer).unwrap();
    assert_eq!(fs::read(dir.path().join("usr/lib/x.so")).unwrap(), b"x");
    let inner = fs::metadata(dir.path().join("usr/lib/inner")).unwrap();
    assert_eq!((inner.mode() & 0o7777, inner.mtime()), (0o700, 1_700_000_000));
}

#[test]
fn modes_times_links_and_attributes_are_preserved() {
    let dir = tempfile::tempdir().unwrap();
    let layer = Layer::new()
        .directory("bin", 0o555)
        .xattr("user.note", b"\0binary\xff")
        .file("bin/suid", b"program", 0o4755)
        .hard_link("bin/same", "bin/suid")
        .entry(EntryType::Fifo, "pipe", "", b"", 0o622)
        .directory("tmp", 0o1777);
    let unpacked = unpack_into(dir.path(), &layer).unwrap();
    assert_eq!(unpacked.size_bytes, 7);
    let stat = |path: &str| fs::symlink_metadata(dir.path().join(path)).unwrap();
    assert_eq!(stat("bin/suid").mode() & 0o7777, 0o4755);
    assert_eq!((stat("bin/same").ino(), stat("bin/same").nlink()), (stat("bin/suid").ino(), 2));
    assert_eq!((stat("bin").mode() & 0o7777, stat("bin").mtime()), (0o555, 1_700_000_000));
    assert_eq!(stat("tmp").mode() & 0o7777, 0o1777);
    assert_eq!(stat("pipe").permissions().mode(), 0o010_622);
    let mut value = [0_u8; 16];
    let len =
        rustix::fs::getxattr(dir.path().join("bin/suid"), "user.note", &mut value[..]).unwrap();
    assert_eq!(&value[..len], b"\0binary\xff");
}

#[test]
fn whiteouts_are_converted_but_never_hide_entries_of_their_own_layer() {
    let dir = tempfile::tempdir().unwrap();
    let layer = Layer::new()
        .file("srv/.wh.gone", b"", 0o644)
        .file("srv/.wh..wh..opq", b"", 0o644)
        .file("srv/new", b"x", 0o644)
        // A whiteout and a directory with the same name, in both orders.
        .file(".wh.first", b"", 0o644)
        .directory("first", 0o755)
        .directory("second", 0o755)
        .file(".wh.second", b"", 0o644)
        .file("file", b"x", 0o644)
        .file(".wh.file", b"", 0o644)
        .file(".wh..wh.plnk", b"", 0o644);
    unpack_into(dir.path(), &layer).unwrap();
    let path_of = |path: &str| dir.path().join(path);
    assert!(is_whiteout(&path_of("srv/gone")) && is_opaque(&path_of("srv")));
    assert!(path_of("first").is_dir() && is_opaque(&path_of("first")));
    assert!(path_of("second").is_dir() && is_opaque(&path_of("second")));
    assert_eq!(fs::read(path_of("file")).unwrap(), b"x");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
}

#[test]
fn overlay_redirect_attributes_are_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let layer = Layer::new()
        .xattr("trusted.overlay.redirect", b"/etc")
        .directory("trusted", 0o755)
        .xattr("user.overlay.redirect", b"/etc")
        .directory("user", 0o755);
    unpack_into(dir.path(), &layer).unwrap();
    for name in ["trusted", "user"] {
        let result = rustix::fs::llistxattr(dir.path().join(name), &mut [0_u8; 64][..]);
        assert_eq!(result, Ok(0), "{name}");
    }
}

#[test]
fn oversized_files_and_headers_are_rejected_before_they_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let big = Layer::new().file("big", &vec![0; 2 << 20], 0o644);
    let rejected = unpack_into(dir.path(), &big);
    assert!(matches!(rejected, Err(Error::Io { source, .. })
        if source.kind() == io::ErrorKind::FileTooLarge));
    let name = Layer::new().entry(EntryType::GNULongName, "l", "", &vec![b'a'; 3 << 20], 0o644);
    let rejected = unpack_with_limit(1 << 30, dir.path(), &name);
    assert!(rejected.unwrap_err().to_string().contains("too long"));
}

#[test]
fn a_deep_tree_with_unreadable_directories_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    let mut layer = Layer::new();
    // Links make the tree deeper than any path.
    for level in 0..60 {
        let deep = format!("l/{}", vec!["d"; 30].join("/"));
        layer = layer.directory(&deep, 0o755).link(&format!("l{level}"), "x").entry(
            EntryType::Regular,
            &format!("{deep}/f"),
            "",
            b"x",
            0o400,
        );
    }
    unpack_into(&root, &layer.directory("closed", 0).directory("closed/inner", 0)).unwrap();
    remove_tree(&root).unwrap();
    assert!(!root.exists());
    remove_tree(&root).unwrap();
}

fn unpack_bytes(archive: &[u8]) -> Result<tempfile::TempDir, Error> {
    let dir = tempfile::tempdir().unwrap();
    let budget = Budget::new(16 << 20);
    let archive = Bounded { source: archive, budget: budget.clone() };
    unpack(archive, &budget, dir.path(), ownership(), &discarding_split()).map(|_| dir)
}

#[test]
fn pax_records_may_contain_line_breaks() {
    let value = b"\x01\n\n9 path=x\n";
    let records = [("SCHILY.xattr.user.note", &value[..]), ("path", b"a\nb"), ("size", b"3")];
    let dir =
        unpack_bytes(&Layer::new().pax(&records).file("short", b"abcd", 0o644).tar()).unwrap();
    let file = dir.path().join("a\nb");
    assert_eq!(fs::read(&file).unwrap(), b"abc");
    let mut buffer = [0_u8; 32];
    let len = rustix::fs::getxattr(&file, "user.note", &mut buffer[..]).unwrap();
    assert_eq!(&buffer[..len], value);
}

#[test]
fn a_layer_may_end_without_padding_but_not_within_a_file_or_a_header() {
    let whole = Layer::new().file("z", b"zz\n", 0o644).tar();
    for len in [515, 600, 1024, 1100, 1536] {
        let dir = unpack_bytes(&whole[..len]).unwrap();
        assert_eq!(fs::read(dir.path().join("z")).unwrap(), b"zz\n");
    }
    for len in [100, 512, 514] {
        assert!(matches!(unpack_bytes(&whole[..len]), Err(Error::Malformed { .. })), "{len}");
    }
}

#[test]
fn empty_number_fields_are_zero_and_the_size_of_a_directory_is_ignored() {
    let mut empty = tar::Header::new_ustar();
    empty.set_path("empty").unwrap();
    empty.as_old_mut().mtime = [b' '; 12];
    empty.set_cksum();
    let mut directory = empty.clone();
    directory.set_path("directory").unwrap();
    directory.set_entry_type(EntryType::Directory);
    directory.set_mode(0o755);
    directory.set_size(4096);
    directory.set_cksum();
    let last = Layer::new().file("last", b"x", 0o644).tar();
    let dir = unpack_bytes(&[empty.as_bytes(), directory.as_bytes(), &last[..]].concat()).unwrap();
    let empty = dir.path().join("empty").metadata().unwrap();
    assert_eq!((empty.len(), empty.mtime(), empty.mode() & 0o7777), (0, 0, 0));
    assert_eq!(fs::read(dir.path().join("last")).unwrap(), b"x");
}

#[test]
fn sparse_files_and_long_names_of_every_format_of_gnu_tar_are_unpacked() {
    use std::os::unix::fs::FileExt;
    let source = tempfile::tempdir().unwrap();
    let name = "n".repeat(150);
    let file = fs::File::create(source.path().join(&name)).unwrap();
    // More regions than the header of the old format has room for, and holes at both ends.
    for region in 1..=30 {
        file.write_all_at(b"data", region * 65_536).unwrap();
    }
    file.set_len(3 << 20).unwrap();
    std::os::unix::fs::symlink(&name, source.path().join("link")).unwrap();
    let expected = fs::read(source.path().join(&name)).unwrap();
    for format in [
        "gnu",
        "posix --sparse-version=0.0",
        "posix --sparse-version=0.1",
        "posix --sparse-version=1.0",
    ] {
        let mut tar = std::process::Command::new("tar");
        tar.args(["--create", "--sparse", "--hole-detection=raw", "--format"]);
        tar.args(format.split(' ')).args([&name, "link"]);
        let archive = tar.current_dir(source.path()).output().unwrap().stdout;
        assert!((1..1 << 20).contains(&archive.len()), "{format}");
        let dir = unpack_bytes(&archive).unwrap();
        assert!(fs::read(dir.path().join("link")).is_ok_and(|read| read == expected), "{format}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "{format}");
    }
}

#[test]
fn a_sparse_map_must_match_its_data_and_its_holes_count_against_the_limit() {
    let sparse = |map: &str, size: &str| {
        let records = [("GNU.sparse.map", map.as_bytes()), ("GNU.sparse.size", size.as_bytes())];
        unpack_bytes(&Layer::new().pax(&records).file("file", b"ab", 0o644).tar())
    };
    assert_eq!(fs::read(sparse("1,1,3,1", "5").unwrap().path().join("file")).unwrap(), b"\0a\0b\0");
    for map in ["1", "1,1", "1,3", "3,1,1,1", "4,2", "x,2", "18446744073709551615,2"] {
        assert!(matches!(sparse(map, "5"), Err(Error::Malformed { .. })), "{map}");
    }
    assert!(matches!(sparse("0,2", "99999999999"), Err(Error::Io { source, .. })
        if source.kind() == io::ErrorKind::FileTooLarge));
}
