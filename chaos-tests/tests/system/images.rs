//! Tests images on a cluster: private images from a real registry, garbage collection, and the
//! status of containers that cannot start.

#[cfg(target_arch = "x86_64")]
mod architectures;
mod fixture;
mod image_cache;
mod image_volumes;
mod indexes;
pub(crate) mod lazy;
mod lazy_roots;
mod lazy_users;
mod leftovers;
mod signatures;

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    registry::{LOGIN, Registry, RegistryAuth},
    wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use serde_json::json;

/// Returns the reason and message of a waiting container.
fn waiting(pod: &v1::Pod) -> Option<(String, String)> {
    let container = pod.status.as_ref()?.container_statuses.first()?;
    let waiting = container.state.as_ref()?.waiting.clone()?;
    Some((waiting.reason, waiting.message))
}

async fn wait_for_waiting_reason(
    cluster: &Cluster,
    pod: &str,
    expected_reason: &str,
    message_part: &str,
) {
    cluster
        .wait_for_pod(pod, &format!("waits with {expected_reason}"), |pod| {
            let (reason, message) = waiting(pod).unwrap_or_default();
            let is_match = reason == expected_reason && message.contains(message_part);
            wait::holds(is_match, format!("{reason}: {message}"))
        })
        .await;
}

fn pod(name: &str, image: &str, extra_spec: &str) -> String {
    format!(
        "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Always\n  \
         terminationGracePeriodSeconds: 1\n{extra_spec}\n  containers:\n  - {{name: main, image: \"{image}\", \
         imagePullPolicy: IfNotPresent, command: [sleep, '600']}}\n"
    )
}

fn secret(registry: &str, password: &str) -> String {
    let login = json!({"username": LOGIN.0, "password": password});
    let config = json!({"auths": {registry: login}});
    format!(
        "apiVersion: boss.dev/v1\nkind: Secret\nmetadata: {{name: registry}}\n\
         type: kubernetes.io/dockerconfigjson\nstringData: {{.dockerconfigjson: '{config}'}}\n"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_image_runs_only_for_pods_with_a_valid_pull_secret() {
    let registry = Registry::start(RegistryAuth::Password)
        .await
        .expect("the registry starts (run `make deps`)");
    let archive = registry.dir().join("shell.tar");
    fs::write(&archive, shell_image::build().expect("this machine has a shell"))
        .expect("the file is writable");
    let source = format!("docker-archive:{}", archive.display());
    let image = registry.push(&source, "team/shell:1").await.expect("the push succeeds");
    let cluster = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
    registry.configure_nodes(&cluster).expect("the node has a configuration");
    let cluster = cluster.bring_up().await;
    let bossctl = Bossctl::of(&cluster);
    let apply = async |manifest: String| {
        let output = bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await;
        assert_eq!(output.code, 0, "{}", output.stderr);
    };
    let with_secret = "  imagePullSecrets: [{name: registry}]";
    apply(pod("none", &image, "")).await;
    wait_for_waiting_reason(&cluster, "none", "ImagePullBackOff", "it requires credentials").await;
    apply(pod("member", &image, with_secret)).await;
    wait_for_waiting_reason(
        &cluster,
        "member",
        "ImagePullBackOff",
        "the secret registry does not exist",
    )
    .await;
    apply(secret(&registry.name(), "wrong")).await;
    wait_for_waiting_reason(
        &cluster,
        "member",
        "ImagePullBackOff",
        "credentials of \"boss\" are wrong",
    )
    .await;
    apply(secret(&registry.name(), LOGIN.1)).await;
    let pod_now = cluster.wait_for_phase("member", "Running").await;
    let status = pod_now.status.expect("the pod has a status");
    let container = &status.container_statuses[0];
    assert!(container.image == image && container.image_id.starts_with("sha256:"), "{container:?}");
    cluster
        .wait("the events report the pull", async || {
            let text = bossctl.succeed(&["describe", "pod", "member"]).await;
            wait::holds(text.contains(&format!("pulled {image} in ")), text)
        })
        .await;

    // The node now has the image, but a pod without credentials still may not use it.
    apply(pod("late", &image, "")).await;
    wait_for_waiting_reason(&cluster, "late", "ImagePullBackOff", "it requires credentials").await;
    let listed = bossctl.succeed(&["get", "pods"]).await;
    assert_eq!(listed.matches("ImagePullBackOff").count(), 2, "{listed}");

    run_uses_the_callers_docker_login(&cluster, &registry.name(), &image).await;
}

/// Checks that `bossctl run` uses the caller's login from Docker's configuration or credential
/// helper, and that the temporary Secret is deleted with the pod.
async fn run_uses_the_callers_docker_login(cluster: &Cluster, registry: &str, image: &str) {
    let bossctl = Bossctl::of(cluster);
    let home = bossctl.home();
    // A name with a slash resolves relative to the working directory, so PATH need not change.
    let helper = home.join("docker-credential-test/helper");
    let credentials = json!({"Username": LOGIN.0, "Secret": LOGIN.1});
    for dir in [".docker", "docker-credential-test"] {
        fs::create_dir(home.join(dir)).expect("the directory can be created");
    }
    let script =
        format!("#!/bin/sh\n[ \"$1 $(cat)\" = 'get {registry}' ] && echo '{credentials}'\n");
    fs::write(&helper, script).expect("the file is writable");
    fs::set_permissions(&helper, fs::Permissions::from_mode(0o755))
        .expect("the permissions can be set");
    let config_with_password =
        |password| json!({"auths": {registry: {"username": LOGIN.0, "password": password}}});
    for (config, code, expected) in [
        (json!({}), 125, "it requires credentials"),
        (config_with_password("wrong"), 125, "are wrong"),
        (json!({"auths": 1, "credsStore": "test/helper"}), 0, "are not used"),
        (config_with_password(LOGIN.1), 0, ""),
        (json!({"auths": {registry: {}}, "credsStore": "test/helper"}), 0, ""),
    ] {
        fs::write(home.join(".docker/config.json"), config.to_string())
            .expect("the file is writable");
        let output = bossctl.run(&["run", "--rm", "--pull", "always", image, "echo"]).await;
        assert!(output.code == code && output.stderr.contains(expected), "{config}: {output:?}");
    }
    cluster
        .wait("the login Secrets are deleted with their pods", async || {
            let secrets = bossctl.succeed(&["get", "secrets"]).await;
            wait::holds(!secrets.contains("-login-"), secrets)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_that_cannot_start_reports_the_kubernetes_waiting_reason() {
    let cluster = super::containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let image = shell_image::NAME;
    let cases = [
        ("program", "command: [no-such-program]", "RunContainerError", "no-such-program"),
        ("root", "securityContext: {runAsNonRoot: true}", "CreateContainerError", "runAsUser"),
        (
            "config",
            "env: [{name: A, valueFrom: {secretKeyRef: {name: none, key: a}}}]",
            "CreateContainerConfigError",
            "Secret none does not exist",
        ),
        ("never", "imagePullPolicy: Never", "ErrImageNeverPull", "bossctl image import"),
    ];
    for (name, container, ..) in cases {
        let image = if name == "never" { "localhost/none:1" } else { image };
        let policy = if name == "never" { "" } else { "imagePullPolicy: IfNotPresent, " };
        let manifest = format!(
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Always\n  \
             containers: [{{name: main, image: '{image}', {policy}{container}}}]\n"
        );
        let output = bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await;
        assert_eq!(output.code, 0, "{}", output.stderr);
    }
    for (name, _, reason, message) in cases {
        wait_for_waiting_reason(&cluster, name, reason, message).await;
        cluster
            .wait("describe shows the reason", async || {
                let text = bossctl.succeed(&["describe", "pod", name]).await;
                wait::holds(text.contains(reason) && text.contains(message), text)
            })
            .await;
    }
}

/// Writes the shell image, and a second image with the same name but another configuration and
/// digest.
fn two_versions(directory: &Path) -> [String; 2] {
    let first = shell_image::build().expect("this machine has a shell");
    let command = br#""Cmd":["sh"]"#;
    let at = first
        .windows(command.len())
        .rposition(|window| window == command)
        .expect("the image configuration has a Cmd");
    let second = [&first[..at], br#""Cmd":["id"]"#, &first[at + command.len()..]].concat();
    [("1.tar", first), ("2.tar", second)].map(|(name, archive)| {
        fs::write(directory.join(name), archive).expect("the file is writable");
        directory.join(name).display().to_string()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_pod_keeps_its_image_and_garbage_collection_removes_only_pulled_images() {
    let registry = Registry::start(RegistryAuth::Anonymous)
        .await
        .expect("the registry starts (run `make deps`)");
    let [first, second] = two_versions(registry.dir());
    let push = async |archive: &str| {
        registry
            .push(&format!("docker-archive:{archive}"), "shell:1")
            .await
            .expect("the push succeeds")
    };
    let cluster = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
    registry.configure_nodes(&cluster).expect("the node has a configuration");
    let node = cluster.layout().node_directory(&cluster.layout().plan().nodes[0]);
    let mut cluster = cluster.bring_up().await;
    let bossctl = Bossctl::of(&cluster);
    let image_id = async |cluster: &Cluster| {
        let pod = cluster.wait_for_phase("kept", "Running").await;
        pod.status.expect("the pod has a status").container_statuses[0].image_id.clone()
    };
    let image = push(&first).await;
    bossctl.succeed(&["run", "-d", "--name=kept", "--pull=always", &image, "sleep", "600"]).await;
    let before = image_id(&cluster).await;
    bossctl.succeed(&["stop", "-t", "0", "kept"]).await;
    push(&second).await;
    bossctl.succeed(&["image", "pull", &image]).await;
    bossctl.succeed(&["image", "import", &first]).await;

    // A threshold of 0 makes the restarted agent prune regardless of disk usage.
    cluster.kill_node(0);
    let config = fs::read_to_string(node.join("node.toml")).expect("the file is readable");
    fs::write(node.join("node.toml"), config + "[images]\nprune_above_percent = 0\n")
        .expect("the file is writable");
    cluster.start_node(0);
    cluster
        .wait("the removal is an event of the node", async || {
            let text = bossctl.succeed(&["describe", "node", cluster.node_name(0)]).await;
            wait::holds(text.contains("ImageRemoved") && text.contains(&image), text)
        })
        .await;
    bossctl.succeed(&["start", "kept"]).await;
    assert_eq!(image_id(&cluster).await, before);
    bossctl.succeed(&["run", "--rm", "--pull=never", shell_image::NAME, "echo"]).await;
}
