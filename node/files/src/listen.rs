//! Relays the connections of a Unix socket in the `data` messages of a file operation. It has no
//! flow control for each connection, so it suits only small messages, such as an SSH agent's.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io::{self, Read, Write},
    os::{
        fd::AsFd,
        unix::{
            fs::DirBuilderExt,
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
    time::Duration,
};

use prost::Message;
use rustix::event::{PollFd, PollFlags, poll};

use crate::{
    info,
    messages::{Body, Request, RequestBody, Responder, read_frame},
    users::Users,
};

const CONNECTIONS_MAX: usize = 64;
const READ_BYTES: usize = 16 * 1024;
/// A connection that does not read for this long is closed, because it blocks the others.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// Creates the socket and its private directory, and removes both when the input ends.
pub(crate) fn serve(
    path: &Path,
    users: &Users,
    input: impl Read + AsFd,
    out: &mut Responder<'_>,
) -> io::Result<()> {
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    DirBuilder::new().mode(0o700).create(directory)?;
    let result = UnixListener::bind(path).and_then(|listener| {
        out.send(Body::Info(info::stat(path, users)?))?;
        relay(&listener, input, out)
    });
    let _ = fs::remove_file(path);
    let _ = fs::remove_dir(directory);
    result
}

fn relay(
    listener: &UnixListener,
    mut input: impl Read + AsFd,
    out: &mut Responder<'_>,
) -> io::Result<()> {
    let mut connections = BTreeMap::<u32, UnixStream>::new();
    let mut last_number = 0_u32;
    let mut buffer = vec![0; READ_BYTES];
    loop {
        out.flush()?;
        let mut polled =
            vec![PollFd::new(&input, PollFlags::IN), PollFd::new(listener, PollFlags::IN)];
        polled.extend(connections.values().map(|stream| PollFd::new(stream, PollFlags::IN)));
        rustix::io::retry_on_intr(|| poll(&mut polled, None))?;
        let ready: Vec<bool> = polled.iter().map(|entry| !entry.revents().is_empty()).collect();
        let mut closed = Vec::new();
        for ((number, stream), is_ready) in connections.iter_mut().zip(&ready[2..]) {
            if *is_ready {
                let length = stream.read(&mut buffer).unwrap_or(0);
                out.send(Body::Data([&number.to_be_bytes()[..], &buffer[..length]].concat()))?;
                closed.extend((length == 0).then_some(*number));
            }
        }
        connections.retain(|number, _| !closed.contains(number));
        if ready[0] {
            let request = Request::decode(&*read_frame(&mut input)?)?;
            let Some(RequestBody::Data(data)) = request.body else { return Ok(()) };
            if let Some((number, bytes)) = data.split_first_chunk()
                && let Some(stream) = connections.get_mut(&u32::from_be_bytes(*number))
                && (bytes.is_empty() || stream.write_all(bytes).is_err())
            {
                // The next read reports the end.
                let _ = stream.shutdown(std::net::Shutdown::Both);
            }
        }
        if ready[1] {
            let (stream, _) = listener.accept()?;
            stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
            if connections.len() < CONNECTIONS_MAX {
                last_number = last_number.wrapping_add(1);
                connections.insert(last_number, stream);
            }
        }
    }
}
