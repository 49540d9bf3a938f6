//! Builds an image under a tag that earlier builds had, and starts a sandbox of it.

use serde_json::json;

use super::{Done, Operation, create};
use crate::explore::{
    checks::PROBE,
    model::{Model, ROOT, Sandbox, tenant},
    step::Step,
    world::{World, object},
};

pub(super) const OPERATIONS: &[Operation] = &[operation!("build", can_build, build).weight(6)];

/// A step waits for a quota or for a disk, for longer than a run takes.
fn can_build(model: &Model, slot: usize) -> bool {
    model.is_free(slot) && !model.quotas.contains(tenant(slot)) && !model.is_disk_filled
}

async fn build(world: &mut World, step: Step) -> Done {
    let tenant = tenant(step.slot);
    let token = world.token();
    let path = format!("{ROOT}/built");
    let dockerfile = format!("FROM {}\nRUN {PROBE} write {path} {token} 300", world.image);
    let command = world.spawn(tenant, "build -q -t built -", Some(&dockerfile));
    let output = world.finish(command).await?;
    if world.explain(tenant, output, &[])?.is_none() {
        return Ok(());
    }
    let mut sandbox = Sandbox {
        name: create::name_of(step.slot),
        base: Some("built".to_owned()),
        ..Sandbox::default()
    };
    sandbox.contents.files.insert(path, token);
    if world
        .apply(tenant, object("Pod", &sandbox.name, json!({ "spec": create::pod_spec("built") })))
        .await?
    {
        create::adopt(world, step.slot, sandbox).await?;
    }
    Ok(())
}
