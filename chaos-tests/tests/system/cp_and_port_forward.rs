//! Tests `bossctl cp` and `bossctl port-forward` through every server.

use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::shell_pod,
};
use boss_proto::v1;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

async fn cluster_with_pod() -> Cluster {
    let cluster = Cluster::start(Spec::default()).await;
    let mut pod = shell_pod("host", "exec sleep 600");
    let work_dir = cluster.dir().join("work");
    fs::create_dir(&work_dir).expect("the directory can be created");
    let work_dir = work_dir.display().to_string();
    pod.spec.get_or_insert_default().containers[0].working_dir = work_dir;
    cluster.admin().create(pod).await.expect("the create succeeds");
    cluster.wait_for_phase("host", "Running").await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn files_and_directories_are_copied_into_and_out_of_a_pod() {
    let cluster = cluster_with_pod().await;
    let bossctl = Bossctl::of(&cluster);
    let local = cluster.dir().join("here");
    let in_pod = cluster.dir().join("work");
    fs::create_dir_all(local.join("app/empty")).expect("the directory can be created");
    let large = vec![b'x'; 5 << 20];
    fs::write(local.join("app/large"), &large).expect("the file is writable");
    std::os::unix::fs::symlink("large", local.join("app/link"))
        .expect("the symlink can be created");
    let app = local.join("app").display().to_string();
    for id in cluster.server_ids() {
        let server = cluster.addresses(id).api.as_str();
        let run_at_server = |args: &[&str]| {
            let args: Vec<String> =
                ["--server", server].iter().chain(args).map(ToString::to_string).collect();
            let bossctl = &bossctl;
            async move {
                let args: Vec<&str> = args.iter().map(String::as_str).collect();
                let output = bossctl.run(&args).await;
                assert_eq!(output.code, 0, "{args:?}: {output:?}");
            }
        };
        let copy = format!("copy-{id}");
        let downloaded = local.join(format!("back-{id}"));
        run_at_server(&["cp", &app, &format!("host:{copy}")]).await;
        assert_eq!(fs::read(in_pod.join(&copy).join("link")).expect("the file is readable"), large);
        run_at_server(&["cp", &format!("host:{copy}"), &downloaded.display().to_string()]).await;
        assert_eq!(fs::read(downloaded.join("large")).expect("the file is readable"), large);
        assert!(downloaded.join("link").is_symlink() && downloaded.join("empty").is_dir());
        let times = [Path::new(&app), downloaded.as_path()]
            .map(|dir: &Path| fs::metadata(dir.join("large")).expect("the file exists").mtime());
        assert_eq!(times[0], times[1]);
    }

    // The error names the bad path, on either side, and nothing is left behind.
    let missing = bossctl.run(&["cp", "host:no-such-file", &local.display().to_string()]).await;
    assert!(missing.code == 1 && missing.stderr.contains("no-such-file"), "{missing:?}");
    let missing = bossctl.run(&["cp", "no-such-file", "host:x"]).await;
    assert!(missing.code == 1 && missing.stderr.contains("no-such-file"), "{missing:?}");
    assert!(!in_pod.join("x").exists());
    let outside = bossctl.run(&["cp", &app, "host:/no/such/folder/app"]).await;
    assert!(outside.stderr.contains("/no/such/folder"), "{outside:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_into_a_pod_follows_a_link_to_a_directory_in_its_destination() {
    let cluster = cluster_with_pod().await;
    let [source, work, data] = ["app", "work", "data"].map(|name| cluster.dir().join(name));
    for directory in [&source, &data] {
        fs::create_dir(directory).expect("the directory can be created");
    }
    fs::write(source.join("file"), "content").expect("the file is writable");
    std::os::unix::fs::symlink(&data, work.join("app")).expect("the symlink can be created");
    let copied = Bossctl::of(&cluster).run(&["cp", &source.display().to_string(), "host:."]).await;
    assert_eq!(copied.code, 0, "{copied:?}");
    assert_eq!(fs::read_to_string(data.join("file")).expect("the file is readable"), "content");
    assert!(work.join("app").is_symlink());
}

#[tokio::test(flavor = "multi_thread")]
async fn port_forward_carries_data_and_half_closes_in_both_directions() {
    let cluster = cluster_with_pod().await;
    // A host-network pod shares its node's ports, so this listener stands in for the pod's process.
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("the port is free");
    let port = listener.local_addr().expect("the socket is bound").port();
    let echo = async {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection is accepted");
            let mut received = Vec::new();
            // Read to EOF before echoing, so that each direction must close independently.
            let _ = stream.read_to_end(&mut received).await;
            let _ = stream.write_all(&received).await;
        }
    };
    let bossctl = Bossctl::of(&cluster);
    let forwarding = bossctl.start(&["port-forward", "host", &format!(":{port}")], None);
    let client = async {
        let address = cluster.wait("the local address is printed", async || {
            let output = forwarding.stdout();
            let address = output.split(' ').next().filter(|_| output.contains("leads to"));
            address.map(str::to_owned).ok_or("not yet")
        });
        let address = address.await;
        for round in 0..3 {
            let mut stream =
                TcpStream::connect(&address).await.expect("the port accepts connections");
            let sent = vec![round; 3 << 20];
            let (mut from, mut to) = stream.split();
            let sending = async {
                to.write_all(&sent).await.expect("the write succeeds");
                to.shutdown().await.expect("the shutdown succeeds");
            };
            let mut echoed = Vec::new();
            let (_, read) = tokio::join!(sending, from.read_to_end(&mut echoed));
            read.expect("the echo is received");
            assert!(echoed == sent, "{} bytes came back", echoed.len());
        }
    };
    tokio::select! {
        () = echo => unreachable!("the echo loop never ends"),
        done = tokio::time::timeout(Duration::from_secs(60), client) => done.expect("forwarding finishes in time"),
    }

    let start = v1::PortForwardStart {
        namespace: "default".to_owned(),
        name: "host".to_owned(),
        port: 1,
        udp_port: 0,
    };
    let refused = cluster.client(1).port_forward(start).await.err().expect("the port is closed");
    assert!(refused.to_string().contains("port 1"), "{refused}");
}

mod long {
    use boss_chaos_tests::binaries;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_reader_may_stall_for_longer_than_the_keepalive_timeout() {
        let cluster = cluster_with_pod().await;
        fs::write(cluster.dir().join("work/large"), vec![0; 32 << 20])
            .expect("the file is writable");
        let program = binaries::find("bossctl").expect("bossctl is built");
        let shell =
            Bossctl::of(&cluster).with_program("/bin/sh".into(), vec![("PROGRAM", program)]);
        let script = r#""$PROGRAM" cp host:large - | { sleep 35; tar xO | wc -c; } &
            "$PROGRAM" file read host:large | { sleep 35; wc -c; }; wait"#;
        assert_eq!(shell.succeed(&["-c", script]).await, "33554432\n".repeat(2));
    }
}
