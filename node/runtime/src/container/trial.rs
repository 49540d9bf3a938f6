//! A minimal image with one program of a few instructions that exits with 0. A node runs it to test
//! whether containers work, before it has any image.

use std::{
    fs, io,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

use boss_node_images::{Image, ImageConfig, snapshot_digest};
use boss_sandbox::{SandboxId, Spec, Workload, container::Container};

use crate::{EtcFile, Resources};

const PROGRAM: &str = "end";
/// The load address of the file.
const ADDRESS: u64 = 0x40_0000;
/// The size of the ELF header and the program header, which the instructions follow.
const HEADERS_BYTES: u64 = 64 + 56;

/// The machine code for exit(0), and the ELF machine number.
#[cfg(target_arch = "x86_64")]
const CODE: (&[u8], u16) = (&[0x31, 0xff, 0xb8, 60, 0, 0, 0, 0x0f, 0x05], 62);
#[cfg(target_arch = "aarch64")]
const CODE: (&[u8], u16) =
    (&[0x00, 0x00, 0x80, 0xd2, 0xa8, 0x0b, 0x80, 0xd2, 0x01, 0x00, 0x00, 0xd4], 183);

/// The spec of a container that runs the program.
pub(super) fn spec(id: SandboxId) -> Spec {
    let container = Container { hostname: "trial".to_owned(), ..Container::default() };
    Spec {
        program: format!("/{PROGRAM}"),
        working_dir: Some("/".to_owned()),
        workload: Workload::Container(Box::new(container)),
        ..Spec::empty(id)
    }
}

/// The container's image, and one file to mount, as every real container has some.
pub(super) fn resources(dir: &Path) -> io::Result<Resources> {
    let hostname = EtcFile { name: "hostname", content: "trial\n".to_owned() };
    Ok(Resources { image: Some(image(dir)?), network: None, etc_files: vec![hostname] })
}

/// Writes the image into the sandbox's directory, so that it is removed with the sandbox.
fn image(dir: &Path) -> io::Result<Image> {
    let layer = dir.join("image");
    fs::create_dir_all(&layer)?;
    fs::set_permissions(&layer, fs::Permissions::from_mode(0o755))?;
    let mut options = fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o755);
    let mut file = options.open(layer.join(PROGRAM))?;
    let program = program();
    io::Write::write_all(&mut file, &program)?;
    Ok(Image {
        digest: snapshot_digest(&program),
        names: Vec::new(),
        config: ImageConfig::default(),
        layers: vec![layer],
        size_bytes: program.len() as u64,
        is_imported: false,
        saved: None,
    })
}

/// Builds an ELF file with one segment.
fn program() -> Vec<u8> {
    let (code, machine) = CODE;
    let size = HEADERS_BYTES + code.len() as u64;
    let mut file = vec![0x7f, b'E', b'L', b'F', 2, 1, 1];
    file.resize(16, 0);
    for number in [2, machine] {
        file.extend(number.to_le_bytes());
    }
    file.extend(1_u32.to_le_bytes());
    // The entry point, the offset of the program headers, and no section headers.
    for number in [ADDRESS + HEADERS_BYTES, 64, 0] {
        file.extend(number.to_le_bytes());
    }
    file.extend(0_u32.to_le_bytes());
    for number in [64_u16, 56, 1, 0, 0, 0] {
        file.extend(number.to_le_bytes());
    }
    // One loadable segment, readable and executable, that covers the whole file.
    for number in [1_u32, 5] {
        file.extend(number.to_le_bytes());
    }
    for number in [0, ADDRESS, ADDRESS, size, size, 0x1_0000] {
        file.extend(number.to_le_bytes());
    }
    file.extend(code);
    file
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_trial_program_exits_with_0() {
        let dir = tempfile::tempdir().unwrap();
        let image = image(dir.path()).unwrap();
        let status = Command::new(image.layers[0].join(PROGRAM)).status().unwrap();
        assert!(status.success(), "{status}");
    }
}
