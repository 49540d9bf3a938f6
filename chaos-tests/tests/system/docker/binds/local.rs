//! Tests the bind mounts of an administrator whose machine is a node.

use boss_chaos_tests::{docker, net::Host, serve::Serve};
use boss_proto::{snapshots, v1};
use tokio::net::TcpListener;

use super::*;
use crate::snapshots::apply;

#[test]
fn an_administrator_gets_real_bind_mounts_and_a_tenant_gains_nothing_from_them() {
    Docker::test(async |docker| {
        let file = docker.cli.home().join("file");
        fs::write(&file, "mine").unwrap();
        let (inode, mount) =
            (file.metadata().unwrap().ino().to_string(), format!("-v {}:/f", file.display()));
        let stat = format!("{IMAGE} busybox stat -c %i /f");
        assert_eq!(docker.run(&format!("run --rm {mount} {stat}")).await, inode);
        docker.run(&format!("run -d --name box {mount} {IMAGE} sleep 600")).await;
        assert_eq!(docker.run(&format!("run --rm --volumes-from box {stat}")).await, inode);
        let gone = docker.cli.home().join("gone");
        fs::write(&gone, "").unwrap();
        let source = format!("--mount type=bind,src={},dst=/f", gone.display());
        docker.run(&format!("create --name orphan {source} {IMAGE} true")).await;
        fs::remove_file(&gone).unwrap();
        assert!(docker.fail("start orphan").await.contains("gone") && !gone.exists());
        docker.run(&format!("create --name later {mount} {stat}")).await;

        let tenant = log_in_as_editor(docker).await;
        for line in ["exec box -- true", "cp box:/f copy", "fork box"] {
            let refused = tenant.run(&line.split(' ').collect::<Vec<_>>()).await;
            assert!(
                refused.code != 0 && refused.stderr.contains("hostPath"),
                "{line}: {refused:?}"
            );
        }
        let serve = Serve::start(&docker.cluster, &[]).await;
        let cli = docker::client(&docker.cluster, &serve, Docker::path("bin/docker"));
        let image = docker.run(&format!("inspect -f {{{{.Id}}}} {IMAGE}")).await;
        let line = format!("run --name theirs {mount} {image} busybox stat -c %i /f");
        assert_ne!(cli.succeed(&line.split(' ').collect::<Vec<_>>()).await.trim(), inode);
        let refused = docker.fail(&format!("run --rm --volumes-from theirs {stat}")).await;
        assert!(refused.contains("VolumesFrom with bind mounts"), "{refused}");

        let snapshot = snapshot_of(docker, "later").await;
        tenant.succeed(&["delete", "podsnapshot", &snapshot]).await;
        let refused =
            tenant.run(&["snapshot", "create", "theirs", &snapshot, "--replicas=1"]).await;
        assert!(refused.code != 0 && refused.stderr.contains("hostPath"), "{refused:?}");
        assert!(docker.fail("start later").await.contains("removed or replaced"));
    });
}

#[test]
fn a_container_with_a_bind_mount_is_not_created_from_an_image_that_is_replaced_meanwhile() {
    Docker::test(async |docker| {
        docker.run(&format!("run --name theirs {IMAGE} busybox touch /theirs")).await;
        let snapshot = snapshot_of(docker, "theirs").await;
        // A webhook that does not answer holds the pod back after the lookup of its image.
        let listener = TcpListener::bind((Host::HUB.address(), 0)).await.unwrap();
        let webhook = format!(
            "apiVersion: admissionregistration.k8s.io/v1\nkind: ValidatingWebhookConfiguration\n\
             metadata: {{name: slow}}\nwebhooks: [{{name: slow.example.com, sideEffects: None, \
             admissionReviewVersions: [v1], timeoutSeconds: 30, failurePolicy: Ignore, \
             clientConfig: {{url: 'https://{}'}}, \
             rules: [{{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}}]}}]",
            listener.local_addr().unwrap()
        );
        let admin = Bossctl::of(&docker.cluster);
        fs::write(admin.home().join("webhook.yaml"), webhook).unwrap();
        admin.succeed(&["apply", "-f", "webhook.yaml"]).await;
        let tenant = log_in_as_editor(docker).await;
        let replace = async move {
            let _connection = listener.accept().await.unwrap();
            tenant.succeed(&["delete", "podsnapshot", &snapshot]).await;
            tenant.succeed(&["snapshot", "create", "theirs", &snapshot, "--replicas=1"]).await;
            drop(listener);
        };
        let create = format!("create -v {}:/home {IMAGE} true", docker.cli.home().display());
        let (refused, ()) = tokio::join!(docker.fail(&create), replace);
        assert!(refused.contains("removed or replaced"), "{refused}");
        assert_eq!(docker.run("ps -a --format {{.Names}}").await, "theirs");
    });
}

async fn snapshot_of(docker: &Docker, name: &str) -> String {
    let pod = docker.cluster.client(1).api::<v1::Pod>("default").get(name).await.unwrap();
    snapshots::used_by(pod.spec.as_ref().unwrap()).next().unwrap().to_owned()
}

/// Changes the user of all programs that start later.
async fn log_in_as_editor(docker: &Docker) -> Bossctl {
    let bossctl = Bossctl::of(&docker.cluster);
    let binding = "kind: ClusterRoleBinding\nmetadata: {name: eve}\n\
                   roleRef: {kind: ClusterRole, name: edit}\nsubjects: [{kind: User, name: eve}]";
    apply(&bossctl, &[binding]).await;
    let token = bossctl.home().join("token");
    fs::write(&token, docker.cluster.token("eve", &[])).unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    bossctl.succeed(&["login", "--token-file", "token"]).await;
    bossctl
}
