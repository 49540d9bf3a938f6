//! Tests images, builds and commits with the docker CLI, as tenants.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

mod long;

use std::{fs, os::unix::fs::PermissionsExt};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::Cluster,
    docker::{self, Docker, IMAGE},
    serve::Serve,
};
use boss_proto::v1;

use crate::snapshots::apply;

/// A docker CLI for one namespace, as the user who was logged in when it started.
struct Tenant {
    cli: Bossctl,
    serve: Serve,
}

impl Tenant {
    /// Creates the namespaces `red` and `blue`, and logs in as their editor.
    async fn log_in(cluster: &Cluster) {
        let bossctl = Bossctl::of(cluster);
        for name in ["red", "blue"] {
            let namespace = format!("kind: Namespace\nmetadata: {{name: {name}}}");
            let binding = format!(
                "kind: RoleBinding\nmetadata: {{name: eve, namespace: {name}}}\n\
                 roleRef: {{kind: ClusterRole, name: edit}}\nsubjects: [{{kind: User, name: eve}}]"
            );
            apply(&bossctl, &[&namespace, &binding]).await;
        }
        let token = bossctl.home().join("token");
        fs::write(&token, cluster.token("eve", &[])).unwrap();
        fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
        bossctl.succeed(&["login", "--token-file", "token"]).await;
    }

    async fn serve(cluster: &Cluster, args: &[&str]) -> Self {
        let serve = Serve::start(cluster, args).await;
        Self { cli: docker::client(cluster, &serve, Docker::path("bin/docker")), serve }
    }

    async fn run(&self, line: &str) -> String {
        self.cli.succeed(&words(line)).await.trim().to_owned()
    }

    async fn fail(&self, line: &str, expected: &str) {
        let output = self.cli.run(&words(line)).await;
        assert!(output.code != 0 && output.stderr.contains(expected), "{line}: {output:?}");
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        let path = self.cli.home().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
}

/// Each test has its own directory for the logins of the docker CLI.
fn words(line: &str) -> Vec<&str> {
    ["--config", "config"].into_iter().chain(line.split(' ')).collect()
}

#[test]
fn a_tenant_builds_commits_saves_and_loads_images_that_only_its_namespace_sees() {
    Docker::test(async |docker| {
        bossctl_accepts_docker_habits(&docker.cluster).await;
        let admin = Tenant::serve(&docker.cluster, &["-n", "red"]).await;
        Tenant::log_in(&docker.cluster).await;
        let red = Tenant::serve(&docker.cluster, &["-n", "red"]).await;
        let blue = Tenant::serve(&docker.cluster, &["-n", "blue"]).await;
        a_pull_does_not_pin_the_name_for_pods(&red, &docker.cluster).await;
        let id = build_and_commit(&red).await;
        // An editor cannot choose the code of another user's privileged container.
        admin.fail("create --privileged done", "not named by your Docker client").await;
        red.fail("create --privileged app", "denied the request").await;
        assert_eq!(blue.run("images -aq").await, "");
        blue.fail(&format!("save -o stolen.tar {id}"), "No such image").await;
        save_and_load(&red, &blue, &id).await;

        red.fail("rmi app", "must be forced").await;
        red.run(&format!("tag {id} team/copy:1")).await;
        assert_eq!(red.run("rmi done").await, "Untagged: done:latest");
        assert!(red.run("rmi team/copy:1").await.ends_with(&format!("Deleted: {id}")));
        red.fail(&format!("image inspect {id}"), "No such image").await;
        assert_eq!(blue.run("run --rm done cat /added /src/link").await, "notenote");
    });
}

async fn a_pull_does_not_pin_the_name_for_pods(tenant: &Tenant, cluster: &Cluster) {
    tenant.run(&format!("pull {IMAGE}")).await;
    let args = ["-n", "red", "run", "-d", "--name", "plain", IMAGE, "sleep", "600"];
    Bossctl::of(cluster).succeed(&args).await;
    let pod = cluster.admin().get::<v1::Pod>("red", "plain").await.unwrap();
    assert_eq!(pod.spec.unwrap().containers[0].image, IMAGE);
}

async fn build_and_commit(tenant: &Tenant) -> String {
    tenant.write(
        "app/Dockerfile",
        format!("FROM {IMAGE}\nCOPY . /src\nARG CODE=0\nRUN echo /src/*; exit $CODE"),
    );
    tenant.write("app/.dockerignore", "Dockerfile");
    tenant.write("app/note", "note");
    tenant.write("app/large", vec![b'~'; (1 << 20) + 1]);
    fs::hard_link(tenant.cli.home().join("app/note"), tenant.cli.home().join("app/link")).unwrap();
    let log = tenant.run("build -t app app").await;
    assert!(log.contains("\n/src/large /src/link /src/note\n"), "{log}");
    tenant.fail("build --build-arg CODE=3 app", "returned a non-zero code: 3").await;
    tenant.fail("build --cgroup-parent other app", "cgroupparent is not supported").await;
    tenant.run("run --name work -e A=1 app busybox cp /src/note /added").await;
    let id = tenant.cli.succeed(&["commit", "-c", "ENV B=2$A", "work", "done"]).await;
    assert!(tenant.run("image inspect -f {{.Config.Env}} done").await.contains("B=21"));
    id.trim().to_owned()
}

async fn save_and_load(source: &Tenant, target: &Tenant, id: &str) {
    source.run("save -o done.tar done").await;
    let mut archive = fs::read(source.cli.home().join("done.tar")).unwrap();
    target.write("done.tar", &archive);
    let block = archive.chunks_mut(512).find(|block| **block == [b'~'; 512]).unwrap();
    block[0] = 0;
    target.write("damaged.tar", &archive);
    target.fail("load -i damaged.tar", "does not match its digest").await;
    assert_eq!(target.run("load -i done.tar").await, "Loaded image: done:latest");
    assert_eq!(target.run("images -q --no-trunc").await, id);
}

async fn bossctl_accepts_docker_habits(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let run = async |line: &str| bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await;
    let platform = std::env::consts::ARCH;
    run(&format!("run -d --name web --platform linux/{platform} {IMAGE} sleep 600")).await;
    run("wait --for condition=Ready pod/web").await;
    assert_eq!(run("ps --format {{.Names}}:{{.State}}").await, "web:running\n");
    assert!(run("stats --no-stream web").await.contains("\nweb "));
    assert_eq!(bossctl.run(&["top", "pod", "missing"]).await.code, 3);
    run("pause web").await;
    let shown = run("inspect -f {{.State.Status}}{{.spec.nodeSelector}} web").await;
    assert!(shown.starts_with("paused{\"kubernetes.io/arch\""), "{shown}");
    run("unpause web").await;
}
