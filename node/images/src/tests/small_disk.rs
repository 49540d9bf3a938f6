//! Tests on a nearly full disk: no partial data is left, and unused images are collected in time.

use std::{fs, path::Path, process::Command, time::Duration};

use boss_base::clock::testing::ManualClock;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    builder::{Layer, blobs, docker_archive, oci_archive},
    layers,
    registry_server::{Behaviour, RegistryServer},
    settings,
};
use crate::*;

const MEGABYTE: usize = 1024 * 1024;

/// A tmpfs of a few megabytes.
struct SmallDisk(TempDir);

impl SmallDisk {
    /// Returns `None` without permission to mount.
    fn mount(megabytes: usize) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let size = format!("size={megabytes}m");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(dir.path())
            .output()
            .unwrap();
        if !mounted.status.success() {
            boss_base::skip::missing("mounting a tmpfs requires root");
            return None;
        }
        Some(Self(dir))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("--lazy").arg(self.path()).status();
        assert!(unmounted.unwrap().success());
    }
}

fn layer_of_size(megabytes: usize, letter: u8) -> Layer {
    Layer::new().file("big", &vec![letter; megabytes * MEGABYTE], 0o644)
}

#[tokio::test]
async fn a_pull_that_fills_the_disk_leaves_no_partial_data() {
    let Some(disk) = SmallDisk::mount(6) else { return };
    let server = RegistryServer::start(Behaviour::default()).await;
    // Compressed, the layers take a few kilobytes, which fit on the disk.
    server.push("large", &[layers().into_iter().next().unwrap(), layer_of_size(8, b'x')]);
    server.push("small", &layers());
    let images = Images::open(settings(disk.path(), server.registries())).unwrap();
    let error = pull(&images, &server, "large").await.unwrap_err();
    assert!(matches!(error, Error::DiskFull(_)), "{error}");
    assert!(error.to_string().contains("bossctl df"), "{error}");
    assert_eq!(images.list(), []);
    for subdir in ["new", "layers"] {
        assert_eq!(fs::read_dir(disk.path().join(subdir)).unwrap().count(), 0, "{subdir}");
    }
    // The space has been freed.
    pull(&images, &server, "small").await.unwrap();
}

#[tokio::test]
async fn above_the_high_watermark_the_least_recently_used_images_are_collected() {
    let Some(disk) = SmallDisk::mount(20) else { return };
    let clock = Arc::new(ManualClock::default());
    let server = RegistryServer::start(Behaviour::default()).await;
    let mut settings = settings(disk.path(), server.registries());
    settings.clock = clock.clone();
    settings.options.watermarks = Watermarks { high_percent: 80, low_percent: 65 };
    let images = Images::open(settings).unwrap();
    let archive = docker_archive("app:imported", &[layer_of_size(4, b'i')]);
    images.import(std::io::Cursor::new(archive), &[]).await.unwrap();
    // 16 of 20 MB plus the index is slightly above the high watermark.
    for (tag, letter) in [("used", b'a'), ("old", b'b'), ("new", b'c')] {
        clock.advance(Duration::from_secs(10));
        server.push(tag, &[layer_of_size(4, letter)]);
        pull(&images, &server, tag).await.unwrap();
    }
    clock.advance(Duration::from_secs(10));
    let _used = images.hold(&images.list()[2].digest).unwrap();
    let mut changes = images.changes();
    images.start_gc(None);
    changes.changed().await.unwrap();
    assert_eq!(tags(&images), ["used", "new", "imported"]);
}

async fn pull(images: &Images, server: &RegistryServer, tag: &str) -> Result<ImageGuard, Error> {
    let name: Reference = format!("{}/app:{tag}", server.name).parse().unwrap();
    images.ensure(&name, PullPolicy::Always, &[], &Progress::default()).await
}

/// The tags of all images, most recently used first.
fn tags(images: &Images) -> Vec<String> {
    let tag = |image: Image| image.names[0].rsplit(':').next().unwrap().to_owned();
    images.list().into_iter().map(tag).collect()
}

/// Has the ledger remove all that it may.
async fn collect_all(images: &Images, dir: &Path) {
    images.start_gc(None);
    images.ledger().free_until(dir, || false).await;
}

#[tokio::test]
async fn a_pull_removes_unused_images_only_if_it_then_fits() {
    let Some(disk) = SmallDisk::mount(20) else { return };
    let server = RegistryServer::start(Behaviour::default()).await;
    let images = Images::open(settings(disk.path(), server.registries())).unwrap();
    images.start_gc(None);
    server.push("old", &[layer_of_size(10, b'o')]);
    pull(&images, &server, "old").await.unwrap();
    let mut manifest: Value = serde_json::from_slice(&blobs(&layers()).pop().unwrap().1).unwrap();
    manifest["layers"][0]["size"] = json!(1_u64 << 60);
    server.push("huge", &layers());
    server.push_manifest("huge", manifest.to_string().into());
    let error = pull(&images, &server, "huge").await.unwrap_err();
    assert!(matches!(error, Error::DiskFull(_)), "{error}");
    assert_eq!(tags(&images), ["old"]);
    // Its compressed size is tiny, so the room is made while it is unpacked.
    server.push("new", &[layer_of_size(12, b'n')]);
    pull(&images, &server, "new").await.unwrap();
    assert_eq!(tags(&images), ["new"]);
}

#[tokio::test]
async fn reserved_space_is_not_granted_twice() {
    let Some(disk) = SmallDisk::mount(20) else { return };
    let ledger = boss_node_host::disk::Ledger::default();
    let first = ledger.reserve(disk.path(), 12 << 20).await.unwrap();
    let refused = ledger.reserve(disk.path(), 12 << 20).await.unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull);
    drop(first);
    ledger.ensure(disk.path(), 12 << 20).await.unwrap();
}

#[tokio::test]
async fn an_imported_image_is_not_collected_to_make_room_for_a_pull() {
    let dir = tempfile::tempdir().unwrap();
    let server = RegistryServer::start(Behaviour::default()).await;
    let open = || Images::open(settings(dir.path(), server.registries())).unwrap();
    let images = open();
    let archive = oci_archive(&format!("{}/app:imported", server.name), &[layer_of_size(0, b'i')]);
    images.import(std::io::Cursor::new(archive), &[]).await.unwrap();
    // An imported image does not become a pulled one because a registry has it too.
    server.push("imported", &[layer_of_size(0, b'i')]);
    server.push("pulled", &[layer_of_size(1, b'p')]);
    for tag in ["imported", "pulled"] {
        pull(&images, &server, tag).await.unwrap();
    }
    let images = open();
    collect_all(&images, dir.path()).await;
    assert_eq!(tags(&images), ["imported"]);
    assert_eq!(images.prune().await.unwrap().images.len(), 1);
}

#[tokio::test]
async fn an_image_of_an_older_agent_is_collected_only_if_it_is_known_to_be_pulled() {
    let dir = tempfile::tempdir().unwrap();
    let server = RegistryServer::start(Behaviour::default()).await;
    let confirmed = server.push("confirmed", &[]);
    let record = |tag: &str, manifest_digest: &Digest, index_digest: &Digest, access: Value| {
        let app = format!("{}/app", server.name);
        let names = [
            format!("{app}:{tag}"),
            format!("{app}@{manifest_digest}"),
            format!("{app}@{index_digest}"),
        ];
        json!({
            "digest": manifest_digest, "names": names, "access": access,
            "config": {}, "layers": [], "sizeBytes": 0, "lastUsedS": 0,
        })
    };
    let [a, b, c, index] = [b"a", b"b", b"c", b"i"].map(|bytes| digest::compute(bytes));
    let records = [
        record("unknown", &a, &a, json!("anybody")),
        record("private", &b, &b, json!({"logins": ["fingerprint"]})),
        record("multi-platform", &c, &index, json!("anybody")),
        record("confirmed", &confirmed, &confirmed, json!("anybody")),
    ];
    let index = json!({"format": 1, "salt": "", "images": records});
    fs::write(dir.path().join("index.json"), index.to_string()).unwrap();
    let images = Images::open(settings(dir.path(), server.registries())).unwrap();
    pull(&images, &server, "confirmed").await.unwrap();
    collect_all(&images, dir.path()).await;
    assert_eq!(tags(&images), ["unknown"]);
}

#[tokio::test]
async fn a_snapshot_that_fills_the_disk_leaves_no_partial_data() {
    let Some(disk) = SmallDisk::mount(6) else { return };
    let upper = tempfile::tempdir().unwrap();
    fs::write(upper.path().join("big"), vec![b'x'; 8 * MEGABYTE]).unwrap();
    let images = Images::open(settings(disk.path(), Registries::default())).unwrap();
    let (mut capture, _) = super::snapshots::begin(&images, &layers()).await;
    let error = capture.add_layer(upper.path(), None).await.unwrap_err();
    assert!(error.to_string().contains("is full: free some space"), "{error}");
    assert_eq!(fs::read_dir(disk.path().join("new")).unwrap().count(), 0);
    let free =
        rustix::fs::statvfs(disk.path()).map(|stats| stats.f_bavail * stats.f_frsize).unwrap();
    let without_margin = images.begin_capture(free - 4_096, None).await;
    assert!(
        matches!(without_margin, Err(Error::DiskFull(_))),
        "a snapshot that would cause disk pressure must be rejected"
    );
}

#[tokio::test]
async fn a_snapshot_that_would_fit_stops_before_the_disk_is_under_pressure() {
    let Some(disk) = SmallDisk::mount(20) else { return };
    let upper = tempfile::tempdir().unwrap();
    let images = Images::open(settings(disk.path(), Registries::default())).unwrap();
    let (mut capture, _) = super::snapshots::begin(&images, &layers()).await;
    let free = rustix::fs::statvfs(disk.path()).map(|disk| disk.f_bavail * disk.f_frsize).unwrap();
    let size = usize::try_from(free).unwrap() - MEGABYTE / 2;
    fs::write(upper.path().join("big"), vec![b'x'; size]).unwrap();
    let result = capture.add_layer(upper.path(), None).await;
    assert!(matches!(result, Err(Error::DiskFull(_))), "{result:?}");
}
