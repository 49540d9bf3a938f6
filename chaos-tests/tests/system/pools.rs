//! Tests warm pools and sandbox class selection through `bossctl` and the SDK.

use std::{collections::BTreeSet, fs};

use boss_base::tasks::Tasks;
use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    manifests::{self, role_for, unschedulable_pod},
    pools::{self, pool, wait_for},
    registry::{Registry, RegistryAuth},
    wait,
};
use boss_client::{Sandbox, sandbox::ClaimOptions};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;

use crate::containers;

fn split_args(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

async fn unclaimed(bossctl: &Bossctl) -> BTreeSet<String> {
    let listed =
        bossctl.succeed(&split_args("get pods -o name -l boss.dev/pool-template-hash")).await;
    listed.lines().map(|line| line.trim_start_matches("pods/").to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_is_created_claimed_from_changed_and_deleted() {
    let cluster = containers::cluster(Spec::default()).await;
    let bossctl = Bossctl::of(&cluster);
    let succeed = async |line: &str| bossctl.succeed(&split_args(line)).await;
    let assert_fails = async |line: &str, message: &str| {
        let output = bossctl.run(&split_args(line)).await;
        assert!(output.code != 0 && output.stderr.contains(message), "{line}: {output:?}");
    };
    succeed("create pool warm --image localhost/shell:latest --size 2 --max 4 -- sleep 600").await;
    wait_for(&cluster, "warm", 2, 0).await;
    let listed = succeed("get pools").await;
    assert!(listed.contains("warm") && listed.contains("2/2"), "{listed}");
    let warm = unclaimed(&bossctl).await;

    let claim = "run -d --pool warm -e A=claim -e B=claim -l user=ann --request-id one";
    let name = succeed(claim).await.trim().to_owned();
    assert!(warm.contains(&name), "{name} is not in {warm:?}");
    assert_eq!(succeed(claim).await.trim(), name, "a retry from another process");
    assert_eq!(succeed("get pods -o name -l user=ann").await, format!("pods/{name}\n"));
    let echo = ["exec", "-e", "B=exec", name.as_str(), "--", "sh", "-c", "echo $A $B > /f; cat /f"];
    assert_eq!(bossctl.succeed(&echo).await, "claim exec\n");
    wait_for(&cluster, "warm", 2, 1).await;
    let second_run =
        bossctl.run(&["run", "--rm", "--pool", "warm", "sh", "-c", "cat /f || exit 7"]).await;
    assert_eq!(second_run.code, 7, "another sandbox, without that file: {second_run:?}");
    wait_for(&cluster, "warm", 2, 1).await;

    let before = unclaimed(&bossctl).await;
    let patch = r#"{"spec":{"template":{"metadata":{"labels":{"edition":"two"}}}}}"#;
    bossctl.succeed(&["patch", "pool", "warm", "-p", patch]).await;
    cluster
        .wait("the unclaimed pods are replaced", async || {
            let current = unclaimed(&bossctl).await;
            wait::holds(current.len() == 2 && current.is_disjoint(&before), format!("{current:?}"))
        })
        .await;
    wait_for(&cluster, "warm", 2, 1).await;

    let many = bossctl.run(&split_args("run -d --pool warm --count 5")).await;
    assert_eq!((many.code, many.stdout.lines().count()), (125, 3), "{many:?}");
    for message in ["is empty: starting a new sandbox", "claimed only 3 of 5", "spec.max"] {
        assert!(many.stderr.contains(message), "{many:?}");
    }
    wait_for(&cluster, "warm", 0, 4).await;
    assert_fails("run -d --pool warm", "raise the pool's spec.max").await;
    assert_fails("run -d --pool warm -m 1g", "the pool's template").await;
    succeed("create namespace other").await;
    assert_fails("run -d -n other --pool warm", "only its own namespace").await;

    succeed(&format!("rm -f {}", many.stdout.trim().replace('\n', " "))).await;
    wait_for(&cluster, "warm", 2, 1).await;
    succeed("delete pool warm").await;
    cluster
        .wait("only the claimed pod is left", async || {
            let remaining = succeed("get pods -o name").await;
            wait::holds(remaining == format!("pods/{name}\n"), remaining)
        })
        .await;
    assert_eq!(succeed(&format!("exec {name} -- cat /f")).await, "claim exec\n");

    succeed("create pool brief --image localhost/shell:latest -- true").await;
    cluster
        .wait("the pool reports why it stays empty", async || {
            let described = succeed("describe pool brief").await;
            wait::holds(described.contains("terminated before they were claimed"), described)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pool_avoids_dead_sandboxes_and_silent_nodes_and_keeps_its_images_pulled() {
    let registry =
        Registry::start(RegistryAuth::Anonymous).await.expect("`make deps` installs a registry");
    let archive = registry.dir().join("shell.tar");
    fs::write(&archive, shell_image::build().expect("this machine has a shell"))
        .expect("the file is writable");
    let source = format!("docker-archive:{}", archive.display());
    let image = registry.push(&source, "team/tools:1").await.expect("the push succeeds");
    let cluster = Cluster::prepare(Spec::default());
    registry.configure_nodes(&cluster).expect("the node has a configuration");
    let mut cluster = cluster.bring_up().await;
    let bossctl = Bossctl::of(&cluster);
    let client = cluster.client(1);
    let mut warm = pool("warm", 1);
    warm.spec.get_or_insert_default().images.push(image);
    cluster.admin().create(warm).await.expect("the create succeeds");
    wait_for(&cluster, "warm", 1, 0).await;
    cluster
        .wait("the node has the image", async || {
            let images = bossctl.succeed(&["images"]).await;
            wait::holds(images.contains("team/tools"), images)
        })
        .await;

    let dead = unclaimed(&bossctl).await.pop_first().expect("the pool has an unclaimed pod");
    bossctl.succeed(&["kill", dead.as_str()]).await;
    cluster.wait_for_phase(&dead, "Failed").await;
    let expiry = Some(v1::Expiry { after_seconds: 1, ..Default::default() });
    let expiring = ClaimOptions { expiry, ..ClaimOptions::default() };
    let claimed =
        Sandbox::claim(&client, "default", "warm", &expiring).await.expect("the claim succeeds");
    assert_ne!(claimed.sandbox.key().name, dead);
    cluster.wait_until_deleted::<v1::Pod>("default", &claimed.sandbox.key().name).await;
    wait_for(&cluster, "warm", 1, 0).await;

    let alive = unclaimed(&bossctl).await.into_iter().find(|name| *name != dead);
    let alive = Sandbox::named(&client, "default", &alive.expect("the pool is full"));
    cluster.kill_node(0);
    cluster
        .wait("the server has lost the session", async || {
            wait::holds(alive.logs(Default::default()).await.is_err(), "the agent still responds")
        })
        .await;
    let claimed = Sandbox::claim(&client, "default", "warm", &ClaimOptions::default()).await;
    let claimed = claimed.expect("a new sandbox is created");
    assert!(!claimed.is_warm);
    let spec = claimed.sandbox.pod().await.expect("the pod exists").spec.unwrap_or_default();
    let avoided = format!("{:?}", spec.affinity.unwrap_or_default().preferred);
    let node =
        cluster.admin().get::<v1::Node>("", cluster.node_name(0)).await.expect("the object exists");
    let conditions = node.status.unwrap_or_default().conditions;
    // On a slow host the node is already lost, so the scheduler skips it anyway.
    let is_lost = !conditions
        .iter()
        .any(|condition| condition.r#type == "Ready" && condition.status == "True");
    assert!(is_lost || avoided.contains(cluster.node_name(0)), "{avoided}");
    cluster.start_node(0);
    wait_for(&cluster, "warm", 1, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_call_creates_claims_or_deletes_a_thousand_sandboxes() {
    let cluster = Cluster::start(Spec { nodes: 0, ..Spec::default() }).await;
    let client = cluster.client(1);
    let tasks = Tasks::new();
    let pods = |count: usize| {
        (0..count).map(|index| unschedulable_pod(&format!("p{}", index % 999))).collect()
    };
    assert!(Sandbox::create_many(&client, &tasks, pods(1_001)).await.is_err());
    let created = Sandbox::create_many(&client, &tasks, pods(1_000))
        .await
        .expect("1,000 is within the limit");
    assert!(created[999].is_err(), "its name is taken");
    let created: Vec<Sandbox> = created.into_iter().flatten().collect();
    assert_eq!(created.len(), 999);
    let deleted = Sandbox::delete_many(&client, &tasks, &created, None)
        .await
        .expect("999 is within the limit");
    assert!(deleted.iter().all(Result::is_ok), "{deleted:?}");
    let (remaining, _) =
        cluster.admin().list::<v1::Pod>("default").await.expect("the list succeeds");
    assert_eq!(remaining.len(), 0);

    cluster.admin().create(pool("empty", 0)).await.expect("the create succeeds");
    let options = ClaimOptions { request_id: Some("all".to_owned()), ..ClaimOptions::default() };
    let claim = async || {
        let claims = Sandbox::claim_many(&client, "default", "empty", 1_000, &options).await;
        let claimed = claims.expect("1,000 is within the limit").claimed.into_iter();
        claimed.map(|claim| claim.sandbox.key().name.clone()).collect::<Vec<_>>()
    };
    let names = claim().await;
    assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), 1_000);
    assert_eq!(claim().await, names);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_sandbox_is_claimed_twice_during_leader_failures() {
    let mut cluster = Cluster::start(Spec { servers: 3, ..Spec::default() }).await;
    for check in pools::claim_under_faults(&mut cluster).await {
        assert!(check.verdict.is_valid(), "{check:?}");
    }
    cluster.assert_states_are_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn classes_are_listed_selected_and_restricted_by_a_namespace() {
    let cluster = containers::cluster(Spec::default()).await;
    let bossctl = Bossctl::of(&cluster);
    let succeed = async |line: &str| bossctl.succeed(&split_args(line)).await;
    let apply = async |manifest: &str| {
        let applied = bossctl.run_with_input(&["apply", "-f", "-"], manifest).await;
        assert_eq!(applied.code, 0, "{applied:?}");
    };
    let assert_fails = async |line: &str, message: &str| {
        let output = bossctl.run(&split_args(line)).await;
        assert!(output.code != 0 && output.stderr.contains(message), "{line}: {output:?}");
    };
    let built_in = succeed("get runtimeclasses").await;
    assert!(built_in.contains("gvisor") && built_in.contains("runsc"), "{built_in}");
    apply(
        "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: native}, handler: container,
          overhead: {podFixed: {cpu: 10m}}}",
    )
    .await;
    let exported = succeed("get runtimeclass native -o yaml --kubernetes").await;
    assert!(exported.contains("node.k8s.io/v1") && exported.contains("cpu: 10m"), "{exported}");
    apply(&exported).await;
    assert_eq!(succeed("run --rm --runtime native localhost/shell echo hello").await, "hello\n");
    assert_fails("run --runtime gvisor localhost/shell true", "no provider runsc").await;
    assert_fails("run --runtime gviser localhost/shell true", "bossctl get runtimeclasses").await;
    assert_fails("run --class firecracker localhost/shell true", "means microvm").await;
    assert_fails("run --isolation kernelIsolated localhost/shell true", "kernelIsolated").await;

    let listed = succeed("get sandboxclasses container -o wide").await;
    for expected in ["native", "namespaced", "1/1", cluster.node_name(0)] {
        assert!(listed.contains(expected), "{listed}");
    }
    let (role, binding) = role_for("ann", &["create"], &["pods"]);
    cluster.admin().create(role).await.expect("the create succeeds");
    cluster.admin().create(binding).await.expect("the create succeeds");
    let classes =
        cluster.user_client("ann", 1).sandbox_classes().await.expect("every user can list classes");
    assert!(classes.items.iter().any(|item| item.nodes_available == 1), "{classes:?}");
    assert!(!format!("{classes:?}").contains(cluster.node_name(0)), "{classes:?}");

    apply(
        "{apiVersion: boss.io/apps/v1, kind: Deployment, metadata: {name: old}, spec: {replicas: 1,
          selector: {matchLabels: {app: old}}, template: {metadata: {labels: {app: old}}, spec: {
            sandbox: {artifact: {type: executable, path: sleep}, isolation: sharedHost, network: {mode: host}},
            containers: [{name: main, image: '', args: ['600']}], restartPolicy: Never}}}}",
    )
    .await;
    succeed("rollout status deployment/old").await;

    succeed("label namespace default boss.dev/min-isolation=namespaced").await;
    let refused = cluster.admin().create(manifests::pod("bare", &["true"])).await;
    let refused = refused.expect_err("a process shares its host");
    assert!(refused.message().contains("requires the isolation namespaced"), "{refused:?}");
}
