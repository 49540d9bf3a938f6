//! Copying tar archives into and out of a sandbox.

use std::io;

use boss_node_runtime::{
    Runtime,
    guest::{Error, Guest, Place, Totals},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;

use super::{
    Fixture, GRACE,
    caller::{output_of, start_idle_sandbox},
};

/// Creates a directory in the sandbox.
async fn create_work_dir(node: &Fixture, guest: &dyn Guest) -> String {
    let dir = node.root().join("work").display().to_string();
    output_of(guest, &format!("mkdir -p {dir}")).await;
    dir
}

fn archive(name: &str, content: &[u8]) -> Bytes {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(content.len() as u64);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, name, content).unwrap();
    archive.into_inner().unwrap().into()
}

async fn unpack(guest: &dyn Guest, dir: &str, archive: Bytes) -> Result<Totals, Error> {
    let chunks: Vec<_> =
        archive.chunks(50_000).map(|chunk| Ok(Bytes::copy_from_slice(chunk))).collect();
    guest.unpack(dir, Place::Inside, stream::iter(chunks).boxed()).await
}

/// Copies one file out of the sandbox and returns its content.
async fn pack(guest: &dyn Guest, path: &str) -> Result<Vec<u8>, Error> {
    let (sender, mut receiver) = mpsc::channel(1);
    let mut bytes = Vec::new();
    let (totals, ()) = tokio::join!(guest.pack(path, sender), async {
        while let Some(chunk) = receiver.recv().await {
            bytes.extend(chunk);
        }
    });
    assert_eq!(totals?.entries, 1);
    let mut archive = tar::Archive::new(&bytes[..]);
    let mut content = Vec::new();
    io::copy(&mut archive.entries().unwrap().next().unwrap().unwrap(), &mut content).unwrap();
    Ok(content)
}

pub(super) async fn a_file_is_copied_in_and_out_unchanged(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "files").await;
    let dir = create_work_dir(node, &*guest).await;
    let content: Vec<u8> = (0..251).cycle().take(1 << 20).collect();
    let totals = unpack(&*guest, &dir, archive("a b/large", &content)).await.unwrap();
    assert_eq!((totals.entries, totals.bytes), (1, 1 << 20));
    let size = output_of(&*guest, &format!("busybox wc -c <'{dir}/a b/large'")).await;
    assert_eq!(size.trim(), "1048576");
    let path = format!("{dir}/a b/large");
    assert!(pack(&*guest, &path).await.unwrap() == content);
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn files_are_copied_in_and_out_of_a_stopped_sandbox(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "files-ended").await;
    let dir = create_work_dir(node, &*guest).await;
    output_of(&*guest, &format!("echo earlier >{dir}/earlier")).await;
    node.stop(&id, GRACE).await.unwrap();
    assert_eq!(pack(&*guest, &format!("{dir}/earlier")).await.unwrap(), b"earlier\n");
    unpack(&*guest, &dir, archive("later", b"later")).await.unwrap();
    assert_eq!(pack(&*guest, &format!("{dir}/later")).await.unwrap(), b"later");
}

pub(super) async fn a_copy_follows_a_link_to_a_directory_in_its_destination(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "files-link").await;
    let dir = create_work_dir(node, &*guest).await;
    output_of(&*guest, &format!("cd {dir}; mkdir data srv; busybox ln -s {dir}/data srv/app"))
        .await;
    unpack(&*guest, &format!("{dir}/srv"), archive("app/file", b"content")).await.unwrap();
    assert_eq!(output_of(&*guest, &format!("cat {dir}/data/file")).await, "content");
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn an_interrupted_copy_keeps_the_old_file(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "files-interrupted").await;
    let dir = create_work_dir(node, &*guest).await;
    unpack(&*guest, &dir, archive("file", b"old")).await.unwrap();
    let half = archive("file", &vec![b'x'; 1 << 20]).slice(..1 << 19);
    let chunks = stream::iter([Ok(half), Err(io::ErrorKind::UnexpectedEof.into())]);
    let interrupted = guest.unpack(&dir, Place::Inside, chunks.boxed()).await;
    assert!(matches!(interrupted, Err(Error::Copy(_))), "{interrupted:?}");
    let has_only_the_file = format!("[ \"$(busybox ls -A {dir})\" = file ]");
    let wait =
        format!("for _ in $(busybox seq 300); do {has_only_the_file} && break; sleep 0.1; done");
    assert_eq!(
        output_of(&*guest, &format!("{wait}; {has_only_the_file} && cat {dir}/file")).await,
        "old"
    );
    node.stop(&id, GRACE).await.unwrap();
}

pub(super) async fn a_copy_names_a_missing_file_and_needs_a_started_sandbox(node: &Fixture) {
    let spec = node.spec("files-missing", "sleep", &["600"]);
    node.prepare(&spec).await.unwrap();
    let guest = node.guest(&spec.id);
    let result = pack(&*guest, "/no/such/file").await;
    assert!(matches!(result, Err(Error::NotStarted)), "{result:?}");
    node.run(&spec).await;
    let missing = pack(&*guest, "/no/such/file").await.unwrap_err().to_string();
    assert!(missing.contains("/no/such/file") && missing.contains("os error 2"), "{missing}");
    node.stop(&spec.id, GRACE).await.unwrap();
}
