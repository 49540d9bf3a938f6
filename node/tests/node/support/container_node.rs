//! A container provider with real launchers, monitors and namespaces, in its own directory. Its
//! only image is built from the host's busybox.

use std::{fs, io::Cursor, path::Path};

use boss_node_engine::PodResources;
use boss_node_network::Networks;
use boss_sandbox::{Spec, Workload, container::Container};
use tar::{Builder, EntryType, Header};

use crate::support::{
    harness::{self, Harness},
    sandboxes,
};

/// The programs that tests use, in addition to shell builtins.
const PROGRAMS: [&str; 24] = [
    "sh", "sleep", "cat", "ls", "id", "ps", "mount", "touch", "mkdir", "echo", "kill", "hostname",
    "grep", "stat", "readlink", "mknod", "chmod", "wc", "env", "true", "dd", "ip", "seq", "setsid",
];

/// A provider that keeps its sandboxes below `root`.
pub(crate) async fn provider(root: &Path) -> Harness {
    provider_with(root, None).await
}

/// Like `provider`, with optional pod networks.
pub(crate) async fn provider_with(root: &Path, networks: Option<Networks>) -> Harness {
    provider_with_image(root, networks, image(Builder::new(Vec::new()), &[])).await
}

/// Like `provider`, with an image that declares `volumes`, has data in `/data` and `/srv`, and has
/// symlinks to `root/outside`.
pub(crate) async fn provider_with_data(root: &Path, volumes: &[&str]) -> Harness {
    let mut layer = Builder::new(Vec::new());
    let header = |kind, mode| {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_mode(mode);
        set_owner(&mut header);
        header
    };
    layer.append_data(&mut header(EntryType::Directory, 0o750), "data", &[][..]).unwrap();
    add_file(&mut layer, "data/seed", 0o640, b"seed\n");
    add_file(&mut layer, "srv/seed", 0o640, b"seed\n");
    layer.append_link(&mut header(EntryType::Link, 0o640), "data/again", "data/seed").unwrap();
    for link in ["data/out", "to-outside"] {
        layer
            .append_link(&mut header(EntryType::Symlink, 0o777), link, root.join("outside"))
            .unwrap();
    }
    provider_with_image(root, None, image(layer, volumes)).await
}

async fn provider_with_image(root: &Path, networks: Option<Networks>, image: Vec<u8>) -> Harness {
    let resources = resources_with(root, networks, image).await;
    let runtime = harness::runtime("container", &harness::options(), sandboxes::settings(root));
    Harness { runtime, resources }
}

/// Returns pod resources, for any provider, that contain the image named by [`spec`].
pub(crate) async fn resources(root: &Path) -> PodResources {
    resources_with(root, None, image(Builder::new(Vec::new()), &[])).await
}

/// The archive of the image that [`spec`] names.
pub(crate) fn busybox_image() -> Vec<u8> {
    image(Builder::new(Vec::new()), &[])
}

async fn resources_with(root: &Path, networks: Option<Networks>, image: Vec<u8>) -> PodResources {
    let images = harness::images(root);
    images.import(Cursor::new(image), &[]).await.unwrap();
    PodResources::new(images, networks)
}

/// Builds an image archive in the format of `docker save`.
fn image(mut layer: Builder<Vec<u8>>, volumes: &[&str]) -> Vec<u8> {
    let program = fs::read("/bin/busybox").expect("busybox is required; `make deps` installs it");
    add_file(&mut layer, "bin/busybox", 0o755, &program);
    for program in PROGRAMS {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        set_owner(&mut header);
        layer.append_link(&mut header, format!("bin/{program}"), "busybox").unwrap();
    }
    let users = "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102::/srv:/bin/sh\n";
    add_file(&mut layer, "etc/passwd", 0o644, users.as_bytes());
    add_file(&mut layer, "etc/group", 0o644, b"root:x:0:\nweb:x:102:\nlogs:x:7:web\n");
    let layer = layer.into_inner().unwrap();
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let volumes: serde_json::Map<_, _> =
        volumes.iter().map(|path| ((*path).to_owned(), serde_json::json!({}))).collect();
    let config = serde_json::json!({
        "os": "linux", "architecture": architecture, "config": { "Cmd": ["sh"], "Volumes": volumes },
        "rootfs": { "type": "layers", "diff_ids": [hash(&layer)] },
    });
    let manifest = serde_json::json!([
        { "Config": "config.json", "RepoTags": ["busybox:test"], "Layers": ["layer.tar"] }
    ]);
    let mut archive = Builder::new(Vec::new());
    add_file(&mut archive, "layer.tar", 0o644, &layer);
    add_file(&mut archive, "config.json", 0o644, config.to_string().as_bytes());
    add_file(&mut archive, "manifest.json", 0o644, manifest.to_string().as_bytes());
    archive.into_inner().unwrap()
}

fn hash(bytes: &[u8]) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, bytes);
    let digits: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{digits}")
}

fn add_file(archive: &mut Builder<Vec<u8>>, path: &str, mode: u32, content: &[u8]) {
    let mut header = Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(mode);
    set_owner(&mut header);
    archive.append_data(&mut header, path, content).unwrap();
}

/// Sets the owner to root and a fixed mtime. A rootless agent owns all files that it unpacks,
/// whatever the archive says.
fn set_owner(header: &mut Header) {
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1_700_000_000);
}

/// The first attempt of pod `uid`, running `program` in a container without a network.
pub(crate) fn spec(uid: &str, program: &str, args: &[&str]) -> Spec {
    let container = Container {
        image: "busybox:test".to_owned(),
        hostname: uid.to_owned(),
        ..Container::default()
    };
    Spec {
        workload: Workload::Container(Box::new(container)),
        env: Vec::new(),
        ..sandboxes::spec(uid, program, args)
    }
}

/// Builds the spec of a container that runs a shell script.
pub(crate) fn script(uid: &str, text: &str) -> Spec {
    spec(uid, "sh", &["-c", text])
}
