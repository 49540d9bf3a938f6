//! OpenSSH's extensions of SFTP.

use std::{fs, io};

use prost::bytes::Bytes;
use russh_sftp::{
    extensions::{FSYNC, HARDLINK, LIMITS, STATVFS},
    protocol::{Extended, ExtendedReply, Packet, StatusCode, Version},
};

use super::session::{HANDLES_MAX, Session, TRANSFER_BYTES_MAX};

const POSIX_RENAME: &str = "posix-rename@openssh.com";
const PACKET_BYTES_MAX: u64 = 256 * 1024;

/// Returns the first response, which lists the extensions.
pub(super) fn version() -> Packet {
    let extensions =
        [(POSIX_RENAME, "1"), (HARDLINK, "1"), (FSYNC, "1"), (LIMITS, "1"), (STATVFS, "2")]
            .map(|(name, version)| (name.to_owned(), version.to_owned()));
    Packet::Version(Version { extensions: extensions.into(), ..Version::new() })
}

pub(super) fn handle(session: &Session<'_>, request: Extended) -> io::Result<Packet> {
    let Extended { id, request: name, data } = request;
    let mut data = Bytes::from(data);
    let mut argument = || russh_sftp::de::from_bytes::<String>(&mut data).map_err(io::Error::other);
    match name.as_str() {
        POSIX_RENAME => fs::rename(session.path(&argument()?)?, session.path(&argument()?)?)?,
        HARDLINK => fs::hard_link(session.path(&argument()?)?, session.path(&argument()?)?)?,
        FSYNC => session.file(&argument()?.into())?.sync_all()?,
        LIMITS => {
            let transfer = u64::from(TRANSFER_BYTES_MAX);
            return Ok(reply(id, &[PACKET_BYTES_MAX, transfer, transfer, HANDLES_MAX as u64]));
        }
        STATVFS => {
            let stat = rustix::fs::statvfs(session.path(&argument()?)?)?;
            let blocks = [stat.f_bsize, stat.f_frsize, stat.f_blocks, stat.f_bfree, stat.f_bavail];
            let inodes = [stat.f_files, stat.f_ffree, stat.f_favail];
            // The protocol has only the flags for read-only and nosuid.
            let rest = [stat.f_fsid, stat.f_flag.bits() & 0b11, stat.f_namemax];
            return Ok(reply(id, &[&blocks[..], &inodes[..], &rest[..]].concat()));
        }
        _ => return Err(io::ErrorKind::Unsupported.into()),
    }
    Ok(Packet::error(id, StatusCode::Ok))
}

fn reply(id: u32, numbers: &[u64]) -> Packet {
    let data = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
    Packet::ExtendedReply(ExtendedReply { id, data })
}
