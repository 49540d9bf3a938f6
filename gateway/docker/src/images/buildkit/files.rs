//! Reads a directory of the client with `FileSync.DiffCopy`. The client lists its files, and then
//! sends those that are requested by their position in the list.

use std::collections::HashMap;

use boss_client::build::ContextUpload;
use boss_proto::v1;
use futures_util::FutureExt;
use http::uri::PathAndQuery;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Streaming, metadata::MetadataValue};
use tonic_prost::ProstCodec;

use super::{
    messages::{Packet, Stat},
    session::Session,
};
use crate::{
    error::{Error, Result},
    images::upload::{Archive, CHUNK_BYTES, Content, QUEUED_MAX, Sender},
};

const PACKET_REQUEST: i32 = 1;
const PACKET_FINISH: i32 = 3;
const PACKET_ERROR: i32 = 4;
const MODE_DIRECTORY: u32 = 1 << 31;
const MODE_SYMLINK: u32 = 1 << 27;
/// Devices, pipes, sockets and irregular files.
const MODE_SPECIAL: u32 = (1 << 26) | (1 << 25) | (1 << 24) | (1 << 21) | (1 << 19);
/// The setuid, setgid and sticky bits of Go and of Unix.
const MODE_FLAGS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];
/// The number of small files that are requested together.
const BATCH_FILES: usize = 64;

/// Selects files of a directory.
pub(super) enum Filter {
    /// These paths, and the targets of symbolic links among them.
    Only(Vec<String>),
    /// All that these patterns of a `.dockerignore` file do not exclude.
    Except(Vec<String>),
}

struct Transfer {
    requests: mpsc::Sender<Packet>,
    packets: Streaming<Packet>,
    entries: Sender,
}

/// Uploads the files of the directory that the client knows by this name.
pub(super) async fn copy(
    session: &Session,
    name: &str,
    filter: Filter,
    upload: ContextUpload,
) -> Result<Archive> {
    let (requests, receiver) = mpsc::channel(BATCH_FILES);
    let mut request = tonic::Request::new(ReceiverStream::new(receiver));
    let filter = match filter {
        Filter::Only(paths) => ("followpaths", "followpaths-encoded", paths),
        Filter::Except(patterns) => ("exclude-patterns", "exclude-patterns-encoded", patterns),
    };
    for (key, flag, values) in [("dir-name", "dir-name-encoded", vec![name.to_owned()]), filter] {
        request.metadata_mut().insert(flag, MetadataValue::from_static("1"));
        for value in values {
            let encoded: String = form_urlencoded::byte_serialize(value.as_bytes()).collect();
            request.metadata_mut().append(key, encoded.parse().expect("URL encoding gives ASCII"));
        }
    }
    let method = PathAndQuery::from_static("/moby.filesync.v1.FileSync/DiffCopy");
    let codec = ProstCodec::<Packet, Packet>::default();
    let packets = session.grpc().streaming(request, method, codec).await?.into_inner();
    let (entries, received) = mpsc::channel(QUEUED_MAX);
    let transfer = Transfer { requests, packets, entries }.run().boxed();
    let archive = Archive::collect(upload, received, &|_, _| false).boxed();
    Ok(tokio::try_join!(archive, transfer)?.0)
}

impl Transfer {
    async fn run(mut self) -> Result<()> {
        let mut small = Vec::new();
        let mut large = Vec::new();
        let mut hard_links = Vec::new();
        for id in 0..u32::MAX {
            let Some(stat) = self.next().await?.stat else { break };
            if stat.mode & (MODE_DIRECTORY | MODE_SYMLINK) != 0 {
                self.emit(&stat, Content::None).await;
            } else if stat.mode & MODE_SPECIAL != 0 {
                continue;
            } else if !stat.link_target.is_empty() {
                hard_links.push(stat);
            } else if stat.size <= CHUNK_BYTES {
                small.push((id, stat));
            } else {
                large.push((id, stat));
            }
        }
        for batch in small.chunks(BATCH_FILES) {
            self.copy_batch(batch).await?;
        }
        for (id, stat) in large {
            self.copy_large(id, &stat).await?;
        }
        for stat in hard_links {
            self.emit(&stat, Content::HardLink(stat.link_target.clone())).await;
        }
        self.send(PACKET_FINISH, 0).await;
        while self.packets.message().await?.is_some() {}
        Ok(())
    }

    /// The client interleaves the files, and ends each with an empty packet.
    async fn copy_batch(&mut self, batch: &[(u32, Stat)]) -> Result<()> {
        let mut pending = HashMap::new();
        for (id, stat) in batch {
            pending.insert(*id, (stat, Vec::<u8>::new()));
            self.send(PACKET_REQUEST, *id).await;
        }
        while !pending.is_empty() {
            let Packet { id, data, .. } = self.next().await?;
            if !data.is_empty() {
                pending.entry(id).and_modify(|(_, content)| content.extend_from_slice(&data));
            } else if let Some((stat, content)) = pending.remove(&id) {
                check_length(stat, content.len())?;
                self.emit(stat, Content::Small(content.into())).await;
            }
        }
        Ok(())
    }

    async fn copy_large(&mut self, id: u32, stat: &Stat) -> Result<()> {
        let (chunks, receiver) = mpsc::channel(QUEUED_MAX);
        self.emit(stat, Content::Large(receiver)).await;
        self.send(PACKET_REQUEST, id).await;
        let mut length = 0;
        loop {
            let data = self.next().await?.data;
            if data.is_empty() {
                return check_length(stat, length);
            }
            length += data.len();
            let _ = chunks.send(data).await;
        }
    }

    async fn next(&mut self) -> Result<Packet> {
        let problem = match self.packets.message().await? {
            Some(packet) if packet.kind != PACKET_ERROR => return Ok(packet),
            Some(packet) => String::from_utf8_lossy(&packet.data).into_owned(),
            None => "the transfer ended early".to_owned(),
        };
        Err(Error::invalid(format!("cannot read the build context: {problem}")))
    }

    /// If the call has ended, the next read reports why.
    async fn send(&mut self, kind: i32, id: u32) {
        let _ = self.requests.send(Packet { kind, id, ..Packet::default() }).await;
    }

    /// If the upload has failed, its error ends the transfer.
    async fn emit(&mut self, stat: &Stat, content: Content) {
        let flags = MODE_FLAGS.map(|(go, unix)| if stat.mode & go == 0 { 0 } else { unix });
        let entry = v1::ContextEntry {
            path: stat.path.clone(),
            mode: (stat.mode & 0o777) | flags.iter().sum::<u32>(),
            link_target: stat.link_target.clone(),
            modified_seconds: stat.modified_ns / 1_000_000_000,
            ..Default::default()
        };
        let _ = self.entries.send((entry, content)).await;
    }
}

/// The client sends a file that it cannot open as an empty one.
fn check_length(stat: &Stat, length: usize) -> Result<()> {
    if length > 0 || stat.size == 0 {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "cannot read {:?} of the build context: check its permissions, or list it in .dockerignore",
        stat.path
    )))
}
