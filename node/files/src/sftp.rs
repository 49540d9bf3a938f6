//! An SFTP server (version 3), whose packets travel in the `data` messages of a file operation.

mod attributes;
mod extensions;
mod session;

use std::{
    io::{self, Cursor, Read},
    path::Path,
};

use prost::{Message, bytes::Bytes};
use russh_sftp::protocol::{Packet, StatusCode};

use self::session::Session;
use crate::{
    info,
    messages::{Body, Request, RequestBody, Responder, read_frame},
    operations::DATA_BYTES_MAX,
    users::Users,
};

/// Serves requests until the client ends its input. Relative paths start at `directory`.
pub(crate) fn serve(
    directory: &Path,
    users: &Users,
    input: impl Read,
    out: &mut Responder<'_>,
) -> io::Result<()> {
    out.send(Body::Info(info::stat(directory, users)?))?;
    let mut input = DataReader { input, data: Cursor::default(), has_ended: false };
    let mut session = Session::new(directory, users);
    loop {
        out.flush()?;
        // SFTP frames its packets in the same way.
        let mut packet = match read_frame(&mut input) {
            Err(_) if input.has_ended => return Ok(()),
            // The agent closes the input when the container exits.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(io::Error::other("the container has stopped"));
            }
            packet => Bytes::from(packet?),
        };
        let id =
            packet.get(1..).and_then(<[u8]>::first_chunk).copied().map_or(0, u32::from_be_bytes);
        let response = match Packet::try_from(&mut packet) {
            Ok(request) => session.handle(request).unwrap_or_else(|error| status(id, &error)),
            Err(_) => Packet::error(id, StatusCode::BadMessage),
        };
        let response = Bytes::try_from(response).map_err(io::Error::other)?;
        for chunk in response.chunks(DATA_BYTES_MAX as usize) {
            out.send(Body::Data(chunk.to_vec()))?;
        }
    }
}

fn status(id: u32, error: &io::Error) -> Packet {
    use io::ErrorKind::{
        NotADirectory, NotFound, PermissionDenied, ReadOnlyFilesystem, UnexpectedEof, Unsupported,
    };
    let code = match error.kind() {
        NotFound | NotADirectory => StatusCode::NoSuchFile,
        PermissionDenied | ReadOnlyFilesystem => StatusCode::PermissionDenied,
        UnexpectedEof => StatusCode::Eof,
        Unsupported => StatusCode::OpUnsupported,
        _ => StatusCode::Failure,
    };
    Packet::status(id, code, &error.to_string(), "en")
}

/// Reads the `data` requests as one byte stream.
struct DataReader<R> {
    input: R,
    data: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl<R: Read> Read for DataReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.has_ended && self.data.position() == self.data.get_ref().len() as u64 {
            match Request::decode(&*read_frame(&mut self.input)?)?.body {
                Some(RequestBody::Data(data)) => self.data = Cursor::new(data),
                Some(RequestBody::End(_)) => self.has_ended = true,
                Some(RequestBody::Start(_) | RequestBody::Suspend(_)) | None => {}
            }
        }
        self.data.read(buffer)
    }
}
