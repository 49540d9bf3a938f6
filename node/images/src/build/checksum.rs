//! Hashes the files that a step reads from a stage or an image, for its cache key. As in BuildKit,
//! modification times do not count.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read},
    path::Path,
};

use boss_dockerfile::{Copy, CopySource};
use ring::digest::{Context, SHA256};
use tokio_util::sync::CancellationToken;

use super::{
    select,
    tree::{Entry, Kind},
    tree_of,
};
use crate::{Error, ImageGuard, Images, digest, unpack::Attributes};

const READ_BYTES: usize = 64 << 10;

impl Images {
    /// Returns a digest of the files that `copy` selects. Dropping the future cancels it.
    pub async fn checksum_image(&self, image: ImageGuard, copy: Copy) -> Result<String, Error> {
        let _permit = self.unpacking().await?;
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        self.run_build_task(move |_| {
            let tree = tree_of(Some(&image));
            let mut hash = Context::new(&SHA256);
            let mut links = HashMap::new();
            for source in &copy.sources {
                let CopySource::Path { pattern, .. } = source else { continue };
                select::for_each(&tree, &copy, pattern, |found| {
                    let root = Path::new("/").join(&found.name);
                    hash_entry(&mut hash, &mut links, &root, &found.entry, &cancelled)?;
                    let mut entries = found.contents.entries().iter();
                    entries.try_for_each(|(path, entry)| {
                        hash_entry(&mut hash, &mut links, path, entry, &cancelled)
                    })
                })?;
            }
            Ok(digest::from_hash("sha256", hash.finish().as_ref()).to_string())
        })
        .await
    }
}

fn hash_entry(
    hash: &mut Context,
    links: &mut HashMap<u64, String>,
    path: &Path,
    entry: &Entry,
    cancelled: &CancellationToken,
) -> io::Result<()> {
    let Attributes { uid, gid, mode, mut xattrs, .. } = entry.attributes.clone();
    xattrs.sort();
    // A copy keeps hard links, so each one also hashes the first path of its inode.
    if let Kind::File { inode: Some(inode), .. } = &entry.kind {
        hash.update(links.entry(*inode).or_insert_with(|| format!("{path:?}")).as_bytes());
    }
    let content = match &entry.kind {
        Kind::File { data, .. } => hash_file(data, cancelled)?,
        Kind::Directory => "directory".to_owned(),
        Kind::Symlink(target) => format!("symlink {target:?}"),
        Kind::Special(kind, device) => format!("special {} {device}", kind.as_byte()),
    };
    hash.update(format!("{path:?} {uid}:{gid} {mode:o} {xattrs:?} {content}\n").as_bytes());
    Ok(())
}

fn hash_file(path: &Path, cancelled: &CancellationToken) -> io::Result<String> {
    let mut file = File::open(path)?;
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; READ_BYTES];
    while !cancelled.is_cancelled() {
        match file.read(&mut buffer)? {
            0 => return Ok(digest::from_hash("sha256", hash.finish().as_ref()).to_string()),
            length => hash.update(&buffer[..length]),
        }
    }
    Err(io::Error::other("the build was canceled"))
}
