//! Stores the single layer of a WebAssembly artifact, which is the module itself instead of an
//! archive.

use std::{
    fs::{self, File, Permissions},
    io::{self, Read},
    os::unix::fs::PermissionsExt,
    path::Path,
};

use crate::{Digest, Error, digest::Hashing, unpack::Unpacked};

/// The magic bytes of a module, which no archive starts with.
pub(super) const MAGIC: &[u8] = b"\0asm";
/// The module's name in the root of the layer.
pub(crate) const FILE: &str = "module.wasm";

/// Writes the module into `dir`. It must have the digest `layer`.
pub(super) fn unpack(layer: &Digest, module: impl Read, dir: &Path) -> Result<Unpacked, Error> {
    let mut module = Hashing::new(module, layer);
    let mut write = || -> io::Result<u64> {
        let mut file = File::create(dir.join(FILE))?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        fs::set_permissions(dir, Permissions::from_mode(0o755))?;
        io::copy(&mut module, &mut file)
    };
    let size_bytes = write().map_err(Error::io("write", dir))?;
    let actual = module.finish(layer).map_err(Error::io("read", dir))?;
    if actual != *layer {
        let subject = format!("the module {layer}");
        return Err(Error::DigestMismatch {
            component: subject,
            expected: layer.clone(),
            found: actual,
        });
    }
    Ok(Unpacked { size_bytes, ..Unpacked::default() })
}
