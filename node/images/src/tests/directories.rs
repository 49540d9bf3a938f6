//! Tests that a directory without an archive entry keeps its attributes from the lower layers.

use std::{fs, os::unix::fs::MetadataExt};

use super::{
    builder::{Layer, docker_archive},
    open,
};
use crate::Image;

async fn import(layers: &[Layer]) -> (tempfile::TempDir, Image) {
    let dir = tempfile::tempdir().unwrap();
    let archive = std::io::Cursor::new(docker_archive("app", layers));
    let image = open(dir.path()).import(archive, &[]).await.unwrap().remove(0);
    (dir, image)
}

/// overlayfs shows the attributes of the highest layer that has the path.
fn visible_metadata(image: &Image, path: &str) -> fs::Metadata {
    image.layers.iter().rev().find_map(|layer| layer.join(path).symlink_metadata().ok()).unwrap()
}

fn base() -> Layer {
    let owner = if rustix::process::geteuid().is_root() { "1000" } else { "0" };
    let layer = Layer::new().directory("tmp", 0o1777).directory("home", 0o711);
    layer.pax(&[("uid", owner.as_bytes())]).directory("home/app", 0o750)
}

fn layer_without_directory_entries(name: &str) -> Layer {
    Layer::new().file(&format!("tmp/{name}"), b"", 0o644).file("home/app/new/rc", b"", 0o644)
}

#[tokio::test]
async fn a_directory_without_an_entry_keeps_mode_and_owner_of_the_layers_below() {
    let (_dir, image) = import(&[
        base(),
        layer_without_directory_entries("a"),
        layer_without_directory_entries("b"),
    ])
    .await;
    let modes = ["tmp", "home", "home/app", "home/app/new"]
        .map(|path| visible_metadata(&image, path).mode() & 0o7777);
    assert_eq!(modes, [0o1777, 0o711, 0o750, 0o755]);
    let owner = image.layers[0].join("home/app").metadata().unwrap().uid();
    assert_eq!(visible_metadata(&image, "home/app").uid(), owner);
}

#[tokio::test]
async fn a_directory_that_a_higher_layer_describes_replaces_or_deletes_is_not_restored() {
    for top in [
        Layer::new().directory("tmp", 0o700).file("home", b"", 0o644),
        Layer::new().file(".wh.tmp", b"", 0).link("home", "elsewhere"),
        Layer::new().link("tmp", "var").directory("home", 0o755).file("home/.wh..wh..opq", b"", 0),
    ] {
        let (_dir, image) = import(&[base(), layer_without_directory_entries("a"), top]).await;
        assert_eq!(image.layers.len(), 3);
    }
}

#[tokio::test]
async fn no_layer_is_added_where_the_default_attributes_are_right() {
    let (_dir, image) =
        import(&[Layer::new().directory("tmp", 0o755), layer_without_directory_entries("a")]).await;
    assert_eq!(image.layers.len(), 2);
}
