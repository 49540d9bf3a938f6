//! Tests calls that outlast the wait before a pause, and calls into a microVM.

use std::{fs, os::unix::fs::PermissionsExt};

use boss_chaos_tests::{
    cluster::{Cluster, WAIT_TIMEOUT},
    moves::counter,
    snapshots::shell,
    vms,
};
use boss_client::{
    Sandbox,
    sandbox::{AttachOptions, Command, Event, Place},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::{MIB, assert_exec_continues, assert_write_continues, read_until, two_nodes};
use crate::{checkpoints::on_cluster, hibernation::start};

#[tokio::test(flavor = "multi_thread")]
async fn stalled_uploads_of_archives_are_sent_again_after_a_move() {
    let Some(cluster) = two_nodes().await else { return };
    let sandbox = start(&cluster.client(1), counter("agent")).await;
    let contents: Vec<u8> = (0..=250).cycle().take(64 * MIB).collect();
    let tree = cluster.dir().join("tree");
    fs::create_dir(&tree).unwrap();
    fs::set_permissions(&tree, fs::Permissions::from_mode(0o777)).unwrap();
    fs::write(tree.join("large"), &contents).unwrap();
    let mut archive = Vec::new();
    boss_base::archive::pack(&tree, &mut archive).unwrap();
    let chunks = || stream::iter(archive.chunks(MIB)).map(Bytes::copy_from_slice);
    let files = sandbox.files();
    shell(&sandbox, "busybox mkdir -p /up/a /up/b /up/c").await.unwrap();

    let mut uploads = Box::pin(async {
        let piped =
            async { sandbox.write_archive("/up/b", Place::Inside).await?.send(chunks()).await };
        tokio::try_join!(
            sandbox.upload(&tree, "/up/a"),
            piped,
            files.write_archive("/up/c", chunks())
        )
    });
    let script =
        "until test $(busybox find /up -size +10000k | busybox wc -l) = 3; do sleep 0.01; done";
    tokio::select! {
        result = &mut uploads => panic!("the uploads have ended early: {result:?}"),
        result = shell(&sandbox, script) => result.unwrap(),
    };
    sandbox.move_to(None).await.unwrap();
    uploads.await.unwrap();

    for name in ["a", "b", "c"] {
        let tree = format!("/up/{name}/tree");
        assert_eq!(files.stat(&tree).await.unwrap().mode, 0o777, "{tree}");
        assert_eq!(
            shell(&sandbox, &format!("busybox ls -A {tree}")).await.unwrap().trim(),
            "large"
        );
        assert!(
            files.read(&format!("{tree}/large"), 64 * MIB).await.unwrap() == contents,
            "{tree}"
        );
    }
}

#[test]
fn execs_writes_and_an_attach_in_a_microvm_continue_when_it_moves() {
    if !vms::can_run() {
        return;
    }
    let configure = |cluster: &mut Cluster| {
        cluster.configure_nodes("[providers.microvm]\naccelerator = 'emulation'\nmemory_mib = 256");
    };
    on_cluster(2, configure, async |cluster: Cluster| {
        for node in 0..2 {
            vms::wait_for_provider_of(&cluster, node, "microvm", |provider| provider.healthy).await;
        }
        let mut pod = counter("agent");
        let spec = pod.spec.get_or_insert_default();
        "microvm".clone_into(&mut spec.sandbox_class);
        spec.network = None;
        let count = "n=0; until test -e /end; do echo $((n = n + 1)); sleep 0.01; done";
        spec.containers[0].command = ["sh", "-c", count].map(str::to_owned).into();
        let sandbox = Sandbox::create(&cluster.client(1), pod).await.unwrap();
        sandbox.wait_ready(2 * WAIT_TIMEOUT).await.unwrap();

        // Depending on the buffers, these exit before the move, with their output still on its way.
        let mut unread = Vec::new();
        for length in [2_000_000, 2_500_000, 3_000_000] {
            let script = format!("busybox head -c {length} /dev/zero; exit 3");
            unread
                .push((sandbox.spawn(Command::new(["sh", "-c", &script])).await.unwrap(), length));
        }
        let mut attached = sandbox.attach(AttachOptions::default()).await.unwrap();
        let mut lines = Vec::new();
        read_until(&mut attached, &mut lines, 1).await;
        sandbox.move_to(None).await.unwrap();
        for (process, length) in &mut unread {
            read_until(process, &mut Vec::new(), *length).await;
            let last = process.next().await.unwrap();
            assert!(matches!(&last, Event::Exited(status) if status.code() == Some(3)), "{last:?}");
        }
        Box::pin(assert_exec_continues(&sandbox)).await;

        let contents: Vec<u8> = (0..=250).cycle().take(24 * MIB).collect();
        Box::pin(assert_write_continues(&cluster, &sandbox, &contents)).await;
        assert!(sandbox.files().read("/data/large", 24 * MIB).await.unwrap() == contents);

        // The container may exit before it has responded.
        sandbox.write_file("/end", b"").await.ok();
        while let Event::Stdout(bytes) = attached.next().await.unwrap() {
            lines.extend(bytes);
        }
        let lines = String::from_utf8(lines).unwrap();
        let numbers: Vec<u32> = lines.lines().skip(1).map(|line| line.parse().unwrap()).collect();
        let gaps: Vec<_> = numbers.array_windows().filter(|[a, b]| a + 1 != *b).collect();
        assert!(gaps.is_empty(), "the attached client lacks lines: {gaps:?}");
    });
}
