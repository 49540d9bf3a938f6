//! Tests the servers' side of image builds: the cache, image names, tenants and failures.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

mod failures;
mod inputs;
mod tenants;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    wait,
};
use boss_proto::v1;

use crate::containers;

/// A step that has a different result each time it runs.
const RANDOM: &str = "RUN cat /proc/sys/kernel/random/uuid >> /file";
/// A step that runs until `release` is called.
const BLOCKED: &str = "RUN until test -e /go; do sleep 0.05; done";

async fn succeed(cluster: &Cluster, line: &str) -> String {
    Bossctl::of(cluster).succeed(&line.split_whitespace().collect::<Vec<_>>()).await
}

/// Starts a build on the shell image, and returns its name. The client exits at once.
async fn start(cluster: &Cluster, options: &str, lines: &[&str]) -> String {
    let command = format!("build --detach --network none {options} -");
    let dockerfile = format!("FROM localhost/shell AS first\n{}\n", lines.join("\n"));
    let args: Vec<_> = command.split_whitespace().collect();
    let output = Bossctl::of(cluster).run_with_input(&args, &dockerfile).await;
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout.trim().to_owned()
}

async fn wait_for(
    cluster: &Cluster,
    name: &str,
    condition: impl Fn(&v1::BuildStatus) -> bool,
) -> v1::BuildStatus {
    let client = cluster.client(1);
    let check = async || {
        let build = client.api::<v1::Build>("default").get(name).await;
        let status = build.map_err(|error| error.to_string())?.status.unwrap_or_default();
        wait::holds(condition(&status), format!("{status:?}")).map(|()| status)
    };
    cluster.wait("the build makes progress", check).await
}

async fn finish(cluster: &Cluster, name: &str, phase: &str) -> v1::BuildStatus {
    let status = wait_for(cluster, name, |status| status.completion_time.is_some()).await;
    assert_eq!(status.phase, phase, "{status:?}");
    status
}

async fn build(cluster: &Cluster, options: &str, lines: &[&str]) -> v1::BuildStatus {
    finish(cluster, &start(cluster, options, lines).await, "Succeeded").await
}

/// Waits until exactly `count` pods of build steps exist, and returns their names.
async fn step_pods(cluster: &Cluster, count: usize) -> Vec<String> {
    let check = async || {
        let listed = succeed(cluster, "get pods -l boss.dev/build -o name").await;
        let names: Vec<_> = listed.lines().map(|name| name.replace("pods/", "")).collect();
        wait::holds(names.len() == count, listed).map(|()| names)
    };
    cluster.wait("the steps have their pods", check).await
}

async fn release(cluster: &Cluster, count: usize) {
    for pod in step_pods(cluster, count).await {
        cluster.wait_for_phase(&pod, "Running").await;
        // The pod may exit before the command does.
        Bossctl::of(cluster).run(&["exec", &pod, "--", "sh", "-c", ": > /go"]).await;
    }
}

async fn file_of(cluster: &Cluster, image: &str) -> String {
    succeed(cluster, &format!("run --rm --network none {image} cat /file")).await
}

fn phases(status: &v1::BuildStatus) -> Vec<&str> {
    status.steps.iter().map(|step| step.phase.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn steps_are_cached_and_shared_and_stages_run_concurrently() {
    let cluster = containers::cluster(Spec { servers: 1, nodes: 2, ..Spec::default() }).await;
    let mut names = Vec::new();
    for tag in ["a", "b", "c"] {
        let own = format!("RUN echo {tag} > /own");
        names.push(start(&cluster, &format!("-t {tag}"), &[BLOCKED, RANDOM, &own]).await);
    }
    release(&cluster, 1).await;
    for name in &names {
        finish(&cluster, name, "Succeeded").await;
    }
    let shared = file_of(&cluster, "a").await;
    assert_eq!(file_of(&cluster, "c").await, shared);
    assert_eq!(phases(&build(&cluster, "", &[BLOCKED, RANDOM]).await), ["Cached"; 3]);

    let first = build(&cluster, "", &[RANDOM]).await.digest;
    let second = build(&cluster, "--no-cache", &[RANDOM]).await.digest;
    assert_ne!(first, second);
    assert_eq!(build(&cluster, "", &[RANDOM]).await.digest, second);

    step_pods(&cluster, 0).await;
    let other = format!("{BLOCKED}; echo stage > /part");
    let lines = [
        &other,
        "FROM a",
        "RUN busybox rm /go; until test -e /go; do sleep 0.05; done",
        "RUN --mount=from=first,target=/first cat /first/part >> /file",
    ];
    let name = start(&cluster, "-t a", &lines).await;
    for pod in step_pods(&cluster, 2).await {
        cluster.wait_for_phase(&pod, "Running").await;
        Bossctl::of(&cluster)
            .succeed(&["exec", &pod, "--", "sh", "-c", "while test -e /go; do :; done"])
            .await;
    }
    release(&cluster, 2).await;
    finish(&cluster, &name, "Succeeded").await;
    succeed(&cluster, "delete buildcache --all").await;
    assert_eq!(file_of(&cluster, "a").await, format!("{shared}stage\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_evicts_old_steps_to_stay_within_its_quota() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let quota = "kind: ResourceQuota\nmetadata: {name: q}\nspec: {hard: {buildcache.storage: 1Mi, pods: '1'}}";
    crate::snapshots::apply(&Bossctl::of(&cluster), &[quota]).await;
    let steps =
        ["a", "b", "c"].map(|name| format!("RUN busybox head -c 400000 /dev/urandom > /{name}"));
    for step in &steps {
        build(&cluster, "", &[step]).await;
    }
    let cache = succeed(&cluster, "get buildcache").await;
    assert_eq!(
        ["> /a", "> /b", "> /c"].map(|step| cache.contains(step)),
        [false, true, true],
        "{cache}"
    );

    let name = start(&cluster, "", &[&steps[0], &steps[1], &steps[2]]).await;
    let status = finish(&cluster, &name, "Failed").await;
    assert!(status.line == 4 && status.message.contains("quota"), "{status:?}");

    let name = start(&cluster, "", &[&steps[0], &steps[1], &format!("{}; exit 7", steps[2])]).await;
    let status = finish(&cluster, &name, "Failed").await;
    assert!(status.message.contains("code 7"), "{status:?}");

    let holder = start(&cluster, "", &[BLOCKED]).await;
    wait_for(&cluster, &holder, |status| status.steps.iter().any(|step| !step.pod_uid.is_empty()))
        .await;
    let waiter = start(&cluster, "", &[RANDOM]).await;
    wait_for(&cluster, &waiter, |status| {
        status.steps.iter().any(|step| step.message.contains("quota"))
    })
    .await;
    succeed(&cluster, &format!("delete build {holder}")).await;
    finish(&cluster, &waiter, "Succeeded").await;
}
