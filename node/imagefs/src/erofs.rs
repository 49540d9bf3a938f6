//! Writes the metadata of an uncompressed EROFS image, in the format of Linux 5.4. Pure.
//!
//! The image has the superblock and the inodes, then the directories and link targets that do not
//! fit beside their inodes, then the content of each distinct file. The layout is deterministic, so
//! inode numbers are the same on every mount.
//!
//! overlayfs sets the highest bits of a layer's inode numbers. JavaScript stores them as doubles, in
//! which numbers that are less than 2,048 apart are then equal. An inode's number is its address, so
//! the inodes can be mapped a second time after the content, with that distance between them.

use std::{collections::HashMap, io};

use boss_chunks::Entry;
use rustix::fs::{FileType, major, minor};

use crate::{
    Id, Tree, field, invalid, set_field,
    tree::{Inode, OPAQUE},
};

pub(crate) const BLOCK: usize = 4096;
const MAGIC: u32 = 0xE0F5_E1E2;
const SUPERBLOCK_AT: usize = 1024;
const SUPERBLOCK_BYTES: usize = 128;
/// An inode's number is its offset in these units.
const SLOT_BYTES: usize = 32;
/// The distance between the slots in the second mapping.
const SPACED_SLOT_BYTES: u64 = 2048 * SLOT_BYTES as u64;
const INODE_BYTES: usize = 64;
const DIRENT_BYTES: usize = 12;
const XATTR_HEADER_BYTES: usize = 12;
/// The values of `i_format`: an extended inode with its data in blocks, or directly after it.
const FLAT_PLAIN: u16 = 1;
const FLAT_INLINE: u16 = 5;
/// udev probes the end of each new block device, which should fetch nothing. QEMU maps only
/// multiples of this size.
const PADDING_BLOCKS: u64 = 512;
const XATTR_PREFIXES: [(u8, &[u8]); 5] = [
    (1, b"user."),
    (2, b"system.posix_acl_access"),
    (3, b"system.posix_acl_default"),
    (4, b"trusted."),
    (6, b"security."),
];

/// What an image has for overlayfs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Options {
    /// The image stands in for merged layers, and each file has its name in the cache.
    pub(crate) redirects: bool,
    /// Directories refer to the second mapping of the inodes.
    pub(crate) spaced_inodes: bool,
}

/// An image without its files' content.
pub(crate) struct Layout<'a> {
    pub(crate) id: Id,
    /// The size without the second mapping.
    pub(crate) size: u64,
    pub(crate) metadata: Vec<u8>,
    /// Each distinct file with its address, in ascending order.
    pub(crate) files: Vec<(Id, u64, &'a Entry)>,
}

/// Lays out a tree.
pub(crate) fn layout<'a>(
    tree: &Tree<'a>,
    salt: &[u8; 32],
    options: Options,
) -> io::Result<Layout<'a>> {
    let (order, links) = tree.walk();
    let mut offsets = vec![0; tree.inodes.len()];
    let mut numbers = vec![0; tree.inodes.len()];
    let mut placed = Vec::with_capacity(order.len());
    let mut end = SUPERBLOCK_AT + SUPERBLOCK_BYTES;
    let mut body_bytes = 0;
    for &at in &order {
        let inode = &tree.inodes[at];
        let has_content = inode.file_type() == FileType::RegularFile && inode.entry.size > 0;
        let content = has_content.then(|| Id::of_file(inode.entry, salt));
        let xattrs = xattrs(inode, content.filter(|_| options.redirects), !tree.is_merged)?;
        let body = body(tree, at, &numbers).len();
        let mut bytes = INODE_BYTES + xattrs.len();
        let is_inline = body > 0 && bytes + body < BLOCK;
        if is_inline {
            bytes += body;
        } else {
            body_bytes += body.next_multiple_of(BLOCK);
        }
        if end % BLOCK + bytes > BLOCK {
            end = end.next_multiple_of(BLOCK);
        }
        offsets[at] = end;
        end = (end + bytes).next_multiple_of(SLOT_BYTES);
        placed.push((at, content, xattrs, is_inline));
    }

    let mut next_body = end.next_multiple_of(BLOCK);
    let mut metadata = vec![0; next_body + body_bytes];
    let mut blocks = (metadata.len() / BLOCK) as u64;
    let mut first_blocks = HashMap::with_capacity(order.len());
    let mut files = Vec::new();
    let mut hash = blake3::Hasher::new_keyed(salt);
    for (at, content, ..) in &placed {
        let (Some(id), entry) = (*content, tree.inodes[*at].entry) else { continue };
        first_blocks.entry(id).or_insert_with(|| {
            let first = blocks;
            hash.update(&id.0);
            files.push((id, first.saturating_mul(BLOCK as u64), entry));
            blocks = blocks.saturating_add(entry.size.div_ceil(BLOCK as u64));
            first as u32
        });
    }
    let size = (blocks / PADDING_BLOCKS + 2).saturating_mul(PADDING_BLOCKS * BLOCK as u64);
    let spaced =
        |slot: usize| size.saturating_add(slot as u64 * SPACED_SLOT_BYTES) / SLOT_BYTES as u64;
    // Kernels without redirects may keep only 32 bits of an inode number in a file handle.
    let is_spaced = options.spaced_inodes
        && (options.redirects || u32::try_from(spaced(end / SLOT_BYTES)).is_ok());
    if is_spaced {
        // EROFS leaves the bytes before the superblock to other uses.
        set_field(&mut metadata, 0, (next_body as u64).to_le_bytes());
    }
    let blocks = u32::try_from(size.saturating_add(mapping_bytes(&metadata)) / BLOCK as u64)
        .map_err(|_| invalid("its files exceed 16 TiB"))?;
    for (at, _, xattrs, _) in &placed {
        let slot = offsets[*at] / SLOT_BYTES;
        // The root's number has only 16 bits.
        let fits = *at != 0 && (INODE_BYTES + xattrs.len()) as u64 <= SPACED_SLOT_BYTES;
        numbers[*at] = if is_spaced && fits { spaced(slot) } else { slot as u64 };
    }

    for (at, content, xattrs, is_inline) in placed {
        let entry = tree.inodes[at].entry;
        let body = body(tree, at, &numbers);
        let location = if let Some(id) = content {
            first_blocks[&id]
        } else if is_inline {
            set_field(&mut metadata, offsets[at] + INODE_BYTES + xattrs.len(), &body);
            0
        } else if body.is_empty() {
            let minor = minor(entry.device);
            (minor & 0xff) | (major(entry.device) << 8) | ((minor & !0xff) << 12)
        } else {
            let first = next_body / BLOCK;
            set_field(&mut metadata, next_body, &body);
            next_body += body.len().next_multiple_of(BLOCK);
            first as u32
        };
        let xattr_count = xattrs.len().checked_sub(XATTR_HEADER_BYTES).map_or(0, |len| len / 4 + 1);
        let xattr_count = u16::try_from(xattr_count).map_err(xattrs_too_long)?;
        let inode = &mut metadata[offsets[at]..];
        set_field(inode, 0, if is_inline { FLAT_INLINE } else { FLAT_PLAIN }.to_le_bytes());
        set_field(inode, 2, xattr_count.to_le_bytes());
        set_field(inode, 4, (entry.mode as u16).to_le_bytes());
        set_field(inode, 8, content.map_or(body.len() as u64, |_| entry.size).to_le_bytes());
        set_field(inode, 16, location.to_le_bytes());
        set_field(inode, 20, (at as u32).to_le_bytes());
        set_field(inode, 24, entry.uid.to_le_bytes());
        set_field(inode, 28, entry.gid.to_le_bytes());
        set_field(inode, 32, entry.mtime_seconds.to_le_bytes());
        set_field(inode, 40, entry.mtime_nanos.to_le_bytes());
        let is_layer_count =
            options.redirects && tree.inodes[at].file_type() != FileType::Directory;
        let links = if is_layer_count { tree.inodes[at].layer_links } else { links[at] };
        set_field(inode, 44, links.to_le_bytes());
        set_field(inode, INODE_BYTES, xattrs);
    }

    let id = Id::from_hash(hash.update(&metadata));
    let superblock = &mut metadata[SUPERBLOCK_AT..];
    set_field(superblock, 0, MAGIC.to_le_bytes());
    set_field(superblock, 12, [BLOCK.ilog2() as u8]);
    set_field(superblock, 14, (numbers[0] as u16).to_le_bytes());
    set_field(superblock, 16, (order.len() as u64).to_le_bytes());
    set_field(superblock, 36, blocks.to_le_bytes());
    // With a distinct UUID, overlayfs keeps a file's inode number when it copies the file up.
    set_field(superblock, 48, id.0);
    Ok(Layout { id, size, metadata, files })
}

/// The length of the beginning of the metadata that is mapped a second time.
pub(crate) fn mapped_bytes(metadata: &[u8]) -> u64 {
    u64::from_le_bytes(field(metadata, 0))
}

/// The length of the second mapping.
pub(crate) fn mapping_bytes(metadata: &[u8]) -> u64 {
    mapped_bytes(metadata) / SLOT_BYTES as u64 * SPACED_SLOT_BYTES
}

/// Reads the metadata of an image whose [`Layout::size`] is `size` into a buffer of zeros.
pub(crate) fn read_metadata(metadata: &[u8], size: u64, mut address: u64, mut buffer: &mut [u8]) {
    while !buffer.is_empty() {
        let (offset, len) = match address.checked_sub(size) {
            None => (address, size - address),
            Some(mapped) => {
                let (slot, within) = (mapped / SPACED_SLOT_BYTES, mapped % SPACED_SLOT_BYTES);
                (slot * SLOT_BYTES as u64 + within, SPACED_SLOT_BYTES - within)
            }
        };
        let (part, rest) = buffer.split_at_mut(buffer.len().min(len as usize));
        let source = metadata.get(offset as usize..).unwrap_or_default();
        let count = source.len().min(part.len());
        part[..count].copy_from_slice(&source[..count]);
        (address, buffer) = (address + len, rest);
    }
}

/// Returns the entries of a directory, or the target of a link.
fn body(tree: &Tree<'_>, at: usize, numbers: &[u64]) -> Vec<u8> {
    let inode = &tree.inodes[at];
    match inode.file_type() {
        FileType::Directory => {}
        FileType::Symlink => return inode.entry.target.clone(),
        _ => return Vec::new(),
    }
    let mut entries = vec![(&b"."[..], at), (&b".."[..], inode.parent)];
    entries.extend(inode.children.iter().map(|(name, child)| (*name, *child)));
    entries.sort();
    let mut body = Vec::new();
    let mut rest = &entries[..];
    while !rest.is_empty() {
        body.resize(body.len().next_multiple_of(BLOCK), 0);
        let mut bytes = 0;
        let fitting = rest.iter().take_while(|(name, _)| {
            bytes += DIRENT_BYTES + name.len();
            bytes <= BLOCK
        });
        let (block, later) = rest.split_at(fitting.count());
        let mut name_at = block.len() * DIRENT_BYTES;
        for (name, child) in block {
            body.extend(numbers[*child].to_le_bytes());
            body.extend((name_at as u16).to_le_bytes());
            body.extend([dirent_type(tree.inodes[*child].file_type()), 0]);
            name_at += name.len();
        }
        block.iter().for_each(|(name, _)| body.extend_from_slice(name));
        rest = later;
    }
    body
}

fn dirent_type(file_type: FileType) -> u8 {
    match file_type {
        FileType::Unknown => 0,
        FileType::RegularFile => 1,
        FileType::Directory => 2,
        FileType::CharacterDevice => 3,
        FileType::BlockDevice => 4,
        FileType::Fifo => 5,
        FileType::Socket => 6,
        FileType::Symlink => 7,
    }
}

fn xattrs(inode: &Inode<'_>, redirect: Option<Id>, keeps_opaque: bool) -> io::Result<Vec<u8>> {
    let own = inode.entry.xattrs.iter().map(|xattr| (&xattr.name[..], &xattr.value[..]));
    // An image's own redirect could name another tenant's file.
    let own = own.filter(|(name, _)| {
        !name.starts_with(b"trusted.overlay.") || (keeps_opaque && *name == OPAQUE)
    });
    let target = redirect.map(|id| format!("/{id}"));
    let added = target.iter().flat_map(|target| {
        [("trusted.overlay.metacopy", ""), ("trusted.overlay.redirect", target.as_str())]
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
    });
    let mut encoded = Vec::new();
    for (name, value) in own.chain(added) {
        let split = |(index, prefix): &(u8, &[u8])| Some((*index, name.strip_prefix(*prefix)?));
        let Some((index, suffix)) = XATTR_PREFIXES.iter().find_map(split) else { continue };
        encoded.resize(encoded.len().max(XATTR_HEADER_BYTES), 0);
        encoded.extend([u8::try_from(suffix.len()).map_err(xattrs_too_long)?, index]);
        encoded.extend(u16::try_from(value.len()).map_err(xattrs_too_long)?.to_le_bytes());
        encoded.extend_from_slice(suffix);
        encoded.extend_from_slice(value);
        encoded.resize(encoded.len().next_multiple_of(4), 0);
    }
    Ok(encoded)
}

fn xattrs_too_long(_: std::num::TryFromIntError) -> io::Error {
    invalid("the extended attributes of a file are too long")
}
