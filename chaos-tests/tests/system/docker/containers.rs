//! Tests single containers with the docker CLI and docker-py.

use std::{fs, os::unix::fs::PermissionsExt};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    docker::{self, Docker, IMAGE},
    serve::Serve,
    wait,
};

#[test]
fn the_docker_cli_and_docker_py_manage_containers() {
    Docker::test(async |docker| {
        let socket =
            docker.serve.variables()["DOCKER_HOST"].trim_matches('\'').replace("unix://", "");
        assert_eq!(fs::metadata(socket).unwrap().permissions().mode() & 0o777, 0o600);
        run_relays_streams_and_exit_codes(docker).await;
        a_container_keeps_its_files_and_outlives_serve(docker).await;
        admission_and_namespaces_apply(docker).await;
        docker.python.succeed(&["-B", &super::script("containers.py"), IMAGE]).await;
        an_attached_client_outlives_the_agent_and_the_server(docker).await;
    });
}

async fn run_relays_streams_and_exit_codes(docker: &Docker) {
    let script = "cat; echo \"$TEXT\" >&2; exit 3";
    let args = ["run", "--rm", "-i", "-e", "TEXT=$(PATH) $$", IMAGE, "sh", "-c", script];
    let output = docker.cli.run_with_input(&args, "input").await;
    assert_eq!((output.code, &*output.stdout, &*output.stderr), (3, "input", "$(PATH) $$\n"));
    let missing = docker.cli.run(&["run", "--rm", IMAGE, "missing"]).await;
    assert_eq!(missing.code, 127, "{}", missing.stderr);
    let refused = docker.fail(&format!("run --cgroup-parent other {IMAGE} true")).await;
    assert!(refused.contains("HostConfig.CgroupParent"), "{refused}");
    let are_removed = async || {
        let remaining = docker.run("ps -aq").await;
        wait::holds(remaining.is_empty(), &remaining)
    };
    docker.cluster.wait("the containers are removed", are_removed).await;
}

async fn a_container_keeps_its_files_and_outlives_serve(docker: &mut Docker) {
    let create = format!("create --name My_App {IMAGE} cat /note");
    let id = docker.run(&create).await;
    assert!(docker.fail(&create).await.contains("already in use"));
    fs::write(docker.cli.home().join("note"), "kept").expect("the run's directory is writable");
    docker.run("cp note My_App:/").await;
    assert_eq!(docker.run("inspect -f {{.State.Status}} My_App").await, "created");
    assert_eq!(docker.run("start -a My_App").await, "kept");
    docker.run("cp note My_App:/etc/note.txt").await;
    docker.run("cp My_App:/etc/. copy").await;
    assert!(docker.cli.home().join("copy/note.txt").exists());
    docker.run("rename My_App old").await;
    docker.serve.restart().await;
    docker.run(&create).await;
    assert_eq!(docker.run(&format!("start -a {}", &id[..8])).await, "kept");
    assert_eq!(docker.run("logs old").await, "keptkept");
    assert_eq!(docker.run("ps -f status=exited --format {{.Names}}").await, "old");
}

async fn an_attached_client_outlives_the_agent_and_the_server(docker: &mut Docker) {
    let script = "echo first; until [ -e /go ]; do sleep 0.05; done; echo last; exit 3";
    let client = docker.cli.start(&["run", "--name", "job", IMAGE, "sh", "-c", script], None);
    let has_begun = async || wait::holds(client.stdout() == "first\n", client.stderr());
    docker.cluster.wait("the client is attached", has_begun).await;
    docker.cluster.kill_node(0);
    docker.cluster.kill_server(1);
    docker.cluster.start_server(1);
    docker.cluster.start_node(0);
    let has_continued = async || {
        let output = docker.cli.run(&["exec", "-d", "job", "sh", "-c", ": >/go"]).await;
        wait::holds(output.code == 0 || client.stdout().contains("last"), output.stderr)
    };
    docker.cluster.wait("the agent has reconnected", has_continued).await;
    let output = client.wait().await;
    assert_eq!((output.code, &*output.stdout), (3, "first\nlast\n"), "{}", output.stderr);
}

async fn admission_and_namespaces_apply(docker: &Docker) {
    let bossctl = Bossctl::of(&docker.cluster);
    bossctl.succeed(&["create", "namespace", "tenant"]).await;
    bossctl
        .succeed(&["label", "--overwrite", "namespace", "tenant", "boss.dev/enforce=baseline"])
        .await;
    let serve = Serve::start(&docker.cluster, &["-n", "tenant"]).await;
    let tenant = docker::client(&docker.cluster, &serve, Docker::path("bin/docker"));
    tenant.succeed(&["pull", IMAGE]).await;
    let refused = tenant.run(&["create", "--cap-add", "SYS_ADMIN", IMAGE, "true"]).await;
    assert!(refused.stderr.contains("bossctl serve --class microvm"), "{refused:?}");
    assert_eq!(tenant.succeed(&["ps", "-aq"]).await, "");
}
