//! Tests of snapshot transfers between stores: what is preserved, how a damaged or missing copy is
//! handled, and who can find a snapshot's blobs.

use std::{
    fs,
    io::Cursor,
    os::unix::fs::{MetadataExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

use boss_proto::v1;
use futures_util::future::BoxFuture;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, mknodat, setxattr};
use tempfile::TempDir;

use super::{
    builder::{Layer, docker_archive},
    layers, name, open,
    trees::read_tree,
};
use crate::*;

/// Mock peers. A node's name is the index of its store.
struct Stores<'a>(&'a [&'a Images], v1::SendBlobCall);

impl Peers for Stores<'_> {
    fn open<'a>(
        &'a self,
        node: &'a str,
        digest: &'a str,
    ) -> BoxFuture<'a, std::io::Result<Incoming>> {
        Box::pin(async move {
            let call = v1::SendBlobCall { digest: digest.to_owned(), ..self.1.clone() };
            let store = self.0[node.parse::<usize>().unwrap()];
            let outgoing = store.open_outgoing(&call).await.map_err(std::io::Error::other)?;
            let (writer, reader) = tokio::io::duplex(16 << 20);
            // As on a network, the receiver gets what was sent before an error.
            let _ = outgoing.send(writer).await;
            Ok(Box::new(reader) as Incoming)
        })
    }
}

async fn fetch(
    destination: &Images,
    content: &v1::ImageContent,
    sources: &[&Images],
) -> Result<ImageGuard, Error> {
    let resolved = v1::ResolvedImage {
        snapshot_uid: "uid".to_owned(),
        content: Some(content.clone()),
        nodes: (0..sources.len()).map(|index| index.to_string()).collect(),
        ..Default::default()
    };
    let call = v1::SendBlobCall { snapshot_uid: "uid".to_owned(), ..Default::default() };
    destination.fetch_snapshot(&resolved, &Stores(sources, call)).await
}

/// Begins a snapshot on top of an image with these layers.
pub(super) async fn begin(images: &Images, base: &[Layer]) -> (Capture, Origin) {
    let imported = images.import(Cursor::new(docker_archive("app:1", base)), &[]).await.unwrap();
    let origin = Origin {
        snapshot_uid: "uid".to_owned(),
        provider: "test".to_owned(),
        image_name: "app:1".to_owned(),
        image: imported[0].digest.clone(),
        container: v1::Container::default(),
        start_time_variables: Vec::new(),
    };
    (images.begin_capture(0, None).await.unwrap(), origin)
}

/// Creates a store with a snapshot of `upper`.
async fn store_with(dir: &Path, upper: &Path, base: &[Layer]) -> (Images, v1::ImageContent) {
    let images = open(&dir.join("first"));
    let (mut capture, origin) = begin(&images, base).await;
    capture.add_layer(upper, None).await.unwrap();
    let content = capture.complete(origin).await.unwrap();
    (images, content)
}

fn upper_with_file() -> (TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let upper = dir.path().join("upper");
    fs::create_dir(&upper).unwrap();
    fs::write(upper.join("file"), "secret").unwrap();
    (dir, upper)
}

#[tokio::test]
async fn a_transfer_preserves_an_overlayfs_upper_directory() {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("writing overlayfs attributes requires root");
    }
    let (dir, upper) = upper_with_file();
    let deep = upper.join("d".repeat(200)).join("line\nbreak");
    fs::create_dir_all(&deep).unwrap();
    fs::write(deep.join("empty"), "").unwrap();
    fs::hard_link(deep.join("empty"), upper.join("same")).unwrap();
    symlink("/".repeat(300), upper.join("link")).unwrap();
    std::os::unix::fs::chown(upper.join("file"), Some(3_000_000), Some(7)).unwrap();
    mknodat(CWD, upper.join("gone"), FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    setxattr(&deep, "trusted.overlay.opaque", b"y", XattrFlags::empty()).unwrap();
    setxattr(upper.join("file"), "user.note", b"a\n\0b", XattrFlags::empty()).unwrap();
    // Two layers have no archive: one with a replaced entry, and the one derived for the link.
    let with_duplicate = Layer::new().file("a", b"old", 0o644).file("a", b"new!", 0o644);
    let base = [with_duplicate, Layer::new().hard_link("b", "a")];
    let (first, content) = store_with(dir.path(), &upper, &base).await;

    let second = open(&dir.path().join("second"));
    drop(fetch(&second, &content, &[&first]).await.unwrap());
    let third = open(&dir.path().join("third"));
    let guard = fetch(&third, &content, &[&second]).await.unwrap();
    let mut actual = read_tree(guard.layers.last().unwrap());
    let mut expected_tree = read_tree(&upper);
    // A whiteout has no time of its own.
    let whiteouts = [actual.remove(Path::new("gone")), expected_tree.remove(Path::new("gone"))];
    assert!(whiteouts.iter().all(Option::is_some));
    assert_eq!(actual, expected_tree);
    let [copied, original] =
        [guard.layers.last().unwrap(), &upper].map(|root| root.join("file").metadata().unwrap());
    assert_eq!(copied.mtime_nsec(), original.mtime_nsec());
    assert_eq!(fs::read(guard.layers[0].join("a")).unwrap(), b"new!");
    assert_eq!(fs::read(guard.layers[2].join("b")).unwrap(), b"new!");
}

#[tokio::test]
async fn owners_and_capabilities_are_those_inside_the_user_namespace() {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("changing file owners requires root");
    }
    const FIRST_HOST_UID: u32 = 0x4000_0000;
    let (dir, upper) = upper_with_file();
    std::os::unix::fs::chown(upper.join("file"), Some(FIRST_HOST_UID + 5), Some(9)).unwrap();
    let mut capability = vec![1_u8, 0, 0, 3, 0, 4];
    capability.resize(20, 0);
    capability.extend(FIRST_HOST_UID.to_le_bytes());
    setxattr(upper.join("file"), "security.capability", &capability, XattrFlags::empty()).unwrap();
    let images = open(&dir.path().join("store"));
    let (mut capture, origin) = begin(&images, &layers()).await;
    capture.add_layer(&upper, Some(FIRST_HOST_UID)).await.unwrap();
    capture.complete(origin).await.unwrap();
    let file = images.snapshot("uid").unwrap().0.layers[2].join("file");
    assert_eq!(
        file.metadata().map(|metadata| (metadata.uid(), metadata.gid())).unwrap(),
        (5, 65_534)
    );
    let mut value = [0_u8; 64];
    let length = rustix::fs::getxattr(&file, "security.capability", &mut value[..]).unwrap();
    assert_eq!((length, &value[..6]), (20, &[1, 0, 0, 2, 0, 4][..]));
}

#[tokio::test]
async fn a_damaged_copy_is_rejected_by_both_ends_and_replaced_from_another_node() {
    let (dir, upper) = upper_with_file();
    let (first, content) = store_with(dir.path(), &upper, &layers()).await;
    let [second, third] = ["second", "third"].map(|name| open(&dir.path().join(name)));
    drop(fetch(&second, &content, &[&first]).await.unwrap());
    fs::write(first.snapshot("uid").unwrap().0.layers[2].join("file"), "rotten").unwrap();

    let error = fetch(&third, &content, &[&first]).await.unwrap_err().to_string();
    assert!(error.contains("damaged") && error.contains("take a new snapshot"), "{error}");
    assert!(first.intact_snapshot_uids().await.unwrap().is_empty());
    for (destination, sources) in [(&third, &[&first, &second][..]), (&first, &[&third][..])] {
        let guard = fetch(destination, &content, sources).await.unwrap();
        assert_eq!(fs::read(guard.layers[2].join("file")).unwrap(), b"secret");
    }
}

#[tokio::test]
async fn layers_that_outlive_their_snapshot_are_collected() {
    let (dir, upper) = upper_with_file();
    let (source, mut content) = store_with(dir.path(), &upper, &layers()).await;
    let replica = open(&dir.path().join("second"));
    // A transfer fails after its first blobs, and the snapshot is deleted while one is being sent.
    let digest = content.layers[2].digest.clone();
    content.layers.push(v1::StoredBlob {
        digest: digest::compute(b"missing").to_string(),
        ..content.layers[2].clone()
    });
    fetch(&replica, &content, &[&source]).await.unwrap_err();
    let call = v1::SendBlobCall { snapshot_uid: "uid".to_owned(), digest, ..Default::default() };
    let outgoing = source.open_outgoing(&call).await.unwrap();
    let review = v1::SnapshotReview { deleted: vec!["uid".to_owned()], ..Default::default() };
    source.remove_snapshots(review).await.unwrap();
    drop(outgoing);
    let counts = || [&source, &replica].map(|store| store.layers().names().len());
    assert_eq!(counts(), [3, 3]);

    tokio::time::pause();
    source.start_gc(None);
    replica.start_gc(None);
    // The collection runs on threads, which the paused clock does not wait for.
    let deadline = source.clock().monotonic() + Duration::from_secs(30);
    while counts() != [2, 0] {
        assert!(source.clock().monotonic() < deadline, "{:?} layers are left", counts());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(source.list()[0].layers.iter().all(|layer| layer.exists()));
}

#[tokio::test]
async fn snapshot_blobs_are_hidden_from_images_and_removed_only_with_the_snapshot() {
    let (dir, upper) = upper_with_file();
    let (images, content) = store_with(dir.path(), &upper, &layers()).await;
    let layer: Digest = content.layers[2].digest.parse().unwrap();
    // This is how pulls and imports check whether they already have a layer.
    assert_eq!(images.layers().size_bytes(&layer), None);
    let call = v1::SendBlobCall {
        image: "app:1".to_owned(),
        digest: layer.to_string(),
        ..Default::default()
    };
    assert!(images.open_outgoing(&call).await.is_err());
    assert!(images.remove(&content.digest).await.is_err());
    images.prune().await.unwrap();
    assert!(images.list().is_empty() && !images.has(&name("app:1")));

    let images = open(&dir.path().join("first"));
    let review = |deleted: &[&str]| v1::SnapshotReview {
        deleted: deleted.iter().map(|uid| (*uid).to_owned()).collect(),
        unassigned: vec!["uid".to_owned()],
        ..Default::default()
    };
    images.remove_snapshots(review(&[])).await.unwrap();
    let (guard, _) = images.snapshot("uid").expect("a recently used snapshot is kept");
    images.remove_snapshots(review(&["uid"])).await.unwrap();
    assert!(guard.layers.iter().all(|layer| layer.exists()));
    drop(guard);
    images.remove_snapshots(review(&["uid"])).await.unwrap();
    assert_eq!(fs::read_dir(dir.path().join("first/layers")).unwrap().count(), 0);
}

#[tokio::test]
async fn files_keep_their_holes_and_are_rejected_on_another_cpu_or_version() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| open(&dir.path().join(name)));
    let (mut capture, origin) = begin(&first, &layers()).await;
    fs::File::create(capture.file("memory")).unwrap().set_len(8 << 20).unwrap();
    capture.set_requirements("7.2", vec!["avx2".to_owned()]);
    let content = capture.complete(origin).await.unwrap();
    assert_eq!(boss_proto::snapshots::own_bytes(&content), 8 << 20);

    let guard = fetch(&second, &content, &[&first]).await.unwrap();
    let saved = guard.saved.as_ref().unwrap();
    let memory = saved.files["memory"].path.metadata().unwrap();
    assert_eq!((guard.layers.len(), memory.len(), memory.blocks()), (2, 8 << 20, 0));
    let avx2 = ["avx2".to_owned()];
    saved.check("7.2", &avx2).unwrap();
    let other = v1::ImageContent { architecture: "s390x".to_owned(), ..content };
    for (error, expected) in [
        (saved.check("8.0", &avx2), "has 8.0"),
        (saved.check("7.2", &[]), "(avx2)"),
        (check_architecture(&other), "s390x"),
    ] {
        let message = error.unwrap_err().to_string();
        assert!(message.contains(expected) && message.contains("nodeSelector"), "{message}");
    }
}

#[tokio::test]
async fn a_reserved_file_name_is_rejected_with_its_path() {
    let (dir, upper) = upper_with_file();
    fs::write(upper.join(".wh.file"), "").unwrap();
    let images = open(&dir.path().join("store"));
    let error = begin(&images, &layers()).await.0.add_layer(&upper, None).await.unwrap_err();
    assert!(error.to_string().contains("\"/.wh.file\": images reserve"), "{error}");
    assert_eq!(fs::read_dir(dir.path().join("store/new")).unwrap().count(), 0);
}

/// As `setfacl -m u:1000:rwx` writes it.
fn acl() -> Vec<u8> {
    let entries: [(u16, u16, u32); 5] =
        [(1, 7, u32::MAX), (2, 7, 1_000), (4, 5, u32::MAX), (16, 7, u32::MAX), (32, 5, u32::MAX)];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend([tag.to_le_bytes(), permissions.to_le_bytes()].concat());
        acl.extend(id.to_le_bytes());
    }
    acl
}

#[tokio::test]
async fn a_transfer_preserves_acls_xattrs_and_mtimes() {
    if !rustix::process::geteuid().is_root() {
        return boss_base::skip::missing("setting xattrs on symbolic links requires root");
    }
    let (dir, upper) = upper_with_file();
    let project = upper.join("project");
    fs::create_dir_all(project.join("older")).unwrap();
    fs::write(project.join("older/key"), "secret").unwrap();
    mknodat(CWD, project.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    symlink("older", project.join("link")).unwrap();
    for (path, name, value) in [
        (project.clone(), "system.posix_acl_default", acl()),
        (project.join("pipe"), "system.posix_acl_access", acl()),
        (project.join("link"), "trusted.note", b"of the link".to_vec()),
    ] {
        rustix::fs::lsetxattr(path, name, &value, XattrFlags::empty()).unwrap();
    }
    fs::write(project.join("newer"), "inherits").unwrap();
    let before_1970 = std::time::UNIX_EPOCH - std::time::Duration::from_millis(250);
    fs::File::open(upper.join("file")).unwrap().set_modified(before_1970).unwrap();
    let (first, content) = store_with(dir.path(), &upper, &layers()).await;

    let second = open(&dir.path().join("second"));
    let guard = fetch(&second, &content, &[&first]).await.unwrap();
    let copy = guard.layers.last().unwrap();
    assert_eq!(read_tree(copy), read_tree(&upper));
    assert_eq!(copy.join("file").metadata().unwrap().modified().unwrap(), before_1970);
}

#[tokio::test]
async fn a_sparse_file_keeps_its_holes_in_a_snapshot_in_a_transfer_and_for_gnu_tar() {
    use std::os::unix::fs::FileExt;
    const LENGTH: u64 = 1 << 40;
    const OFFSETS: [u64; 3] = [0, 1 << 20, 1 << 39];
    let (dir, upper) = upper_with_file();
    let name = "n".repeat(150);
    let file = fs::File::create(upper.join(&name)).unwrap();
    for offset in OFFSETS {
        file.write_all_at(&(offset + 1).to_le_bytes(), offset).unwrap();
    }
    file.set_len(LENGTH).unwrap();
    fs::File::create(upper.join("only-holes")).unwrap().set_len(LENGTH).unwrap();
    let (first, content) = store_with(dir.path(), &upper, &layers()).await;
    assert!(boss_proto::snapshots::own_bytes(&content) < 1 << 20);
    let second = open(&dir.path().join("second"));
    drop(fetch(&second, &content, &[&first]).await.unwrap());
    let third = open(&dir.path().join("third"));
    let guard = fetch(&third, &content, &[&second]).await.unwrap();

    let archive = dir.path().join("layer.tar");
    let mut packed = crate::pack::Pack::open(&upper, crate::pack::Owners::Host).unwrap();
    std::io::copy(&mut packed, &mut fs::File::create(&archive).unwrap()).unwrap();
    let mut tar = std::process::Command::new("tar");
    assert!(tar.arg("-xf").arg(archive).current_dir(dir.path()).status().unwrap().success());
    for root in [guard.layers.last().unwrap().as_path(), dir.path()] {
        for name in [name.as_str(), "only-holes"] {
            let metadata = root.join(name).metadata().unwrap();
            assert!(metadata.len() == LENGTH && metadata.blocks() < 2_048, "{metadata:?}");
        }
        for offset in OFFSETS {
            let mut data = [0; 8];
            fs::File::open(root.join(&name)).unwrap().read_exact_at(&mut data, offset).unwrap();
            assert_eq!(u64::from_le_bytes(data), offset + 1);
        }
    }
    let error = third.reserve_for_holes(&guard.digest).await.unwrap_err();
    assert!(error.to_string().contains("sparse files"), "{error}");
}

#[tokio::test]
async fn a_cancelled_snapshot_is_not_stored() {
    let (dir, upper) = upper_with_file();
    let images = open(&dir.path().join("store"));
    let (mut capture, origin) = begin(&images, &layers()).await;
    capture.cancellation().cancel();
    let error = capture.add_layer(&upper, None).await.unwrap_err();
    assert!(error.to_string().contains("cancelled"), "{error}");
    assert!(capture.complete(origin).await.is_err() && images.snapshot("uid").is_none());
}
