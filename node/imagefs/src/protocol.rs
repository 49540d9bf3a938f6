//! The connection between the server and the agent. The server first passes the FUSE descriptor,
//! then reports misses, and the agent answers each. The two may be of different releases.

use std::{
    fs::File,
    io::{self, IoSlice, IoSliceMut, Read, Write},
    mem::MaybeUninit,
    ops::Range,
    os::{fd::AsFd, unix::net::UnixStream},
    path::Path,
    time::Duration,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

use crate::{Id, field};

/// Since version 2, the server maps the inodes of a device a second time.
const VERSION: u8 = 2;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A read that waits for content.
#[derive(Debug, Clone)]
pub struct Miss {
    pub(crate) request: u64,
    /// The object that is read.
    pub object: Id,
    /// The bytes of it that are read.
    pub bytes: Range<u64>,
    /// The thread that reads. For a loop device, it is a kernel thread.
    pub pid: u32,
}

/// Either end of the connection. Each message is one small write, so threads can share it.
#[derive(Debug)]
pub struct Connection {
    stream: UnixStream,
    server_version: u8,
}

impl Connection {
    pub(crate) fn accept(stream: UnixStream, fuse: &File) -> io::Result<Self> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let descriptors = [fuse.as_fd()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&stream, &[IoSlice::new(&[VERSION])], &mut control, SendFlags::NOSIGNAL)?;
        Ok(Self { stream, server_version: VERSION })
    }

    pub(crate) fn open(socket: &Path) -> io::Result<(Self, File)> {
        let stream = UnixStream::connect(socket)?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let mut version = [0];
        recvmsg(
            &stream,
            &mut [IoSliceMut::new(&mut version)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        stream.set_read_timeout(None)?;
        let fuse = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        let connection = Self { stream, server_version: version[0] };
        Ok((connection, fuse.ok_or(io::ErrorKind::ConnectionReset)?.into()))
    }

    pub(crate) fn supports_spaced_inodes(&self) -> bool {
        self.server_version >= 2
    }

    pub(crate) fn report(&self, miss: &Miss) -> io::Result<()> {
        let numbers = [miss.request, miss.bytes.start, miss.bytes.end, miss.pid.into()];
        (&self.stream)
            .write_all(&[numbers.map(u64::to_le_bytes).as_flattened(), &miss.object.0].concat())
    }

    /// Waits for the next miss.
    pub fn next_miss(&self) -> io::Result<Miss> {
        let mut message = [0; 48];
        (&self.stream).read_exact(&mut message)?;
        let [request, start, end, pid] =
            [0, 8, 16, 24].map(|at| u64::from_le_bytes(field(&message, at)));
        Ok(Miss { request, object: Id(field(&message, 32)), bytes: start..end, pid: pid as u32 })
    }

    /// Has the server repeat the read, or fail it.
    pub fn answer(&self, miss: &Miss, is_cached: bool) -> io::Result<()> {
        (&self.stream).write_all(&[&miss.request.to_le_bytes()[..], &[is_cached.into()]].concat())
    }

    pub(crate) fn next_answer(&self) -> io::Result<(u64, bool)> {
        let mut message = [0; 9];
        (&self.stream).read_exact(&mut message)?;
        Ok((u64::from_le_bytes(field(&message, 0)), message[8] != 0))
    }

    /// Ends the connection, and wakes the threads that wait on it.
    pub fn close(&self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }
}
