//! Creates sandboxes through the APIs of Boss, Docker and E2B. Names are used again and again.

use boss_proto::v1;
use serde_json::{Value, json};

use super::{CREATE_MICROVM, Done, Operation};
use crate::explore::{
    checks::{self, PROBE},
    fault::{Fault, Guarantee},
    model::{CLAIM, Claim, Files, Model, Origin, Sandbox, TMPFS, tenant},
    step::Step,
    surroundings::image,
    world::{SCHEDULED_CLASS, SECRET, World, object},
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("create", Model::is_free, create).essential().weight(40),
    operation!(CREATE_MICROVM, |model, slot| model.has_microvms && model.is_free(slot), create)
        .essential()
        .weight(200),
    operation!("docker-run", Model::is_free, docker_run).weight(8),
    operation!("e2b-create", Model::is_free, e2b_create).weight(8),
    operation!("run-once", |_, _| true, run_once).weight(1),
];

/// The name of a slot's sandbox, unless the cluster chooses it.
pub(super) fn name_of(slot: usize) -> String {
    format!("box-{slot}")
}

/// The spec of a pod that runs the image's counter.
pub(super) fn pod_spec(image: &str) -> Value {
    let resources = json!({ "requests": { "memory": "16Mi" }, "limits": { "memory": "512Mi" } });
    let container = json!({ "name": "main", "image": image, "imagePullPolicy": "IfNotPresent", "init": true, "resources": resources });
    json!({
        "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "containers": [container],
        "imagePullSecrets": [{ "name": crate::data_images::PULL_SECRET }],
    })
}

async fn create(world: &mut World, step: Step) -> Done {
    let tenant = tenant(step.slot);
    let mut sandbox = Sandbox { name: name_of(step.slot), ..Sandbox::default() };
    let mut pod = object("Pod", &sandbox.name, json!({ "spec": pod_spec(&world.image) }));
    sandbox.is_microvm = step.operation.name == CREATE_MICROVM;
    if sandbox.is_microvm {
        pod["spec"]["sandboxClass"] = "microvm".into();
        pod["spec"]["containers"][0]["resources"]["limits"]["memory"] = "160Mi".into();
    }
    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    if step.pick(0, &[true, true, false]) {
        sandbox.claim = prepare_claim(world, step).await?;
    }
    if let Some(claim) = &sandbox.claim {
        volumes.push(json!({ "name": "data", "persistentVolumeClaim": { "claimName": claim } }));
        mounts.push(json!({ "name": "data", "mountPath": CLAIM }));
    }
    sandbox.has_tmpfs = step.flip(1);
    if sandbox.has_tmpfs {
        volumes.push(json!({ "name": "scratch", "emptyDir": { "medium": "Memory" } }));
        mounts.push(json!({ "name": "scratch", "mountPath": TMPFS }));
    }
    pod["spec"]["volumes"] = volumes.into();
    pod["spec"]["containers"][0]["volumeMounts"] = mounts.into();
    sandbox.restarts = step.flip(2);
    if sandbox.restarts {
        pod["spec"]["restartPolicy"] = "Always".into();
    }
    if step.pick(3, &[true, false, false, false]) {
        sandbox.scheduled = Some(Files::new());
        pod["metadata"]["annotations"] = json!({ "boss.dev/snapshot-class": SCHEDULED_CLASS });
        pod["spec"]["recovery"] = json!({ "policy": "Recreate", "afterSeconds": 10 });
    }
    sandbox.uses_secret = step.flip(4) && !world.model.deleted_secrets.contains(tenant);
    let key = json!({ "name": SECRET, "key": "key" });
    if sandbox.uses_secret && step.flip(5) {
        pod["spec"]["containers"][0]["env"] =
            json!([{ "name": "KEY", "valueFrom": { "secretKeyRef": key } }]);
    } else if sandbox.uses_secret {
        let credential = json!({ "env": "KEY", "secretKeyRef": key, "hosts": ["api.test"] });
        pod["spec"]["network"] = json!({ "egress": ["api.test"], "credentials": [credential] });
    }
    if world.apply(tenant, pod).await? { adopt(world, step.slot, sandbox).await } else { Ok(()) }
}

/// Returns a claim that no sandbox mounts, which may be new.
async fn prepare_claim(world: &mut World, step: Step) -> Result<Option<String>, Fault> {
    let tenant = tenant(step.slot);
    if let Some((_, name)) = world.model.unused_claim(step.slot) {
        return Ok(Some(name));
    }
    let mut names = (0..).map(|number| format!("data-{number}"));
    let name = names.find(|name| !world.model.claims.contains_key(&(tenant, name.clone())));
    let name = name.expect("there are enough numbers");
    let is_scheduled = step.pick(6, &[true, false, false]);
    Ok(create_claim(world, tenant, &name, is_scheduled).await?.then_some(name))
}

/// Creates an empty claim. Returns whether it was accepted.
pub(super) async fn create_claim(
    world: &mut World,
    tenant: &'static str,
    name: &str,
    is_scheduled: bool,
) -> Result<bool, Fault> {
    let mut spec = json!({ "resources": { "requests": { "storage": "8Mi" } } });
    if is_scheduled {
        spec["storageClassName"] = SCHEDULED_CLASS.into();
    }
    let is_accepted =
        world.apply(tenant, object("PersistentVolumeClaim", name, json!({ "spec": spec }))).await?;
    if is_accepted {
        let claim = Claim { files: Files::new(), scheduled: is_scheduled.then(Files::new) };
        world.model.claims.insert((tenant, name.to_owned()), claim);
    }
    Ok(is_accepted)
}

/// Adds a new pod to the model once it runs, and checks it. One that a full disk keeps from
/// starting is deleted instead.
pub(super) async fn adopt(world: &mut World, slot: usize, sandbox: Sandbox) -> Done {
    let name = sandbox.name.clone();
    let has_started = checks::eventually(async || {
        let status = world.get::<v1::Pod>(tenant(slot), &name).await.and_then(|pod| pod.status);
        let status = status.unwrap_or_default();
        let is_waiting_for_disk = world.model.is_disk_filled && !status.start_failure.is_empty();
        if status.phase == "Running" || is_waiting_for_disk {
            return Ok(!is_waiting_for_disk);
        }
        let summary = format!("a new pod is {} ({})", status.phase, status.reason);
        Err(Guarantee::DoesWhatItSays.violated(summary, format!("{name}: {}", status.message)))
    });
    if !has_started.await? {
        return world.must(tenant(slot), &format!("rm -f {name}")).await.map(drop);
    }
    world.model.sandboxes.insert(slot, Sandbox { id: String::new(), ..sandbox });
    checks::verify(world, slot).await
}

async fn docker_run(world: &mut World, step: Step) -> Done {
    let name = name_of(step.slot);
    // A namespace has the images that it has pulled.
    if world.docker(step.slot, &format!("pull {}", world.image)).await?.is_none() {
        return Ok(());
    }
    let line =
        format!("run -d --init --stop-timeout 0 --name {name} --tmpfs {TMPFS} {}", world.image);
    if world.docker(step.slot, &line).await?.is_none() {
        return world.docker(step.slot, &format!("rm -f {name}")).await.map(drop);
    }
    let sandbox = Sandbox { name, origin: Origin::Docker, has_tmpfs: true, ..Sandbox::default() };
    adopt(world, step.slot, sandbox).await
}

async fn e2b_create(world: &mut World, step: Step) -> Done {
    // The request cannot have a login for a private image.
    // Equal requests would start warm sandboxes, which the model does not have.
    let memory = 256 + world.commands.len();
    let request = json!({ "templateID": image::NAME, "timeout": 3600, "memoryMB": memory });
    let Some(response) = world.e2b(step.slot, "POST /sandboxes", request, &[]).await? else {
        return Ok(());
    };
    let name = response["sandboxID"].as_str().unwrap_or_default().to_owned();
    adopt(world, step.slot, Sandbox { name, origin: Origin::E2b, ..Sandbox::default() }).await
}

async fn run_once(world: &mut World, step: Step) -> Done {
    let line = format!("run --rm --pull missing --stop-timeout 0 {} {PROBE} report", world.image);
    match world.attempt(tenant(step.slot), &line, &[]).await? {
        Some(output) if !output.contains("\"files\"") => {
            Err(Guarantee::DoesWhatItSays
                .violated("`bossctl run` does not print the output", output))
        }
        _ => Ok(()),
    }
}
