//! Imports another image under the name that sandboxes use, and prunes the unused ones.

use std::iter;

use super::{Done, Operation};
use crate::explore::{step::Step, surroundings::image, world::World};

pub(super) const OPERATIONS: &[Operation] = &[
    operation!("replace-image", |model, _| !model.is_disk_filled, replace).on_cluster().weight(2),
    operation!("prune", |_, _| true, prune).on_cluster(),
];

async fn replace(world: &mut World, step: Step) -> Done {
    let version = world.commands.len();
    import(world, version).await?;
    world.model.image_versions.push(version);
    if step.flip(0) { prune(world, step).await } else { Ok(()) }
}

/// Imports every version again after the loss of a disk. The bucket has no imported images, so a
/// sandbox there may have lost the only copy of its own.
pub(super) async fn import_all_versions(world: &mut World) -> Done {
    for version in iter::once(0).chain(world.model.image_versions.clone()) {
        import(world, version).await?;
    }
    Ok(())
}

async fn import(world: &mut World, version: usize) -> Done {
    world.note(format!("give the image in probe.tar the label version={version}"));
    image::write(&world.bossctl.home().join("probe.tar"), version)
        .expect("the run directory is writable");
    world.must("", "image import probe.tar").await.map(drop)
}

async fn prune(world: &mut World, _: Step) -> Done {
    world.must("", "image prune").await.map(drop)
}
