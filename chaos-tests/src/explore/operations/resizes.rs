//! Resizes containers, and checks that their cgroups keep the size in their spec.

use boss_proto::{containers::default_container, resize::Size, v1};

use super::{Done, Operation};
use crate::{
    enforced_limits,
    explore::{
        fault::Guarantee,
        model::{Model, tenant},
        step::Step,
        world::World,
    },
};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("resize", is_container, resize),
    operation!(
        "resize-below-use",
        |model, slot| is_container(model, slot) && model.is_running(slot),
        resize_below_use
    )
    .weight(1),
];

fn is_container(model: &Model, slot: usize) -> bool {
    model.sandboxes.get(&slot).is_some_and(|sandbox| !sandbox.is_microvm)
}

fn memory_limit(pod: &v1::Pod) -> Option<u64> {
    Size::desired(pod.spec.as_ref()?, default_container(pod)?).memory_limit
}

async fn resize(world: &mut World, step: Step) -> Done {
    resize_to(world, step.slot, step.pick(0, &[448, 576, 640]), "resume it first").await
}

async fn resize_below_use(world: &mut World, step: Step) -> Done {
    resize_to(world, step.slot, 1, "the pod keeps its size").await
}

async fn resize_to(world: &mut World, slot: usize, mib: u64, obstacle: &'static str) -> Done {
    let before = world.pod(slot).await.as_ref().and_then(memory_limit);
    let line =
        format!("resize {} --memory {mib}m --memory-request {}m", world.name(slot), mib.min(16));
    let is_done = world.attempt(tenant(slot), &line, &[obstacle]).await?.is_some();
    let expected = if is_done { Some(mib << 20) } else { before };
    let after = world.pod(slot).await.as_ref().and_then(memory_limit);
    if after == expected {
        return Ok(());
    }
    let detail = format!("the limit is {after:?}, not {expected:?}");
    Err(Guarantee::DoesWhatItSays.violated("a resize has left the wrong limit", detail))
}

/// Checks that a running container has the memory limit of its spec.
pub(in crate::explore) async fn check_size(world: &World, slot: usize) -> Done {
    let pod = world.pod(slot).await.filter(|_| is_container(&world.model, slot));
    let desired = pod.as_ref().and_then(memory_limit);
    let actual = pod.as_ref().and_then(enforced_limits::memory_limit);
    if actual == desired {
        return Ok(());
    }
    let detail = format!("the limit is {actual:?}, not {desired:?}");
    Err(Guarantee::DoesWhatItSays.violated("a cgroup differs from its pod's spec", detail))
}
