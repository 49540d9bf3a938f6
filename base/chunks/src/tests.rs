//! Copies real directories, and compares them by what the file system reports.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink},
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use rustix::fs::{CWD, FallocateFlags, FileType, Mode, XattrFlags, lsetxattr, mknodat};
use tempfile::TempDir;

use crate::{
    apply::Applier,
    tree::{Change, Entry},
    *,
};

const MIB: usize = 1 << 20;

/// A source, with directories for blobs and for a staged copy.
struct Fixture {
    dir: TempDir,
    source: Source,
    key: Key,
    received: Manifest,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for name in ["source", "blobs", "staged"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let source = Source::new(vec![("data".to_owned(), dir.path().join("source"))]);
        Self { dir, source, key: Key::new(b"key"), received: Manifest::default() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn capture(&self, parent: Option<&Summary>) -> Summary {
        let blobs = self.path("blobs");
        let load = |parent: &Summary| Manifest::load(&blobs, &self.key, parent.digest).unwrap();
        let mut exists = |id: BlobId| blobs.join(id.to_string()).exists();
        let mut capture =
            Capture::new(self.key.clone(), parent.map(load).unwrap_or_default(), &mut exists);
        let mut put = |id: BlobId, blob| fs::write(blobs.join(id.to_string()), blob);
        capture.scan(&self.source, &mut put).unwrap();
        capture.finish(&mut put).unwrap()
    }

    fn restore(&self, snapshot: &Summary) -> Result<Listing, Error> {
        let copy = tempfile::tempdir_in(self.dir.path()).unwrap();
        restore(
            &self.path("blobs"),
            &self.key,
            snapshot.digest,
            copy.path(),
            Box::new(|_| Ok(())),
        )?;
        Ok(list(&copy.path().join("data")))
    }

    /// Updates the staged copy, and returns the size of the stream.
    fn stage(&mut self) -> u64 {
        let mut receiver = Receiver::open(&self.path("staged"), Box::new(|_| Ok(()))).unwrap();
        let mut apply = |batch: Vec<u8>| receiver.apply(&batch).map_err(std::io::Error::other);
        let sent = send(&self.source, &self.received, &mut apply).unwrap();
        receiver.finish().unwrap();
        self.received = sent.manifest;
        sent.new_bytes
    }

    /// Copies the source in both ways, and checks that the copies equal it.
    fn check(&mut self, parent: Option<&Summary>) -> (Summary, u64) {
        let expected = list(&self.path("source"));
        let snapshot = self.capture(parent);
        assert_eq!(self.restore(&snapshot).unwrap(), expected);
        let sent_bytes = self.stage();
        assert_eq!(list(&self.path("staged/data")), expected);
        (snapshot, sent_bytes)
    }
}

type Listing = BTreeMap<PathBuf, String>;

fn list(root: &Path) -> Listing {
    let mut listing = Listing::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(name) = pending.pop() {
        let path = root.join(&name);
        let stat = path.symlink_metadata().unwrap();
        let mut buffer = [0; 1024];
        let len = rustix::fs::llistxattr(&path, &mut buffer[..]).unwrap();
        let names = buffer[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty());
        let value = |name| {
            let mut value = [0; 64];
            let len = rustix::fs::lgetxattr(&path, name, &mut value[..]).unwrap();
            (OsStr::from_bytes(name), value[..len].to_vec())
        };
        let xattrs: BTreeMap<_, _> = names.map(value).collect();
        let content = stat.is_file().then(|| BlobId::of(&fs::read(&path).unwrap()).to_string());
        let owner = (stat.mode(), stat.uid(), stat.gid(), stat.nlink(), stat.rdev());
        let described = (owner, stat.modified().unwrap(), path.read_link().ok(), xattrs, content);
        if stat.is_dir() {
            pending.extend(
                path.read_dir().unwrap().map(|entry| name.join(entry.unwrap().file_name())),
            );
        }
        listing.insert(name, format!("{described:?}"));
    }
    listing
}

fn noise(seed: &str, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(seed.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

#[test]
fn every_type_of_file_is_copied_with_its_attributes_and_later_changes() {
    let mut fixture = Fixture::new();
    let root = fixture.path("source");
    let at = |name: &str| root.join(name);
    fs::create_dir_all(at("dir/inner")).unwrap();
    fs::write(at("dir/inner/file"), noise("file", MIB)).unwrap();
    fs::write(root.join(OsStr::from_bytes(b"\xff\n")), "text ".repeat(9_000)).unwrap();
    fs::write(at("empty"), "").unwrap();
    fs::hard_link(at("dir/inner/file"), at("link")).unwrap();
    symlink("../blobs", at("symlink")).unwrap();
    mknodat(CWD, at("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let sparse = open(&at("sparse"));
    sparse.write_all_at(&noise("sparse", MIB), 8 << 20).unwrap();
    sparse.set_len(16 << 20).unwrap();
    lsetxattr(at("empty"), "user.note", b"value", XattrFlags::empty()).unwrap();
    if rustix::process::geteuid().is_root() {
        mknodat(CWD, at("whiteout"), FileType::CharacterDevice, Mode::empty(), 0).unwrap();
        fs::hard_link(at("whiteout"), at("whiteout2")).unwrap();
        for name in ["dir", "symlink", "empty"] {
            lchown(at(name), Some(100_001), Some(7)).unwrap();
            lsetxattr(at(name), "trusted.overlay.opaque", b"y", XattrFlags::empty()).unwrap();
        }
    }
    fs::set_permissions(at("empty"), Permissions::from_mode(0o6751)).unwrap();
    let (first, _) = fixture.check(None);
    let first_listing = list(&root);
    let allocated =
        |fixture: &Fixture| fixture.path("staged/data/sparse").metadata().unwrap().blocks();
    assert!(allocated(&fixture) * 512 < 2 << 20);

    // The link becomes a file of its own, and a directory and a symbolic link swap their types.
    fs::remove_file(at("link")).unwrap();
    fs::write(at("link"), "separate").unwrap();
    fs::remove_file(at("symlink")).unwrap();
    fs::rename(at("dir"), at("symlink")).unwrap();
    symlink("symlink", at("dir")).unwrap();
    fs::remove_file(at("fifo")).unwrap();
    rustix::fs::removexattr(at("empty"), "user.note").unwrap();
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(&sparse, punch, 8 << 20, 1 << 19).unwrap();
    let (second, _) = fixture.check(Some(&first));
    assert!(allocated(&fixture) * 512 < 1 << 20);
    assert!(second.new_bytes < 400_000, "{second:?}");
    assert_eq!(fixture.restore(&first).unwrap(), first_listing);
}

#[test]
fn only_changed_chunks_are_stored_and_sent_and_unused_packs_are_dropped() {
    let mut fixture = Fixture::new();
    let path = fixture.path("source/file");
    let mut data = noise("large", 20 * MIB);
    fs::write(&path, &data).unwrap();
    let (first, _) = fixture.check(None);
    assert_eq!((first.bytes, first.index.packs.len()), (20 << 20, 3));
    open(&path).write_all_at(b"overwritten", 9 << 20).unwrap();
    let (second, sent_bytes) = fixture.check(Some(&first));
    assert!(second.new_bytes < 600_000 && sent_bytes < 600_000, "{second:?} {sent_bytes}");
    data.insert(MIB, 7);
    fs::write(&path, &data).unwrap();
    let (third, _) = fixture.check(Some(&second));
    assert!(third.new_bytes < 1 << 20, "{third:?}");
    open(&path).set_len(1 << 19).unwrap();
    let (fourth, _) = fixture.check(Some(&third));
    assert!(fourth.index.packs.contains(&first.index.packs[0]));
    let (fifth, _) = fixture.check(Some(&fourth));
    assert!(!fifth.index.packs.contains(&first.index.packs[0]));
}

#[test]
#[allow(unsafe_code, reason = "a shared mapping has no safe interface")]
fn unchanged_files_are_skipped_but_no_write_through_a_mapping_is_missed() {
    let mut fixture = Fixture::new();
    let path = fixture.path("source/mapped");
    fs::write(&path, [0; 4096]).unwrap();
    fixture.stage();
    assert_eq!(fixture.received.entries[1].stamp, None, "the file may still change unnoticed");
    let file = open(&path);
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    let fd = std::os::fd::AsRawFd::as_raw_fd(&file);
    // SAFETY: the kernel chooses the address, and the mapping is never removed.
    let page =
        unsafe { libc::mmap(std::ptr::null_mut(), 4096, protection, libc::MAP_SHARED, fd, 0) };
    assert_ne!(page, libc::MAP_FAILED);
    fixture.source.settle_time = Duration::from_millis(20);
    let is_tmpfs =
        i128::from(rustix::fs::fstatfs(&file).unwrap().f_type) == libc::TMPFS_MAGIC.into();
    for value in 1..4 {
        // SAFETY: the page is mapped and writable.
        unsafe { page.cast::<u8>().write_volatile(value) };
        // The first entry that has a stamp again is trusted by all later scans.
        loop {
            fixture.stage();
            if is_tmpfs || fixture.received.entries[1].stamp.is_some() {
                break;
            }
        }
        assert_eq!(fs::read(fixture.path("staged/data/mapped")).unwrap()[0], value);
    }
    // A file that is skipped is not compared with its chunks either.
    fixture.received.entries[1].extents[0].id.clear();
    fixture.stage();
    assert_eq!(fixture.received.entries[1].extents[0].id.is_empty(), !is_tmpfs);
}

#[test]
fn a_missing_or_corrupt_blob_and_another_key_are_detected() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("source/secret-name"), "secret-data").unwrap();
    let snapshot = fixture.capture(None);
    for id in snapshot.index.blobs().chain([snapshot.digest]) {
        let path = fixture.path("blobs").join(id.to_string());
        let original = fs::read(&path).unwrap();
        assert!(!original.windows(6).any(|window| window == b"secret"));
        let mut corrupt = original.clone();
        corrupt[original.len() / 2] ^= 1;
        fs::write(&path, corrupt).unwrap();
        assert!(matches!(fixture.restore(&snapshot), Err(Error::Damaged(named)) if named == id));
        fs::remove_file(&path).unwrap();
        assert!(matches!(fixture.restore(&snapshot), Err(Error::Damaged(named)) if named == id));
        fs::write(&path, original).unwrap();
    }
    fs::remove_file(fixture.path("blobs").join(snapshot.index.packs[0].to_string())).unwrap();
    let (child, _) = fixture.check(Some(&snapshot));
    fixture.key = Key::new(b"another key");
    assert!(matches!(fixture.restore(&child), Err(Error::Invalid(_))));
}

#[test]
fn no_entry_reaches_outside_the_destination() {
    let fixture = Fixture::new();
    fs::write(fixture.path("source/outside"), "kept").unwrap();
    let before = list(&fixture.path("source"));
    let entry = |path: &str, mode| Entry { path: path.into(), mode, ..Entry::default() };
    let link = |path: &str, target: &str| Entry { target: target.into(), ..entry(path, 0o120_777) };
    let hard_link = |target: &str| Entry { hard_link: target.into(), ..entry("data/z", 0) };
    for (bad, change) in [
        (entry("../source/new", 0o100_644), Change::New),
        (entry("/new", 0o040_755), Change::New),
        (entry("", 0o040_755), Change::New),
        (entry("data/..", 0o040_755), Change::New),
        (entry("data/dir/new", 0o100_644), Change::New),
        (entry("data/file", 0o100_644), Change::Modified),
        (link("root", "../source"), Change::New),
        (hard_link("data/dir/outside"), Change::New),
        (hard_link("../source/outside"), Change::New),
    ] {
        let mut applier = Applier::open(&fixture.path("staged"), Box::new(|_| Ok(()))).unwrap();
        applier.entry(entry("data", 0o040_755), Change::New).unwrap();
        applier.entry(link("data/dir", "../../source"), Change::New).unwrap();
        applier.entry(link("data/file", "../../source/outside"), Change::New).unwrap();
        assert!(applier.write(0, b"data").is_err());
        assert!(applier.entry(bad.clone(), change).is_err(), "{bad:?}");
        assert_eq!(list(&fixture.path("source")), before, "{bad:?}");
    }
}

#[test]
fn a_scan_follows_no_link_in_a_tree_that_changes_and_can_be_cancelled() {
    let mut fixture = Fixture::new();
    fs::write(fixture.path("blobs/outside"), "secret").unwrap();
    let (dir, link, file) =
        ["dir", "link", "file"].map(|name| fixture.path("source").join(name)).into();
    fs::create_dir(&dir).unwrap();
    symlink("../blobs", &link).unwrap();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let exchange = rustix::fs::RenameFlags::EXCHANGE;
                rustix::fs::renameat_with(CWD, &dir, CWD, &link, exchange).unwrap();
                fs::write(&file, [1; 100_000]).unwrap();
                fs::remove_file(&file).unwrap();
            }
        });
        let scans = (0..500).map(|_| send(&fixture.source, &fixture.received, &mut |_| Ok(())));
        let scans: Vec<_> = scans.collect();
        is_done.store(true, Ordering::Relaxed);
        for scan in scans {
            let entries = scan.unwrap().manifest.entries;
            assert!(!entries.iter().any(|entry| entry.path.ends_with(b"outside")));
        }
    });
    fixture.check(None);
    fixture.source.cancel();
    let cancelled = send(&fixture.source, &fixture.received, &mut |_| Ok(()));
    assert!(matches!(cancelled, Err(Error::Cancelled)));
    assert!(
        Receiver::open(&fixture.path("staged"), Box::new(|_| Ok(()))).unwrap().finish().is_err()
    );
}

#[test]
fn the_chunks_of_a_seed_are_reused_at_any_offset_and_the_seed_is_removed() {
    let mut fixture = Fixture::new();
    let seeds = fixture.path("seeds");
    fs::create_dir(&seeds).unwrap();
    let mut data = noise("memory", 12 * MIB);
    let with_seeds = Source::new(vec![(SEED_ROOT.to_owned(), seeds.clone())]);
    let source = std::mem::replace(&mut fixture.source, with_seeds);
    // A seed that is sent again must not be copied from itself.
    for _ in 0..2 {
        data.rotate_right(MIB);
        fs::write(seeds.join("7"), &data).unwrap();
        fixture.stage();
    }
    fixture.source = source;
    data[5 * MIB] ^= 1;
    fs::write(fixture.path("source/pages"), [noise("new", 4_096), data].concat()).unwrap();
    let (_, sent_bytes) = fixture.check(None);
    assert!(sent_bytes < MIB as u64, "{sent_bytes}");
    assert!(!fixture.path("staged").join(SEED_ROOT).exists());
}

#[test]
fn only_regular_files_among_the_seeds_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let seeds = dir.path().join(SEED_ROOT);
    fs::create_dir(&seeds).unwrap();
    fs::write(dir.path().join("outside"), "other").unwrap();
    fs::write(seeds.join("file"), "seed").unwrap();
    symlink("../outside", seeds.join("link")).unwrap();
    mknodat(CWD, seeds.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let mut reader = seed::SeedReader::new(dir.path());
    let chunk = |name: &str| seed::SeedChunk { name: name.into(), offset: 1 };
    assert_eq!(reader.read(&chunk("file"), 3).unwrap(), b"eed");
    for (name, len) in
        [("../outside", 3), ("link", 3), ("fifo", 3), ("file", 4), ("file", u64::MAX)]
    {
        assert!(reader.read(&chunk(name), len).is_err(), "{name} {len}");
    }
}
