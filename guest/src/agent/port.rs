//! A virtio-serial port as a stream that never ends. The port reports a hang-up while no host is connected, which tokio would
//! take as final, so threads copy between it and a socket.

use std::{
    fs::File,
    io::{self, Read, Write},
    os::unix::net::UnixStream,
    thread,
    time::Duration,
};

use crate::protocol::CHUNK_BYTES;

const HOST_POLL: Duration = Duration::from_millis(5);

pub(super) fn bridge(port: File) -> io::Result<tokio::net::UnixStream> {
    let (ours, theirs) = UnixStream::pair()?;
    let (reader, to_agent) = (port.try_clone()?, theirs.try_clone()?);
    thread::Builder::new().spawn(move || copy(reader, to_agent))?;
    thread::Builder::new().spawn(move || copy(theirs, port))?;
    ours.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(ours)
}

#[expect(clippy::disallowed_methods, reason = "a port has no call that waits for a host")]
fn copy(mut from: impl Read, mut to: impl Write) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        match from.read(&mut buffer) {
            // What cannot be written was for a host that is gone.
            Ok(length @ 1..) => drop(to.write_all(&buffer[..length])),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Ok(_) | Err(_) => thread::sleep(HOST_POLL),
        }
    }
}
