//! Tests the operations through [`serve`], in a temporary directory.

use std::{
    fs,
    net::Shutdown,
    os::unix::{fs::symlink, net::UnixStream},
    thread,
};

use prost::Message;

use super::*;
use crate::messages::{EventType, FileType, Info, Request, RequestBody, Response, frame};

fn start(operation: Operation, path: impl AsRef<Path>) -> Start {
    Start { operation: operation as i32, path: path_to_string(path.as_ref()), ..Start::default() }
}

fn open(start: &Start) -> UnixStream {
    let (client, server) = UnixStream::pair().unwrap();
    let request = start.encode_to_vec();
    thread::spawn(move || serve(&request, &server, &server));
    client
}

fn next(socket: &UnixStream) -> Body {
    Response::decode(&*read_frame(socket).unwrap()).unwrap().body.unwrap()
}

/// Runs an operation and returns its responses, or the failure reason.
fn call(start: &Start, requests: &[Request]) -> Result<Vec<Body>, String> {
    let mut socket = open(start);
    for request in requests {
        // The server may already have rejected the operation and closed the socket.
        let _ = socket.write_all(&frame(request).unwrap());
    }
    socket.shutdown(Shutdown::Write).unwrap();
    let mut responses = Vec::new();
    loop {
        match next(&socket) {
            Body::End(_) => return Ok(responses),
            Body::Failure(failure) => return Err(failure.reason),
            other => responses.push(other),
        }
    }
}

fn infos(start: &Start, requests: &[Request]) -> Vec<Info> {
    let only_info = |body| if let Body::Info(info) = body { Some(info) } else { None };
    call(start, requests).unwrap().into_iter().filter_map(only_info).collect()
}

fn write_requests(data: &str) -> [Request; 2] {
    [RequestBody::Data(data.into()), RequestBody::End(End {})]
        .map(|body| Request { body: Some(body) })
}

#[test]
fn a_write_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a/b/file");
    let write = start(Operation::Write, &path);
    let created = infos(&Start { mode: Some(0o750), ..write.clone() }, &write_requests("first"));
    assert_eq!((created[0].size, created[0].mode), (5, 0o750));

    assert_eq!(call(&write, &write_requests("second")[..1]).unwrap_err(), "FILE_ERROR");
    assert_eq!(fs::read_to_string(&path).unwrap(), "first");
    assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);

    let link = dir.path().join("link");
    symlink("a/b/file", &link).unwrap();
    let via_link = infos(&start(Operation::Write, &link), &write_requests("third"));
    assert_eq!((&*via_link[0].symlink_target, via_link[0].mode), ("a/b/file", 0o750));
    let part = Start { offset: 1, length: Some(3), ..start(Operation::Read, &path) };
    assert_eq!(call(&part, &[]).unwrap()[1..], [Body::Data("hir".into())]);
}

#[test]
fn errors_have_their_reasons() {
    let dir = tempfile::tempdir().unwrap();
    let path_for = |name: &str| dir.path().join(name);
    fs::create_dir_all(path_for("full/inner")).unwrap();
    fs::write(path_for("file"), "").unwrap();
    symlink("loop", path_for("loop")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, path_for("pipe"), rustix::fs::Mode::RWXU).unwrap();
    for (operation, name, reason) in [
        (Operation::Read, "missing", "FILE_NOT_FOUND"),
        (Operation::Read, "full", "IS_A_DIRECTORY"),
        (Operation::Read, "pipe", "FILE_ERROR"),
        (Operation::Write, "pipe", "FILE_ERROR"),
        (Operation::Write, "loop", "FILE_ERROR"),
        (Operation::Write, "full", "IS_A_DIRECTORY"),
        (Operation::Write, "new/", "IS_A_DIRECTORY"),
        (Operation::Write, "file/below", "NOT_A_DIRECTORY"),
        (Operation::List, "file", "NOT_A_DIRECTORY"),
        (Operation::Watch, "file", "NOT_A_DIRECTORY"),
        (Operation::MakeDirectory, "full", "FILE_EXISTS"),
        (Operation::Remove, "full", "DIRECTORY_NOT_EMPTY"),
        (Operation::Remove, "missing", "FILE_NOT_FOUND"),
        (Operation::Unspecified, "file", "FILE_ERROR"),
    ] {
        let failed = call(&start(operation, path_for(name)), &write_requests(""));
        assert_eq!(failed.unwrap_err(), reason, "{operation:?} {name}");
    }
    let remove_parent =
        Start { recursive: true, ..start(Operation::Remove, path_for("full/inner/..")) };
    assert_eq!(call(&remove_parent, &[]).unwrap_err(), "FILE_ERROR");
    assert!(path_for("full/inner").exists());
}

#[test]
fn listing_and_removing_do_not_follow_links() {
    let dir = tempfile::tempdir().unwrap();
    let path_for = |name: &str| dir.path().join(name);
    infos(&start(Operation::MakeDirectory, path_for("a/b/c")), &[]);
    symlink("a", path_for("link")).unwrap();
    symlink("nowhere", path_for("z")).unwrap();
    let list = |depth| -> Vec<(String, i32)> {
        let all = infos(&Start { depth, ..start(Operation::List, dir.path()) }, &[]);
        all.into_iter()
            .map(|info| (info.path[path_to_string(dir.path()).len()..].into(), info.r#type))
            .collect()
    };
    let directory = FileType::Directory as i32;
    let dangling = FileType::Symlink as i32;
    let expected = [("/a", directory), ("/a/b", directory), ("/link", directory), ("/z", dangling)];
    assert_eq!(list(2), expected.map(|(path, kind)| (path.to_owned(), kind)));
    assert_eq!(list(0).len(), 3);

    call(&Start { recursive: true, ..start(Operation::Remove, path_for("link/")) }, &[]).unwrap();
    let moved = Start {
        destination: path_to_string(&path_for("new/a")),
        ..start(Operation::Move, path_for("a"))
    };
    assert_eq!(infos(&moved, &[])[0].path, moved.destination);
    assert!(path_for("new/a/b/c").exists() && !path_for("a").exists());
}

#[test]
fn a_recursive_watch_follows_new_and_renamed_directories() {
    let dir = tempfile::tempdir().unwrap();
    let path_for = |name: &str| dir.path().join("root").join(name);
    fs::create_dir(path_for("")).unwrap();
    let socket = open(&Start { recursive: true, ..start(Operation::Watch, path_for("")) });
    assert!(matches!(next(&socket), Body::Info(_)));
    let expect = |path: &str, kind: EventType| loop {
        let Body::Event(event) = next(&socket) else { panic!("the watch has ended") };
        assert!(!event.path.contains(".boss"), "{event:?}");
        if (&*event.path, event.r#type) == (path, kind as i32) {
            break;
        }
    };
    fs::create_dir_all(path_for("a/b")).unwrap();
    fs::write(path_for("a/b/early"), "").unwrap();
    expect("a/b/early", EventType::Create);
    fs::rename(path_for("a"), path_for("c")).unwrap();
    expect("a", EventType::Rename);
    expect("c/b/early", EventType::Create);
    infos(&start(Operation::Write, path_for("c/b/late")), &write_requests("text"));
    expect("c/b/late", EventType::Write);
    fs::remove_dir_all(path_for("")).unwrap();
    expect("c", EventType::Remove);
    assert!(matches!(next(&socket), Body::Failure(failure) if failure.reason == "FILE_NOT_FOUND"));
}
