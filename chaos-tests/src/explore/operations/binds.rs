//! Runs a container that writes to a bind mount.

use std::fs;

use super::{Done, Operation};
use crate::explore::{checks::PROBE, fault::Guarantee, step::Step, world::World};

pub(super) const OPERATIONS: &[Operation] =
    &[operation!("docker-bind", |model, _| !model.is_disk_filled, write).weight(2)];

async fn write(world: &mut World, step: Step) -> Done {
    let (dir, token) = (world.bossctl.home().join("bound"), world.token());
    let kept = dir.join("kept");
    fs::create_dir_all(&dir).and_then(|()| fs::write(&kept, "")).expect("the home is writable");
    let (image, source) = (world.image.clone(), dir.display());
    let run = format!("run --rm -v {source}:/bound {image} {PROBE} write /bound/new {token} 300");
    for line in [format!("pull {image}"), run] {
        if world.docker(step.slot, &line).await?.is_none() {
            return Ok(());
        }
    }
    let written = fs::read(dir.join("new")).unwrap_or_default();
    if kept.exists() && written.starts_with(format!("{token} ").as_bytes()) {
        return Ok(());
    }
    Err(Guarantee::NoSilentLoss.violated("a bind mount lacks a file after `docker run`", source))
}
