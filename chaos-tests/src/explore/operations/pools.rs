//! Claims a sandbox from a pool, and deletes the pool.

use serde_json::json;

use super::{Done, Operation, create};
use crate::explore::{
    model::{Model, Sandbox, tenant},
    step::Step,
    world::{World, object},
};

pub(super) const OPERATIONS: &[Operation] = &[operation!("claim", Model::is_free, claim).weight(6)];

async fn claim(world: &mut World, step: Step) -> Done {
    let tenant = tenant(step.slot);
    let spec = json!({ "buffer": 1, "template": { "spec": create::pod_spec(&world.image) } });
    if !world.apply(tenant, object("SandboxPool", "warm", json!({ "spec": spec }))).await? {
        return Ok(());
    }
    if world.model.is_unrestricted(step.slot) && step.flip(0) {
        world.must(tenant, "wait pool/warm --for condition=Ready --timeout 2m").await?;
    }
    let name = world.attempt(tenant, "run -d --pool warm", &[]).await?;
    world.must(tenant, "delete pool warm --cascade foreground").await?;
    let Some(name) = name else { return Ok(()) };
    create::adopt(world, step.slot, Sandbox { name: name.trim().to_owned(), ..Sandbox::default() })
        .await
}
