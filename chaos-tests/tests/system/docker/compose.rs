//! Tests networks, volumes, published ports and events, and the tools that depend on them.

use std::time::Duration;

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    docker::{self, Docker, IMAGE},
    manifests,
    process::Exit,
    wait,
};
use tokio::{io::AsyncReadExt, net::TcpStream};

const TIMEOUT: Duration = Duration::from_secs(240);

/// Runs a command that may take minutes, and returns its standard output.
async fn succeed(program: &Bossctl, args: &[&str]) -> String {
    let running = program.start(args, None);
    let exit = running.process().wait(TIMEOUT).await.ok();
    assert_eq!(exit, Some(Exit::Code(0)), "{}{}", running.stdout(), running.stderr());
    running.stdout()
}

async fn run_suite(docker: &Docker, name: &str) {
    succeed(&docker.python, &["-B", &super::script("projects.py"), name]).await;
}

/// Sets the namespace's security profile. In `baseline`, bind mounts are synchronized.
pub(super) async fn enforce(docker: &Docker, profile: &str) {
    let label = format!("boss.dev/enforce={profile}");
    let args = ["label", "namespace", "default", &label, "--overwrite"];
    Bossctl::of(&docker.cluster).succeed(&args).await;
}

async fn wait_for_greeting(docker: &Docker, address: &str) {
    let greets = async || {
        let mut text = String::new();
        let read = async { TcpStream::connect(address).await?.read_to_string(&mut text).await };
        let result = read.await;
        wait::holds(text == "hello\n", format!("{result:?}"))
    };
    docker.cluster.wait("the published port answers", greets).await;
}

#[test]
fn networks_volumes_and_events_work_and_ports_survive_a_restart_of_serve() {
    Docker::test(async |docker| {
        enforce(docker, "privileged").await;
        run_suite(docker, "Basics").await;
        let server = "busybox nc -ll -p 80 -e busybox echo hello";
        docker.run(&format!("run -d --name web -p 80 {IMAGE} {server}")).await;
        let address = docker.run("port web 80").await;
        assert!(address.starts_with("127.0.0.1:"), "{address}");
        wait_for_greeting(docker, &address).await;
        docker.serve.restart().await;
        wait_for_greeting(docker, &address).await;
        let taken = docker.fail(&format!("run -p {address}:80 {IMAGE} true")).await;
        assert!(taken.contains("port is already allocated"), "{taken}");
        docker.run("stop -t 0 web").await;
        let is_closed = async || wait::holds(TcpStream::connect(&address).await.is_err(), "open");
        docker.cluster.wait("the port is released", is_closed).await;
    });
}

mod long {
    use super::*;

    #[test]
    fn compose_and_testcontainers_run_their_projects() {
        Docker::test(async |docker| run_suite(docker, "Projects").await);
    }

    #[test]
    fn harbor_runs_a_task_with_two_services() {
        Docker::test(async |docker| {
            enforce(docker, "privileged").await;
            let image = binaries::find_tool("tools/jupyter.tar").display().to_string();
            let import = ["image", "import", &image, "--name", "python:3.12"];
            succeed(&Bossctl::of(&docker.cluster), &import).await;
            let harbor =
                binaries::find_tool("tools/harnesses/harbor/bin/harbor").display().to_string();
            let task = manifests::examples()
                .join("../harnesses/harbor-compose-task")
                .display()
                .to_string();
            let env = docker::client(&docker.cluster, &docker.serve, "/usr/bin/env".into());
            // Without these, Harbor contacts public hosts.
            let mut args = vec!["HARBOR_TELEMETRY=0", "LITELLM_LOCAL_MODEL_COST_MAP=True"];
            args.extend([harbor.as_str(), "run", "--agent", "oracle", "--path", task.as_str()]);
            let report = succeed(&env, &args).await;
            assert!(report.contains("1.000"), "{report}");
            assert_eq!(docker.run("ps -aq").await, "");
        });
    }
}
