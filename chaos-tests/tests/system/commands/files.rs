//! Tests file operations in a container. This also checks that the messages of `boss-files` match
//! those of the API.

use std::fs;

use boss_chaos_tests::{cluster::Cluster, wait};
use boss_client::{Client, Sandbox, sandbox::Error};
use boss_proto::v1::{file_event, file_info::Type};
use futures_util::future::try_join_all;

use super::{LIMIT, start_sandbox, stdout};

pub(super) async fn files_are_read_written_and_watched(cluster: &Cluster, client: &Client) {
    let volumes = "volumes: [{name: small, emptyDir: {medium: Memory, sizeLimit: 1Mi}}]";
    let mounts = "workingDir: /bin, volumeMounts: [{name: small, mountPath: /small}]";
    let sandbox = start_sandbox(client, "files", volumes, mounts).await;
    files_have_contents_owners_and_modes(&sandbox).await;
    a_failed_write_leaves_the_old_file(cluster, &sandbox).await;
    links_stay_in_the_container(cluster, &sandbox).await;
    changes_are_watched(&sandbox).await;
}

async fn files_have_contents_owners_and_modes(sandbox: &Sandbox) {
    let files = sandbox.files();
    files.write("/etc/passwd", "root:x:0:0::/:\nweb:x:7:9::/:\n").await.unwrap();
    let mut writer = files.clone().owner("web").create("/srv/a/file", Some(0o640)).await.unwrap();
    writer.write("one ").await.unwrap();
    writer.write("two").await.unwrap();
    let info = writer.finish().await.unwrap();
    assert_eq!((info.r#type(), info.size, info.mode), (Type::File, 7, 0o640));
    assert_eq!((info.uid, info.gid, &*info.owner, &*info.group), (7, 9, "web", "9"));
    assert!(info.modified_seconds > 1_600_000_000);
    assert_eq!(files.stat("/srv").await.unwrap().uid, 7);
    assert_eq!(
        files.write("/srv/a/file", "one two").await.unwrap().uid,
        7,
        "overwriting keeps the owner"
    );
    let mut part = files.open("/srv/a/file", 4, Some(2)).await.unwrap();
    assert_eq!(part.next().await.unwrap().unwrap(), "tw");
    assert_eq!(files.stat("sh").await.unwrap().path, "/bin/sh");
    let list = files.list("/srv", 2).await.unwrap();
    assert_eq!(
        list.iter().map(|entry| &*entry.path).collect::<Vec<_>>(),
        ["/srv/a", "/srv/a/file"]
    );

    let other_user = files.clone().user("33");
    assert!(matches!(
        other_user.read("/srv/a/file", LIMIT).await,
        Err(Error::FilePermissionDenied(_))
    ));
    assert!(matches!(other_user.write("/srv/b", "").await, Err(Error::FilePermissionDenied(_))));
    assert!(matches!(files.make_dir("/srv", None).await, Err(Error::FileExists(_))));
    assert!(matches!(files.list("/srv/a/file", 1).await, Err(Error::NotADirectory(_))));
    assert!(matches!(files.remove("/srv", false).await, Err(Error::DirectoryNotEmpty(_))));
    files.remove("/", true).await.expect_err("the root is not emptied");

    // Rename across file systems, and rename a directory of the image, which overlayfs cannot do
    // natively.
    assert_eq!(files.rename("/srv/a", "/small/a").await.unwrap().uid, 7);
    files.rename("/bin", "/moved").await.unwrap();
    files.rename("/moved", "/bin").await.unwrap();
    assert_eq!(stdout(sandbox, "cat /small/a/file; ls /srv").await, "one two");
    files.remove("/small/a", true).await.unwrap();

    let paths: Vec<String> = (0..50).map(|number| format!("/many/at/once/{number}")).collect();
    try_join_all(paths.iter().map(|path| files.write(path, "x")))
        .await
        .expect("concurrent writes are queued");
    assert_eq!(files.list("/many/at/once", 1).await.unwrap().len(), paths.len());
}

async fn a_failed_write_leaves_the_old_file(cluster: &Cluster, sandbox: &Sandbox) {
    let files = sandbox.files();
    files.write("/small/file", "old").await.unwrap();
    let full = files.write("/small/file", vec![0; LIMIT]).await;
    assert!(matches!(full, Err(Error::NoSpace(_))), "{full:?}");
    let wait_for_entries = async |count: usize| {
        let has_count = async || {
            let list = files.list("/small", 1).await.unwrap();
            wait::holds(list.len() == count, format!("{list:?}"))
        };
        cluster.wait(format!("the directory has {count} entries"), has_count).await;
    };
    let mut writer = files.create("/small/file", None).await.unwrap();
    writer.write("half").await.unwrap();
    wait_for_entries(2).await;
    drop(writer);
    wait_for_entries(1).await;
    assert_eq!(files.read("/small/file", LIMIT).await.unwrap(), b"old");
}

/// The image has no `ln`, so the links are copied in.
async fn links_stay_in_the_container(cluster: &Cluster, sandbox: &Sandbox) {
    let files = sandbox.files();
    let outside = cluster.dir().join("outside");
    fs::write(&outside, "of the node").unwrap();
    let links = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(&outside, links.path().join("absolute")).unwrap();
    let escaping_path = format!("{}{}", "../".repeat(30), outside.display());
    std::os::unix::fs::symlink(escaping_path, links.path().join("relative")).unwrap();
    sandbox.upload(links.path(), "/links").await.unwrap();
    for link in ["/links/absolute", "/links/relative"] {
        assert_eq!(files.stat(link).await.unwrap().r#type(), Type::Symlink);
        assert!(matches!(files.read(link, LIMIT).await, Err(Error::FileNotFound(_))));
    }
    assert_eq!(files.write("/links/relative", "inside").await.unwrap().r#type(), Type::File);
    assert_eq!(files.read("/links/absolute", LIMIT).await.unwrap(), b"inside");
    assert_eq!(fs::read_to_string(&outside).unwrap(), "of the node");

    files
        .write("/etc/hosts", "127.0.0.1 here\n")
        .await
        .expect("a mounted file is written in place");
    assert_eq!(stdout(sandbox, "cat /etc/hosts").await, "127.0.0.1 here\n");
}

async fn changes_are_watched(sandbox: &Sandbox) {
    let files = sandbox.files();
    files.make_dir("/watched/below", None).await.unwrap();
    let mut watch = files.watch("/watched", true).await.unwrap();
    stdout(sandbox, "echo x > /watched/below/new").await;
    files.remove("/watched/below/new", false).await.unwrap();
    for kind in [file_event::Type::Create, file_event::Type::Write, file_event::Type::Remove] {
        let event = watch.next().await.unwrap();
        assert_eq!((event.r#type(), &*event.path), (kind, "below/new"));
    }
}
