//! Imports of OCI layouts as `docker save` writes them with the containerd image store.

use serde_json::{Value, json};

use super::{
    builder::{Layer, archive, blobs},
    get_local_image, layers, open,
};
use crate::{platform::Platform, *};

#[derive(Default)]
struct Layout(Vec<(String, Vec<u8>)>);

impl Layout {
    /// Stores a blob and returns its descriptor.
    fn blob(&mut self, bytes: Vec<u8>) -> Value {
        let digest = digest::compute(&bytes);
        let descriptor = json!({"digest": digest, "size": bytes.len()});
        let name = format!("blobs/sha256/{}", digest.hex());
        if self.0.iter().all(|(other, _)| *other != name) {
            self.0.push((name, bytes));
        }
        descriptor
    }

    fn document(&mut self, document: &Value) -> Value {
        self.blob(document.to_string().into_bytes())
    }

    fn image(&mut self, layers: &[Layer]) -> Value {
        let mut stored: Vec<_> = blobs(layers).into_iter().map(|blob| self.blob(blob.1)).collect();
        stored.pop().unwrap()
    }

    fn artifact(&mut self, config: (&str, Value), layer_type: &str) -> Value {
        let config = with_field(self.document(&config.1), "mediaType", json!(config.0));
        let layer = with_field(self.document(&json!("payload")), "mediaType", json!(layer_type));
        self.document(&json!({"config": config, "layers": [layer]}))
    }

    async fn import(&self, images: &Images, entries: &[Value]) -> Result<Vec<Image>, Error> {
        let index = ("index.json".to_owned(), json!({"manifests": entries}).to_string().into());
        images.import(std::io::Cursor::new(archive(&[&self.0[..], &[index]].concat())), &[]).await
    }
}

fn with_field(mut descriptor: Value, key: &str, value: Value) -> Value {
    descriptor[key] = value;
    descriptor
}

fn with_name(descriptor: Value) -> Value {
    with_field(descriptor, "annotations", json!({"io.containerd.image.name": "app:1"}))
}

fn with_host_platform(descriptor: Value) -> Value {
    let Platform { os, architecture, .. } = Platform::host();
    with_field(descriptor, "platform", json!({"os": os, "architecture": architecture}))
}

fn missing_descriptor() -> Value {
    json!({"digest": digest::compute(b"absent"), "size": 6})
}

#[tokio::test]
async fn signatures_and_attestations_beside_an_image_are_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let mut layout = Layout::default();
    let config = |os| {
        let config = json!({"os": os, "architecture": os, "rootfs": {}});
        ("application/vnd.oci.image.config.v1+json", config)
    };
    let empty = ("application/vnd.oci.empty.v1+json", json!({}));
    let bundle = layout.artifact(empty, "application/vnd.dev.sigstore.bundle.v0.3+json");
    let entries = [
        layout.document(&json!({"manifests": [bundle]})),
        bundle,
        layout.artifact(config(""), "application/vnd.dev.cosign.simplesigning.v1+json"),
        layout.artifact(config("unknown"), "application/vnd.in-toto+json"),
        with_field(
            missing_descriptor(),
            "annotations",
            json!({"io.containerd.manifest.subject": "sha256:0"}),
        ),
        with_name(layout.image(&layers())),
    ];
    assert_eq!(layout.import(&images, &entries).await.unwrap().len(), 1);
    get_local_image(&images, "app:1").await.unwrap();
    let error = layout.import(&images, &entries[..5]).await.unwrap_err();
    assert!(error.to_string().contains("not a container image"), "{error}");
}

#[tokio::test]
async fn an_imported_image_is_found_by_the_digest_of_its_index() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let mut layout = Layout::default();
    let image = with_host_platform(layout.image(&layers()));
    let index = layout.document(&json!({"manifests": [image]}));
    layout.import(&images, &[with_name(index.clone())]).await.unwrap();
    for descriptor in [index, image] {
        let digest = descriptor["digest"].as_str().unwrap();
        get_local_image(&images, &format!("app@{digest}")).await.unwrap();
        get_local_image(&images, &format!("app:1@{digest}")).await.unwrap();
    }
}

#[tokio::test]
async fn the_variant_of_an_index_that_the_archive_contains_is_imported() {
    let dir = tempfile::tempdir().unwrap();
    let mut layout = Layout::default();
    let variants = [missing_descriptor(), layout.image(&layers())].map(with_host_platform);
    let index = layout.document(&json!({"manifests": variants}));
    layout.import(&open(dir.path()), &[with_name(index)]).await.unwrap();
}

#[cfg(target_arch = "x86_64")]
#[tokio::test]
async fn amd64_v2_runs_here_and_is_preferred_to_other_variants_of_the_same_name() {
    let dir = tempfile::tempdir().unwrap();
    let images = open(dir.path());
    let mut layout = Layout::default();
    let mut variant = |level: &str| {
        let image = with_name(layout.image(&[Layer::new().file(level, b"", 0o644)]));
        with_field(
            image,
            "platform",
            json!({"os": "linux", "architecture": "amd64", "variant": level}),
        )
    };
    let entries = ["v2", "v1", "v9"].map(&mut variant);
    assert_eq!(layout.import(&images, &entries).await.unwrap().len(), 1);
    assert!(get_local_image(&images, "app:1").await.unwrap().layers[0].join("v2").exists());
}
