//! Tests of layouts and the cache. The kernel judges the EROFS format; the system tests run the server.

use std::{
    collections::{HashMap, HashSet},
    fs::{self, File},
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use boss_chunks::{Entry, Extent, Key, Xattr};
use libc::{S_IFCHR, S_IFDIR, S_IFLNK, S_IFREG};
use proptest::{collection::vec, prelude::*};
use tempfile::TempDir;

use crate::{Cache, Device, Retention, Tree, erofs::Options, kernel, tree::OPAQUE};

const CHUNK_BYTES: usize = 3_000;

/// Like struct update syntax, which private fields rule out.
macro_rules! with {
    ($base:expr, $($field:ident = $value:expr),+) => {{
        let mut updated = $base;
        $(updated.$field = $value;)+
        updated
    }};
}

struct Fixture {
    dir: TempDir,
    cache: Cache,
    key: Key,
    options: Options,
    chunks: HashMap<[u8; 32], Vec<u8>>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::new(dir.path());
        cache.invalidate().unwrap();
        Self {
            dir,
            cache,
            key: Key::for_images(&[]),
            options: Options::default(),
            chunks: HashMap::new(),
        }
    }

    /// A chunk of zeros becomes a hole.
    fn file(&mut self, path: &str, content: &[u8]) -> Entry {
        let mut file = with!(entry(path, S_IFREG), size = content.len() as u64);
        for (offset, data) in (0..).step_by(CHUNK_BYTES).zip(content.chunks(CHUNK_BYTES)) {
            let id = self.key.chunk_id(data);
            self.chunks.insert(id, data.to_vec());
            let extent =
                with!(Extent::default(), offset = offset, len = data.len() as u32, id = id.into());
            file.extents.extend(data.iter().any(|byte| *byte != 0).then_some(extent));
        }
        file
    }

    fn device(&self, tree: &Tree<'_>) -> Arc<Device> {
        Arc::new(
            Device::create(&self.dir.path().join("device"), tree, &[1; 32], self.options).unwrap(),
        )
    }

    fn with_file(&mut self, content: &[u8]) -> Arc<Device> {
        let entries = [entry("r", S_IFDIR), self.file("r/file", content)];
        self.device(&Tree::new(&entries, "r").unwrap())
    }

    /// Returns the number of chunks that were missing.
    fn fetch(&self, device: &Device, chunks: impl IntoIterator<Item = usize>) -> usize {
        let missing = self.cache.missing(device, &Vec::from_iter(chunks), &self.key);
        let data: Vec<_> =
            missing.iter().map(|at| self.chunks[&device.chunk(*at).hash].clone()).collect();
        self.cache.store(device, &missing, &data).unwrap();
        missing.len()
    }

    /// Returns `None` on a machine that cannot mount.
    fn mount(&self, tree: &Tree<'_>) -> Option<PathBuf> {
        crate::check_support(&self.dir.path().join("probe")).ok()?;
        let device = self.device(tree);
        self.fetch(&device, 0..device.chunk_count());
        let mut bytes = vec![0; device.capacity() as usize];
        self.cache.read_device(&device, 0, &mut bytes).unwrap();
        let (image, root) = (self.dir.path().join("image"), self.dir.path().join("root"));
        fs::write(&image, bytes).unwrap();
        kernel::mount_erofs(&File::open(image).unwrap(), 0..0, &root).unwrap();
        Some(root)
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        kernel::unmount(&self.dir.path().join("root"));
    }
}

fn entry(path: &str, file_type: u32) -> Entry {
    with!(Entry::default(), path = path.into(), mode = file_type | 0o755)
}

fn xattr(name: &[u8], value: &[u8]) -> Xattr {
    Xattr { name: name.into(), value: value.into() }
}

fn names(dir: &Path) -> Vec<String> {
    fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect()
}

#[test]
#[expect(unsafe_code, reason = "unshare is unsafe because it can unshare the descriptor table")]
fn an_image_is_mounted_although_dev_lacks_its_loop_device() {
    use rustix::{
        fs::{CWD, FileType, Mode, mknodat},
        mount::{MountFlags, MountPropagationFlags, mount_change},
        thread::{UnshareFlags, unshare_unsafe},
    };
    let dir = tempfile::tempdir().unwrap();
    let scratch = dir.path().join("probe");
    if let Err(reason) = crate::check_support(&scratch) {
        return boss_base::skip::missing(&reason);
    }
    let in_container = move || {
        let control = fs::metadata("/dev/loop-control").unwrap().rdev();
        // SAFETY: the descriptor table is not unshared.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }.unwrap();
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        kernel::mount("tmpfs", Path::new("/dev"), "tmpfs", MountFlags::empty(), "").unwrap();
        mknodat(CWD, "/dev/loop-control", FileType::CharacterDevice, Mode::RUSR, control).unwrap();
        kernel::probe_erofs(&scratch)
    };
    std::thread::spawn(in_container).join().unwrap().unwrap();
    assert_eq!(names(dir.path()), [""; 0]);
}

#[test]
fn the_kernel_reads_every_attribute_except_a_redirect_of_the_image() {
    let mut fixture = Fixture::new();
    let xattrs =
        vec![xattr(b"trusted.overlay.redirect", b"/other"), xattr(b"user.long", &[7; 5_000])];
    let file = fixture.file("r/file", &[9; 10_000]);
    let mut entries = vec![
        entry("r", S_IFDIR),
        with!(
            file,
            uid = 70_000,
            gid = 8,
            mode = S_IFREG | 0o4711,
            mtime_seconds = -5,
            mtime_nanos = 6,
            xattrs = xattrs
        ),
        with!(Entry::default(), path = "r/hard".into(), hard_link = "r/file".into()),
        with!(entry("r/device", S_IFCHR), device = rustix::fs::makedev(300, 70_000)),
        entry("r/many", S_IFDIR),
    ];
    // These names sort before `.`, and fill many blocks.
    let link = |len: usize| format!("many/+{len:0width$}", width = len % 250);
    let lengths = (1..4_096).step_by(2);
    entries.extend(
        lengths.clone().map(|len| {
            with!(entry(&format!("r/{}", link(len)), S_IFLNK), target = vec![b'x'; len])
        }),
    );
    let Some(root) = fixture.mount(&Tree::new(&entries, "r").unwrap()) else { return };

    let hard = root.join("hard");
    let file = hard.metadata().unwrap();
    assert_eq!(
        (file.uid(), file.gid(), file.mode(), file.nlink()),
        (70_000, 8, S_IFREG | 0o4711, 2)
    );
    assert_eq!((file.mtime(), file.mtime_nsec()), (-5, 6));
    assert_eq!(fs::read(&hard).unwrap(), [9; 10_000]);
    let mut buffer = [0; 5_000];
    let len = rustix::fs::listxattr(&hard, &mut buffer[..]).unwrap();
    assert_eq!(&buffer[..len], b"user.long\0");
    rustix::fs::getxattr(&hard, "user.long", &mut buffer[..]).unwrap();
    assert_eq!(buffer, [7; 5_000]);
    assert_eq!(root.join("device").metadata().unwrap().rdev(), entries[3].device);
    assert_eq!(root.metadata().unwrap().nlink(), 3);
    assert_eq!(names(&root.join("many")).len(), lengths.len());
    for len in lengths {
        assert_eq!(root.join(link(len)).read_link().unwrap().as_os_str().len(), len);
    }
}

#[test]
fn spaced_inode_numbers_are_distinct_as_doubles_with_the_highest_bit_set() {
    let mut fixture = Fixture::new();
    fixture.options.spaced_inodes = true;
    let mut entries = vec![entry("r", S_IFDIR), entry("r/dir", S_IFDIR)];
    let name = |number: u8| format!("dir/{number:0100}");
    entries.extend((1..60).map(|number| fixture.file(&format!("r/{}", name(number)), &[number])));
    entries[2].xattrs = vec![xattr(b"user.long", &[7; 5_000])];
    let Some(root) = fixture.mount(&Tree::new(&entries, "r").unwrap()) else { return };

    let paths = (1..60).map(name).chain(["", "dir"].map(String::from));
    let as_double = |path| ((root.join(path).metadata().unwrap().ino() | 1 << 63) as f64).to_bits();
    assert_eq!(paths.map(as_double).collect::<HashSet<_>>().len(), entries.len());
    for number in 1..60 {
        assert_eq!(fs::read(root.join(name(number))).unwrap(), [number]);
    }
    let mut buffer = [0; 5_000];
    rustix::fs::getxattr(root.join(name(1)), "user.long", &mut buffer[..]).unwrap();
    assert_eq!(buffer, [7; 5_000]);
}

#[test]
fn inodes_are_spaced_beyond_32_bits_only_for_kernels_with_redirects() {
    let entries = [entry("r", S_IFDIR), with!(entry("r/large", S_IFREG), size = 128 << 30)];
    let tree = Tree::new(&entries, "r").unwrap();
    for redirects in [false, true] {
        let options = Options { redirects, spaced_inodes: true };
        let layout = crate::erofs::layout(&tree, &[0; 32], options).unwrap();
        assert_eq!(crate::erofs::mapped_bytes(&layout.metadata) > 0, redirects);
    }
}

#[test]
fn merged_layers_apply_whiteouts_and_opaque_directories() {
    let mut fixture = Fixture::new();
    let mut lower =
        Vec::from(["r", "r/kept", "r/opaque", "r/replaced"].map(|path| entry(path, S_IFDIR)));
    lower.extend(
        ["r/kept/a", "r/kept/b", "r/opaque/a", "r/replaced/a"]
            .map(|path| fixture.file(path, b"old")),
    );
    let upper = [
        entry("r", S_IFDIR),
        entry("r/kept", S_IFDIR),
        entry("r/kept/a", S_IFCHR),
        with!(entry("r/opaque", S_IFDIR), xattrs = vec![xattr(OPAQUE, b"y")]),
        fixture.file("r/opaque/c", b"new"),
        fixture.file("r/replaced", b"new"),
    ];
    let Some(root) = fixture.mount(&Tree::merged(&[&lower, &upper], "r").unwrap()) else { return };
    assert_eq!([names(&root.join("kept")), names(&root.join("opaque"))], [["b"], ["c"]]);
    assert_eq!(fs::read(root.join("kept/b")).unwrap(), b"old");
    assert_eq!(fs::read(root.join("replaced")).unwrap(), b"new");
}

#[test]
fn a_seek_finds_the_data_and_the_holes_of_a_file_that_is_not_cached() {
    let parts = [0, 1, 1, 0, 1, 0].map(|byte| [byte; CHUNK_BYTES]);
    let device = Fixture::new().with_file(&parts.concat());
    let object = device.objects_from(0).next().unwrap();
    let seek =
        |is_data| [0, 3_001, 9_000, 12_000, 17_999].map(|at| device.seek(&object, at, is_data));
    assert_eq!(seek(true), [Some(3_000), Some(3_001), Some(12_000), Some(12_000), None]);
    assert_eq!(seek(false), [0, 9_000, 9_000, 15_000, 17_999].map(Some));
}

#[test]
fn an_index_that_describes_no_tree_is_refused() {
    for bad in [
        entry("r/..", S_IFDIR),
        entry("r/missing/file", S_IFREG),
        entry("r/unknown", 0),
        with!(entry("r/cycle", 0), hard_link = "r".into()),
        with!(Fixture::new().file("r/short", b"content"), size = 1),
        with!(entry("r/huge", S_IFREG), size = u64::MAX),
    ] {
        let entries = [entry("r", S_IFDIR), bad];
        let layout = Tree::new(&entries, "r")
            .and_then(|tree| crate::erofs::layout(&tree, &[0; 32], Options::default()));
        assert!(layout.is_err(), "{:?}", entries[1]);
    }
}

#[test]
fn content_that_a_power_cut_has_damaged_is_fetched_again() {
    let mut fixture = Fixture::new();
    let [intact, damaged] = [1, 2].map(|byte| fixture.with_file(&[byte; 2 * CHUNK_BYTES]));
    assert_eq!([fixture.fetch(&intact, 0..2), fixture.fetch(&damaged, 0..2)], [2, 2]);
    let path = fixture.cache.dir().join(damaged.object_of(0).id.to_string());
    File::options().write(true).open(&path).unwrap().write_all_at(&[0], 5_000).unwrap();
    fixture.cache.invalidate().unwrap();
    assert!(!path.exists());
    assert_eq!([fixture.fetch(&intact, 0..2), fixture.fetch(&damaged, 0..2)], [0, 2]);
}

#[test]
fn eviction_begins_with_idle_content_and_spares_what_a_pinned_layer_shares() {
    let mut fixture = Fixture::new();
    let retentions = [
        (1, Retention::Pinned),
        (2, Retention::InUse),
        (3, Retention::Idle(9)),
        (1, Retention::Idle(1)),
    ];
    let devices =
        retentions.map(|(byte, retention)| (fixture.with_file(&[byte; CHUNK_BYTES]), retention));
    let refill = || devices.each_ref().map(|(device, _)| fixture.fetch(device, [0]));
    assert_eq!(refill(), [1, 1, 1, 0]);
    fixture.cache.evict(fixture.cache.bytes() - 1, &devices, Retention::Pinned);
    assert_eq!(refill(), [0, 0, 1, 0]);
    fixture.cache.evict(0, &devices, Retention::Pinned);
    assert_eq!(refill(), [0, 1, 1, 0]);
}

#[test]
fn an_overlay_does_not_keep_the_space_of_an_evicted_file() {
    let fixture = Fixture::new();
    let root = fixture.dir.path().join("root");
    let flags = rustix::mount::MountFlags::empty();
    if kernel::mount("tmpfs", &root, "tmpfs", flags, "").is_err() {
        return;
    }
    ["a", "b"].iter().for_each(|dir| fs::create_dir(root.join(dir)).unwrap());
    let free = || rustix::fs::statvfs(&root).unwrap().f_bfree;
    let before = free();
    fs::write(root.join("a/file"), "content").unwrap();
    let options = format!("lowerdir={0}/a:{0}/b", root.display());
    kernel::mount("overlay", &root.join("merged"), "overlay", flags, &options).unwrap();
    fs::read(root.join("merged/file")).unwrap();
    fs::remove_file(root.join("a/file")).unwrap();
    assert!(free() < before);
    kernel::release_closed_files(root.to_str().unwrap());
    assert_eq!(free(), before);
}

proptest! {
    #[test]
    fn a_read_returns_the_content_or_a_miss_whatever_is_cached(
        fills in vec(0..4_u8, 1..12),
        steps in vec((0..8, any::<usize>(), 1..9_000_usize), 1..30),
    ) {
        let content: Vec<u8> = fills.iter().flat_map(|fill| [*fill; CHUNK_BYTES]).collect();
        let mut fixture = Fixture::new();
        let device = fixture.with_file(&content);
        for (action, offset, len) in steps {
            match action {
                0 => drop(fixture.cache.evict(0, &[], Retention::Pinned)),
                1 => fixture.cache.invalidate().unwrap(),
                _ => {}
            }
            let offset = offset % content.len();
            let mut buffer = vec![0; len.min(content.len() - offset)];
            let address = (device.metadata().len() + offset) as u64;
            if let Err((id, bytes)) = fixture.cache.read_device(&device, address, &mut buffer) {
                fixture.fetch(&device, device.chunks_of(id, &bytes).unwrap());
                fixture.cache.read_device(&device, address, &mut buffer).unwrap();
            }
            prop_assert!(content[offset..].starts_with(&buffer));
        }
    }
}
