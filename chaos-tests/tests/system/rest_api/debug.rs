//! Tests ephemeral containers, `hostPID` and mount propagation with the real kubectl.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use std::{fs, process::Command};

use boss_chaos_tests::{
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    kubernetes_clients::Clients,
    manifests::role_for,
    net, requirements,
    snapshots::{shell, sleeper},
    wait,
};
use boss_client::{Sandbox, sandbox::StartOptions};
use bossctl_bootstrap::dev::shell_image::NAME as IMAGE;
use serde_json::json;

const DEBUG: &str =
    "debug app --profile=baseline --image=localhost/shell:latest --image-pull-policy=Never";

#[test]
fn pods_are_debugged_and_privileged_ones_see_their_node() {
    if !requirements::are_met(&[]) || !Clients::are_installed() {
        return;
    }
    let run = async || {
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        let mut cluster = crate::containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
        let clients = Clients::for_cluster(&cluster).await;
        let app =
            Sandbox::create(&cluster.client(1), sleeper("app", IMAGE, "node-1")).await.unwrap();
        app.wait_ready(WAIT_TIMEOUT).await.unwrap();
        ephemeral_containers_run_once(&mut cluster, &clients, &app).await;
        the_subresource_grants_nothing_else(&cluster, &clients, &app).await;
        // A container that can never start does not keep the pod awake.
        clients.kubectl(&format!("{DEBUG} --image=localhost/none")).await;
        tokio::time::timeout(WAIT_TIMEOUT, app.suspend()).await.unwrap().unwrap();
        processes_and_mounts_are_shared_with_the_node(&cluster, &clients).await;
    };
    net::in_new_namespaces(run).expect("root can create namespaces");
}

async fn ephemeral_containers_run_once(cluster: &mut Cluster, clients: &Clients, app: &Sandbox) {
    shell(app, "echo inside > /mark").await.unwrap();
    clients.kubectl(&format!("{DEBUG} -c stays --target=main -- sleep 601")).await;
    clients.kubectl(&format!("{DEBUG} -c fails -- busybox false")).await;
    let states = async || {
        let statuses = app.pod().await.unwrap().status.unwrap().ephemeral_container_statuses;
        Vec::from_iter(statuses.into_iter().map(|status| status.state.unwrap()))
    };
    let have_run = async || {
        let states = states().await;
        let is_done = matches!(&states[..], [stays, fails] if stays.running.is_some() && fails.terminated.is_some());
        wait::holds(is_done, format!("{states:?}"))
    };
    cluster.wait("both containers have run", have_run).await;
    let before = states().await;
    assert_eq!(clients.kubectl("exec app -c stays -- cat /proc/1/root/mark").await, "inside\n");
    assert!(shell(app, "busybox ps").await.unwrap().contains("sleep 601"));
    app.wait_ready(WAIT_TIMEOUT).await.unwrap();

    cluster.kill_node(0);
    cluster.start_node(0);
    app.stop(None).await.unwrap();
    app.start(StartOptions::default()).await.unwrap();
    app.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let after = states().await;
    assert!(after[0].terminated.is_some() && after[1] == before[1], "{after:?}");
    let fork = app.fork(1).await.unwrap().remove(0);
    assert_eq!(fork.pod().await.unwrap().spec.unwrap().ephemeral_containers, []);
}

async fn the_subresource_grants_nothing_else(cluster: &Cluster, clients: &Clients, app: &Sandbox) {
    let (role, binding) = role_for("ann", &["get", "patch"], &["pods/ephemeralcontainers"]);
    cluster.admin().create(role).await.unwrap();
    cluster.admin().create(binding).await.unwrap();
    let (role, binding) = role_for("bob", &["get", "patch"], &["pods"]);
    cluster.admin().create(role).await.unwrap();
    cluster.admin().create(binding).await.unwrap();
    let subresource = "--subresource=ephemeralcontainers";
    for (user, option, mut container, problem) in [
        ("bob", subresource, json!({}), "pods/ephemeralcontainers"),
        ("bob", "--type=strategic", json!({}), "only through"),
        (
            "ann",
            subresource,
            json!({"securityContext": {"privileged": true}}),
            "access to its node",
        ),
        ("ann", subresource, json!({"envFrom": [{"secretRef": {"name": "key"}}]}), "secrets"),
        ("ann", subresource, json!({"targetContainerName": "other"}), "not found"),
        ("ann", subresource, json!({"ports": [{"containerPort": 1}]}), "cannot be set"),
        ("ann", subresource, json!({"name": "main"}), "listed twice"),
        ("ann", subresource, json!({"name": "fails", "command": ["true"]}), "cannot change"),
        ("ann", subresource, json!({"command": ["true"]}), ""),
    ] {
        container["image"] = IMAGE.into();
        container["imagePullPolicy"] = "Never".into();
        container.as_object_mut().unwrap().entry("name").or_insert("third".into());
        let patch = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"ephemeralContainers": [container]}}).to_string();
        let output =
            clients.kubectl.run(&["--as", user, "patch", "pod/app", option, "-p", &patch]).await;
        assert!(
            (output.code == 0) == problem.is_empty() && output.stderr.contains(problem),
            "{patch}: {output:?}"
        );
    }
    let pod = app.pod().await.unwrap();
    assert_eq!(pod.spec.unwrap().ephemeral_containers.len(), 3);
    assert!(!pod.metadata.unwrap().labels.contains_key("a"));
}

async fn processes_and_mounts_are_shared_with_the_node(cluster: &Cluster, clients: &Clients) {
    let on_node = |script: &str| {
        let status = Command::new("sh").args(["-ec", script]).current_dir(cluster.dir()).status();
        assert!(status.unwrap().success(), "{script}");
    };
    on_node(
        "mkdir shared; mount -t tmpfs --make-shared none shared; cd shared; mkdir down up local",
    );
    clients.kubectl("label namespace default boss.dev/enforce=privileged").await;
    let mounts = ["HostToContainer", "Bidirectional"].map(
        |mode| json!({"name": "v", "mountPath": format!("/{mode}"), "mountPropagation": mode}),
    );
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "agent"}, "spec": {
        "hostPID": true, "hostNetwork": true, "automountServiceAccountToken": false,
        "volumes": [{"name": "v", "hostPath": {"path": cluster.dir().join("shared")}}],
        "containers": [{"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "600"],
                        "securityContext": {"privileged": true}, "volumeMounts": mounts}],
    }});
    let created = clients.kubectl.run_with_input(&["create", "-f", "-"], &pod.to_string()).await;
    assert_eq!(created.code, 0, "{created:?}");
    let agent = Sandbox::get(&cluster.client(1), "default", "agent").await.unwrap();
    agent.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let namespace = shell(&agent, "busybox readlink /proc/self/ns/pid").await.unwrap();
    assert_eq!(fs::read_link("/proc/self/ns/pid").unwrap().to_str(), Some(namespace.trim()));

    on_node("mount -t tmpfs none shared/down; echo > shared/down/file");
    let script = "cat /HostToContainer/down/file /Bidirectional/down/file >/dev/null
        for dir in /Bidirectional/up /HostToContainer/local; do busybox mount -t tmpfs none $dir; echo > $dir/file; done
        busybox setsid sleep 600 </dev/null >/dev/null 2>&1 & echo $!";
    let orphan = shell(&agent, script).await.unwrap();
    agent.remove(Some(1)).await.unwrap();
    assert!(!fs::exists(format!("/proc/{}", orphan.trim())).unwrap());
    on_node("test -e shared/up/file; test ! -e shared/local/file; umount -l shared");
}
