//! Imports another image under the name that sandboxes use, and prunes the unused ones.

use super::{Done, Operation};
use crate::explore::{step::Step, surroundings::image, world::World};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("replace-image", |model, _| !model.is_disk_filled, replace).on_cluster().weight(2),
    operation!("prune", |_, _| true, prune).on_cluster(),
];

async fn replace(world: &mut World, step: Step) -> Done {
    let version = world.commands.len();
    world.note("give the image in probe.tar another label");
    image::write(&world.bossctl.home().join("probe.tar"), version)
        .expect("the run directory is writable");
    world.must("", "image import probe.tar").await?;
    world.model.was_image_replaced = true;
    if step.flip(0) { prune(world, step).await } else { Ok(()) }
}

async fn prune(world: &mut World, _: Step) -> Done {
    world.must("", "image prune").await.map(drop)
}
