//! Tests of the image store through its public interface, starting with imports from archives.

use std::{fs, os::unix::fs::MetadataExt, path::Path, sync::Arc};

use boss_base::{clock::SystemClock, tasks::Tasks};

use super::*;

mod archives;
pub(super) mod builder;
mod builds;
mod directories;
mod public_registries;
mod pulling;
mod registry_server;
mod small_disk;
mod snapshots;
mod tls;
mod trees;

use builder::{Layer, docker_archive, oci_archive};

fn open(dir: &Path) -> Images {
    open_with(dir, Registries::default())
}

fn open_with(dir: &Path, registries: Registries) -> Images {
    Images::open(settings(dir, registries)).unwrap()
}

fn settings(dir: &Path, registries: Registries) -> Settings {
    Settings {
        dir: dir.to_owned(),
        options: Options { registries, ..Options::default() },
        tasks: Tasks::new(),
        clock: Arc::new(SystemClock),
        ledger: boss_node_host::disk::Ledger::default(),
    }
}

fn name(text: &str) -> Reference {
    text.parse().unwrap()
}

async fn get_local_image(images: &Images, text: &str) -> Result<ImageGuard, Error> {
    images.ensure(&name(text), PullPolicy::Never, &[], &Progress::default()).await
}

fn layers() -> [Layer; 2] {
    [
        Layer::new()
            .directory("etc", 0o755)
            .file("etc/motd", b"hello", 0o644)
            .file("gone", b"x", 0o600),
        Layer::new().file(".wh.gone", b"", 0o644).file("etc/motd", b"changed", 0o644),
    ]
}

#[tokio::test]
async fn archives_of_both_forms_are_imported_and_share_their_layers() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    for archive in [docker_archive("app:1", &layers()), oci_archive("other/app:2", &layers())] {
        let imported = images.import(std::io::Cursor::new(archive), &[]).await.unwrap();
        let [image] = &imported[..] else { panic!("{imported:?}") };
        assert_eq!(image.config.command, ["/bin/app"]);
        assert_eq!(fs::read(image.layers[0].join("etc/motd")).unwrap(), b"hello");
        assert_eq!(fs::read(image.layers[1].join("etc/motd")).unwrap(), b"changed");
        let hidden = fs::symlink_metadata(image.layers[1].join("gone")).unwrap();
        assert_eq!((hidden.rdev(), hidden.mode() & 0o170_000), (0, 0o020_000));
    }
    assert_eq!(images.list().len(), 2);
    assert_eq!(fs::read_dir(dir.path().join("layers")).unwrap().count(), 2);
    assert_eq!(fs::read_dir(dir.path().join("new")).unwrap().count(), 0);
    assert!(get_local_image(&images, "app:1").await.is_ok());
    let missing = get_local_image(&images, "app").await.unwrap_err();
    assert_eq!(missing.reason(), "ErrImageNeverPull");
}

#[tokio::test]
async fn imported_images_survive_an_agent_restart() {
    let dir = tempfile::tempdir().unwrap();
    let archive = docker_archive("app", &layers());
    let imported = open(dir.path()).import(std::io::Cursor::new(archive), &[name("mine:3")]).await;
    let imported = imported.unwrap();
    // The leftovers of a killed agent.
    fs::create_dir_all(dir.path().join("new/half/fs")).unwrap();
    let images = open(dir.path());
    assert_eq!(images.list(), imported);
    assert_eq!(fs::read_dir(dir.path().join("new")).unwrap().count(), 0);
    assert_eq!(get_local_image(&images, "mine:3").await.unwrap().digest, imported[0].digest);
}

#[tokio::test]
async fn an_image_is_removed_with_its_last_name_and_never_while_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let [below, above] = layers();
    let two_layers = docker_archive("app:1", &[below, above]);
    let one_layer = docker_archive("other", &layers()[..1]);
    let names = [name("app:1"), name("app:2")];
    images.import(std::io::Cursor::new(two_layers), &names).await.unwrap();
    images.import(std::io::Cursor::new(one_layer), &[]).await.unwrap();
    let guard = get_local_image(&images, "app:1").await.unwrap();

    let removed = images.remove("app:2").await.unwrap();
    assert_eq!(removed.names, ["docker.io/library/app:2"]);
    assert!(matches!(images.remove("app:1").await, Err(Error::InUse(_))));
    let pruned = images.prune().await.unwrap();
    // The pruned image's only layer is shared with the image in use.
    assert_eq!((pruned.images.len(), pruned.bytes), (1, 0));
    assert!(guard.layers.iter().all(|layer| layer.join("etc/motd").exists()));

    let id = guard.digest.hex()[..12].to_owned();
    drop(guard);
    assert!(matches!(images.remove("nothing").await, Err(Error::NotFound(_))));
    assert_eq!(images.remove(&id).await.unwrap().bytes, 13);
    assert_eq!(images.list(), []);
    assert_eq!(fs::read_dir(dir.path().join("layers")).unwrap().count(), 0);
}

#[tokio::test]
async fn layers_that_were_not_synced_before_a_reboot_are_kept_only_if_intact() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    images.import(std::io::Cursor::new(docker_archive("a", &layers()[..1])), &[]).await.unwrap();
    // The sync covers the whole file system, including what other tests have written.
    images.settings().tasks.stop(std::time::Duration::from_secs(120)).await.unwrap();
    assert_eq!(fs::read_dir(dir.path().join("unsynced")).unwrap().count(), 0);
    assert_eq!(open(dir.path()).list().len(), 1);
    // Simulate a power cut before the sync.
    let layer = images.list()[0].layers[0].parent().unwrap().file_name().unwrap().to_owned();
    let marker = format!("{}.0", layer.to_str().unwrap());
    let cut_power =
        || fs::write(dir.path().join("unsynced").join(&marker), "another boot").unwrap();
    cut_power();
    assert_eq!(open(dir.path()).list().len(), 1);
    fs::write(images.list()[0].layers[0].join("etc/motd"), "").unwrap();
    cut_power();
    assert_eq!(open(dir.path()).list(), []);
    assert_eq!(fs::read_dir(dir.path().join("layers")).unwrap().count(), 0);
}

#[tokio::test]
async fn hard_links_to_lower_layers_are_resolved_in_a_derived_layer() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let below = Layer::new()
        .directory("etc", 0o750)
        .file("etc/motd", b"hello", 0o640)
        .file("etc/old", b"moved", 0o600);
    let above = Layer::new()
        .directory("etc", 0o750)
        .hard_link("etc/same", "etc/motd")
        .hard_link("etc/again", "etc/motd")
        .hard_link("etc/new", "etc/old")
        .file("etc/.wh.old", b"", 0o644);
    let archive = docker_archive("app", &[below, above]);
    let imported = images.import(std::io::Cursor::new(archive), &[]).await.unwrap();
    let [_, _, derived] = &imported[0].layers[..] else { panic!("{imported:?}") };
    let metadata = |name: &str| fs::symlink_metadata(derived.join(name)).unwrap();
    assert_eq!(
        (metadata("etc").mode() & 0o777, metadata("etc/same").mode() & 0o777),
        (0o750, 0o640)
    );
    let inodes = ["etc/motd", "etc/again"].map(|name| metadata(name).ino());
    assert_eq!(inodes, [metadata("etc/same").ino(); 2]);
    assert_eq!(fs::read(derived.join("etc/new")).unwrap(), b"moved");
    assert!(!derived.join("etc/old").exists(), "the layer deletes it");

    let missing = docker_archive("bad", &[Layer::new().hard_link("mine", "no/where")]);
    let error = images.import(std::io::Cursor::new(missing), &[]).await.unwrap_err();
    assert!(error.to_string().contains("no/where, which no layer below it has"), "{error}");
    assert_eq!(fs::read_dir(dir.path().join("new")).unwrap().count(), 0);
}
