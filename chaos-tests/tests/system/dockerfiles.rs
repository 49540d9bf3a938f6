//! Tests `bossctl build` and builds with the Rust SDK, and compares built images with BuildKit's.

use std::fs;

use boss_chaos_tests::{bossctl_run::Bossctl, cluster::Spec, wait};
use boss_client::build::{Build, BuildRequest};
use bossctl_bootstrap::dev::shell_image::NAME as IMAGE;
use nix::sys::signal::Signal;

use crate::containers;

#[tokio::test(flavor = "multi_thread")]
async fn failed_and_interrupted_builds_leave_an_image_as_it_was() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let context = tempfile::tempdir().unwrap();
    fs::write(context.path().join("version"), "first").unwrap();
    fs::write(context.path().join("Dockerfile"), format!("FROM {IMAGE}\nCOPY version /")).unwrap();
    let request = BuildRequest::from_directory(context.path(), "app").unwrap();
    let client = cluster.client(1);
    Box::pin(Build::start(&client, "default", request)).await.unwrap().wait().await.unwrap();

    for (instruction, code, expected) in
        [("RUN printf 'w%s' hy; exit 3", 1, "why"), ("COPY ../a .", 2, "outside")]
    {
        let output = bossctl
            .run_with_input(&["build", "-qt", "app", "-"], &format!("FROM app\n{instruction}"))
            .await;
        let is_explained = output.stderr.contains("line 2") && output.stderr.contains(expected);
        assert!(output.code == code && is_explained, "{}: {}", output.code, output.stderr);
    }

    let running = bossctl
        .start(&["build", "-t", "app", "-"], Some("FROM app\nRUN echo $((6 * 7)); sleep 600"));
    cluster
        .wait("the step prints", async || {
            wait::holds(running.stderr().contains(" 42\n"), running.stderr())
        })
        .await;
    running.process().signal(Signal::SIGINT);
    assert_eq!(running.wait().await.code, 130);
    let has_no_pods = async || {
        let pods = bossctl.succeed(&["get", "pods", "-o", "name"]).await;
        wait::holds(pods.is_empty(), pods)
    };
    cluster.wait("the step's pod is deleted", has_no_pods).await;

    assert_eq!(bossctl.succeed(&["run", "--rm", "app", "cat", "/version"]).await, "first");
    assert!(bossctl.succeed(&["image", "ls"]).await.contains("<built>"));
    bossctl.succeed(&["image", "rm", "app"]).await;
    assert!(!bossctl.succeed(&["image", "ls"]).await.contains("<built>"));
}

mod long {
    use std::{env, os::unix::net::UnixStream, path::Path, process::Command, time::Duration};

    use boss_chaos_tests::{binaries, net, process::Process, requirements};
    use bossctl_bootstrap::dev::shell_image;

    use super::*;

    const CRATE: &str = env!("CARGO_MANIFEST_DIR");

    #[test]
    fn images_have_the_same_files_and_configuration_as_with_buildkit() {
        if !requirements::are_met(&[]) {
            return;
        }
        let installed =
            Command::new(format!("{CRATE}/../.ci/install")).arg("buildkit").output().unwrap();
        assert!(installed.status.success(), "{installed:?}");
        let path = format!(
            "{}:{}",
            String::from_utf8_lossy(&installed.stdout).trim(),
            env::var("PATH").unwrap()
        );
        // Docker's socket paths must be short.
        let directory = tempfile::tempdir().unwrap();
        let short = directory.path().to_owned();
        net::in_new_namespaces(async move || compare(&path, &short).await)
            .expect("root can create a network namespace");
    }

    async fn compare(path: &str, directory: &Path) {
        assert!(
            Command::new("ip")
                .args(["link", "set", "lo", "up"])
                .status()
                .expect("ip is installed")
                .success()
        );
        let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
        let mut script = Command::new(format!("{CRATE}/../.ci/container-daemon"));
        let daemon = Process::spawn(script.arg("docker").arg(directory).env("PATH", path))
            .expect("the script starts");
        let socket = directory.join("socket");
        cluster.wait("Docker listens", async || UnixStream::connect(&socket)).await;
        let tool = |program: &str| {
            let variables = vec![
                ("PATH", path.into()),
                ("DOCKER_HOST", format!("unix://{}", socket.display()).into()),
            ];
            Bossctl::of(&cluster).with_program(program.into(), variables)
        };
        let docker = tool("docker");
        let image = shell_image::build().expect("this machine has a shell");
        fs::write(docker.home().join("shell.tar"), image).expect("the run directory is writable");
        docker.succeed(&["load", "-i", "shell.tar"]).await;
        let compare = format!("{CRATE}/tests/system/dockerfiles/compare.py");
        let bossctl = binaries::find("bossctl").expect("bossctl is built").display().to_string();
        let output = tool("python3").run(&[compare.as_str(), &bossctl, IMAGE]).await;
        daemon.signal(Signal::SIGTERM);
        wait::or_fail(daemon.wait(Duration::from_secs(60)).await);
        assert_eq!(output.code, 0, "{}{}", output.stdout, output.stderr);
    }
}
