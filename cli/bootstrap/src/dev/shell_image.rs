//! Builds a small image from this machine's shell and a few utilities, so that containers can run
//! without a registry.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder},
    io::{self, Read},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use ring::digest::{SHA256, digest};
use serde_json::json;
use tar::{Builder, Header};

use crate::provision::Cluster;

/// The image's name. It exists in no registry.
pub const NAME: &str = "localhost/shell:latest";

/// The programs to include, if this machine has them.
const PROGRAMS: [&str; 12] = [
    "sh", "busybox", "cat", "date", "echo", "env", "hostname", "id", "ls", "sleep", "true", "uname",
];
const BIN_DIRS: [&str; 2] = ["/bin", "/usr/bin"];

/// The directory from which an agent imports image archives at startup, relative to the node's
/// directory.
const PRELOAD: &str = "state/images/preload";

/// Writes the image into the preload directory of every node of a local cluster.
pub fn preload(cluster: &Cluster) -> io::Result<()> {
    let archive = build()?;
    for node in &cluster.plan().nodes {
        let dir = cluster.node_directory(node).join(PRELOAD);
        // The state directory is private to the agent.
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        fs::write(dir.join("shell.tar"), &archive)?;
    }
    Ok(())
}

/// Builds the image archive, in the format of `docker save`.
pub fn build() -> io::Result<Vec<u8>> {
    let mut layer = Builder::new(Vec::new());
    let mut programs = Vec::new();
    for program in PROGRAMS {
        let Some(path) = find(program) else { continue };
        add(&mut layer, Path::new("bin").join(program), 0o755, &fs::read(&path)?)?;
        programs.push(path);
    }
    for library in shared_libraries(&programs)? {
        let relative = library.strip_prefix("/").unwrap_or(&library).to_owned();
        add(&mut layer, relative, 0o755, &fs::read(&library)?)?;
    }
    add(&mut layer, "etc/passwd", 0o644, b"root:x:0:0:root:/:/bin/sh\n")?;
    add(&mut layer, "etc/group", 0o644, b"root:x:0:\n")?;
    archive(&layer.into_inner()?)
}

fn archive(layer: &[u8]) -> io::Result<Vec<u8>> {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let hash: String =
        digest(&SHA256, layer).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let config = json!({
        "os": "linux", "architecture": architecture, "config": { "Cmd": ["sh"] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{hash}")] },
    });
    let manifest =
        json!([{ "Config": "config.json", "RepoTags": [NAME], "Layers": ["layer.tar"] }]);
    let mut archive = Builder::new(Vec::new());
    add(&mut archive, "layer.tar", 0o644, layer)?;
    add(&mut archive, "config.json", 0o644, config.to_string().as_bytes())?;
    add(&mut archive, "manifest.json", 0o644, manifest.to_string().as_bytes())?;
    archive.into_inner()
}

fn find(program: &str) -> Option<PathBuf> {
    BIN_DIRS.iter().map(|dir| Path::new(dir).join(program)).find(|path| path.is_file())
}

/// Returns the shared libraries that the programs need.
fn shared_libraries(programs: &[PathBuf]) -> io::Result<BTreeSet<PathBuf>> {
    let mut ldd =
        Command::new("ldd").args(programs).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut text = String::new();
    if let Some(mut stdout) = ldd.stdout.take() {
        stdout.read_to_string(&mut text)?;
    }
    // This may fail because another thread of this process reaps all children.
    let _ = ldd.wait();
    let path = |line: &str| {
        line.split_ascii_whitespace().find(|word| word.starts_with('/')).map(PathBuf::from)
    };
    Ok(text.lines().filter_map(path).filter(|path| path.is_file()).collect())
}

fn add(
    archive: &mut Builder<Vec<u8>>,
    path: impl AsRef<Path>,
    mode: u32,
    content: &[u8],
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    archive.append_data(&mut header, path, content)
}
