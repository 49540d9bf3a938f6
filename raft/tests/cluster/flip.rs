//! Tampers with the stored state of a stopped server, and adjusts the hash so that the server
//! cannot detect it locally. This simulates a bug in apply or a bit flip in memory.

use std::{path::Path, time::Duration};

use boss_proto::{ids::ServerId, key::Key, kind::Kind, v1};
use boss_raft::storage::{SledGenerations, SledStorage, Storage, StoreError};
use boss_raft_state::{
    Digest,
    rows::{Header, Row},
};
use prost::Message;

/// The store's metadata. Only the header is decoded; the other fields are passed through.
#[derive(Clone, PartialEq, Message)]
struct Meta {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(string, tag = "2")]
    cluster_id: String,
    #[prost(bytes = "vec", tag = "3")]
    log_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    membership: Vec<u8>,
    #[prost(message, optional, tag = "5")]
    header: Option<Header>,
}

/// Adds a label with the value `mark` to a stored namespace. Servers with the same `mark` have the
/// same state afterwards.
pub(crate) fn label_namespace(data_dir: &Path, namespace: &str, mark: ServerId) {
    let mut storage = open(&data_dir.join("state"));
    let key = [b"1", Key::new(Kind::Namespace, "", namespace).to_path().as_bytes()].concat();
    let mut found = None;
    storage
        .scan(&mut |row, value| {
            // The newest row of a key comes first.
            found = found.take().or_else(|| value.filter(|_| row == key).map(<[u8]>::to_vec));
            Ok(())
        })
        .expect("the store can be read");
    let before = found.expect("the namespace is stored");
    let mut object = v1::Object::decode(&*before).expect("the row is an object");
    object
        .metadata_mut()
        .expect("the object has metadata")
        .labels
        .insert("flipped".to_owned(), mark.to_string());
    let after = object.encode_to_vec();
    let meta = storage.meta().expect("the store can be read").expect("the store has metadata");
    let mut meta = Meta::decode(meta).expect("the metadata is valid");
    let header = meta.header.as_mut().expect("the metadata has a header");
    let object_digest = |bytes: &[u8]| Digest::of(&[b"object", bytes]);
    let hash = Digest::from_bytes(&header.hash)
        .expect("the header has a valid hash")
        .minus(object_digest(&before))
        .plus(object_digest(&after));
    header.hash = hash.to_bytes().to_vec();
    storage
        .write(&[Row { key, value: Some(after.into()) }], Some(&meta.encode_to_vec()))
        .expect("the store can be written");
    storage.flush().expect("the store can be written");
}

/// Polls, because sled releases its lock shortly after its last user is dropped, without any
/// notification.
fn open(directory: &Path) -> SledStorage {
    for _ in 0..3_000 {
        match SledGenerations::open(directory).expect("the directory can be read").open_current() {
            Err(StoreError::Locked) => std::thread::park_timeout(Duration::from_millis(10)),
            opened => {
                return opened
                    .expect("the store can be opened")
                    .expect("the server has stored something");
            }
        }
    }
    panic!("the store stays locked");
}
