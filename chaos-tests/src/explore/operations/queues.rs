//! Makes a new pod wait in the queue while servers, agents and its client are killed, and resumes
//! sandboxes through the queue.

use boss_proto::{queue, v1};
use serde_json::json;

use super::{Done, Operation, kills};
use crate::explore::{
    checks::{self, PROBE},
    fault::Guarantee,
    model::{Model, State, tenant},
    step::Step,
    surroundings::image,
    world::{World, meta, object},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("queue-run", Model::is_unrestricted, run).on_cluster().weight(2),
    operation!("queue-groups", Model::is_unrestricted, groups).on_cluster(),
    operation!(
        "queue-resume",
        |model, slot| {
            model.is_in(slot, &[State::Hibernated, State::Suspended])
                && model.is_unrestricted(slot)
                && model.can_start(slot)
        },
        resume
    )
    .weight(4),
];

/// Fills a quota that no other sandbox uses, and queues a second pod behind the first.
async fn run(world: &mut World, step: Step) -> Done {
    let namespace = &format!("queue-{}", world.token());
    world.must("", &format!("create namespace {namespace}")).await?;
    let quota = json!({ "spec": { "hard": { "pods": "1" } } });
    world.apply(namespace, object("ResourceQuota", "one", quota)).await?;
    let options = format!("--queue --pull never --stop-timeout 0 {}", image::NAME);
    world.must(namespace, &format!("run -d --name first {options}")).await?;
    let line = format!("run --rm --name second {options} {PROBE} report");
    let client = world.spawn(namespace, &line, None);
    wait_for_queue(world, namespace, &["second"]).await?;
    if step.flip(1) {
        kills::kill(world, step).await?;
        wait_for_queue(world, namespace, &["second"]).await?;
    }
    if step.pick(2, &[true, false, false]) {
        world.note("kill -9 the waiting bossctl");
        drop(client);
        wait_for_queue(world, namespace, &[]).await?;
    } else {
        world.must(namespace, "delete pod first").await?;
        let output = world.finish(client).await?;
        if !output.stdout.contains("\"files\"") {
            return Err(
                Guarantee::DoesWhatItSays.violated("a queued pod has not run", output.stderr)
            );
        }
    }
    world.must("", &format!("delete namespace {namespace}")).await.map(drop)
}

/// Queues the members of two groups in turns, under a quota that has room for one and a half.
async fn groups(world: &mut World, step: Step) -> Done {
    let namespace = &format!("groups-{}", world.token());
    world.must("", &format!("create namespace {namespace}")).await?;
    let quota = json!({ "spec": { "hard": { "pods": "3" } } });
    world.apply(namespace, object("ResourceQuota", "three", quota)).await?;
    for name in ["a1", "b1", "a2", "b2"] {
        let container = json!({ "name": "main", "image": image::NAME, "imagePullPolicy": "Never" });
        let spec =
            json!({ "queue": {}, "terminationGracePeriodSeconds": 0, "containers": [container] });
        let mut pod = object("Pod", name, json!({ "spec": spec }));
        pod["metadata"]["labels"] = json!({ queue::GROUP: &name[..1], queue::GROUP_SIZE: "2" });
        world.apply(namespace, pod).await?;
        if name == "a2" && step.flip(1) {
            kills::kill(world, step).await?;
        }
    }
    wait_for_queue(world, namespace, &["b1", "b2"]).await?;
    world.must(namespace, "delete pod a1").await?;
    wait_for_queue(world, namespace, &[]).await?;
    world.must("", &format!("delete namespace {namespace}")).await.map(drop)
}

async fn resume(world: &mut World, step: Step) -> Done {
    let patch = json!({ "spec": { "queue": { "resume": true } } });
    world
        .must(tenant(step.slot), &format!("patch pod {} -p {patch}", world.name(step.slot)))
        .await?;
    wait_for_queue(world, tenant(step.slot), &[]).await?;
    world.model.sandboxes.entry(step.slot).and_modify(|sandbox| sandbox.state = State::Running);
    Ok(())
}

async fn wait_for_queue(world: &World, namespace: &str, expected: &[&str]) -> Done {
    checks::eventually(async || {
        let pods = world.list::<v1::Pod>(namespace).await;
        let queued = pods.iter().filter(|pod| queue::request(pod).is_some());
        let names: Vec<&str> = queued.map(|pod| &*meta(pod).name).collect();
        if names == expected {
            return Ok(());
        }
        let detail = format!("{names:?} instead of {expected:?}");
        Err(Guarantee::DoesWhatItSays.violated("the wrong pods are queued", detail))
    })
    .await
}
