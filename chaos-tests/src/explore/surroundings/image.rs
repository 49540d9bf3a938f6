//! Builds the image of the sandboxes: Python, with `probe.py` on top.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tar::{Archive, Builder, EntryType, Header};

use crate::binaries;

/// The image's name.
pub(in crate::explore) const NAME: &str = "localhost/probe";
/// The base image, which `make deps` builds.
pub(in crate::explore) const BASE: &str = "tools/python.tar";

/// Writes the archive of one version. Versions share their layers and differ in their digest.
pub(in crate::explore) fn write(path: &Path, version: usize) -> io::Result<()> {
    let mut archive = Builder::new(File::create(path)?);
    let mut config = Value::Null;
    for entry in Archive::new(File::open(binaries::find_tool(BASE))?).entries()? {
        let mut entry = entry?;
        let mut content = Vec::new();
        entry.read_to_end(&mut content)?;
        match &*entry.path_bytes() {
            b"config.json" => config = serde_json::from_slice(&content)?,
            b"layer.tar" => add(&mut archive, "base.tar", &content)?,
            _ => {}
        }
    }
    let mut layer = Builder::new(Vec::new());
    add(&mut layer, "probe.py", include_bytes!("../probe.py"))?;
    layer.append_data(&mut header(EntryType::Directory, 0o777, 0), "work", io::empty())?;
    let layer = layer.into_inner()?;
    let base = config["rootfs"]["diff_ids"][0].take();
    let hash = base16ct::lower::encode_string(&Sha256::digest(&layer));
    config["rootfs"]["diff_ids"] = json!([base, format!("sha256:{hash}")]);
    config["config"]["Cmd"] = json!(["python3", "-S", "/probe.py", "serve", "counter"]);
    config["config"]["Labels"] = json!({ "version": version.to_string() });
    let layers = ["base.tar", "probe.tar"];
    let manifest = json!([{ "Config": "config.json", "RepoTags": [format!("{NAME}:latest")], "Layers": layers }]);
    add(&mut archive, "probe.tar", &layer)?;
    add(&mut archive, "config.json", config.to_string().as_bytes())?;
    add(&mut archive, "manifest.json", manifest.to_string().as_bytes())?;
    archive.finish()
}

fn add(archive: &mut Builder<impl io::Write>, path: &str, content: &[u8]) -> io::Result<()> {
    archive.append_data(&mut header(EntryType::Regular, 0o644, content.len()), path, content)
}

fn header(kind: EntryType, mode: u32, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size as u64);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}
