//! Runs a local WebAssembly module with `bossctl run`, by importing it as a single-file image
//! tagged with its digest.

use std::{io, path::Path};

use boss_client::Error;
use boss_proto::{intent::SandboxClass, v1};
use bossctl_args as args;
use bossctl_runtime::{Failure, Session, output::node_is_ready, terminal};
use bytes::Bytes;
use futures_util::{future::try_join_all, stream};
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::manifest::bad_option;

/// The largest module that nodes compile.
const MODULE_BYTES_MAX: usize = 256 * 1024 * 1024;
const CHUNK_BYTES: usize = 64 * 1024;
/// The maximum length of the part of the image name that comes from the file name.
const NAME_CHARS_MAX: usize = 40;

/// If `args` name a local module, uploads it to the Wasm nodes and replaces it with its image name.
pub(super) async fn upload(args: &mut args::Run, session: &Session) -> Result<(), Failure> {
    let is_wasm = matches!(SandboxClass::from_user(&args.class), Ok(SandboxClass::Wasm));
    let Some(file) = args.image_and_command.first().filter(|word| is_wasm && is_local(word)) else {
        return Ok(());
    };
    let module = boss_base::files::read_bounded(Path::new(file), MODULE_BYTES_MAX);
    let module = module.map_err(|error| bad_option(file, error))?;
    let stem = stem(file);
    let image = format!("localhost/wasm/{stem}:{}", &sha256(&module)[..32]);
    if !args.dry_run.is_enabled() {
        let archive =
            archive(&format!("{stem}.wasm"), &module).map_err(|error| bad_option(file, error))?;
        let imported =
            terminal::with_spinner("uploading", import(&image, archive.into(), session)).await;
        imported.map_err(|error| {
            let failure = Failure::from_client(format!("cannot upload {file}"), &error);
            match error {
                Error::Forbidden(_) => failure.with_hint(
                    "ask for the permission to import images, or push the module to a registry",
                ),
                _ => failure,
            }
        })?;
    }
    args.image_and_command[0] = image;
    "never".clone_into(&mut args.pull);
    Ok(())
}

/// Returns whether the argument is a local file. Image names never start like a path.
fn is_local(arg: &str) -> bool {
    let has_suffix = arg.ends_with(".wasm") || arg.ends_with(".wat");
    arg.starts_with(['.', '/']) || (has_suffix && Path::new(arg).exists())
}

/// Returns the file stem, sanitized for use in an image name.
fn stem(file: &str) -> String {
    let name =
        Path::new(file).file_stem().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let sanitized = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' });
    match sanitized.take(NAME_CHARS_MAX).collect::<String>().trim_matches('-') {
        "" => "module".to_owned(),
        stem => stem.to_owned(),
    }
}

/// Imports the image on every ready Wasm node. If there is none, the scheduler reports why the pod
/// cannot run.
async fn import(image: &str, archive: Bytes, session: &Session) -> Result<(), Error> {
    let nodes = session.client.api::<v1::Node>("").list().await?.items.into_iter();
    let names = nodes
        .filter(node_is_ready)
        .filter(has_provider)
        .filter_map(|node| Some(node.metadata?.name));
    let archive = &archive;
    let import_on_node = |node_name: String| async move {
        let present = session.client.images(&node_name).await?;
        if present.iter().flat_map(|stored| &stored.names).all(|name| name != image) {
            let chunks = archive.chunks(CHUNK_BYTES).map(|chunk| Ok(archive.slice_ref(chunk)));
            let chunks: Vec<io::Result<Bytes>> = chunks.collect();
            let start = v1::ImportImagesStart { node_name, names: vec![image.to_owned()] };
            session.client.import_images(start, stream::iter(chunks)).await?;
        }
        Ok::<_, Error>(())
    };
    try_join_all(names.map(import_on_node)).await.map(drop)
}

/// Returns whether the node has a Wasm provider. Health is ignored, because its self-test may still be
/// running.
fn has_provider(node: &v1::Node) -> bool {
    let capabilities = node.status.iter().filter_map(|status| status.runtime_capabilities.as_ref());
    let mut classes = capabilities
        .flat_map(|capabilities| &capabilities.providers)
        .flat_map(|provider| &provider.classes);
    classes.any(|class| class == SandboxClass::Wasm.as_str())
}

/// Builds an image archive in the format of `docker save`.
fn archive(name: &str, module: &[u8]) -> io::Result<Vec<u8>> {
    let layer = tar_of(&[(name, module)])?;
    let config = json!({
        "os": "wasip1", "architecture": "wasm", "config": { "Entrypoint": [format!("/{name}")] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", sha256(&layer))] },
    });
    let manifest = json!([{ "Config": "config.json", "Layers": ["layer.tar"] }]);
    tar_of(&[
        ("layer.tar", &layer),
        ("config.json", config.to_string().as_bytes()),
        ("manifest.json", manifest.to_string().as_bytes()),
    ])
}

fn tar_of(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        archive.append_data(&mut header, name, *content)?;
    }
    archive.into_inner()
}

fn sha256(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
