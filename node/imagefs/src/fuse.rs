//! The FUSE messages of one read-only directory, as in `linux/fuse.h`.
//!
//! The kernel writes each request directly into a slot of a shared file, where it stays until it is
//! answered. A new server thus finds the requests that its predecessor left unanswered, which the
//! kernel cannot send again before Linux 6.9.

use std::{
    fs::File,
    io::{self, IoSlice, Read, Write},
    path::Path,
};

use memmap2::MmapMut;
use rustix::io::Errno;

use crate::{Id, field, set_field};

pub(crate) const ROOT: u64 = 1;
/// The smallest buffer that the kernel accepts.
const SLOT_BYTES: usize = 8192;
const SLOTS: u16 = 4096;
const HEADER_BYTES: usize = 40;
/// `FUSE_ASYNC_READ`, `FUSE_ASYNC_DIO`, `FUSE_PARALLEL_DIROPS` and `FUSE_MAX_PAGES`.
const FLAGS: u32 = 1 | 1 << 15 | 1 << 18 | 1 << 22;
const READ_PAGES_MAX: u16 = 256;
/// Names are hashes, so no answer ever becomes stale.
const VALID_SECONDS: u64 = 1 << 30;

pub(crate) enum Operation {
    Init,
    Lookup(Option<Id>),
    GetAttributes,
    Read {
        offset: u64,
        len: u64,
    },
    /// `SEEK_DATA` or `SEEK_HOLE`.
    Seek {
        offset: u64,
        is_data: bool,
    },
    StatFs,
    /// `FORGET`, `INTERRUPT` and `BATCH_FORGET`, which need no reply.
    Notification,
    /// After `ENOSYS`, the kernel opens and closes files without asking.
    Unsupported,
}

/// The place of one request.
pub(crate) struct Slot(&'static mut [u8]);

impl Slot {
    /// Maps all slots. The caller must be the only server.
    #[expect(unsafe_code, reason = "requests must outlive this process")]
    pub(crate) fn map_all(path: &Path) -> io::Result<impl Iterator<Item = Self> + use<>> {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        file.set_len(u64::from(SLOTS) * SLOT_BYTES as u64)?;
        // SAFETY: only the process that holds the server's lock accesses the file.
        let slots = Box::leak(Box::new(unsafe { MmapMut::map_mut(&file) }?));
        Ok(slots.chunks_mut(SLOT_BYTES).map(Self))
    }

    /// Returns the number of slots that were ever used. Reading the others would allocate them.
    pub(crate) fn count_used(path: &Path) -> io::Result<usize> {
        let file = File::open(path)?;
        let mut count = 0;
        while let Ok(data) =
            rustix::fs::seek(&file, rustix::fs::SeekFrom::Data((count * SLOT_BYTES) as u64))
        {
            count = data as usize / SLOT_BYTES + 1;
        }
        Ok(count)
    }

    pub(crate) fn receive(&mut self, mut fuse: &File) -> io::Result<()> {
        // This maps the page. The kernel cannot do that for a killed process, and would fail the request.
        self.clear();
        fuse.read(self.0).map(drop)
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.u32(0) != 0
    }

    pub(crate) fn clear(&mut self) {
        set_field(self.0, 0, [0; 4]);
    }

    pub(crate) fn unique(&self) -> u64 {
        self.u64(8)
    }

    pub(crate) fn node(&self) -> u64 {
        self.u64(16)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.u32(32)
    }

    pub(crate) fn operation(&self) -> Operation {
        match self.u32(4) {
            1 => Operation::Lookup(Id::parse(&self.0[HEADER_BYTES..])),
            2 | 36 | 42 => Operation::Notification,
            3 => Operation::GetAttributes,
            15 => Operation::Read {
                offset: self.u64(HEADER_BYTES + 8),
                len: self.u32(HEADER_BYTES + 16).into(),
            },
            17 => Operation::StatFs,
            26 => Operation::Init,
            46 => Operation::Seek {
                offset: self.u64(HEADER_BYTES + 8),
                is_data: self.u32(HEADER_BYTES + 16) == libc::SEEK_DATA.unsigned_abs(),
            },
            _ => Operation::Unsupported,
        }
    }

    pub(crate) fn reply(&self, mut fuse: &File, result: Result<&[u8], Errno>) {
        let body = result.unwrap_or_default();
        let mut header = [0; 16];
        set_field(&mut header, 0, (16 + body.len() as u32).to_ne_bytes());
        set_field(
            &mut header,
            4,
            result.err().map_or(0, |error| -error.raw_os_error()).to_ne_bytes(),
        );
        set_field(&mut header, 8, self.unique().to_ne_bytes());
        // This fails if the previous server has already answered.
        let _ = fuse.write_vectored(&[IoSlice::new(&header), IoSlice::new(body)]);
    }

    fn u32(&self, at: usize) -> u32 {
        u32::from_ne_bytes(field(self.0, at))
    }

    fn u64(&self, at: usize) -> u64 {
        u64::from_ne_bytes(field(self.0, at))
    }
}

/// Encodes `fuse_init_out` for protocol 7.31.
pub(crate) fn init() -> Vec<u8> {
    let mut out = [7, 31, u32::MAX, FLAGS].map(u32::to_ne_bytes).concat();
    out.resize(64, 0);
    // Half of the slots are for asynchronous reads.
    set_field(&mut out, 16, [(SLOTS / 2).to_ne_bytes(); 2].concat());
    set_field(&mut out, 28, READ_PAGES_MAX.to_ne_bytes());
    out
}

/// Encodes `fuse_statfs_out`. overlayfs reads the maximum length of a name from it.
pub(crate) fn statfs() -> Vec<u8> {
    let mut out = vec![0; 80];
    set_field(&mut out, 40, [4096, 255, 4096].map(u32::to_ne_bytes).concat());
    out
}

/// Encodes `fuse_entry_out`.
pub(crate) fn entry(id: Id, size: u64) -> Vec<u8> {
    let generation = u32::from_ne_bytes(field(&id.0, 8)).into();
    with_attributes(&[id.node(), generation, VALID_SECONDS, VALID_SECONDS, 0], id.node(), size)
}

/// Encodes `fuse_attr_out`.
pub(crate) fn attributes(node: u64, size: u64) -> Vec<u8> {
    with_attributes(&[VALID_SECONDS, 0], node, size)
}

fn with_attributes(head: &[u64], node: u64, size: u64) -> Vec<u8> {
    let mode = if node == ROOT { libc::S_IFDIR | 0o555 } else { libc::S_IFREG | 0o444 };
    let mut attributes = [0; 88];
    set_field(&mut attributes, 0, [node, size, size.div_ceil(512)].map(u64::to_ne_bytes).concat());
    set_field(&mut attributes, 60, [mode, 1].map(u32::to_ne_bytes).concat());
    head.iter().flat_map(|number| number.to_ne_bytes()).chain(attributes).collect()
}
