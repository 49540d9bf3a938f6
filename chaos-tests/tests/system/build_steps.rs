//! Tests the nodes' part of image builds: mounts, downloads, private base images and microVMs.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

use std::fs;

use boss_chaos_tests::{
    bossctl_run::{Bossctl, Output},
    cluster::{Cluster, Spec},
    registry::{LOGIN, Registry, RegistryAuth},
    requirements,
    snapshots::import_shell,
};
use bossctl_bootstrap::dev::shell_image::{self, NAME as IMAGE};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use crate::containers;

const MOUNTS: &str = "RUN --mount=type=cache,target=/new/cache echo cached > /new/cache/file; busybox rm /bin/uname
RUN --mount=type=cache,target=/new/cache --mount=target=/context,rw --mount=type=secret,id=token,uid=7 \\
    cat /run/secrets/token && cat /new/cache/file /context/file > /seen && echo changed > /context/file && \\
    busybox stat -c '%u %a' /run/secrets/token >> /seen
RUN --mount=source=file,target=/file cat /file >> /seen";

/// Builds an image from a context with one file.
async fn build(bossctl: &Bossctl, options: &str, dockerfile: &str) -> Output {
    let context = tempfile::tempdir().unwrap();
    fs::write(context.path().join("file"), "original\n").unwrap();
    fs::write(context.path().join("Dockerfile"), dockerfile).unwrap();
    let line = format!("build {options} {}", context.path().display());
    bossctl.run(&line.split(' ').collect::<Vec<_>>()).await
}

async fn run(bossctl: &Bossctl, image: &str, script: &str) -> String {
    bossctl.succeed(&["run", "--rm", "--network", "none", image, "sh", "-ec", script]).await
}

async fn check_mounts(bossctl: &Bossctl, class: &str) {
    let token = bossctl.home().join("token");
    fs::write(&token, "swordfish\n").unwrap();
    let options =
        format!("-t app --network none --class {class} --secret id=token,src={}", token.display());
    let built = build(bossctl, &options, &format!("FROM {IMAGE}\n{MOUNTS}")).await;
    let is_masked = built.stderr.contains("****") && !built.stderr.contains("swordfish");
    assert!(built.code == 0 && is_masked, "{built:?}");
    let script = "cat /seen; for path in /new /context /file /run/secrets /bin/uname; do test ! -e $path; done";
    assert_eq!(run(bossctl, "app", script).await, "cached\noriginal\n7 400\noriginal\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn mounts_leave_nothing_in_the_image_and_a_locked_cache_has_one_user() {
    if !requirements::is_root() {
        return;
    }
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    check_mounts(&bossctl, "container").await;

    let step = "RUN --mount=type=cache,target=/c,sharing=locked busybox mkdir /c/lock && sleep 0.3 && busybox rmdir /c/lock";
    let stages =
        format!("FROM {IMAGE} AS a\n{step} && echo > /a\nFROM {IMAGE}\n{step}\nCOPY --from=a /a /");
    let built = build(&bossctl, "--network none", &stages).await;
    assert_eq!(built.code, 0, "{built:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_base_image_the_build_and_the_pod_need_not_share_a_node() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    import_shell(&cluster, &["--node", "node-1"]).await;
    let bossctl = Bossctl::of(&cluster);
    let is_reported = async || {
        let node = bossctl.succeed(&["get", "node", "node-1", "-o", "json"]).await;
        boss_chaos_tests::wait::holds(node.contains(IMAGE), node)
    };
    cluster.wait("the node reports the image", is_reported).await;
    bossctl.succeed(&["cordon", "node-1"]).await;
    let built = build(&bossctl, "-t app", &format!("FROM {IMAGE}\nCOPY file /")).await;
    assert_eq!(built.code, 0, "{built:?}");
    bossctl.succeed(&["uncordon", "node-1"]).await;
    bossctl.succeed(&["cordon", "node-2"]).await;
    assert_eq!(run(&bossctl, "app", "cat /file").await, "original\n");
}

async fn serve_downloads(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        let status = match request.split(|byte| *byte == b' ').nth(1) {
            Some(b"/moved") => "302 Found\r\nLocation: data",
            Some(b"/data") => "200 OK\r\nLast-Modified: Thu, 01 Jan 1970 00:01:00 GMT",
            _ => "404 Not Found",
        };
        let response =
            format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 5\r\n\r\nbody\n");
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn add_downloads_in_the_network_of_its_sandbox_and_needs_no_program_in_the_image() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mut server = tokio::task::JoinSet::new();
    server.spawn(serve_downloads(listener));

    let stages =
        format!("FROM scratch AS a\nADD {url}/moved /\nFROM {IMAGE}\nCOPY --from=a / /added");
    let built = build(&bossctl, "-t app --network host", &stages).await;
    assert_eq!(built.code, 0, "{built:?}");
    let script = "cd /added; ls -A; cat moved; busybox stat -c '%a %Y' moved";
    assert_eq!(run(&bossctl, "app", script).await, "moved\nbody\n600 60\n");

    for (network, source, expected) in [
        ("none", format!("{url}/data"), "cannot download"),
        ("host", format!("{url}/absent"), "404"),
        ("host", format!("--checksum=sha256:{} {url}/data", "0".repeat(64)), "has the checksum"),
    ] {
        let failed = build(
            &bossctl,
            &format!("--network {network}"),
            &format!("FROM scratch\nADD {source} /"),
        )
        .await;
        let is_explained = failed.stderr.contains(expected) && failed.stderr.contains("line 2");
        assert!(failed.code != 0 && is_explained, "{failed:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_base_needs_credentials_only_to_build_and_a_push_keeps_the_configuration() {
    let registry =
        Registry::start(RegistryAuth::Password).await.expect("`make deps` installs a registry");
    let archive = registry.dir().join("shell.tar");
    fs::write(&archive, shell_image::build().unwrap()).unwrap();
    let base =
        registry.push(&format!("docker-archive:{}", archive.display()), "shell:1").await.unwrap();
    let cluster = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
    registry.configure_nodes(&cluster).unwrap();
    let cluster = cluster.bring_up().await;
    let (authenticated, anonymous) = (Bossctl::of(&cluster), Bossctl::of(&cluster));
    let login = json!({"auths": {registry.name(): {"username": LOGIN.0, "password": LOGIN.1}}});
    fs::create_dir(authenticated.home().join(".docker")).unwrap();
    fs::write(authenticated.home().join(".docker/config.json"), login.to_string()).unwrap();

    let pushed = format!("{}/app:1", registry.name());
    let dockerfile = format!("FROM {base}\nCOPY file /\nONBUILD RUN cat /file > /triggered");
    let built = build(&authenticated, &format!("--push -t {pushed}"), &dockerfile).await;
    assert_eq!(built.code, 0, "{built:?}");
    let refused = build(&anonymous, "-t app", &dockerfile).await;
    assert!(refused.code != 0 && refused.stderr.contains("refuses access"), "{refused:?}");

    // Without its tag, the name refers to the registry's image.
    authenticated.succeed(&["image", "rm", &pushed]).await;
    let built = build(&authenticated, "-t app --network none", &format!("FROM {pushed}")).await;
    assert_eq!(built.code, 0, "{built:?}");
    assert_eq!(run(&anonymous, "app", "cat /triggered").await, "original\n");
}

mod long {
    use boss_chaos_tests::vms;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn steps_in_microvms_build_an_image_for_any_class() {
        if !vms::can_run() {
            return;
        }
        let cluster = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
        cluster.configure_nodes("[providers.microvm]\naccelerator = 'emulation'");
        shell_image::preload(cluster.layout()).unwrap();
        let cluster = cluster.bring_up().await;
        vms::wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        let bossctl = Bossctl::of(&cluster);
        check_mounts(&bossctl, "microvm").await;
        let run = ["run", "--rm", "--network", "none", "--class", "microvm", "app", "ls", "/seen"];
        assert_eq!(bossctl.succeed(&run).await, "/seen\n");
    }
}
