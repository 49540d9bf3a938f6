//! Writes the files of a stored snapshot.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

use crate::{
    BLOB_BYTES_MAX, BlobId, Error, Key, Manifest, Room,
    apply::Applier,
    blob::{Cipher, SALT_BYTES, decompress},
    tree::Change,
};

/// Writes the snapshot `digest` into `destination`, and syncs it to disk. `blobs` is a directory
/// with all its blobs, each under its name.
pub fn restore(
    blobs: &Path,
    key: &Key,
    digest: BlobId,
    destination: &Path,
    room: Room,
) -> Result<(), Error> {
    let Manifest { entries, packs } = Manifest::load(blobs, key, digest)?;
    let mut applier = Applier::open(destination, room)?;
    let mut current: Option<(BlobId, File, Cipher)> = None;
    let mut record = Vec::new();
    for mut entry in entries {
        let extents = std::mem::take(&mut entry.extents);
        applier.entry(entry, Change::New)?;
        for extent in extents {
            let location = extent.location.filter(|place| place.len as usize <= BLOB_BYTES_MAX);
            let found = location.and_then(|place| Some((place, packs.get(place.pack as usize)?)));
            let (location, pack) = found.ok_or(Error::Invalid("a chunk is in no pack"))?;
            let id = BlobId::from_bytes(&pack.id)?;
            let (_, file, cipher) = match current.take().filter(|(open, ..)| *open == id) {
                Some(open) => current.insert(open),
                None => current.insert(open_pack(blobs, key, id).ok_or(Error::Damaged(id))?),
            };
            record.resize(location.len as usize, 0);
            let read = file.read_exact_at(&mut record, location.offset.into()).ok();
            let stored = read.and_then(|()| cipher.open(location.offset, &extent.id, &mut record));
            let data = stored.and_then(|stored| decompress(stored, extent.len as usize));
            applier.write(extent.offset, &data.ok_or(Error::Damaged(id))?)?;
        }
    }
    applier.finish()
}

fn open_pack(blobs: &Path, key: &Key, id: BlobId) -> Option<(BlobId, File, Cipher)> {
    let file = File::open(blobs.join(id.to_string())).ok()?;
    let mut salt = [0; SALT_BYTES];
    file.read_exact_at(&mut salt, 0).ok()?;
    Some((id, file, key.cipher(&salt)))
}
