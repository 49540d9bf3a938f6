//! Tests resizing running containers, and what counts toward nodes and quotas.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    enforced_limits::{cpu_limit, memory_limit},
    manifests::{role_for, shell_pod},
    moves::{counter, read},
    requirements,
    snapshots::shell,
    wait,
};
use boss_client::{Sandbox, Subresource, WriteOptions, sandbox::ResizeOptions};
use boss_proto::{quantity::Bytes, resize, v1};
use serde_json::json;

use crate::{
    hibernation::{assert_continues, assert_fails, cluster, start},
    snapshots::apply,
};

async fn run(bossctl: &Bossctl, line: &str) -> String {
    bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await
}

/// The limits in the kernel, in millicores and MiB.
async fn limits(sandbox: &Sandbox) -> (u64, u64) {
    let pod = sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
    (cpu_limit(&pod).unwrap_or(0), memory_limit(&pod).unwrap_or(0) >> 20)
}

async fn used_mib(cluster: &Cluster, resource: &str) -> u64 {
    let quota = cluster.admin().get::<v1::ResourceQuota>("default", "team").await.unwrap();
    quota.status.unwrap().used[resource].parse::<Bytes>().unwrap().0 >> 20
}

const QUOTA: &str =
    "kind: ResourceQuota\nmetadata: {name: team}\nspec: {hard: {limits.memory: 200Mi}}";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_size_survives_restarts_hibernation_moves_and_forks() {
    let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
    let Some(mut cluster) = cluster(spec, |_| {}).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let sandbox = start(&cluster.client(1), counter("app")).await;
    let reading = read(&sandbox).await.unwrap();
    run(&bossctl, "resize app --cpus 0.5 --cpu-request 0.01 -m 128m").await;
    assert_eq!(limits(&sandbox).await, (500, 128));
    for index in 0..2 {
        cluster.kill_node(index);
        cluster.start_node(index);
    }
    run(&bossctl, "resize app --cpus 1 -m 96m").await;
    run(&bossctl, "suspend --hibernate app").await;
    assert_fails(&bossctl, "resize app -m 64m", "resume it first").await;
    for line in ["resume app", "move app"] {
        run(&bossctl, line).await;
        assert_eq!(limits(&sandbox).await, (1_000, 96), "{line}");
    }
    assert_continues(&sandbox, &reading).await;
    let fork = run(&bossctl, "fork --memory app").await;
    assert_eq!(
        limits(&Sandbox::named(&cluster.client(1), "default", fork.trim())).await,
        (1_000, 96)
    );
    run(&bossctl, "restart -t 0 app").await;
    assert_eq!(limits(&sandbox).await, (1_000, 96));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_below_the_memory_in_use_kills_nothing_and_frees_no_quota() {
    if !requirements::is_root() {
        return;
    }
    let cluster =
        crate::containers::cluster(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    let sandbox = start(&client, counter("app")).await;
    shell(&sandbox, "busybox head -c 40000000 /dev/zero >/dev/shm/data").await.unwrap();
    let reading = read(&sandbox).await.unwrap();
    assert_fails(&bossctl, "resize app --cpus 1 -m 32m", "the pod keeps its size").await;
    assert_eq!(limits(&sandbox).await, (0, 0));
    run(&bossctl, "resize app -m 128m --memory-request 8m").await;
    apply(&bossctl, &[QUOTA]).await;

    // Kubernetes' subresource does not wait, and the node keeps trying.
    let container = json!({"name": "main", "resources": {"limits": {"memory": "32Mi"}}});
    let patch = v1::KubernetesPatch {
        r#type: v1::kubernetes_patch::Type::Strategic.into(),
        api_version: "v1".to_owned(),
        body: json!({"spec": {"containers": [container]}}).to_string().into_bytes().into(),
        ..Default::default()
    };
    let options = WriteOptions::default();
    client.patch_kubernetes(sandbox.key(), patch, Subresource::Resize, &options).await.unwrap();
    let has_failure = |expected: bool| {
        move |pod: &v1::Pod| wait::holds(resize::failure(pod).is_some() == expected, "not yet")
    };
    cluster.wait_for_pod("app", "reports the pending resize", has_failure(true)).await;
    assert_eq!(used_mib(&cluster, "limits.memory").await, 128);
    shell(&sandbox, "busybox rm /dev/shm/data").await.unwrap();
    cluster.wait_for_pod("app", "is resized", has_failure(false)).await;
    assert_eq!(limits(&sandbox).await, (0, 32));
    assert_eq!(used_mib(&cluster, "limits.memory").await, 32);
    assert_continues(&sandbox, &reading).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resize_needs_its_permission_and_room_in_quotas_limit_ranges_and_the_node() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let mut pod = shell_pod("app", "sleep 600");
    let spec = pod.spec.as_mut().unwrap();
    spec.init_containers = serde_json::from_value(json!([
        {"name": "proxy", "command": ["sleep", "600"], "restartPolicy": "Always", "resources": {"limits": {"memory": "30Mi"}}},
        {"name": "setup", "command": ["true"], "resources": {"limits": {"memory": "70Mi"}}},
    ]))
    .unwrap();
    start(&cluster.client(1), pod).await;
    run(&bossctl, "resize app -m 50m").await;
    let range = "kind: LimitRange\nmetadata: {name: sizes}\nspec: {limits: [{type: Container, max: {memory: 190Mi}}]}";
    apply(&bossctl, &[QUOTA, range]).await;
    assert_eq!(used_mib(&cluster, "limits.memory").await, 30 + 70);
    for (options, problem) in [
        ("-m 180m", "team"),
        ("-m 195m", "sizes"),
        ("-m 0", "no limit"),
        ("--cpus 5000", "too little room"),
        ("--memory-request 60m", "limit"),
        ("-m much", "memory"),
        ("-c setup -m 20m", "not a container or sidecar"),
    ] {
        assert_fails(&bossctl, &format!("resize app {options}"), problem).await;
    }
    run(&bossctl, "resize app -c proxy -m 40m").await;
    for (user, resources) in [("bob", &["pods"][..]), ("ann", &["pods", "pods/resize"])] {
        let (role, binding) = role_for(user, &["get", "patch"], resources);
        cluster.admin().create(role).await.unwrap();
        cluster.admin().create(binding).await.unwrap();
        let sandbox = Sandbox::named(&cluster.user_client(user, 1), "default", "app");
        let size = ResizeOptions { memory: Some("160Mi".to_owned()), ..Default::default() };
        assert_eq!(sandbox.resize(size).await.is_ok(), user == "ann");
    }
    assert_eq!(used_mib(&cluster, "limits.memory").await, 40 + 160);
}
