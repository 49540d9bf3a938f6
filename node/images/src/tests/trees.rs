//! Tests that a tree of real Debian packages unpacks exactly as with umoci: each file's type, mode,
//! owner, time, contents, links and extended attributes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ffi::CString,
    fs,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileTypeExt, MetadataExt},
    },
    path::{Path, PathBuf},
    process::Command,
};

use rustix::{
    fs::{lgetxattr, llistxattr},
    mount::{MountFlags, MountPropagationFlags, mount, mount_change},
};

use super::{
    builder::{Layer, oci_files},
    open,
};
use crate::Image;

/// Packages with setuid programs, hard links and symbolic links of every kind.
const PACKAGES: [&str; 9] = [
    "base-files",
    "base-passwd",
    "bash",
    "coreutils",
    "libc-bin",
    "login",
    "passwd",
    "perl-base",
    "util-linux",
];

/// The observable properties of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileState {
    mode: u32,
    owner: (u32, u32),
    modified: i64,
    device: u64,
    contents: Vec<u8>,
    /// The first path with the same inode.
    first_link: PathBuf,
    xattrs: BTreeMap<String, Vec<u8>>,
}

#[tokio::test]
async fn debian_packages_unpack_as_with_umoci() {
    let is_installed = |tool: &str| Command::new(tool).arg("--version").output().is_ok();
    if !rustix::process::geteuid().is_root()
        || !is_installed("umoci")
        || !is_installed("dpkg-query")
    {
        return boss_base::skip::missing("requires root, Debian and umoci (run `make deps`)");
    }
    let dir = tempfile::tempdir().unwrap();
    let layout = dir.path().join("layout");
    for (name, contents) in oci_files("tree:1", &[packages_layer(dir.path()), edits_layer()]) {
        let path = layout.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }
    let bundle = dir.path().join("bundle");
    let image = format!("{}:tree:1", layout.display());
    let unpacked = Command::new("umoci").args(["unpack", "--image", &image]).arg(&bundle).output();
    let unpacked = unpacked.unwrap();
    assert!(unpacked.status.success(), "{}", String::from_utf8_lossy(&unpacked.stderr));

    let images = open(&dir.path().join("images"));
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_dir_all("", &layout).unwrap();
    let archive = std::io::Cursor::new(archive.into_inner().unwrap());
    let imported = images.import(archive, &[]).await.unwrap();
    let actual = read_merged_tree(imported[0].clone(), dir.path().join("merged"));
    let expected = read_tree(&bundle.join("rootfs"));
    let names = |tree: &BTreeMap<PathBuf, FileState>| tree.keys().cloned().collect::<BTreeSet<_>>();
    assert_eq!(names(&actual), names(&expected));
    assert!(actual.len() > 1_000);
    let mismatch = actual.iter().find(|(path, state)| expected[*path] != **state);
    if let Some((path, state)) = mismatch {
        panic!("{}: {state:?} instead of {:?}", path.display(), expected[path]);
    }
}

/// Builds a layer from the packages' files on this machine.
fn packages_layer(dir: &Path) -> Layer {
    let listed = Command::new("dpkg-query").arg("--listfiles").args(PACKAGES).output().unwrap();
    let resolve = |line: &str| {
        let path = Path::new(line);
        // Resolve symbolic links in the parent: /bin now points to /usr/bin.
        let parent = path.parent()?.canonicalize().ok()?;
        let path = parent.join(path.file_name()?);
        path.symlink_metadata().ok()?;
        Some(path.strip_prefix("/").ok()?.to_str()?.to_owned())
    };
    let paths: BTreeSet<_> =
        String::from_utf8(listed.stdout).unwrap().lines().filter_map(resolve).collect();
    let list = dir.join("list");
    fs::write(&list, paths.into_iter().collect::<Vec<_>>().join("\n")).unwrap();
    let tar = Command::new("tar")
        .args(["--create", "--directory=/", "--no-recursion", "--xattrs", "--format=posix"])
        .arg(format!("--files-from={}", list.display()))
        .output()
        .unwrap();
    // 1 means that a file has changed meanwhile, as /tmp and /sys do. Both sides unpack the same archive.
    assert!(matches!(tar.status.code(), Some(0 | 1)), "{}", String::from_utf8_lossy(&tar.stderr));
    Layer::from_tar(tar.stdout)
}

/// Builds a layer that modifies the one below.
fn edits_layer() -> Layer {
    Layer::new()
        // Directories without an entry would get their creation time.
        .directory("usr", 0o755)
        .directory("usr/bin", 0o755)
        .directory("srv", 0o755)
        .directory("etc", 0o755)
        .file("usr/bin/.wh.tac", b"", 0)
        .directory("etc/skel", 0o750)
        .file("etc/skel/.wh..wh..opq", b"", 0)
        .file("etc/skel/new", b"new", 0o4711)
        .hard_link("etc/skel/again", "etc/skel/new")
        // cap_net_bind_service, effective and permitted.
        .xattr("security.capability", &[1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
        .file("usr/bin/serve", b"serve", 0o755)
        .xattr("user.note", b"of ours")
        .file("srv/note", b"", 0o600)
        .link("srv/nowhere", "/no/where")
}

/// Reads the tree as a container sees it. The overlay is mounted in one thread's mount namespace,
/// which disappears with the thread.
fn read_merged_tree(image: Image, mount_point: PathBuf) -> BTreeMap<PathBuf, FileState> {
    let read = move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        fs::create_dir_all(&mount_point).unwrap();
        let layers = image.layers.iter().rev().map(|layer| layer.display().to_string());
        let options = format!("lowerdir={}", layers.collect::<Vec<_>>().join(":"));
        let options = CString::new(options).unwrap();
        mount("overlay", &mount_point, "overlay", MountFlags::RDONLY, options.as_c_str()).unwrap();
        read_tree(&mount_point)
    };
    std::thread::spawn(read).join().unwrap()
}

pub(super) fn read_tree(root: &Path) -> BTreeMap<PathBuf, FileState> {
    let mut files = BTreeMap::new();
    let mut first_paths = HashMap::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        let mut names: Vec<_> = fs::read_dir(root.join(&dir))
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        names.sort();
        for name in names {
            let path = dir.join(name);
            let (full_path, state) = describe(root, &path, &mut first_paths);
            if full_path.is_dir() && !full_path.is_symlink() {
                pending.push(path.clone());
            }
            files.insert(path, state);
        }
    }
    files
}

fn describe(
    root: &Path,
    path: &Path,
    first_paths: &mut HashMap<(u64, u64), PathBuf>,
) -> (PathBuf, FileState) {
    let full_path = root.join(path);
    let metadata = full_path.symlink_metadata().unwrap();
    let kind = metadata.file_type();
    let contents = if kind.is_symlink() {
        fs::read_link(&full_path).unwrap().as_os_str().as_bytes().to_vec()
    } else if kind.is_file() {
        fs::read(&full_path).unwrap()
    } else {
        Vec::new()
    };
    let is_device = kind.is_char_device() || kind.is_block_device();
    let first_link = if metadata.is_dir() {
        path.to_owned()
    } else {
        let inode = (metadata.dev(), metadata.ino());
        first_paths.entry(inode).or_insert_with(|| path.to_owned()).clone()
    };
    let state = FileState {
        mode: metadata.mode(),
        owner: (metadata.uid(), metadata.gid()),
        modified: metadata.mtime(),
        device: if is_device { metadata.rdev() } else { 0 },
        contents,
        first_link,
        xattrs: xattrs(&full_path),
    };
    (full_path, state)
}

fn xattrs(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut names = vec![0; 4_096];
    let length = llistxattr(path, &mut names[..]).unwrap();
    let names = String::from_utf8(names[..length].to_vec()).unwrap();
    let names = names.split_terminator('\0');
    let read = |name: &str| {
        let mut value = vec![0; 4_096];
        let length = lgetxattr(path, name, &mut value[..]).unwrap();
        (name.to_owned(), value[..length].to_vec())
    };
    names.map(read).collect()
}
