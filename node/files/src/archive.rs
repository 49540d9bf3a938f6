//! Packs and unpacks tar archives for requests that name a user.

use std::{
    io::{self, Read},
    path::Path,
};

use boss_base::archive::{self, Error, MessageReader, MessageWriter, Owners, Place, Totals};
use prost::Message;

use crate::{
    messages::{Body, CopyEnd, Request, RequestBody, Responder, Start, read_frame},
    users::Owner,
};

pub(crate) fn pack(start: &Start, out: &mut Responder<'_>) -> io::Result<()> {
    let writer = MessageWriter::new(|data| out.send(Body::Data(data)));
    let packed = archive::pack(Path::new(&start.path), writer);
    send_totals(packed, out)
}

pub(crate) fn unpack(
    start: &Start,
    owner: Option<Owner>,
    mut input: impl Read,
    out: &mut Responder<'_>,
) -> io::Result<()> {
    let next = || -> io::Result<Option<Vec<u8>>> {
        match Request::decode(&*read_frame(&mut input)?)?.body {
            Some(RequestBody::Data(data)) => Ok(Some(data)),
            Some(RequestBody::End(_)) => Ok(None),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    };
    let place = if start.into_directory { Place::Inside } else { Place::Named };
    let owners = match owner {
        Some(Owner { uid, gid }) => Owners::Fixed(uid, gid),
        None if start.keep_owners => Owners::Archive,
        None => Owners::Caller,
    };
    send_totals(
        archive::unpack_in_sandbox(MessageReader::new(next), Path::new(&start.path), place, owners),
        out,
    )
}

fn send_totals(result: Result<Totals, Error>, out: &mut Responder<'_>) -> io::Result<()> {
    let Totals { entries, bytes, skipped } = result.map_err(|error| match &error {
        Error::File { source, .. } => io::Error::new(source.kind(), error.to_string()),
        Error::Archive(_) | Error::Outside(_) => io::Error::other(error.to_string()),
    })?;
    out.send(Body::Totals(CopyEnd { entries, bytes, skipped }))
}
