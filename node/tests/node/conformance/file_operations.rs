//! File operations that the agent forwards to a sandbox.

use boss_client::tunnel::frame_message;
use boss_node_runtime::guest::{Connection, Guest};
use boss_proto::{
    commands::FILE_NOT_FOUND,
    v1::{
        CallEnd, FileRequest, FileResponse, FileStart, file_event, file_request,
        file_response::Body, file_start::Operation,
    },
};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::{
    Fixture, GRACE,
    caller::{output_of, start_idle_sandbox},
};

async fn open(guest: &dyn Guest, operation: Operation, path: &str) -> Connection {
    let start =
        FileStart { operation: operation.into(), path: path.to_owned(), ..FileStart::default() };
    guest.files(start.encode_to_vec().into()).await.unwrap()
}

async fn read_response(connection: &mut (impl AsyncRead + Unpin)) -> Body {
    let mut bytes = vec![0; connection.read_u32().await.unwrap() as usize];
    connection.read_exact(&mut bytes).await.unwrap();
    FileResponse::decode(&bytes[..]).unwrap().body.unwrap()
}

pub(super) async fn a_file_is_written_while_its_directory_is_watched(node: &Fixture) {
    let (id, guest) = start_idle_sandbox(node, "file-operations").await;
    let dir = node.root().join("work").display().to_string();
    output_of(&*guest, &format!("mkdir -p {dir}")).await;
    let path = format!("{dir}/file");
    let missing = read_response(&mut open(&*guest, Operation::Read, &path).await).await;
    assert!(
        matches!(&missing, Body::Failure(failure) if failure.reason == FILE_NOT_FOUND),
        "{missing:?}"
    );

    let mut watch = open(&*guest, Operation::Watch, &dir).await;
    assert!(matches!(read_response(&mut watch).await, Body::Info(_)));
    let mut write = open(&*guest, Operation::Write, &path).await;
    for body in [file_request::Body::Data("text".into()), file_request::Body::End(CallEnd {})] {
        write.write_all(&frame_message(&FileRequest { body: Some(body) })).await.unwrap();
    }
    assert!(matches!(read_response(&mut write).await, Body::Info(info) if info.size == 4));
    assert_eq!(output_of(&*guest, &format!("cat {path}")).await, "text");
    let Body::Event(event) = read_response(&mut watch).await else { panic!("the watch has ended") };
    assert_eq!((&*event.path, event.r#type()), ("file", file_event::Type::Create));
    drop((watch, write));
    node.stop(&id, GRACE).await.unwrap();
}
